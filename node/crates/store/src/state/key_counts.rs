//! The number of keys in the state, and their [`deletion_weight`]: in total and for each lease. The weights bound what
//! a deletion may need in apply.
//!
//! The keys of a new state are counted in the background. Apply adds its changes meanwhile, and from then on.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{LeaseId, deletion_weight};
use parking_lot::Mutex;

use crate::lease;
use crate::mvcc::EventKind;
use crate::state::Effects;
use crate::storage::{Column, Engine, EngineError, Scan, View};

/// Leases whose counts are added at once, so that async threads wait only briefly.
const LOCKED_LEASES_MAX: usize = 1024;
/// After a failed count.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The counts that one scan yields.
#[derive(Clone, Copy, Debug)]
pub enum CountScope {
    /// Urgent, because expiry is slow without them.
    Leases,
    Total,
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct KeyCounts {
    counts: Arc<Mutex<Counts>>,
}

/// Only the changes since the count began, until its result is added.
#[derive(Debug, Default)]
struct Counts {
    /// Increases with each new state, so that the count of a replaced one is discarded.
    state_id: u64,
    total: KeyTotal,
    has_total: bool,
    /// Without zeros.
    by_lease: BTreeMap<LeaseId, i64>,
    has_leases: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct KeyTotal {
    keys: i64,
    weight: i64,
}

impl KeyTotal {
    /// `change` is 1 for a new key, and -1 for a deleted one.
    fn count(&mut self, key: &[u8], change: i64) {
        self.add(Self { keys: change, weight: change * deletion_weight(key) as i64 });
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.weight += other.weight;
    }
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
    /// `None` while the keys are counted.
    pub fn total(&self) -> Option<u64> {
        let counts = self.counts.lock();
        u64::try_from(counts.total.keys).ok().filter(|_| counts.has_total)
    }

    /// `None` while the keys are counted.
    pub fn total_weight(&self) -> Option<u64> {
        let counts = self.counts.lock();
        u64::try_from(counts.total.weight).ok().filter(|_| counts.has_total)
    }

    /// `None` while the keys are counted.
    pub fn lease_weight(&self, id: LeaseId) -> Option<u64> {
        let counts = self.counts.lock();
        u64::try_from(counts.by_lease.get(&id).copied().unwrap_or(0)).ok().filter(|_| counts.has_leases)
    }

    /// After the write of `effects`. The caller holds the state's lock.
    pub fn record(&self, effects: &Effects) {
        let mut added = KeyTotal::default();
        for event in effects.events.iter().flat_map(|revision| &revision.events) {
            added.count(&event.key, if event.kind == EventKind::Put { i64::from(event.version == 1) } else { -1 });
        }
        self.counts.lock().total.add(added);
        for some in effects.lease_key_changes.chunks(LOCKED_LEASES_MAX) {
            self.counts.lock().add_to_leases(some);
        }
    }

    /// Starts to count a new state. `state_lock` is locked during every change of it.
    pub fn recount(&self, engine: &Arc<dyn Engine>, state_lock: &Arc<Mutex<()>>) {
        let state_id = self.reset();
        for scope in [CountScope::Leases, CountScope::Total] {
            self.spawn_count(state_id, scope, engine, state_lock);
        }
    }

    /// The same for the state that the member has started with. Does nothing if that was replaced meanwhile.
    pub fn count_initial_state(&self, scope: CountScope, engine: &Arc<dyn Engine>, state_lock: &Arc<Mutex<()>>) {
        self.spawn_count(Counts::default().state_id, scope, engine, state_lock);
    }

    fn spawn_count(&self, state_id: u64, scope: CountScope, engine: &Arc<dyn Engine>, state_lock: &Arc<Mutex<()>>) {
        // Weak, so that the wait for a retry does not keep the state open.
        let (this, engine, state_lock) = (self.clone(), Arc::downgrade(engine), Arc::clone(state_lock));
        rt::spawn(async move {
            while let Some(engine) = engine.upgrade().filter(|_| this.counts.lock().state_id == state_id) {
                let (this, state_lock) = (this.clone(), Arc::clone(&state_lock));
                match rt::spawn_blocking(move || this.count(state_id, scope, &*engine, &state_lock)).await {
                    // The repair of a corrupt state starts a new count.
                    Ok(Ok(()) | Err(EngineError::Corrupt { .. })) | Err(_) => return,
                    Ok(Err(error)) => {
                        let doc = "docs/operate/overload.md#large-deletions";
                        tracing::warn!(%error, doc, "key count failed, retrying");
                    }
                }
                rt::sleep(RETRY_INTERVAL).await;
            }
        });
    }

    fn reset(&self) -> u64 {
        let mut counts = self.counts.lock();
        let state_id = counts.state_id + 1;
        let replaced = std::mem::replace(&mut *counts, Counts { state_id, ..Counts::default() });
        // A million leases take a while to free.
        drop((counts, replaced));
        state_id
    }

    pub fn count(
        &self,
        state_id: u64,
        scope: CountScope,
        engine: &dyn Engine,
        state_lock: &Mutex<()>,
    ) -> Result<(), EngineError> {
        let unchanged = state_lock.lock();
        let view = engine.view();
        // The view has the changes so far, so the recorded ones are discarded.
        match scope {
            CountScope::Leases => {
                let mut changes = BTreeMap::new();
                self.change(state_id, |counts| changes = std::mem::take(&mut counts.by_lease));
                drop((unchanged, changes));
                for some in lease::key_weights(&*view)?.chunks(LOCKED_LEASES_MAX) {
                    self.change(state_id, |counts| counts.add_to_leases(some));
                }
                self.change(state_id, |counts| counts.has_leases = true);
            }
            CountScope::Total => {
                self.change(state_id, |counts| counts.total = KeyTotal::default());
                drop(unchanged);
                let total = count_all(&*view)?;
                self.change(state_id, |counts| {
                    counts.total.add(total);
                    counts.has_total = true;
                });
            }
        }
        Ok(())
    }

    /// Does nothing if the state was replaced.
    fn change(&self, state_id: u64, change: impl FnOnce(&mut Counts)) {
        let mut counts = self.counts.lock();
        if counts.state_id == state_id {
            change(&mut counts);
        }
    }
}

/// A scan with these bounds does not fill the block cache (`storage/rocks/view.rs`).
fn count_all(view: &dyn View) -> Result<KeyTotal, EngineError> {
    let mut total = KeyTotal::default();
    view.scan(Column::Current, Scan { from: b"", to: None, backwards: false }, &mut |key, _| {
        total.count(key, 1);
        ControlFlow::Continue(())
    })?;
    Ok(total)
}
