//! The conditions of `put`, `add` and `del`: on the key, and on a lock.

use std::ffi::OsString;

use clap::Args;
use holdfast_client::proto::etcdserverpb::TxnResponse;
use holdfast_client::{Client, Compare, Guard, Op};

use crate::failure::Failure;
use crate::flags::values::bytes;

#[derive(Debug, Args)]
#[command(next_help_heading = "Conditions")]
pub(crate) struct ConditionArgs {
    /// Only if the key has this value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    if_value: Option<OsString>,
    /// Only if the key was last written at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    if_revision: Option<i64>,
    /// Only if the key does not exist
    #[arg(long, conflicts_with_all = ["if_value", "if_revision"])]
    if_missing: bool,
    /// Only while the holder of --lock has this fencing token; otherwise the exit code is 113
    #[arg(long, requires = "lock", value_parser = clap::value_parser!(i64).range(1..))]
    token: Option<i64>,
    /// The name of the lock or election for --token
    #[arg(long, value_name = "NAME", requires = "token")]
    lock: Option<OsString>,
}

impl ConditionArgs {
    pub(super) fn is_on_key(&self) -> bool {
        self.if_value.is_some() || self.if_revision.is_some() || self.if_missing
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_on_key() && self.token.is_none()
    }

    /// Executes `write` if all conditions on `key` hold.
    pub(super) async fn execute(self, client: &Client, key: &[u8], write: Op) -> Result<TxnResponse, Failure> {
        if self.lock.as_ref().is_some_and(|name| name.is_empty()) {
            return Err(Failure::args("--lock is empty; give the name of a lock or election"));
        }
        let conditions = [
            self.if_value.map(|value| (Compare::value(key).equal(bytes(value)), "has another value or none")),
            self.if_revision.map(|it| (Compare::mod_revision(key).equal(it), "has another revision or none")),
            self.if_missing.then(|| (Compare::missing(key), "exists")),
        ];
        let (compares, causes): (Vec<_>, Vec<_>) = conditions.into_iter().flatten().unzip();
        let compares = compares.into_iter();
        let response = match self.lock.zip(self.token) {
            Some((name, token)) => {
                let txn = client.guarded(Guard::name(bytes(name), token)).txn();
                compares.fold(txn, |txn, compare| txn.when(compare)).then(write).await?
            }
            None => compares.fold(client.txn(), |txn, compare| txn.when(compare)).then(write).await?,
        };
        if response.succeeded {
            return Ok(response);
        }
        let (key, causes) = (key.escape_ascii(), causes.join(", or "));
        Err(Failure::condition(format!("condition failed, nothing changed: the key \"{key}\" {causes}")))
    }
}
