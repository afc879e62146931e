//! The number of keys in the state, and their [`deletion_weight`](holdfast_base::types::deletion_weight): by range, in
//! total and for each lease. The weights bound what a deletion may need in apply.
//!
//! The keys of a new state are counted in the background. Apply adds its changes meanwhile, and from then on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::LeaseId;
use parking_lot::{FairMutex, Mutex, MutexGuard};

use crate::lease;
use crate::mvcc::{RangeCounts, Split};
use crate::state::Effects;
use crate::storage::{Engine, EngineError};

/// Leases whose counts are added at once, so that async threads wait only briefly.
const LOCKED_LEASES_MAX: usize = 1024;
/// After a failed count.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Before segments are split, so that one scan covers the keys of many writes.
const SPLIT_DELAY: Duration = Duration::from_millis(100);
/// While apply changes more keys during a scan than the log of the counts holds.
const MISSED_SPLIT_DELAY_MAX: Duration = Duration::from_secs(30);

/// The counts that one scan yields.
#[derive(Clone, Copy, Debug)]
pub enum CountScope {
    /// Urgent, because expiry is slow without them.
    Leases,
    Ranges,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct KeyCounts {
    counts: Arc<Mutex<Counts>>,
}

#[derive(Default)]
struct Counts {
    /// Increases with each new state, so that the count of a replaced one is discarded.
    state_id: u64,
    ranges: Arc<RangeCounts>,
    /// Wakes the task that splits their segments. It ends when this is dropped.
    splitter: Option<rt::watch::Sender<()>>,
    /// Without zeros. Only the changes since the count began, until its result is added.
    by_lease: BTreeMap<LeaseId, i64>,
    has_leases: bool,
}

impl Counts {
    fn add_to_leases(&mut self, changes: &[(LeaseId, i64)]) {
        for &(id, change) in changes {
            let weight = self.by_lease.entry(id).or_default();
            *weight += change;
            if *weight == 0 {
                self.by_lease.remove(&id);
            }
        }
    }
}

impl KeyCounts {
    /// Of the current state.
    pub fn ranges(&self) -> Arc<RangeCounts> {
        Arc::clone(&self.counts.lock().ranges)
    }

    /// `None` while the keys are counted.
    pub fn total(&self) -> Option<u64> {
        u64::try_from(self.ranges().total()?.keys).ok()
    }

    /// `None` while the keys are counted.
    pub fn total_weight(&self) -> Option<u64> {
        u64::try_from(self.ranges().total()?.weight).ok()
    }

    /// `None` while the keys are counted.
    pub fn lease_weight(&self, id: LeaseId) -> Option<u64> {
        let counts = self.counts.lock();
        u64::try_from(counts.by_lease.get(&id).copied().unwrap_or(0)).ok().filter(|_| counts.has_leases)
    }

    /// After the write of `effects`. The caller holds the state's lock.
    pub fn record(&self, effects: &Effects) {
        if self.ranges().record(&effects.events, effects.revision)
            && let Some(splitter) = &self.counts.lock().splitter
        {
            let _has_ended = splitter.send(());
        }
        for some in effects.lease_key_changes.chunks(LOCKED_LEASES_MAX) {
            self.change_and_yield(|counts| counts.add_to_leases(some));
        }
    }

    /// Starts to count a new state. `state_lock` is locked during every change of it.
    pub fn recount(&self, engine: &Arc<dyn Engine>, state_lock: &Arc<FairMutex<()>>) {
        let state_id = self.reset();
        for scope in [CountScope::Leases, CountScope::Ranges] {
            self.spawn_count(state_id, scope, engine, state_lock);
        }
    }

    /// The same for the state that the member has started with. Does nothing if that was replaced meanwhile.
    pub fn count_initial_state(&self, scope: CountScope, engine: &Arc<dyn Engine>, state_lock: &Arc<FairMutex<()>>) {
        self.spawn_count(Counts::default().state_id, scope, engine, state_lock);
    }

    fn spawn_count(&self, state_id: u64, scope: CountScope, engine: &Arc<dyn Engine>, state_lock: &Arc<FairMutex<()>>) {
        // Weak, so that a task that waits does not keep the state open.
        let engine = Arc::downgrade(engine);
        match scope {
            CountScope::Leases => {
                rt::spawn(self.clone().count_leases_once(state_id, engine, Arc::clone(state_lock)));
            }
            CountScope::Ranges => self.change(state_id, |counts| {
                let (splitter, due) = rt::watch::channel(());
                counts.splitter = Some(splitter);
                rt::spawn(split_segments(Arc::clone(&counts.ranges), engine, due));
            }),
        }
    }

    async fn count_leases_once(self, state_id: u64, engine: Weak<dyn Engine>, state_lock: Arc<FairMutex<()>>) {
        while self.counts.lock().state_id == state_id {
            let (this, state_lock) = (self.clone(), Arc::clone(&state_lock));
            if attempt(&engine, move |engine| this.count_leases(state_id, engine, &state_lock)).await != Attempt::Failed
            {
                return;
            }
        }
    }

    fn reset(&self) -> u64 {
        let mut counts = self.counts.lock();
        let state_id = counts.state_id + 1;
        let replaced = std::mem::replace(&mut *counts, Counts { state_id, ..Counts::default() });
        if mutant_active!(CountsOutliveSnapshot) {
            counts.ranges = Arc::clone(&replaced.ranges);
        }
        // A million leases take a while to free.
        drop((counts, replaced));
        state_id
    }

    pub fn count_leases(
        &self,
        state_id: u64,
        engine: &dyn Engine,
        state_lock: &FairMutex<()>,
    ) -> Result<(), EngineError> {
        let unchanged = state_lock.lock();
        let (view, mut changes) = (engine.view(), BTreeMap::new());
        // The view has the changes so far, so the recorded ones are discarded.
        self.change(state_id, |counts| changes = std::mem::take(&mut counts.by_lease));
        drop((unchanged, changes));
        for some in lease::key_weights(&*view)?.chunks(LOCKED_LEASES_MAX) {
            self.change(state_id, |counts| counts.add_to_leases(some));
        }
        self.change(state_id, |counts| counts.has_leases = true);
        Ok(())
    }

    /// Does nothing if the state was replaced.
    fn change(&self, state_id: u64, change: impl FnOnce(&mut Counts)) {
        self.change_and_yield(|counts| {
            if counts.state_id == state_id {
                change(counts);
            }
        });
    }

    /// Then hands the lock to a thread that waits. Otherwise a loop would take it again before that one wakes.
    fn change_and_yield(&self, change: impl FnOnce(&mut Counts)) {
        let mut counts = self.counts.lock();
        change(&mut counts);
        MutexGuard::unlock_fair(counts);
    }
}

/// Splits the segments of a state whenever some are due.
async fn split_segments(ranges: Arc<RangeCounts>, engine: Weak<dyn Engine>, mut due: rt::watch::Receiver<()>) {
    let mut backoff = rt::Backoff::new(SPLIT_DELAY, MISSED_SPLIT_DELAY_MAX);
    loop {
        let ranges = Arc::clone(&ranges);
        let split = attempt(&engine, move |engine| {
            let mut view = engine.view();
            view.disable_cache_fill();
            ranges.split_next(&*view)
        });
        match split.await {
            Attempt::Done(Split::Done) | Attempt::Failed => backoff.reset(),
            Attempt::Done(Split::NoneDue) if due.changed().await.is_ok() => rt::sleep(SPLIT_DELAY).await,
            Attempt::Done(Split::Missed) => rt::sleep(backoff.next_delay()).await,
            Attempt::Done(Split::NoneDue) | Attempt::StateGone => return,
        }
    }
}

#[derive(PartialEq, Eq)]
enum Attempt<T> {
    Done(T),
    /// It is time to try again.
    Failed,
    /// Closed, or corrupt. A repair starts a new count.
    StateGone,
}

async fn attempt<T: Send + 'static>(
    engine: &Weak<dyn Engine>,
    count: impl FnOnce(&dyn Engine) -> Result<T, EngineError> + Send + 'static,
) -> Attempt<T> {
    let Some(engine) = engine.upgrade() else { return Attempt::StateGone };
    match rt::spawn_blocking(move || count(&*engine)).await {
        Ok(Ok(result)) => Attempt::Done(result),
        Ok(Err(EngineError::Corrupt { .. })) | Err(_) => Attempt::StateGone,
        Ok(Err(error)) => {
            tracing::warn!(%error, doc = "docs/operate/overload.md#large-deletions", "key count failed, retrying");
            rt::sleep(RETRY_INTERVAL).await;
            Attempt::Failed
        }
    }
}
