//! The thread that applies committed entries.
//!
//! ```text
//!   Raft --committed up to--> CommitIndex --> ApplyWorker --entries--> Applier --> waiting callers
//!                                                  ^
//!                             log, mostly its cache+
//! ```
//!
//! Raft only announces how far the log is committed. The worker reads the entries itself, so a state that is slow, full
//! or paused neither blocks Raft nor needs memory. It stops before the first corrupt entry, and at a damaged part of
//! the state, and continues when that was repaired (`repair/state/mod.rs`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::env::sometimes;
use holdfast_base::metrics::DiskMetrics;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::LogId;
use holdfast_store::state::CommittedEntry;
use holdfast_store::storage::is_no_space;
use holdfast_store::wal::{RawEntry, Wal, WalReadError};
use parking_lot::Mutex;

use super::markers::AwaitedMarker;
use super::queue_wait::QueueWait;
use super::{Applier, entry};

/// Entries in one engine write.
pub(super) const ENTRIES_MAX: u64 = 256;
/// The same in bytes. A single larger entry is still applied.
pub(super) const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Slower steps are counted, like etcd's "apply request took too long".
const SLOW_APPLY_S: f64 = 0.1;
/// Delay before retrying on a full disk.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Announces committed entries to the [`ApplyWorker`], which ends when all clones are dropped.
#[derive(Clone)]
pub struct CommitIndex {
    /// The index after the last committed entry.
    end: Arc<rt::watch::Sender<u64>>,
    wait: Arc<Mutex<QueueWait>>,
}

impl CommitIndex {
    /// Announces that the entries before `end` are committed.
    pub fn advance_to(&self, end: u64) {
        self.end.send_if_modified(|known| {
            let is_newer = end > *known;
            if is_newer {
                *known = end;
                self.wait.lock().record_commit(end, rt::now());
            }
            is_newer
        });
    }

    /// How long committed entries wait at present until their apply begins.
    pub fn apply_wait(&self) -> Duration {
        self.wait.lock().get(rt::now())
    }

    /// Committed entries that are not applied yet.
    pub fn lag(&self, applier: &Applier) -> u64 {
        self.end.borrow_watched().saturating_sub(applier.applied.borrow_watched().index + 1)
    }

    /// Whether all applied entries are known to be committed. Not after a repair with the state of a member that is
    /// ahead.
    pub fn covers(&self, applier: &Applier) -> bool {
        let applied = *applier.applied.borrow_watched();
        self.includes(applied)
    }

    /// Whether the entry is known to be committed.
    pub fn includes(&self, entry: LogId) -> bool {
        *self.end.borrow_watched() > entry.index
    }

    /// Resolves when the entry is known to be committed.
    pub async fn wait_includes(&self, entry: LogId) {
        let mut end = self.end.subscribe();
        while !self.includes(entry) && end.changed().await.is_ok() {}
    }

    /// Makes the worker check again, because entries that it could not apply were repaired or replaced.
    pub fn recheck(&self) {
        self.end.send_if_modified(|_| true);
    }
}

pub struct ApplyWorker {
    applier: Arc<Applier>,
    log: Arc<Wal>,
    metrics: DiskMetrics,
    committed_end: rt::watch::Receiver<u64>,
    wait: Arc<Mutex<QueueWait>>,
}

impl ApplyWorker {
    pub fn new(applier: Arc<Applier>, log: Arc<Wal>, metrics: DiskMetrics) -> (Self, CommitIndex) {
        let (end, committed_end) = rt::watch::channel(0);
        let committed = CommitIndex { end: Arc::new(end), wait: Arc::default() };
        (Self { applier, log, metrics, committed_end, wait: Arc::clone(&committed.wait) }, committed)
    }

    /// Runs on its own thread. An error halts the node: a replica must not skip entries.
    pub async fn run(mut self) {
        loop {
            let end = *self.committed_end.borrow_and_update();
            if let Err(error) = self.apply_until(end).await {
                return self.applier.halt.trigger(&format!("apply failed: {error}"));
            }
            if self.committed_end.changed().await.is_err() {
                return;
            }
        }
    }

    /// Applies all entries before `end`, retrying while the disk is full: an engine without space rejects a write as a
    /// whole.
    async fn apply_until(&self, end: u64) -> io::Result<()> {
        let mut is_reported = false;
        while !self.applier.halt.is_triggered() {
            let step = rt::block_in_place(|| self.apply_some(end)).await;
            let is_full = step.as_ref().is_err_and(|error| is_no_space(error));
            // The member then counts as one with a full disk (`control/space/mod.rs`), whatever is missing.
            self.applier.stops.needs_space.store(is_full, Ordering::Relaxed);
            match step {
                Ok(Step::Applied) => is_reported = false,
                Ok(Step::AtMarker(marker)) => {
                    is_reported = false;
                    marker.pause().await;
                }
                Ok(Step::UpToDate) => break,
                Err(error) if is_full => {
                    if self.applier.halt.is_stopping() {
                        break;
                    }
                    if !std::mem::replace(&mut is_reported, true) {
                        sometimes!(ApplyWaitedForSpace);
                        tracing::error!(%error, doc = "docs/runbooks/disk-full.md", "disk full, apply waiting");
                    }
                    rt::sleep_blocking(SPACE_RETRY_INTERVAL).await;
                }
                Err(error) if self.applier.store.damage().is_some() => {
                    if !self.applier.stops.is_blocked.swap(true, Ordering::SeqCst) {
                        sometimes!(ApplyBlockedByDamage);
                        let doc = "docs/runbooks/corruption.md#state";
                        tracing::error!(%error, doc, "state corrupt, apply waiting");
                    }
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Applies the next entries before `end`.
    fn apply_some(&self, end: u64) -> io::Result<Step> {
        let next = self.applier.next_index()?;
        let end = self.applier.first_corrupt_entry().map_or(end, |corrupt| end.min(corrupt.index));
        if next >= end {
            self.wait.lock().record_stop(next);
            return Ok(Step::UpToDate);
        }
        let read = self.log.read(next..end.min(next + ENTRIES_MAX), BYTES_MAX);
        let _state_lock = self.applier.state_lock.lock();
        if self.applier.stops.is_paused.load(Ordering::SeqCst) {
            return Ok(Step::UpToDate);
        }
        if self.applier.next_index()? != next {
            // A snapshot was installed meanwhile, and the entries may be purged.
            return Ok(Step::Applied);
        }
        let raw = match read {
            Err(WalReadError::CorruptEntry { log_id } | WalReadError::NewlyCorrupt { log_id, .. }) => {
                self.applier.corrupt_entries.add(log_id);
                return Ok(Step::UpToDate);
            }
            read => read.map_err(|error| io::Error::other(format!("committed entry unreadable: {error}")))?,
        };
        let mut entries = raw.iter().cloned().map(entry::decode).collect::<io::Result<Vec<_>>>()?;
        let marker = self.applier.markers.truncate_after_first(&mut entries);
        let mut raw = raw.iter();
        while !entries.is_empty() {
            let rest = entries.split_off(group_len(&entries, self.applier.batch_limit.group_max()));
            // Before the write, whose outcomes other tasks may use at once.
            raw.by_ref().take(entries.len()).for_each(|raw| self.emit_applied(raw));
            self.apply_group(std::mem::replace(&mut entries, rest))?;
        }
        Ok(marker.map_or(Step::Applied, Step::AtMarker))
    }

    /// In one engine write, unless the entries change many rows.
    fn apply_group(&self, mut entries: Vec<CommittedEntry>) -> io::Result<()> {
        let started = rt::now();
        self.wait.lock().record_start(entries.last().map_or(0, |last| last.log_id.index + 1), rt::now());
        while !entries.is_empty() {
            self.applier.apply_first(&mut entries)?;
        }
        let seconds = rt::elapsed_since(started).as_secs_f64();
        self.metrics.backend_commit.observe(seconds);
        let state_metrics = &self.applier.metrics;
        state_metrics.apply.observe(seconds);
        if seconds > SLOW_APPLY_S {
            state_metrics.slow_applies.inc();
        }
        Ok(())
    }

    fn emit_applied(&self, raw: &RawEntry) {
        safety_events::emit(self.applier.pending_parts.member(), || SafetyEvent::Applied {
            log_id: raw.log_id,
            checksum: safety_events::checksum(raw.kind, &raw.payload),
        });
    }
}

/// The first entries with at most `commands_max` commands, at least one. Callers get their outcomes at the end of a
/// group, so a lock must not share one with costly writes that follow it.
fn group_len(entries: &[CommittedEntry], commands_max: usize) -> usize {
    let totals = entries.iter().scan(0, |total, entry| {
        *total += entry::command_count(entry);
        Some(*total)
    });
    totals.take_while(|total| *total <= commands_max).count().max(1)
}

enum Step {
    Applied,
    /// Applied up to a marker.
    AtMarker(AwaitedMarker),
    /// Nothing more can be applied now.
    UpToDate,
}
