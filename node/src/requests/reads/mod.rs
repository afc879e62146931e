//! Reads for clients. They run in pools of their own, see [`rt::reads`] and [`rt::lookups`].
//!
//! ```text
//!   read_index.rs         waits until a local read is linearizable
//!   proxied_revision.rs   keeps serializable reads in order while calls move to an upstream and back
//!   cache_bypass.rs       detects that clients read far more keys than the caches hold
//!   watch_steps.rs        chooses the thread for each step of a watch stream
//!   internal_watch.rs     watches keys for locks and elections
//! ```
//!
//! A read runs on an async thread only if it needs a few cached rows.

mod cache_bypass;
pub(super) mod internal_watch;
mod proxied_revision;
mod read_index;
mod watch_steps;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt::{self, NotRun, ReadAttempt, ReadInfo, ReadPlace};
use holdfast_base::types::{Priority, RequestClass};
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::mvcc::RangeCounts;
use holdfast_store::storage::{CountedView, EngineError, NonBlockingView, View};
use tokio::sync::Semaphore;

use crate::health::Health;
use crate::member::{Deadline, Member, RequestError};
use crate::requests::Admission;

/// What a read may touch while large ranges are switched off: about 10,000 keys with their values.
pub const SMALL_RANGE_ROWS_MAX: u64 = 1 << 16;

/// Under overload, reads request their read index together, this often. They would wait far longer in their queue.
const SHARED_ROUND_INTERVAL: Duration = Duration::from_millis(25);

/// How long a lookup that has bypassed the caches waits for the pool, before it tries them.
const BYPASS_WAIT_MAX: Duration = Duration::from_millis(50);

/// Concurrent lookups of [`RequestClass::Completion`]. Neither limits nor overload reject those, so a flood of them
/// would keep out all gets.
pub(crate) const COMPLETION_LOOKUPS_MAX: usize = rt::LOOKUP_THREADS / 4;

/// Reads of the same kind touch about as many rows. `None`: unknown.
pub type ReadKind = Option<u64>;

pub fn read_kind(request: impl Hash) -> ReadKind {
    let mut hasher = DefaultHasher::new();
    request.hash(&mut hasher);
    Some(hasher.finish())
}

/// Pages of one range differ only in their first key, and are of one kind. A range without a limit is no page, and may
/// be the short end of one that other clients scan.
pub fn range_kind(request: &RangeRequest) -> ReadKind {
    let start = (request.limit <= 0).then_some(&request.key);
    read_kind((start, &request.range_end, request.limit, request.sort_target, request.count_only))
}

pub struct Reads {
    pub(super) member: Arc<Member>,
    health: Arc<Health>,
    admission: Arc<Admission>,
    read_index_queue: read_index::ReadIndexQueue,
    cache_bypass: cache_bypass::CacheBypass,
    completion_lookups: Arc<Semaphore>,
    proxied_revision: proxied_revision::ProxiedRevision,
    watch_permits: watch_steps::WatchPermits,
}

impl Reads {
    /// Also returns the task that runs the ReadIndex rounds.
    pub fn new(
        member: Arc<Member>,
        health: Arc<Health>,
        admission: Arc<Admission>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let (read_index_queue, readers) = read_index::ReadIndexQueue::new();
        let reads = Arc::new(Self {
            member,
            health,
            admission,
            read_index_queue,
            cache_bypass: cache_bypass::CacheBypass::default(),
            completion_lookups: Arc::new(Semaphore::new(COMPLETION_LOOKUPS_MAX)),
            proxied_revision: proxied_revision::ProxiedRevision::default(),
            watch_permits: watch_steps::WatchPermits::default(),
        });
        (Arc::clone(&reads), read_index::run(reads, readers))
    }

    /// For a linearizable read, before its read index: under overload the rounds would take more processor time than
    /// the reads. Keep the result until [`Reads::read`].
    pub async fn admit_read(
        &self,
        kind: ReadKind,
        class: RequestClass,
        start_by: Deadline,
    ) -> Result<Option<ReadPlace>, RequestError> {
        if class == RequestClass::Essential {
            return Ok(None);
        }
        let place = rt::reads().reserve(self.read_info(kind, class, start_by)).map_err(|error| self.not_run(error))?;
        if place.is_some() && start_by.remaining() > 10 * SHARED_ROUND_INTERVAL {
            let past_us = self.member.uptime().as_micros() % SHARED_ROUND_INTERVAL.as_micros();
            rt::sleep(SHARED_ROUND_INTERVAL - Duration::from_micros(past_us as u64)).await;
        }
        Ok(place)
    }

    /// Runs `read`, which may be stopped and repeated with a newer view. Rejected if it does not start by `start_by`,
    /// and stopped when the caller is dropped.
    pub async fn read<T, E>(
        &self,
        kind: ReadKind,
        class: RequestClass,
        start_by: Deadline,
        read: impl Fn(&CountedView<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<RequestError> + Send + 'static,
    {
        let is_exempt = matches!(class, RequestClass::Essential | RequestClass::Completion);
        let switch = self.member.switched_off(Feature::LargeRanges).filter(|_| !is_exempt);
        let rows_max = if switch.is_some() { SMALL_RANGE_ROWS_MAX } else { u64::MAX };
        let read = move |view: &CountedView<'_>| view.within(rows_max, &read);
        let over_limit =
            || switch.map_or(RequestError::Overloaded, |switch| self.admission.reject_by_switch(&switch, Priority::P2));
        self.read_unswitched(kind, class, start_by, read).await?.ok_or_else(over_limit)?
    }

    /// Call it in the read, because a repair may replace the state while that waits. While large ranges are switched
    /// off, a count visits its keys, so that a list of such a range is rejected at its first page.
    pub fn range_counts(&self) -> Arc<RangeCounts> {
        match self.member.switched_off(Feature::LargeRanges) {
            Some(_) => Arc::default(),
            None => self.member.key_counts().ranges(),
        }
    }

    /// [`Reads::read`] without the switch.
    pub async fn read_unswitched<T: Send + 'static>(
        &self,
        kind: ReadKind,
        class: RequestClass,
        start_by: Deadline,
        read: impl Fn(&CountedView<'_>) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let store = Arc::clone(self.member.store());
        let read = move |attempt: &ReadAttempt<'_>| {
            let engine = store.engine();
            let view = engine.view();
            read(&CountedView::new(&*view, attempt))
        };
        let pool = if class == RequestClass::Essential { rt::essential_reads() } else { rt::reads() };
        pool.read(self.read_info(kind, class, start_by), read).await.map_err(|not_run| self.not_run(not_run))
    }

    /// Runs a read of a few rows: on this thread if they are cached, otherwise again on one that may wait for the disk.
    /// There it is rejected if it does not start by `start_by`. While few rows are cached, it may go there at once.
    pub async fn lookup<T: Send + 'static>(
        &self,
        class: RequestClass,
        start_by: Deadline,
        read: impl Fn(&dyn View) -> T + Send + Sync + 'static,
    ) -> Result<T, RequestError> {
        let bypass = &self.cache_bypass;
        let may_wait = matches!(class, RequestClass::Data(Priority::P1 | Priority::P2));
        // Both ways to the pool are boxed, to keep the future small for cached rows.
        let result = if may_wait && bypass.is_next_bypassed() && rt::lookups().has_idle_threads() {
            Box::pin(self.lookup_with_bypass(class, start_by, Arc::new(read))).await
        } else {
            if let Some(result) = self.lookup_cached(&read) {
                bypass.record_hit();
                return Ok(result);
            }
            bypass.record_miss();
            Box::pin(self.lookup_in_pool(class, start_by, move |view| read(view))).await
        };
        result.map_err(|error| self.admission.count_rejection(error, class.priority()))
    }

    fn lookup_cached<T>(&self, read: &impl Fn(&dyn View) -> T) -> Option<T> {
        NonBlockingView::new(self.member.store().engine().view()).try_read(read)
    }

    /// Tries the pool first, and fills no cache. Cached rows are still read if the pool hangs or is overloaded.
    async fn lookup_with_bypass<T: Send + 'static>(
        &self,
        class: RequestClass,
        start_by: Deadline,
        read: Arc<impl Fn(&dyn View) -> T + Send + Sync + 'static>,
    ) -> Result<T, RequestError> {
        self.member.state_metrics().cache_bypasses.inc();
        let read_in_pool = Arc::clone(&read);
        let mut in_pool = pin!(self.lookup_in_pool(class, start_by, move |view| {
            view.disable_cache_fill();
            read_in_pool(view)
        }));
        if let Ok(result) = rt::timeout(BYPASS_WAIT_MAX, &mut in_pool).await {
            return result.or_else(|error| self.lookup_cached(&*read).ok_or(error));
        }
        match self.lookup_cached(&*read) {
            Some(result) => Ok(result),
            None => in_pool.await,
        }
    }

    async fn lookup_in_pool<T: Send + 'static>(
        &self,
        class: RequestClass,
        start_by: Deadline,
        read: impl Fn(&mut dyn View) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = if class == RequestClass::Completion {
            let permit = rt::timeout(start_by.remaining(), Arc::clone(&self.completion_lookups).acquire_owned());
            // The semaphore is never closed.
            permit.await.map_err(|_elapsed| RequestError::Overloaded)?.ok()
        } else {
            None
        };
        let store = Arc::clone(self.member.store());
        // The thread keeps the permit, because the caller may be dropped while the disk hangs.
        let read = move |_attempt: &ReadAttempt<'_>| {
            let _held = &permit;
            read(&mut *store.engine().view())
        };
        // The pool would treat P2 as a long scan.
        let queued_as =
            if class == RequestClass::Data(Priority::P2) { RequestClass::Data(Priority::P1) } else { class };
        Ok(rt::lookups().read(self.read_info(None, queued_as, start_by), read).await?)
    }

    fn read_info(&self, kind: ReadKind, class: RequestClass, start_by: Deadline) -> ReadInfo {
        let is_member_overloaded = self.admission.gate.is_overloaded();
        ReadInfo { kind, start_by: start_by.instant(), class, is_member_overloaded }
    }

    /// Counts a rejection.
    fn not_run(&self, not_run: NotRun) -> RequestError {
        match not_run {
            NotRun::Busy(priority) => self.admission.reject_by_overload(priority),
            failed @ NotRun::Failed(_) => failed.into(),
        }
    }
}

impl From<NotRun> for RequestError {
    fn from(not_run: NotRun) -> Self {
        match not_run {
            NotRun::Busy(_) => RequestError::Overloaded,
            NotRun::Failed(error) => EngineError::Io(error).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_key_counts_for_the_kind_only_without_a_limit() {
        let kind = |key: &'static str, limit| {
            range_kind(&RangeRequest { key: key.into(), range_end: "z".into(), limit, ..RangeRequest::default() })
        };
        assert_eq!(kind("a", 500), kind("y", 500));
        assert_ne!(kind("a", 0), kind("y", 0));
    }
}
