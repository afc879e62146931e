//! `del`. Transactions use the same arguments.

use clap::Args;
use holdfast_client::Delete;

use crate::failure::Failure;
use crate::flags::values::{KeySelection, RangeArgs};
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
    let delete = match args.range.select_explicitly()? {
        KeySelection::Key(key) => Delete::new(key),
        KeySelection::Range(key, end) => Delete::new(key).range(end),
        KeySelection::Prefix(prefix) => Delete::new(prefix).prefix(),
        KeySelection::From(key) => Delete::new(key).from_key(),
    };
    Ok(if args.prev_kv { delete.prev_kv() } else { delete })
}
