//! Input and output of apply.

use holdfast_base::types::{LeaseId, LogId, Revision, UnsupportedLevel};
use holdfast_proto::{log, peer};

use crate::auth::AuthState;
use crate::lease::LeaseChange;
use crate::mvcc::{ReadError, RevisionEvents};
use crate::storage::{Batch, EngineError};

#[derive(Clone, Debug, PartialEq)]
pub struct CommittedEntry {
    pub log_id: LogId,
    pub payload: CommittedPayload,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommittedPayload {
    /// The first entry of a new leader.
    Blank,
    Commands(log::Batch),
    Membership(peer::Membership),
}

/// Write the batch, then update the lease table, the watchers and the callers, in this order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effects {
    pub batch: Batch,
    /// One per new revision.
    pub events: Vec<RevisionEvents>,
    /// For each entry, one result per command.
    pub outcomes: Vec<Vec<log::Outcome>>,
    pub lease_changes: Vec<LeaseChange>,
    /// The [`holdfast_base::types::deletion_weight`] of the keys that leases have gained, or lost if negative.
    pub lease_key_changes: Vec<(LeaseId, i64)>,
    /// Read them with [`super::alarms`].
    pub alarms_changed: bool,
    /// Set if users, roles or the auth status changed.
    pub auth: Option<AuthState>,
    /// Names, also of users that a later command has added again.
    pub deleted_users: Vec<String>,
    /// Set if limits or switches changed.
    pub policy: Option<log::Policy>,
    /// Set if the row of the cluster's role changed.
    pub replication: Option<log::Replication>,
    /// The last entry has ended the import of a base, whose changes no effect describes.
    pub is_seeded: bool,
    /// Only from [`super::StateMachine::audit`].
    pub executed: Vec<ExecutedCommand>,
    /// The last membership and its log position.
    pub membership: Option<(LogId, peer::Membership)>,
    /// The last compacted revision.
    pub compacted: Option<Revision>,
    pub revision: Revision,
    /// Transactions that were executed.
    pub txns: u64,
    /// The highest use of a limit on idempotency records that a write has met, in percent.
    pub records_percent: u64,
}

/// A command that was neither rejected nor a repetition.
#[derive(Clone, Debug, PartialEq)]
pub struct ExecutedCommand {
    pub command: log::Command,
    /// The leader's time in its entry.
    pub unix_ms: u64,
    /// The newest revision before it.
    pub revision: Revision,
    /// Its part of [`Effects::events`].
    pub events: std::ops::Range<usize>,
}

impl Effects {
    /// The number of entries that were applied.
    pub fn entry_count(&self) -> usize {
        self.outcomes.len()
    }
}

/// Not caused by clients. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("unknown command: log entry {log_id}; run the version that wrote it, or a newer one")]
    UnknownCommand { log_id: LogId },
    #[error("log entry {log_id}: {source}")]
    UnsupportedLevel { log_id: LogId, source: UnsupportedLevel },
    #[error("log entry out of order: {given} after {applied}")]
    OutOfOrder { applied: LogId, given: LogId },
    #[error("apply failed: log entry {log_id}: {source}")]
    Read { log_id: LogId, source: ReadError },
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl ApplyError {
    /// Whether this member's state is damaged.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Read { source, .. } => source.is_corruption(),
            Self::Engine(error) => matches!(error, EngineError::Corrupt { .. }),
            Self::UnknownCommand { .. } | Self::UnsupportedLevel { .. } | Self::OutOfOrder { .. } => false,
        }
    }
}
