//! The global flags that travel with a request: priority and idempotency key.

use std::time::Duration;

use clap::{Args, ValueEnum};
use holdfast_client::proto::metadata::IDEMPOTENCY_TTL_S_MAX;
use holdfast_client::{Client, Priority};

use crate::args::{Command, LeaseCommand};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// Under overload, p2 is rejected first and p0 last [default: by the kind of request]
    #[arg(long, global = true, value_enum)]
    priority: Option<PriorityName>,
    /// For put, del, txn, lease grant and lease revoke: execute at most once in 24 h, however often it is repeated
    #[arg(long, global = true, value_name = "TEXT")]
    idempotency_key: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PriorityName {
    P0,
    P1,
    P2,
}

impl RequestArgs {
    pub(crate) fn has_key(&self) -> bool {
        self.idempotency_key.is_some()
    }

    /// Rejects an idempotency key for a command that is not exactly one write.
    pub(crate) fn check(&self, command: &Command) -> Result<(), Failure> {
        let is_lease_write =
            matches!(command, Command::Lease(LeaseCommand::Grant { .. } | LeaseCommand::Revoke { .. }));
        let is_one_write = is_lease_write || matches!(command, Command::Put(_) | Command::Del(_) | Command::Txn(_));
        if self.idempotency_key.is_some() && !is_one_write {
            return Err(Failure::args("--idempotency-key is only for put, del, txn, lease grant and lease revoke"));
        }
        Ok(())
    }

    pub(crate) fn apply(&self, client: Client) -> Client {
        let client = match self.priority {
            Some(PriorityName::P0) => client.with_priority(Priority::P0),
            Some(PriorityName::P1) => client.with_priority(Priority::P1),
            Some(PriorityName::P2) => client.with_priority(Priority::P2),
            None => client,
        };
        match &self.idempotency_key {
            Some(key) => client.with_idempotency_key(key, Duration::from_secs(IDEMPOTENCY_TTL_S_MAX.into())),
            None => client,
        }
    }
}
