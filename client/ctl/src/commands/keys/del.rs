//! `del`. Transactions use the same arguments.

use clap::Args;
use holdfast_client::Delete;

use crate::failure::Failure;
use crate::flags::values::{RangeArgs, bytes, check_range};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    range: RangeArgs,
    /// Show the deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
}

pub(crate) async fn del(session: &Session, args: DelArgs) -> Result<(), Failure> {
    let answer = del_of(args)?.with(&session.client).await?;
    session.printer.show(&answer)
}

pub(crate) fn del_of(args: DelArgs) -> Result<Delete, Failure> {
    let range = args.range;
    check_range(&range)?;
    let mut delete = Delete::new(bytes(range.key));
    if range.prefix {
        delete = delete.prefix();
    } else if range.from_key {
        delete = delete.from_key();
    } else if let Some(end) = range.range_end {
        delete = delete.range(bytes(end));
    }
    Ok(if args.prev_kv { delete.prev_kv() } else { delete })
}
