//! The agent's limits, and its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use holdfast_client::relay::{is_outcome_unknown, not_executed};
use holdfast_client::{ClientStats, Reason};
use holdfast_proto::metadata::DETAIL;
use tokio::sync::Notify;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::AgentOptions;

/// Such a message is accepted also while the memory is exhausted, so that leases and locks outlast an overload.
const SMALL_MESSAGE_BYTES_MAX: usize = 1024;

/// What an agent has done since its start, and what it holds now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentStats {
    /// Calls and streams of applications.
    pub calls_total: u64,
    /// Those that ended with an error, also with a member's rejection.
    pub calls_failed_total: u64,
    /// Calls and watches that a limit of the agent has rejected.
    pub calls_rejected_total: u64,
    /// Writes that were reported as possibly executed.
    pub unknown_outcomes_total: u64,
    /// Attempts to open a stream again after a failure.
    pub stream_resumptions_total: u64,
    /// Calls in progress.
    pub calls: usize,
    /// Open streams, and waits for a lock or an election.
    pub streams: usize,
    /// Watches on all streams.
    pub watches: usize,
    /// Requests, unsent responses and watches.
    pub memory_bytes: usize,
    /// Attempts, hedges and the state of each endpoint.
    pub client: ClientStats,
}

/// What is limited. None borrows from another, so that what lasts cannot keep out what is urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Calls,
    /// Calls with the highest priority, and those that release a lease or a lock.
    UrgentCalls,
    Streams,
    KeepAliveStreams,
    Watches,
    /// The requests of watches.
    WatchBytes,
    /// Watch responses that wait for the application.
    WatchQueueBytes,
    /// Other requests and responses.
    MemoryBytes,
}

const RESOURCES: usize = Resource::MemoryBytes as usize + 1;

impl Resource {
    fn rejection(self) -> &'static str {
        match self {
            Self::Calls | Self::UrgentCalls => "the agent has reached its limit of calls",
            Self::Streams | Self::KeepAliveStreams => "the agent has reached its limit of streams",
            Self::Watches | Self::WatchBytes => "the agent has reached its limit of watches",
            Self::WatchQueueBytes | Self::MemoryBytes => "the agent has reached its limit of memory",
        }
    }
}

#[derive(Default)]
pub(crate) struct Limits {
    options: AgentOptions,
    /// By [`Resource`].
    used: [AtomicUsize; RESOURCES],
    /// Notified when the use of a resource falls to zero.
    unused: Notify,
    calls: AtomicU64,
    failures: AtomicU64,
    rejections: AtomicU64,
    unknown_outcomes: AtomicU64,
    resumptions: AtomicU64,
}

/// An amount of a resource. It counts until this is dropped.
pub(crate) struct Reservation {
    limits: Arc<Limits>,
    resource: Resource,
    amount: usize,
}

impl Limits {
    pub(crate) fn new(options: &AgentOptions) -> Arc<Self> {
        Arc::new(Self { options: options.clone(), ..Self::default() })
    }

    fn max(&self, resource: Resource) -> usize {
        match resource {
            Resource::Calls | Resource::UrgentCalls => self.options.calls_max,
            Resource::Streams | Resource::KeepAliveStreams => self.options.streams_max,
            Resource::Watches => self.options.watches_max,
            Resource::WatchBytes | Resource::WatchQueueBytes => self.options.memory_bytes_max.div_ceil(2),
            Resource::MemoryBytes => self.options.memory_bytes_max,
        }
    }

    fn used(&self, resource: Resource) -> usize {
        self.used[resource as usize].load(Ordering::Acquire)
    }

    pub(crate) fn is_exhausted(&self, resource: Resource) -> bool {
        self.used(resource) >= self.max(resource)
    }

    /// Fails while the resource is exhausted.
    pub(crate) fn check(&self, resource: Resource) -> Result<(), Status> {
        if self.is_exhausted(resource) { Err(self.reject(resource)) } else { Ok(()) }
    }

    /// Fails unless a message of `bytes` fits into the memory that is left.
    pub(crate) fn admit_message(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Status> {
        let max = self.max(Resource::MemoryBytes);
        if bytes > max.max(SMALL_MESSAGE_BYTES_MAX) {
            self.rejections.fetch_add(1, Ordering::Relaxed);
            let mut status = Reason::ResponseTooLarge.to_status();
            status.metadata_mut().insert(DETAIL, MetadataValue::from_static("larger than the memory of the agent"));
            return Err(status);
        }
        let reservation = self.reserve_memory(bytes);
        if bytes > SMALL_MESSAGE_BYTES_MAX && self.used(Resource::MemoryBytes) > max {
            return Err(self.reject(Resource::MemoryBytes));
        }
        Ok(reservation)
    }

    fn reject(&self, resource: Resource) -> Status {
        self.rejections.fetch_add(1, Ordering::Relaxed);
        let mut status = not_executed(Reason::TooManyRequests.to_status());
        status.metadata_mut().insert(DETAIL, MetadataValue::from_static(resource.rejection()));
        status
    }

    /// Takes one unit, unless the resource is exhausted.
    pub(crate) fn admit(self: &Arc<Self>, resource: Resource) -> Result<Reservation, Status> {
        self.check(resource).map(|()| self.reserve(resource, 1))
    }

    /// Counts bytes that exist already, so it cannot fail.
    pub(crate) fn reserve_memory(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.reserve(Resource::MemoryBytes, bytes)
    }

    pub(crate) fn reserve(self: &Arc<Self>, resource: Resource, amount: usize) -> Reservation {
        self.used[resource as usize].fetch_add(amount, Ordering::AcqRel);
        Reservation { limits: Arc::clone(self), resource, amount }
    }

    pub(crate) async fn wait_until_unused(&self, resource: Resource) {
        loop {
            let unused = self.unused.notified();
            if self.used(resource) == 0 {
                return;
            }
            unused.await;
        }
    }

    pub(crate) fn count_call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_failure(&self, status: &Status) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.unknown_outcomes.fetch_add(is_outcome_unknown(status).into(), Ordering::Relaxed);
    }

    pub(crate) fn count_resumption(&self, failure: &Status) {
        tracing::debug!(status = %failure, "stream interrupted");
        self.resumptions.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn stats(&self, client: ClientStats) -> AgentStats {
        AgentStats {
            calls_total: self.calls.load(Ordering::Relaxed),
            calls_failed_total: self.failures.load(Ordering::Relaxed),
            calls_rejected_total: self.rejections.load(Ordering::Relaxed),
            unknown_outcomes_total: self.unknown_outcomes.load(Ordering::Relaxed),
            stream_resumptions_total: self.resumptions.load(Ordering::Relaxed),
            calls: self.used(Resource::Calls) + self.used(Resource::UrgentCalls),
            streams: self.used(Resource::Streams) + self.used(Resource::KeepAliveStreams),
            watches: self.used(Resource::Watches),
            memory_bytes: [Resource::MemoryBytes, Resource::WatchBytes, Resource::WatchQueueBytes]
                .map(|it| self.used(it))
                .iter()
                .sum(),
            client,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let before = self.limits.used[self.resource as usize].fetch_sub(self.amount, Ordering::AcqRel);
        if before == self.amount {
            self.limits.unused.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_client::retry::{FailureKind, classify};

    use super::*;

    #[test]
    fn exhausted_resource_rejects_until_a_reservation_ends() {
        let limits = Limits::new(&AgentOptions { calls_max: 1, memory_bytes_max: 10, ..AgentOptions::default() });
        let held = (limits.admit(Resource::Calls).unwrap(), limits.reserve_memory(11));
        for resource in [Resource::Calls, Resource::MemoryBytes] {
            assert_eq!(classify(&limits.check(resource).unwrap_err()), FailureKind::NotExecuted);
        }
        assert!(limits.admit(Resource::Streams).is_ok());
        drop(held);
        assert!(limits.check(Resource::Calls).is_ok() && limits.check(Resource::MemoryBytes).is_ok());
    }

    #[test]
    fn message_must_fit_unless_it_is_small() {
        let limits = Limits::new(&AgentOptions { memory_bytes_max: 10_000, ..AgentOptions::default() });
        let failure = |bytes| limits.admit_message(bytes).err().map(|status| classify(&status));
        assert_eq!(failure(10_001), Some(FailureKind::Rejected));
        let held = limits.admit_message(10_000).unwrap();
        assert_eq!([failure(2000), failure(100)], [Some(FailureKind::NotExecuted), None]);
        drop(held);
        assert_eq!(failure(2000), None);
    }
}
