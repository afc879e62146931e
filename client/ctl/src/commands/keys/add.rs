//! `add`. Transactions use the same arguments.

use std::ffi::OsString;

use clap::Args;
use holdfast_client::Add;

use super::condition::ConditionArgs;
use crate::failure::Failure;
use crate::flags::values::bytes;
use crate::session::Session;

pub(crate) const HELP: &str = "\
The value is a 64-bit integer in decimal, which `get` shows and `put` sets. A missing key counts as 0, and a key keeps
its lease. Any other value and an overflow are errors. Needs the permissions to read and to write the key.";

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    key: OsString,
    /// May be negative
    #[arg(allow_negative_numbers = true)]
    amount: i64,
}

#[derive(Debug, Args)]
pub(crate) struct AddCommand {
    #[command(flatten)]
    add: AddArgs,
    #[command(flatten)]
    conditions: ConditionArgs,
}

pub(crate) async fn add(session: &Session, AddCommand { add, conditions }: AddCommand) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let key = bytes(add.key.clone());
    let response = conditions.execute(&session.client, &key, add_of(add).into()).await?;
    session.printer.show(&response.first_put())
}

pub(crate) fn add_of(args: AddArgs) -> Add {
    Add::new(bytes(args.key), args.amount)
}
