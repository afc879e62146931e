//! Histories: the operations of clients with their results.
//!
//! A history is a list of events in the order in which they were observed: a process *invokes* an operation, and later
//! learns that it is *ok*, that it *failed* (it certainly did not happen), or that its outcome is *unknown* (it may
//! have happened, may still happen, or may never happen). An operation that never ended is unknown too.
//!
//! ```text
//!   pairing      joins events to operations
//!   recorder     records a history while it happens
//!   register     one register: read, write, compare-and-set
//!   text         strings by key: get, put, append
//!   versioned    one key with versions and revisions
//!   transaction  a few keys under transactions
//!   picture      draws a history
//!   edn          parser of EDN, in which Jepsen and Knossos write histories
//!   log          Jepsen's log lines
//!   recorded     maps in EDN: registers and text by key
//! ```
//!
//! Positions are numbers of events, not times: only the order of events counts.

mod edn;
mod log;
mod pairing;
mod recorded;
mod recorder;
pub mod register;
pub mod text;
pub mod timeline_svg;
pub mod transaction;
pub mod versioned;

pub use log::register_log;
pub use pairing::{Event, pair};
pub use recorded::{register_edn, text_by_key};
pub use recorder::{History, OperationCounts, PendingOperation, Recorder};

use thiserror::Error;

/// Has one operation at a time, except that one with unknown outcome may still be open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Invoke,
    Ok,
    Fail,
    Unknown,
}

/// As observed by the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    Ok,
    /// Certainly did not happen.
    Failed,
    /// Happened at any time after its call, or never.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<A> {
    pub process: Process,
    /// With the result, if it is ok.
    pub action: A,
    pub completion: Completion,
    /// Position among all events.
    pub called: usize,
    /// `None` if it was still open when the history ended.
    pub returned: Option<usize>,
    /// Of the invocation in the file; 0 without a file.
    pub line: usize,
}

impl<A> Operation<A> {
    /// Position after which it can no longer take effect.
    #[must_use]
    pub fn deadline(&self) -> Option<usize> {
        self.returned.filter(|_| self.completion == Completion::Ok)
    }
}

#[derive(Debug, Error, PartialEq, Eq)]
pub enum HistoryError {
    #[error("line {line}: {what}")]
    Malformed { line: usize, what: String },
    #[error("line {line}: process {} invokes an operation before that of line {pending} has ended", .process.0)]
    Busy { line: usize, process: Process, pending: usize },
    #[error("line {line}: process {} ends an operation that it did not invoke", .process.0)]
    NotInvoked { line: usize, process: Process },
    #[error("line {line}: process {} ends another operation than that of line {pending}: {what}", .process.0)]
    Different { line: usize, process: Process, pending: usize, what: String },
    #[error("no operation: an empty history proves nothing")]
    Empty,
}

impl HistoryError {
    pub(crate) fn malformed(line: usize, what: impl Into<String>) -> Self {
        Self::Malformed { line, what: what.into() }
    }
}
