//! Priorities, and the client's limit for the requests in flight of each.

use holdfast_proto::metadata::PRIORITY;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::{Error, retry, rt};

/// Which requests an overloaded server rejects first. etcd ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Priority {
    /// Rejected last. Keep-alives, sessions, locks and elections use it by themselves.
    P0,
    /// Ordinary reads and writes.
    P1,
    /// Rejected first: scans, bulk loads and other work that can wait.
    P2,
}

impl Priority {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::P0 => "p0",
            Self::P1 => "p1",
            Self::P2 => "p2",
        }
    }

    pub(crate) fn insert_into(self, metadata: &mut MetadataMap) {
        metadata.insert(PRIORITY, MetadataValue::from_static(self.name()));
    }
}

/// How many requests of each priority a client and its clones have in flight at most. Further ones wait until their
/// deadline. Watches, keep-alives and other streams do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Concurrency {
    /// Requests with [`Priority::P0`].
    pub p0: usize,
    /// Requests with [`Priority::P1`], or without a priority.
    pub p1: usize,
    /// Requests with [`Priority::P2`].
    pub p2: usize,
}

impl Default for Concurrency {
    fn default() -> Self {
        Self { p0: 1024, p1: 4096, p2: 64 }
    }
}

impl Concurrency {
    pub(crate) fn check(&self) -> Result<(), Error> {
        if [self.p0, self.p1, self.p2].contains(&0) {
            return Err(Error::InvalidArgument("concurrency is zero: every request would fail".into()));
        }
        Ok(())
    }
}

pub(crate) struct InFlightLimits {
    by_priority: [Semaphore; 3],
}

impl InFlightLimits {
    pub(crate) fn new(Concurrency { p0, p1, p2 }: Concurrency) -> Self {
        Self { by_priority: [p0, p1, p2].map(|limit| Semaphore::new(limit.min(Semaphore::MAX_PERMITS))) }
    }

    /// Waits for a permit until `deadline`.
    pub(crate) async fn acquire(
        &self,
        priority: Priority,
        deadline: rt::Instant,
    ) -> Result<SemaphorePermit<'_>, Status> {
        let permit = rt::timeout_at(deadline, self.by_priority[priority as usize].acquire()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| {
            let message = format!("too many requests in flight: Options::concurrency.{} reached", priority.name());
            retry::not_sent(Code::ResourceExhausted, message)
        })
    }
}
