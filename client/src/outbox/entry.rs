//! What an outbox holds and reports: writes, dead letters, statistics.

use std::fmt;
use std::time::{Duration, SystemTime};

use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use tonic::Code;

use crate::{Delete, Put, Txn};

/// A write for an outbox. Made from a [`Put`], a [`Delete`] or a [`Txn`].
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// Writes one key.
    Put(PutRequest),
    /// Deletes one key or a range.
    Delete(DeleteRangeRequest),
    /// A transaction.
    Txn(TxnRequest),
}

impl From<Put> for Write {
    fn from(put: Put) -> Self {
        Self::Put(put.request)
    }
}

impl From<Delete> for Write {
    fn from(delete: Delete) -> Self {
        Self::Delete(delete.request)
    }
}

impl From<Txn> for Write {
    fn from(txn: Txn) -> Self {
        Self::Txn(txn.request)
    }
}

impl Write {
    /// The smallest key that the write names, to recognize it in a list. Empty if it names none.
    #[must_use]
    pub fn first_key(&self) -> bytes::Bytes {
        super::queue::KeyRanges::of(self).first_key()
    }

    /// Requests no previous values and no rows. The cluster would store them for a day, and the outbox discards them.
    pub(super) fn without_results(mut self) -> Self {
        match &mut self {
            Self::Put(put) => put.prev_kv = false,
            Self::Delete(delete) => delete.prev_kv = false,
            Self::Txn(txn) => omit_results(txn),
        }
        self
    }

    pub(super) fn to_request(&self) -> Request {
        match self.clone() {
            Self::Put(put) => Request::RequestPut(put),
            Self::Delete(delete) => Request::RequestDeleteRange(delete),
            Self::Txn(txn) => Request::RequestTxn(txn),
        }
    }

    pub(super) fn from_request(request: Request) -> Option<Self> {
        match request {
            Request::RequestPut(put) => Some(Self::Put(put)),
            Request::RequestDeleteRange(delete) => Some(Self::Delete(delete)),
            Request::RequestTxn(txn) => Some(Self::Txn(txn)),
            Request::RequestRange(_) => None,
        }
    }
}

fn omit_results(txn: &mut TxnRequest) {
    for request in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut()) {
        match request {
            Request::RequestPut(put) => put.prev_kv = false,
            Request::RequestDeleteRange(delete) => delete.prev_kv = false,
            Request::RequestRange(range) => range.count_only = true,
            Request::RequestTxn(inner) => omit_results(inner),
        }
    }
}

/// Why the outbox has stopped sending a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeadLetter {
    /// The cluster rejected the write, for example for lack of a permission or a lease. Remove the cause and retry it,
    /// or drop it. An earlier attempt may have been executed: see [`Entry::may_be_executed`].
    Rejected {
        /// The gRPC code.
        code: Code,
        /// The server's text.
        message: String,
    },
    /// The write was sent without an answer, so long ago that the cluster may have forgotten its idempotency key. Read
    /// its keys, then drop or retry it.
    OutcomeUnknown,
    /// The file of the write is damaged. Its keys are unknown, so all later writes wait until it is dropped.
    Corrupt(String),
}

impl fmt::Display for DeadLetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected { message, .. } => write!(f, "rejected: {message}"),
            Self::OutcomeUnknown => {
                f.write_str("outcome unknown, and the idempotency key expires: read its keys first")
            }
            Self::Corrupt(detail) => write!(f, "file corrupt: {detail}; all later writes wait until it is dropped"),
        }
    }
}

/// A pending write or a dead letter.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// Greater than the IDs of all earlier entries.
    pub id: u64,
    /// `None` if its file is corrupt.
    pub write: Option<Write>,
    /// When it was added.
    pub enqueued_at: SystemTime,
    /// The size of its file.
    pub bytes: u64,
    /// `None` while it is pending.
    pub dead_letter: Option<DeadLetter>,
    /// An attempt is running, or has ended without an answer.
    pub may_be_executed: bool,
    /// The latest of the earlier entries that touch its keys.
    pub waits_for: Option<u64>,
    /// Why the last attempt failed. [`list`](super::Outbox::list) has only the attempts since the opening.
    pub last_error: Option<String>,
}

/// The state of an outbox in numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxStats {
    /// Writes that are not delivered yet, without dead letters.
    pub pending: usize,
    /// Writes that need a decision: retry or drop.
    pub dead_letters: usize,
    /// The age of the oldest pending write; zero without one.
    pub oldest_age: Duration,
    /// The size of pending writes and dead letters.
    pub bytes: u64,
}

impl OutboxStats {
    /// Four gauges in Prometheus' text format: `holdfast_outbox_pending_writes`, `holdfast_outbox_dead_letters`,
    /// `holdfast_outbox_oldest_age_seconds` and `holdfast_outbox_size_bytes`.
    #[must_use]
    pub fn prometheus_text(&self) -> String {
        let gauges = [
            ("pending_writes", "Writes that are not delivered yet.", self.pending as u64),
            ("dead_letters", "Writes that must be retried or dropped.", self.dead_letters as u64),
            ("oldest_age_seconds", "Age of the oldest pending write.", self.oldest_age.as_secs()),
            ("size_bytes", "Size of pending writes and dead letters.", self.bytes),
        ];
        let text = |(name, help, value)| {
            let name = format!("holdfast_outbox_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n")
        };
        gauges.map(text).concat()
    }
}
