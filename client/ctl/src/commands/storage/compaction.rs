//! `compaction`: deletes the history before a revision.

use clap::Args;

use crate::failure::Failure;
use crate::output;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct CompactionArgs {
    revision: i64,
    /// Wait until the history is deleted from disk
    #[arg(long)]
    physical: bool,
}

pub(crate) async fn compaction(session: &Session, args: CompactionArgs) -> Result<(), Failure> {
    let compact = session.client.compact(args.revision);
    let compact = if args.physical { compact.physical() } else { compact };
    compact.await?;
    output::line(&format!("compacted revision {}", args.revision))
}
