//! All limits of the server, with units, and with etcd's defaults where etcd has them.

use std::time::Duration;

use crate::memory::MemoryBudget;

/// What apply needs to delete a key of 100 bytes.
pub const DELETED_KEY_MEMORY_BYTES: u64 = 2048;
/// A key counts once for each part of this size, because its deletion needs about 14 copies of it.
pub const DELETED_KEY_PART_BYTES: usize = 128;

/// How often a key counts for [`Limits::delete_keys_max`].
pub fn deletion_weight(key: &[u8]) -> usize {
    key.len().div_ceil(DELETED_KEY_PART_BYTES)
}

/// At a limit, requests are rejected: no queue grows without bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest request, as encoded on the wire.
    pub request_bytes_max: usize,
    /// Operations in one transaction: the larger of its compares, its success list and its failure list.
    pub txn_ops_max: usize,
    /// The [`deletion_weight`] of the ranges that one request deletes, and of one lease.
    /// The default suits 4 GiB of memory.
    pub delete_keys_max: u64,
    /// State size at which growing writes are rejected. etcd's `--quota-backend-bytes`.
    pub quota_bytes_max: u64,
    /// Number of learners.
    pub learners_max: usize,
    pub lease_ttl_s_max: i64,
    /// Upper end of the adaptive limit for writes of P1 and P2 that run on this member.
    pub writes_running_max: usize,
    /// Commands waiting to be proposed on this member, and as many of P0 and of P1 waiting for their turn.
    pub proposals_waiting_max: usize,
    /// Bytes of commands that have had their turn, and wait for a log entry.
    pub proposals_waiting_bytes_max: usize,
    /// Commands per log entry.
    pub batch_commands_max: usize,
    /// Bytes of commands per log entry. A larger command gets its own entry.
    pub batch_bytes_max: usize,
    /// Events queued per watcher before it must read history.
    pub watcher_events_max: usize,
    /// Bytes of events queued per watcher before it must read history.
    pub watcher_bytes_max: usize,
    /// Bytes of events that a stream produces in one step.
    pub watch_step_bytes_max: usize,
    /// Watchers on one stream.
    pub stream_watchers_max: usize,
    /// Default deadline of a request, in milliseconds.
    pub request_deadline_ms: u64,
    /// Concurrent calls per connection, and over JSON on all connections together. Others wait.
    pub streams_max: Option<u32>,
    /// `None`: as many as the limit of open files allows.
    pub client_connections_max: Option<usize>,
    pub memory: MemoryBudget,
    pub scrub: ScrubLimits,
}

impl Limits {
    /// Comparisons and operations at all levels of one transaction, and values in one JSON request. A part of two bytes
    /// takes hundreds when it is decoded, so the size of a request does not bound its memory.
    pub fn request_parts_max(&self) -> usize {
        self.txn_ops_max.max(128).saturating_mul(256)
    }
}

/// How the data of all members is compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubLimits {
    /// Delay after a start, when members catch up and clients reconnect.
    pub first_delay: Duration,
    /// From the end of a comparison to the next one. Zero: only on request.
    pub interval: Duration,
    /// Keys and values that are compared at once.
    pub chunk_bytes: u64,
    /// Rows that are read at once.
    pub step_rows: usize,
}

impl Default for ScrubLimits {
    fn default() -> Self {
        Self {
            first_delay: Duration::from_secs(600),
            interval: Duration::from_secs(24 * 3600),
            chunk_bytes: 16 * 1024 * 1024,
            step_rows: 512,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 3 * 512 * 1024,
            txn_ops_max: 128,
            delete_keys_max: 512 * 1024,
            quota_bytes_max: 8 * 1024 * 1024 * 1024,
            learners_max: 1,
            lease_ttl_s_max: 9_000_000_000,
            writes_running_max: 2048,
            proposals_waiting_max: 8192,
            proposals_waiting_bytes_max: 64 * 1024 * 1024,
            batch_commands_max: 512,
            batch_bytes_max: 1024 * 1024,
            watcher_events_max: 1024,
            watcher_bytes_max: 1024 * 1024,
            watch_step_bytes_max: 1024 * 1024,
            stream_watchers_max: 100_000,
            request_deadline_ms: 5_000,
            streams_max: None,
            client_connections_max: None,
            memory: MemoryBudget::default(),
            scrub: ScrubLimits::default(),
        }
    }
}
