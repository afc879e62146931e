//! openraft's log storage: the log of `wal/` behind one flusher.
//!
//! ```text
//!   openraft core --append--> wal (memory) ---+
//!                 --vote, truncate, purge-----+--> queue --> flusher --> one blocking call --> callbacks
//! ```
//!
//! One thread writes everything, in openraft's order, except that purges may be late. Appends that arrive during an
//! fsync share the next one. See `flusher.rs`.
//!
//! A corrupt entry has a log id, but no data. openraft gets a blank entry instead, so that the member can vote and
//! acknowledge. `apply/` reads the log itself, and stops there. Blanks must never reach other members: a follower that
//! needs such an entry gets a snapshot if the state covers it ([`SnapshotFallback`]), otherwise it waits until the
//! entry is restored (`repair/entries/`).

pub(super) mod entry_gate;
pub(super) mod flusher;
pub(super) mod fsync_monitor;
mod index_sync;
pub(super) mod purge_hold;
pub(crate) mod snapshot_fallback;

#[cfg(test)]
mod conformance;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use flusher::{Flusher, RequestedPurge, WalTask};
use fsync_monitor::FsyncMonitor;
use futures::{Stream, StreamExt};
use holdfast_base::env::{Halt, sometimes};
use holdfast_base::metrics::DiskMetrics;
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::wal::{PreallocationStep, RawEntry, Wal, WalError, WalReadError};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use purge_hold::PurgeHold;
use snapshot_fallback::SnapshotFallback;
use tokio::sync::{Notify, mpsc, oneshot};

use super::convert;
use super::election::backoff::ElectionBackoff;
use super::types::{OpenraftEntry, OpenraftLogId, OpenraftVote, TypeConfig};
use crate::apply::CorruptEntries;

/// Queued work items. openraft waits when it is full.
const QUEUE_MAX: usize = 1024;
/// Size limit of one read. A single larger entry is still returned.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same for replication. Each read is one message, and small ones make steady progress on slow links (`flow.rs`).
const MESSAGE_BYTES_MAX: usize = 512 * 1024;

/// Delays of segment preallocation: between urgent steps, between others, and when idle.
const PREALLOCATION_URGENT_INTERVAL: Duration = Duration::from_millis(5);
const PREALLOCATION_STEP_INTERVAL: Duration = Duration::from_millis(40);
const PREALLOCATION_INTERVAL: Duration = Duration::from_millis(200);

/// Cheap to clone; clones share the log.
#[derive(Clone)]
pub struct LogStore {
    log: Arc<Wal>,
    queue: mpsc::Sender<WalTask>,
    /// Notified when entries have left the log's memory.
    memory_freed: Arc<Notify>,
    corrupt_entries: CorruptEntries,
    snapshot_fallback: SnapshotFallback,
    fsync_monitor: FsyncMonitor,
    election_backoff: ElectionBackoff,
    /// The commit index has changed and is not written yet.
    has_committed: Arc<AtomicBool>,
    requested_purge: RequestedPurge,
    halt: Halt,
    metrics: DiskMetrics,
}

impl LogStore {
    /// Starts the flusher. `corrupt_entries` are those of the log; entries that cannot be read for a follower are added
    /// to `snapshot_fallback`.
    pub fn start(
        log: Arc<Wal>,
        corrupt_entries: CorruptEntries,
        snapshot_fallback: SnapshotFallback,
        purge_hold: PurgeHold,
        halt: Halt,
        metrics: DiskMetrics,
    ) -> io::Result<Self> {
        let (store, work) = Self::new(log, corrupt_entries, snapshot_fallback, halt, metrics);
        // All tasks end with the log.
        store.start_flusher(work, purge_hold)?;
        store
            .halt
            .supervise_job("wal-preallocation", run_preallocation(Arc::downgrade(&store.log), store.halt.clone()));
        Ok(store)
    }

    fn start_flusher(&self, work: mpsc::Receiver<WalTask>, purge_hold: PurgeHold) -> io::Result<()> {
        let (batch_written, batches) = mpsc::channel(1);
        let index_sync = index_sync::run(Arc::downgrade(&self.log), batches, self.halt.clone());
        self.halt.supervise_job("wal-index-sync", index_sync);
        let flusher = Flusher {
            log: Arc::clone(&self.log),
            batch_written,
            memory_freed: Arc::clone(&self.memory_freed),
            fsync_monitor: self.fsync_monitor.clone(),
            has_committed: Arc::clone(&self.has_committed),
            requested_purge: Arc::clone(&self.requested_purge),
            unreadable: self.snapshot_fallback.clone(),
            purge_hold,
            halt: self.halt.clone(),
            metrics: self.metrics.clone(),
        };
        self.halt.supervise_worker("wal-flusher", flusher.run(work))
    }

    fn new(
        log: Arc<Wal>,
        corrupt_entries: CorruptEntries,
        snapshot_fallback: SnapshotFallback,
        halt: Halt,
        metrics: DiskMetrics,
    ) -> (Self, mpsc::Receiver<WalTask>) {
        let (queue, work) = mpsc::channel(QUEUE_MAX);
        let (memory_freed, fsync_monitor, has_committed) =
            (Arc::new(Notify::new()), FsyncMonitor::default(), Arc::default());
        let store = Self {
            log,
            queue,
            memory_freed,
            corrupt_entries,
            snapshot_fallback,
            fsync_monitor,
            election_backoff: ElectionBackoff::default(),
            has_committed,
            requested_purge: Arc::default(),
            halt,
            metrics,
        };
        (store, work)
    }

    /// For `entries/inquiry.rs`.
    pub fn flusher_queue(&self) -> mpsc::WeakSender<WalTask> {
        self.queue.downgrade()
    }

    pub fn fsync_monitor(&self) -> &FsyncMonitor {
        &self.fsync_monitor
    }

    pub fn election_backoff(&self) -> ElectionBackoff {
        self.election_backoff.clone()
    }

    /// Halts the node with the reason, because openraft stops for good on storage errors and reports little.
    fn halt_on_error<T>(&self, what: &str, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.halt.trigger(&format!("{what}: {error}"));
        }
        result
    }

    /// Appends entries to the log's memory. Waits while that is full, as the disk may only be slow.
    async fn buffer_entries(&self, entries: &[RawEntry]) -> io::Result<()> {
        loop {
            match self.log.append(entries) {
                Err(WalError::PendingFull { .. }) => {}
                done => return self.halt_on_error("wal append failed", done.map_err(|error| to_io(&error))),
            }
            tokio::select! {
                biased;
                () = self.memory_freed.notified() => {}
                () = self.queue.closed() => return Err(flusher_gone()),
            }
        }
    }

    fn wake_flusher(&self) {
        // If the queue is full, the flusher is awake.
        let _is_busy = self.queue.try_send(WalTask::Wake);
    }

    /// The last entry that is purged, or will be.
    fn purged(&self) -> Option<LogId> {
        // In this order, because the flusher clears the request after the purge.
        let requested = *self.requested_purge.lock();
        requested.max(self.log.purged())
    }

    async fn run_task(&self, work: impl FnOnce(oneshot::Sender<io::Result<()>>) -> WalTask) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.queue.send(work(done)).await.map_err(|_| flusher_gone())?;
        answer.await.map_err(|_| flusher_gone())?
    }
}

fn flusher_gone() -> io::Error {
    io::Error::other("wal flusher stopped")
}

fn to_io(error: &impl std::error::Error) -> io::Error {
    io::Error::other(error.to_string())
}

/// Frees purged segments and preallocates the next one, in small steps, until the log is dropped.
async fn run_preallocation(log: Weak<Wal>, halt: Halt) {
    let mut logged_error = None;
    loop {
        let Some(log) = log.upgrade() else { return };
        let prepared = rt::spawn_blocking(move || {
            let is_reclaiming = log.reclaim_step()?;
            log.preallocate_next().map(|step| match step {
                PreallocationStep::Done if is_reclaiming => PreallocationStep::More,
                step => step,
            })
        })
        .await;
        let pause = match prepared {
            Ok(Ok(PreallocationStep::Urgent)) => PREALLOCATION_URGENT_INTERVAL,
            Ok(Ok(PreallocationStep::More)) => PREALLOCATION_STEP_INTERVAL,
            Ok(Ok(PreallocationStep::Done)) => {
                logged_error = None;
                PREALLOCATION_INTERVAL
            }
            // Rotation works without it. A broken disk halts the node through the flusher.
            Ok(Err(error)) => {
                // Log each reason once.
                let why = Some(error.to_string());
                if logged_error != why {
                    tracing::warn!(%error, doc = "docs/runbooks/bad-disk.md#failed-writes", "wal preallocation failed");
                    logged_error = why;
                }
                PREALLOCATION_INTERVAL
            }
            Err(panicked) => return halt.trigger(&format!("wal preallocation failed: {panicked}")),
        };
        rt::sleep(rt::periodic_pause(pause)).await;
    }
}

/// Converts any range to `start..end`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&index) => index,
        Bound::Excluded(&index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&index) => index + 1,
        Bound::Excluded(&index) => index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

/// The result of one read.
enum ReadStep {
    Entries(Vec<RawEntry>),
    /// The first entry of the range is corrupt.
    Corrupt(LogId),
}

impl LogStore {
    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Result<Vec<RawEntry>, WalReadError>> {
        if let Some(cached) = self.log.read_cached(start..end, bytes_max) {
            return Ok(Ok(cached));
        }
        let reader = Arc::clone(&self.log);
        rt::spawn_blocking(move || reader.read(start..end, bytes_max)).await
    }

    async fn step(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<ReadStep> {
        match self.read(start, end, bytes_max).await? {
            Ok(entries) => Ok(ReadStep::Entries(entries)),
            Err(WalReadError::CorruptEntry { log_id } | WalReadError::NewlyCorrupt { log_id, .. }) => {
                if !self.snapshot_fallback.is_covered(log_id) {
                    self.corrupt_entries.add(log_id);
                }
                Ok(ReadStep::Corrupt(log_id))
            }
            Err(error) => Err(to_io(&error)),
        }
    }
}

fn decode_all(raw: Vec<RawEntry>) -> io::Result<Vec<OpenraftEntry>> {
    raw.into_iter().map(convert::entry_from_raw).collect()
}

/// A placeholder for an entry without its data.
fn blank_entry(log_id: LogId) -> OpenraftEntry {
    OpenraftEntry { log_id: convert::raft_log_id(log_id), payload: EntryPayload::Blank }
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// openraft uses this only at startup, to find terms and members. A membership change in a corrupt entry is missed;
    /// see `candidacy.rs`.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<OpenraftEntry>> {
        let (start, end) = bounds(&range);
        // openraft allows missing entries at both ends of a range, and reads from before the log.
        let first = self.log.first().map_or(u64::MAX, |first| first.index);
        let mut next = start.max(first).max(self.purged().map_or(0, |purged| purged.index + 1));
        let mut all = Vec::new();
        while next < end {
            match self.step(next, end, usize::MAX).await? {
                ReadStep::Entries(raw) if raw.is_empty() => break,
                ReadStep::Entries(raw) => all.extend(decode_all(raw)?),
                ReadStep::Corrupt(log_id) => all.push(blank_entry(log_id)),
            }
            next = all.last().map_or(end, |last| last.log_id.index + 1);
        }
        Ok(all)
    }

    /// For the state machine, which ignores the batches. They are left out, because openraft collects the whole range.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<OpenraftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let store = self.clone();
        async_stream::try_stream! {
            let mut next = start;
            while next < end {
                let entries = match store.step(next, end, READ_BYTES_MAX).await? {
                    ReadStep::Entries(raw) => decode_all(raw)?,
                    ReadStep::Corrupt(log_id) => vec![blank_entry(log_id)],
                };
                if entries.is_empty() {
                    break;
                }
                for entry in entries {
                    next = entry.log_id.index + 1;
                    let is_batch = matches!(entry.payload, EntryPayload::Normal(_));
                    yield if is_batch { blank_entry(convert::log_id(&entry.log_id)) } else { entry };
                }
            }
        }
        .boxed()
    }

    /// For replication: one bounded read, up to the first corrupt entry.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<OpenraftEntry>> {
        let read = self.read(start, end, MESSAGE_BYTES_MAX).await;
        if let Ok(Err(WalReadError::CorruptEntry { log_id } | WalReadError::NewlyCorrupt { log_id, .. })) = &read {
            sometimes!(UnreadableEntrySkipped);
            self.snapshot_fallback.add(*log_id);
            // openraft sends an empty message, at which `network.rs` ends the stream.
            return Ok(Vec::new());
        }
        if let Ok(Err(WalReadError::Purged { .. })) = &read {
            // The flusher has purged them without openraft, to free space. An empty message is safe.
            sometimes!(PurgedWhileSent);
            return Ok(Vec::new());
        }
        let entries = read.and_then(|raw| decode_all(raw.map_err(|error| to_io(&error))?));
        self.halt_on_error("replication read failed", entries)
    }

    /// The last entry of each term, from memory, so that corrupt entries do not matter.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<OpenraftLogId>) -> io::Result<Vec<OpenraftLogId>> {
        let mut keys: Vec<LogId> = Vec::new();
        for index in range.start().index..=range.end().index {
            let log_id = self.log.log_id_at(index);
            let here = log_id.ok_or_else(|| io::Error::other(format!("no log entry {index}")))?;
            match keys.last_mut().filter(|last| last.term == here.term) {
                Some(last) => *last = here,
                None => keys.push(here),
            }
        }
        Ok(keys.into_iter().map(convert::raft_log_id).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<OpenraftVote>> {
        Ok(self.log.vote().map(convert::raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let purged = self.purged();
        let last = self.log.last().or(purged);
        Ok(LogState {
            last_purged_log_id: purged.map(convert::raft_log_id),
            last_log_id: last.map(convert::raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &OpenraftVote) -> io::Result<()> {
        let (vote, started) = (convert::vote(vote), rt::now());
        self.run_task(|done| WalTask::SaveVote(vote, done)).await?;
        self.election_backoff.record_vote(vote, rt::elapsed_since(started));
        Ok(())
    }

    /// Written by the flusher after its current task, and not synced, so it may lag.
    async fn save_committed(&mut self, committed: Option<OpenraftLogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.log.set_committed(convert::log_id(&committed));
            if !self.has_committed.swap(true, Ordering::Relaxed) {
                self.wake_flusher();
            }
        }
        Ok(())
    }

    /// openraft applies entries up to here at startup. None with corrupt entries, which cannot be applied.
    async fn read_committed(&mut self) -> io::Result<Option<OpenraftLogId>> {
        let committed = self.log.committed().filter(|_| self.corrupt_entries.is_empty());
        Ok(committed.map(convert::raft_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = OpenraftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let raw: Vec<_> = entries.into_iter().map(|entry| convert::entry_to_raw(&entry)).collect();
        self.metrics.wal_bytes.inc_by(raw.iter().map(|entry| entry.payload.len() as u64).sum());
        self.buffer_entries(&raw).await?;
        self.queue.send(WalTask::Appended(callback)).await.map_err(|_| flusher_gone())
    }

    async fn truncate_after(&mut self, last: Option<OpenraftLogId>) -> io::Result<()> {
        let last = last.as_ref().map(convert::log_id);
        sometimes!(LogTruncated);
        self.run_task(|done| WalTask::TruncateAfter(last, done)).await?;
        self.corrupt_entries.remove_truncated(last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, upto: OpenraftLogId) -> io::Result<()> {
        let upto = convert::log_id(&upto);
        if self.log.last().is_none_or(|last| last.index < upto.index) {
            // A snapshot is ahead of the log: purge before the next append.
            return self.run_task(|done| WalTask::Purge(upto, done)).await;
        }
        // Only requests it, because heartbeats, reads and lease renewals wait for openraft's core. Purging late is
        // harmless, and the flusher halts the node after an error.
        *self.requested_purge.lock() = Some(upto);
        self.wake_flusher();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use futures::FutureExt as _;
    use holdfast_base::env::FaultyDisk;
    use holdfast_base::metrics::{self, Metrics};
    use holdfast_base::rt::Rt;
    use holdfast_base::types::{ClusterId, MemberId, Vote};
    use holdfast_store::wal::{WalIdentity, WalOptions};
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    const DIR: &str = "/log";
    const SLOTS: u32 = 8;

    fn open(disk: &FaultyDisk) -> Arc<Wal> {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions {
            slots: SLOTS,
            data_bytes: 640,
            cache_bytes_max: 0,
            pending_bytes_max: 100,
            ..WalOptions::default()
        };
        Arc::new(Wal::open(Arc::new(disk.clone()), Path::new(DIR), options, identity).unwrap().0)
    }

    fn entry(term: u64, index: u64, bytes: usize) -> RawEntry {
        RawEntry { log_id: LogId { term, index }, kind: 1, payload: Bytes::from(vec![index as u8; bytes]) }
    }

    /// Entries 0 to 5, of the terms 1 1 2 2 2 3.
    fn written(disk: &FaultyDisk) -> Arc<Wal> {
        let log = open(disk);
        log.save_vote(Vote { term: 3, node: 1, committed: true }).unwrap();
        for (index, term) in [1, 1, 2, 2, 2, 3].into_iter().enumerate() {
            log.append(&[entry(term, index as u64, 4)]).unwrap();
            log.sync().unwrap();
        }
        log
    }

    /// Flips a bit in an entry's payload, after header, slots and 52 bytes per earlier frame.
    fn corrupt(disk: &FaultyDisk, index: u64) {
        let segment = Path::new(DIR).join(format!("{:020}.seg", 0));
        disk.flip_bit(&segment, 4096 + u64::from(SLOTS) * 64 + index * 52 + 48, 3);
    }

    fn started(log: Arc<Wal>, corrupt_entries: CorruptEntries, fallback: SnapshotFallback) -> LogStore {
        LogStore::start(log, corrupt_entries, fallback, PurgeHold::default(), halt(), metrics()).unwrap()
    }

    fn halt() -> Halt {
        Halt::new(|_| {})
    }

    fn metrics() -> DiskMetrics {
        Metrics::new(&metrics::NodeLabels::default()).disk
    }

    /// With the state at `applied`.
    fn fallback_at(applied: LogId) -> SnapshotFallback {
        let (state, seen) = rt::watch::channel(applied);
        drop(state);
        SnapshotFallback::new(seen, CorruptEntries::default())
    }

    fn nothing_applied() -> SnapshotFallback {
        fallback_at(LogId::default())
    }

    fn store_over(log: Arc<Wal>, corrupt_entry: Option<LogId>) -> LogStore {
        LogStore::new(
            log,
            CorruptEntries::new(corrupt_entry.into_iter().collect()),
            nothing_applied(),
            halt(),
            metrics(),
        )
        .0
    }

    fn summary(entries: &[OpenraftEntry]) -> Vec<(u64, bool)> {
        entries.iter().map(|entry| (entry.log_id.index, matches!(entry.payload, EntryPayload::Blank))).collect()
    }

    async fn streamed(store: &mut LogStore) -> io::Result<Vec<OpenraftEntry>> {
        let entries: Vec<_> = store.entries_stream(0..6).await.collect().await;
        entries.into_iter().collect()
    }

    const WITH_BLANK: [(u64, bool); 6] = [(0, false), (1, false), (2, false), (3, true), (4, false), (5, false)];

    #[test]
    fn corrupt_entry_is_blank_locally_and_not_replicated() {
        let disk = FaultyDisk::new(1);
        drop(written(&disk));
        corrupt(&disk, 3);
        let log = open(&disk);
        let corrupt_id = LogId { term: 2, index: 3 };
        assert_eq!(log.corrupt_entries(), [holdfast_store::wal::CorruptEntry { term: 2, index: 3 }]);
        let mut store = store_over(log, Some(corrupt_id));
        Rt::run(async move {
            assert_eq!(summary(&store.try_get_log_entries(0..6).await.unwrap()), WITH_BLANK);
            assert_eq!(summary(&store.try_get_log_entries(3..=3).await.unwrap()), [(3, true)]);
            assert_eq!(summary(&streamed(&mut store).await.unwrap()), [0, 1, 2, 3, 4, 5].map(|index| (index, true)));

            let sent = store.limited_get_log_entries(1, 6).await.unwrap();
            assert_eq!(summary(&sent), [(1, false), (2, false)]);
            assert_eq!(summary(&store.limited_get_log_entries(3, 6).await.unwrap()), []);
        });
    }

    #[test]
    fn unreadable_entry_covered_by_the_state_is_left_to_a_snapshot() {
        let disk = FaultyDisk::new(1);
        let log = written(&disk);
        corrupt(&disk, 3);
        corrupt(&disk, 5);
        let covered = fallback_at(LogId { term: 2, index: 4 });
        let mut store = LogStore::new(log, CorruptEntries::default(), covered.clone(), halt(), metrics()).0;
        Rt::run(async move {
            assert_eq!(summary(&store.limited_get_log_entries(1, 6).await.unwrap()), [(1, false), (2, false)]);
            assert_eq!(summary(&store.limited_get_log_entries(3, 6).await.unwrap()), []);
            assert!(covered.is_next(Some(2)));
            assert_eq!(summary(&store.limited_get_log_entries(5, 6).await.unwrap()), []);
            assert!(covered.is_next(Some(4)) && covered.count() == 1, "not applied here, so it must be restored");
        });
    }

    #[test]
    fn reads_and_appends_do_not_wait_for_reads_of_clients() {
        let log = written(&FaultyDisk::new(1));
        Rt::run(async move {
            let mut store = started(log, CorruptEntries::default(), nothing_applied());
            let is_ended = Arc::new(AtomicBool::new(false));
            let scans: Vec<_> = (0..600).map(|_| rt::spawn(scan_until(Arc::clone(&is_ended)))).collect();
            let work = async {
                assert_eq!(summary(&store.limited_get_log_entries(4, 6).await.unwrap()), [(4, false), (5, false)]);
                let next = convert::entry_from_raw(entry(3, 6, 4)).unwrap();
                store.append([next], IOFlushed::noop()).await.unwrap();
                store.save_vote(&OpenraftVote::new(4, 2)).await.unwrap();
            };
            let is_done = rt::timeout(Duration::from_secs(10), work).await.is_ok();
            assert!(is_done && scans.iter().all(|scan| !scan.is_finished()));
            is_ended.store(true, Ordering::Relaxed);
        });
    }

    /// A client's read of endless rows.
    async fn scan_until(is_ended: Arc<AtomicBool>) -> bool {
        let info = rt::ReadInfo::essential(Some(1), rt::now() + Duration::from_secs(60));
        let scan = move |attempt: &rt::ReadAttempt<'_>| {
            while !is_ended.load(Ordering::Relaxed) && attempt.count_rows(1).is_ok() {}
        };
        rt::reads().read(info, scan).await.is_ok()
    }

    #[test]
    fn purge_during_replication_does_not_halt_the_node() {
        let log = written(&FaultyDisk::new(1));
        Rt::run(async move {
            let mut store = started(log, CorruptEntries::default(), nothing_applied());
            store.log.purge(LogId { term: 2, index: 3 }).unwrap();
            assert_eq!(summary(&store.limited_get_log_entries(2, 6).await.unwrap()), []);
            assert_eq!(summary(&store.limited_get_log_entries(4, 6).await.unwrap()), [(4, false), (5, false)]);
            assert!(!store.halt.is_triggered());
        });
    }

    #[test]
    fn purge_does_not_wait_for_the_disk() {
        let log = written(&FaultyDisk::new(1));
        let (mut store, _stalled_flusher) =
            LogStore::new(log, CorruptEntries::default(), nothing_applied(), halt(), metrics());
        let upto = convert::raft_log_id(LogId { term: 2, index: 3 });
        Rt::run(async move {
            store.purge(upto).now_or_never().expect("it is only requested").unwrap();
            assert_eq!(store.get_log_state().await.unwrap().last_purged_log_id, Some(upto));
            assert_eq!(summary(&store.try_get_log_entries(0..6).await.unwrap()), [(4, false), (5, false)]);
        });
    }

    #[test]
    fn truncation_removes_corrupt_entries() {
        let disk = FaultyDisk::new(1);
        drop(written(&disk));
        corrupt(&disk, 3);
        let corrupt_entries = CorruptEntries::new(vec![LogId { term: 2, index: 3 }]);
        Rt::run(async move {
            let mut store = started(open(&disk), corrupt_entries.clone(), nothing_applied());
            store.truncate_after(Some(convert::raft_log_id(LogId { term: 2, index: 4 }))).await.unwrap();
            assert!(!corrupt_entries.is_empty(), "the corrupt entry is still in the log");
            store.truncate_after(Some(convert::raft_log_id(LogId { term: 1, index: 1 }))).await.unwrap();
            assert!(corrupt_entries.is_empty());
        });
    }

    #[test]
    fn last_entry_of_each_term_is_known_without_reading() {
        let disk = FaultyDisk::new(1);
        drop(written(&disk));
        // The last entry of its term, and one in the middle.
        corrupt(&disk, 4);
        corrupt(&disk, 2);
        let mut store = store_over(open(&disk), None);
        let at = |term, index| convert::raft_log_id(LogId { term, index });
        Rt::run(async move {
            let keys = store.get_key_log_ids(at(1, 0)..=at(3, 5)).await.unwrap();
            assert_eq!(keys, [at(1, 1), at(2, 4), at(3, 5)]);
            let keys = store.get_key_log_ids(at(2, 2)..=at(2, 3)).await.unwrap();
            assert_eq!(keys, [at(2, 3)]);
            assert!(store.get_key_log_ids(at(3, 5)..=at(3, 6)).await.is_err());
        });
    }

    #[test]
    fn corrupt_entry_is_listed_before_openraft_gets_a_blank() {
        let disk = FaultyDisk::new(1);
        let log = written(&disk);
        // Becomes corrupt after the log was opened.
        let mut store = store_over(log, None);
        corrupt(&disk, 3);
        Rt::run(async move {
            assert_eq!(summary(&store.try_get_log_entries(0..6).await.unwrap()), WITH_BLANK);
            assert_eq!(store.corrupt_entries.list(), [LogId { term: 2, index: 3 }], "apply stops there");
            assert_eq!(summary(&streamed(&mut store).await.unwrap()), [0, 1, 2, 3, 4, 5].map(|index| (index, true)));
        });
    }

    #[test]
    fn append_waits_while_the_log_memory_is_full() {
        let (store, _flusher) =
            LogStore::new(open(&FaultyDisk::new(1)), CorruptEntries::default(), nothing_applied(), halt(), metrics());
        Rt::run(async move {
            store.buffer_entries(&[entry(1, 0, 80)]).await.unwrap();
            let second = [entry(1, 1, 80)];
            let mut waiting = std::pin::pin!(store.buffer_entries(&second));
            assert!(waiting.as_mut().now_or_never().is_none() && !store.halt.is_triggered());
            store.log.sync().unwrap();
            store.memory_freed.notify_one();
            waiting.await.unwrap();
            assert_eq!(store.log.last(), Some(LogId { term: 1, index: 1 }));
        });
    }

    #[test]
    fn flusher_frees_log_memory() {
        let log = open(&FaultyDisk::new(1));
        Rt::run(async move {
            let mut store = started(log, CorruptEntries::default(), nothing_applied());
            for index in 0..50 {
                let entry = convert::entry_from_raw(entry(1, index, 80)).unwrap();
                store.append([entry], IOFlushed::noop()).await.unwrap();
            }
            assert_eq!(store.log.last(), Some(LogId { term: 1, index: 49 }));
            assert!(!store.halt.is_triggered());
        });
    }

    /// Three full segments on a disk without space for a fourth; a checkpoint covers the first two and more.
    fn full_log() -> Arc<Wal> {
        let disk = FaultyDisk::new(1);
        let log = open(&disk);
        for index in 0..u64::from(SLOTS) * 3 {
            log.append(&[entry(1, index, 4)]).unwrap();
            log.sync().unwrap();
        }
        disk.set_capacity_bytes(disk.used_bytes());
        log
    }

    fn next_entry() -> OpenraftEntry {
        convert::entry_from_raw(entry(1, u64::from(SLOTS) * 3, 4)).unwrap()
    }

    /// openraft's core waits for the vote, so it cannot request a purge.
    #[test]
    fn vote_behind_entries_without_space_is_saved_once_a_checkpoint_lets_the_log_go() {
        let log = full_log();
        Rt::run(async move {
            let fallback = fallback_at(LogId { term: 1, index: 20 });
            let mut store = started(Arc::clone(&log), CorruptEntries::default(), fallback.clone());
            store.append([next_entry()], IOFlushed::noop()).await.unwrap();
            let vote = OpenraftVote::new(2, 2);
            let mut saving = std::pin::pin!(store.save_vote(&vote));
            assert!(rt::timeout(Duration::from_millis(500), saving.as_mut()).await.is_err(), "there is no space");
            log.set_covered(LogId { term: 1, index: 20 });
            rt::timeout(Duration::from_secs(10), saving).await.expect("there is space").unwrap();
            // Followers that need a later entry still get it.
            assert_eq!((log.last_synced(), log.purged().map(|at| at.index)), (log.last(), Some(7)));
            assert!(fallback.is_next(Some(6)) && !fallback.is_next(Some(7)), "others get a snapshot");
        });
    }

    #[test]
    fn requested_purge_on_a_full_disk_keeps_what_followers_need() {
        let log = full_log();
        log.set_covered(LogId { term: 1, index: 20 });
        Rt::run(async move {
            let fallback = fallback_at(LogId { term: 1, index: 20 });
            let (mut store, work) =
                LogStore::new(Arc::clone(&log), CorruptEntries::default(), fallback.clone(), halt(), metrics());
            store.append([next_entry()], IOFlushed::noop()).await.unwrap();
            store.purge(convert::raft_log_id(LogId { term: 1, index: 7 })).await.unwrap();
            assert_eq!(log.purged(), None, "it waits behind the entry");
            store.start_flusher(work, PurgeHold::default()).unwrap();
            while log.last_synced() != log.last() {
                rt::sleep(Duration::from_millis(5)).await;
            }
            assert!(log.purged().map(|at| at.index) == Some(7) && !fallback.is_next(Some(7)));
        });
    }

    #[test]
    fn no_caller_waits_for_a_stopped_flusher() {
        let (store, work) =
            LogStore::new(open(&FaultyDisk::new(1)), CorruptEntries::default(), nothing_applied(), halt(), metrics());
        drop(work);
        Rt::run(async move {
            store.buffer_entries(&[entry(1, 0, 80)]).await.unwrap();
            assert!(store.buffer_entries(&[entry(1, 1, 80)]).await.is_err());
        });
    }

    #[test]
    fn invalid_append_halts_the_node() {
        let store = store_over(open(&FaultyDisk::new(1)), None);
        Rt::run(async move {
            store.buffer_entries(&[entry(1, 0, 8)]).await.unwrap();
            assert!(store.buffer_entries(&[entry(1, 5, 8)]).await.is_err() && store.halt.is_triggered());
        });
    }
}
