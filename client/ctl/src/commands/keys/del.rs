//! `del`. Transactions use the same arguments.

use clap::Args;
use holdfast_client::Delete;

use super::condition::ConditionArgs;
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

#[derive(Debug, Args)]
pub(crate) struct DelCommand {
    #[command(flatten)]
    del: DelArgs,
    #[command(flatten)]
    conditions: ConditionArgs,
}

pub(crate) async fn del(session: &Session, DelCommand { del, conditions }: DelCommand) -> Result<(), Failure> {
    if conditions.is_empty() {
        return session.printer.show(&del_of(del)?.with(&session.client).await?);
    }
    session.printer.reject_table()?;
    let key = match del.range.clone().select_explicitly()? {
        KeySelection::Key(key) => key,
        _ if conditions.is_on_key() => return Err(Failure::args("the --if flags need one key, not a range")),
        _ => Vec::new(),
    };
    let response = conditions.execute(&session.client, &key, del_of(del)?.into()).await?;
    session.printer.show(&response.into_deletion())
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
