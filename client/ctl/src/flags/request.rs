//! The global flags that travel with a request: priority and idempotency key.

use std::time::Duration;

use clap::{Args, ValueEnum};
use holdfast_client::proto::metadata::IDEMPOTENCY_TTL_S_MAX;
use holdfast_client::{Client, Priority};

#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// Under overload, p2 is rejected first and p0 last [default: by the kind of request]
    #[arg(long, global = true, value_enum)]
    priority: Option<PriorityName>,
    /// For put, add, del, txn, lease grant and lease revoke: execute at most once in 24 h, however often it is repeated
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
