//! Applies committed entries: compute the effects, write them once, then publish.
//!
//! [`ApplyWorker`] takes the entries from the log. [`Applier::apply_first`] guarantees this order:
//!
//! 1. [`state::StateMachine::apply_first`] computes the effects, without side effects.
//! 2. One engine write commits them, with the applied index.
//! 3. Leases and watchers are updated, so watchers never see events that a crash could revert.
//! 4. [`PendingParts`] gives waiting callers their outcomes.

mod batch_limit;
mod corrupt_entries;
pub mod entry;
pub mod log_tail;
mod markers;
mod metrics;
mod pending_parts;
mod queue_wait;
mod recent_outcomes;
mod replay;
mod role;
mod steps;
mod worker;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use batch_limit::{BATCHES_IN_FLIGHT_MIN, BatchLimit};
pub use corrupt_entries::CorruptEntries;
use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::env::{Halt, mutant_active, sometimes};
use holdfast_base::metrics::StateMetrics;
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchSender;
use holdfast_base::types::LogId;
use holdfast_proto::log;
use holdfast_store::auth::{AuthCache, AuthState};
use holdfast_store::lease::LeaseTable;
use holdfast_store::policy::{self, PolicyCache};
use holdfast_store::state::{self, CommittedEntry, CommittedPayload, KeyCounts};
use holdfast_store::storage::{CachedRows, RowCache, Store};
use holdfast_store::watch::WatchHub;
pub use markers::{MarkerPause, Markers};
use parking_lot::{FairMutex, Mutex};
pub use pending_parts::{PartOutcome, PendingPart, PendingParts};
pub use role::RoleCache;
pub use steps::ApplySteps;
pub use worker::{ApplyWorker, CommitIndex};

/// The state, and everything that is updated with it.
pub struct Applier {
    pub store: Arc<Store>,
    /// Last written rows, to save reads from the engine.
    pub row_cache: RowCache,
    pub state_machine: state::StateMachine,
    pub leases: Arc<Mutex<LeaseTable>>,
    pub hub: Arc<WatchHub>,
    /// Updated before watchers and callers see later events.
    pub auth_cache: Arc<AuthCache>,
    pub policy: Arc<PolicyCache>,
    pub halt: Halt,
    /// Updated before readers see the applied index.
    pub role: RoleCache,
    /// Nothing from the first corrupt entry on is applied.
    pub corrupt_entries: CorruptEntries,
    /// Locked during every state change, and by tasks that need the state unchanged.
    /// Fair, because with a backlog apply would take it again before a waiting thread wakes.
    pub state_lock: Arc<FairMutex<()>>,
    pub lease_epoch: rt::Instant,
    pub key_counts: KeyCounts,
    pub metrics: StateMetrics,
    pub batch_limit: BatchLimit,
    /// The last applied entry, for readers.
    pub applied: rt::watch::Sender<LogId>,
    /// What this member has proposed, and waits for.
    pub pending_parts: PendingParts,
    pub markers: Markers,
    pub steps: ApplySteps,
    pub stops: ApplyStops,
}

/// What stops apply.
#[derive(Default)]
pub struct ApplyStops {
    /// See [`Applier::pause`].
    pub is_paused: AtomicBool,
    /// A damaged part of the state.
    pub is_blocked: Arc<AtomicBool>,
    /// The state's disk is full, or has no files or quota left.
    pub needs_space: Arc<AtomicBool>,
}

/// No entry is applied until this is dropped.
pub struct ApplyPause<'a>(&'a Applier);

impl Drop for ApplyPause<'_> {
    fn drop(&mut self) {
        self.0.stops.is_paused.store(false, Ordering::SeqCst);
    }
}

impl Applier {
    pub fn first_corrupt_entry(&self) -> Option<LogId> {
        self.corrupt_entries.first()
    }

    /// The index of the next entry to apply.
    pub fn next_index(&self) -> io::Result<u64> {
        let engine = self.store.engine();
        let applied = state::applied(engine.view().as_ref()).map_err(io::Error::other)?;
        Ok(applied.map_or(0, |applied| applied.index + 1))
    }

    /// Waits until no entry is being applied, and lets none follow. Afterwards call [`CommitIndex::recheck`].
    pub async fn pause(&self) -> io::Result<ApplyPause<'_>> {
        self.stops.is_paused.store(true, Ordering::SeqCst);
        let (pause, state_lock) = (ApplyPause(self), Arc::clone(&self.state_lock));
        // A write to a slow disk may hold the lock.
        rt::spawn_blocking(move || drop(state_lock.lock())).await?;
        Ok(pause)
    }

    fn next_index_after_applied(&self) -> u64 {
        self.applied.borrow_watched().index + 1
    }

    /// Applies and removes the first entries, in one engine write. The caller holds `state_lock`. After an error, none
    /// of them is applied.
    fn apply_first(&self, waiting: &mut Vec<CommittedEntry>) -> io::Result<()> {
        let follows = |before: LogId, next: LogId| next.index == before.index + 1 && next.term >= before.term;
        assert!(waiting.is_sorted_by(|before, next| follows(before.log_id, next.log_id)), "no entry is skipped");
        let started = rt::now();
        let engine = self.store.engine();
        let view = engine.view();
        let is_awaited = |batch: &log::Batch| self.pending_parts.is_awaited(&batch.parts);
        let keys = waiting.iter().flat_map(entry::expected_keys);
        let applied = self.state_machine.apply_first(&self.row_cache.view(view.as_ref(), keys), waiting, &is_awaited);
        let mut effects = applied.map_err(|error| {
            if error.is_corruption() {
                self.store.record_damage(&error.to_string());
            }
            io::Error::other(error)
        })?;
        drop(view);
        // Before the write, because no client may read the keys of an import.
        if let Some(row) = effects.replication.as_ref().filter(|row| row.is_importing()) {
            self.role.update(row.clone());
        }
        let written = CachedRows::from_batch(&effects.batch);
        engine.write(std::mem::take(&mut effects.batch)).map_err(io::Error::other)?;
        self.row_cache.insert(written);
        let entries: Vec<_> = waiting.drain(..effects.entry_count()).collect();
        if entries.len() > 1 {
            sometimes!(EntriesGrouped);
        }
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.steps.record(first.log_id.index..=last.log_id.index, started..rt::now());
        }
        self.batch_limit.record_apply(entries.iter().map(entry::command_count).sum(), rt::elapsed_since(started));
        self.steps.log_if_slow(&effects, rt::elapsed_since(started));
        if effects.is_seeded {
            self.reload_caches()?;
        }
        self.publish(entries, effects);
        Ok(())
    }

    /// After the write: updates leases, watchers, readers and callers.
    fn publish(&self, entries: Vec<CommittedEntry>, effects: state::Effects) {
        metrics::record_effects(&self.metrics, &effects);
        self.steps.note_records_percent(&effects);
        if !effects.is_seeded {
            self.update_caches(&effects);
        }
        let Some(last) = entries.last().map(|entry| entry.log_id) else { return };
        self.publish_applied(last);
        for (entry, outcomes) in entries.into_iter().zip(effects.outcomes) {
            if let CommittedPayload::Commands(batch) = &entry.payload {
                self.pending_parts.resolve(entry.log_id, &batch.parts, outcomes);
            }
        }
        self.pending_parts.end_terms_before(last);
    }

    fn update_caches(&self, effects: &state::Effects) {
        self.key_counts.record(effects);
        self.leases.lock().apply_changes(&effects.lease_changes, rt::elapsed_since(self.lease_epoch));
        if let Some(auth) = &effects.auth {
            self.auth_cache.update(auth, &effects.deleted_users);
        }
        if let Some(policy) = &effects.policy {
            self.policy.update(policy.clone());
            // Watchers of a prefix that has moved get no further event that would wake them.
            self.hub.wake_all();
        }
        self.hub.publish(&effects.events);
        if let Some(row) = &effects.replication {
            // Not in a release, because every member would stop at the same entry.
            let position = |row: &log::Replication| (row.epoch_number(), row.index());
            debug_assert!(position(row) >= position(&self.role.get()), "no entry of a primary is executed twice");
            self.update_role(row.clone());
        }
        // A jump is a revision without events.
        if effects.revision > self.hub.published() && !self.role.hides_keys() {
            self.hub.reset(effects.revision);
        }
    }

    /// Only a primary has deadlines of leases. They restart if it is promoted again.
    fn update_role(&self, row: log::Replication) {
        let mut leases = self.leases.lock();
        if !row.decides() && leases.is_promoted() && !mutant_active!(DeadlinesOutliveDemotion) {
            leases.demote();
        }
        self.role.update(row);
    }

    /// For changes of the state that no effects describe.
    fn reload_caches(&self) -> io::Result<()> {
        let engine = self.store.engine();
        // First, because reads use the new state already.
        self.key_counts.recount(&engine, &self.state_lock);
        let view = engine.view();
        let leases = LeaseTable::load(view.as_ref()).map_err(io::Error::other)?;
        let revision = holdfast_store::mvcc::revision(view.as_ref()).map_err(io::Error::other)?;
        let auth = AuthState::load(view.as_ref()).map_err(io::Error::other)?;
        let policy = policy::load(view.as_ref()).map_err(io::Error::other)?;
        let role = state::replication(view.as_ref()).map_err(io::Error::other)?;
        drop(view);
        self.auth_cache.replace(&auth);
        self.policy.update(policy);
        self.leases.lock().replace(leases, rt::elapsed_since(self.lease_epoch));
        if !role.is_importing() {
            self.hub.reset(revision);
        }
        self.update_role(role);
        Ok(())
    }

    /// Reloads everything derived from the state after a snapshot install.
    pub fn reload_derived_state(&self) -> io::Result<()> {
        if !mutant_active!(CacheOutlivesSnapshot) {
            self.row_cache.clear();
        }
        self.reload_caches()?;
        self.stops.is_blocked.store(false, Ordering::SeqCst);
        let applied = state::applied(self.store.engine().view().as_ref()).map_err(io::Error::other)?;
        if let Some(applied) = applied {
            let before = *self.applied.borrow_watched();
            if applied.index < before.index {
                let back = format!("snapshot older than the state: {applied}, state at {before}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, back));
            }
            safety_events::emit(self.pending_parts.member(), || SafetyEvent::Replaced { log_id: applied });
            self.corrupt_entries.remove_covered(applied.index);
            self.publish_applied(applied);
            self.pending_parts.forget_all(applied);
        }
        Ok(())
    }

    fn publish_applied(&self, last: LogId) {
        assert!(last.index >= self.applied.borrow_watched().index, "a client never sees the state go back");
        // Fails if there is no receiver yet.
        let _no_listener = self.applied.send(last);
    }
}
