//! `compaction`: deletes the history before a revision or a time.

use clap::Args;

use crate::failure::Failure;
use crate::flags::point::RevisionOrTime;
use crate::output;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct CompactionArgs {
    /// The oldest state to keep: a revision, a time (14:31, 2025-06-30T14:31:05Z) or a time ago (5m)
    revision: RevisionOrTime,
    /// Wait until the history is deleted from disk
    #[arg(long)]
    physical: bool,
}

pub(crate) async fn compaction(session: &Session, args: CompactionArgs) -> Result<(), Failure> {
    let revision = args.revision.revision(&session.client).await?;
    let compact = session.client.compact(revision);
    let compact = if args.physical { compact.physical() } else { compact };
    compact.await?;
    output::line(&format!("compacted revision {revision}"))
}
