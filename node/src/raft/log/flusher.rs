//! The thread that does all blocking work on the Raft log's disk, in openraft's order.
//!
//! Disk errors are never retried, because the page cache cannot be trusted after a failed fsync: they halt the node.
//!
//! A full disk is different: the log detects it before writing ([`WalError::NoSpace`]). The flusher retries, and
//! meanwhile runs purges, which may free space. `control/space/mod.rs` keeps this rare.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::env::{Halt, mutant_active, sometimes};
use holdfast_base::metrics::DiskMetrics;
use holdfast_base::rt;
use holdfast_base::types::{LogId, Vote};
use holdfast_store::wal::{Wal, WalError};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use super::fsync_monitor::FsyncMonitor;
use super::purge_hold::PurgeHold;
use super::snapshot_fallback::SnapshotFallback;
use crate::raft::types::TypeConfig;

/// Delay before retrying a write on a full disk.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A sync that takes longer is logged, as by etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Work that may block on the disk.
pub(crate) enum WalTask {
    /// The entries are in the log's memory; call back when they are on disk.
    Appended(IOFlushed<TypeConfig>),
    SaveVote(Vote, oneshot::Sender<io::Result<()>>),
    TruncateAfter(Option<LogId>, oneshot::Sender<io::Result<()>>),
    Purge(LogId, oneshot::Sender<io::Result<()>>),
    /// Drops a corrupt entry that is not committed, and all after it, if this is still the member's vote.
    DropUncommitted(LogId, Vote),
    /// The commit index has changed, or a purge was requested.
    Wake,
}

/// The newest purge that is requested and not done. It replaces older ones, which would pile up on a slow disk and
/// delay the appends between them.
pub(super) type RequestedPurge = Arc<Mutex<Option<LogId>>>;

pub(super) struct Flusher {
    pub log: Arc<Wal>,
    /// For `index_sync.rs`. One waiting message is enough.
    pub batch_written: mpsc::Sender<()>,
    pub memory_freed: Arc<Notify>,
    pub fsync_monitor: FsyncMonitor,
    pub has_committed: Arc<AtomicBool>,
    pub requested_purge: RequestedPurge,
    pub unreadable: SnapshotFallback,
    pub purge_hold: PurgeHold,
    pub halt: Halt,
    pub metrics: DiskMetrics,
}

impl Flusher {
    pub async fn run(self, mut queue: mpsc::Receiver<WalTask>) {
        let mut put_back = None;
        loop {
            let next = match put_back.take() {
                Some(work) => Some(work),
                None => queue.recv().await,
            };
            let Some(work) = next else { return };
            self.fsync_monitor.begin(rt::now());
            let mut result = self.run_task(work, &mut queue, &mut put_back).await;
            if self.has_committed.swap(false, Ordering::Relaxed) {
                rt::block_in_place(|| self.log.write_committed()).await;
            }
            self.fsync_monitor.end(rt::now());
            if result.is_ok() && self.requested_purge.lock().is_some() {
                self.fsync_monitor.begin(rt::now());
                result = self.run_requested_purge(|upto| self.purge_unless_held(upto)).await;
                self.fsync_monitor.end(rt::now());
            }
            if let Err(error) = result {
                self.halt.trigger(&format!("wal write failed: {error}"));
                return;
            }
            // Only openraft's core appends, so one stored permit is enough.
            self.memory_freed.notify_one();
        }
    }

    /// Does one unit of work. `put_back` receives a dequeued item of another kind.
    async fn run_task(
        &self,
        work: WalTask,
        queue: &mut mpsc::Receiver<WalTask>,
        put_back: &mut Option<WalTask>,
    ) -> io::Result<()> {
        let log = self.log.as_ref();
        match work {
            WalTask::Appended(first) => {
                let mut waiting = vec![first];
                while let Ok(more) = queue.try_recv() {
                    match more {
                        WalTask::Appended(callback) => waiting.push(callback),
                        WalTask::Wake => {}
                        other => {
                            *put_back = Some(other);
                            break;
                        }
                    }
                }
                self.sync(waiting, queue, put_back).await
            }
            WalTask::SaveVote(vote, done) => run_on_disk(log, done, move |log| log.save_vote(vote)).await,
            WalTask::TruncateAfter(last, done) => run_on_disk(log, done, move |log| log.truncate_after(last)).await,
            WalTask::Purge(upto, done) => {
                run_on_disk(log, done, |_| allow_no_space(self.purge_unless_held(upto))).await
            }
            WalTask::DropUncommitted(entry, vote) => self.drop_uncommitted(entry, vote).await,
            // Both are checked after every task.
            WalTask::Wake => Ok(()),
        }
    }

    /// The files are removed in the background, see `run_preallocation`.
    fn purge_unless_held(&self, upto: LogId) -> Result<(), WalError> {
        self.purge_hold.limit(&self.log, upto).map_or(Ok(()), |upto| self.log.purge_entries(upto))
    }

    async fn run_requested_purge(&self, purge: impl FnOnce(LogId) -> Result<(), WalError> + Send) -> io::Result<()> {
        let Some(upto) = *self.requested_purge.lock() else { return Ok(()) };
        let purged = rt::block_in_place(|| allow_no_space(purge(upto))).await;
        self.requested_purge.lock().take_if(|requested| *requested == upto);
        purged.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Ends the node, because openraft learns of the new end of the log only at startup. In this thread, so that the
    /// member accepts no later term, and no entry, between the check and the truncation.
    async fn drop_uncommitted(&self, entry: LogId, vote: Vote) -> io::Result<()> {
        let log = self.log.as_ref();
        let is_unchanged = log.vote() == Some(vote)
            && log.log_id_at(entry.index) == Some(entry)
            && log.purged().is_none_or(|purged| purged.index < entry.index);
        let previous = entry.index.checked_sub(1).and_then(|index| log.log_id_at(index));
        let Some(previous) = previous.filter(|_| is_unchanged && !self.halt.is_stopping()) else { return Ok(()) };
        let truncated = rt::block_in_place(|| log.truncate_after(Some(previous))).await;
        truncated.map_err(|error| io::Error::other(error.to_string()))?;
        sometimes!(UncommittedEntryDropped);
        tracing::warn!(%entry, doc = "docs/runbooks/corruption.md#raft-log", "uncommitted log entry dropped");
        self.halt.restart("a corrupt log entry was never committed", "docs/runbooks/corruption.md#raft-log");
        Err(io::Error::other("log truncated"))
    }

    /// One fsync for all callbacks, retried while the disk is full.
    async fn sync(
        &self,
        mut waiting: Vec<IOFlushed<TypeConfig>>,
        queue: &mut mpsc::Receiver<WalTask>,
        put_back: &mut Option<WalTask>,
    ) -> io::Result<()> {
        let log = self.log.as_ref();
        if waiting.len() > 1 {
            sometimes!(AppendsGathered);
        }
        if mutant_active!(AckBeforeFsync) {
            acknowledge(log, log.last());
            waiting.drain(..).for_each(|callback| callback.io_completed(Ok(())));
        }
        let mut is_reported = false;
        let result = loop {
            let started = rt::now();
            let synced = rt::block_in_place(|| log.sync()).await;
            let took = rt::elapsed_since(started);
            self.metrics.wal_fsync.observe(took.as_secs_f64());
            if took > SLOW_SYNC {
                tracing::warn!(
                    took = ?took,
                    "expected-duration" = ?SLOW_SYNC,
                    doc = "docs/runbooks/bad-disk.md#stalls",
                    "slow fdatasync"
                );
            }
            let Err(error @ WalError::NoSpace { .. }) = synced else { break synced };
            if !std::mem::replace(&mut is_reported, true) {
                sometimes!(LogWaitedForSpace);
                tracing::error!(%error, doc = "docs/runbooks/disk-full.md", "disk full, log writes waiting");
            }
            if queue.is_closed() {
                // The node is stopping. These entries were never acknowledged.
                return Ok(());
            }
            rt::sleep_blocking(SPACE_RETRY_INTERVAL).await;
            self.purge_while_full(&mut waiting, queue, put_back).await?;
        };
        if is_reported {
            tracing::info!("log writes resumed");
        }
        let result =
            result.map(|durable| acknowledge(log, durable)).map_err(|error| io::Error::other(error.to_string()));
        for callback in waiting {
            callback.io_completed(copy_result(&result));
        }
        let _already_waiting = self.batch_written.try_send(());
        result
    }

    /// Runs a purge that waits behind a sync. Nothing else may overtake it: for openraft, a durable vote proves
    /// that earlier entries are durable.
    ///
    /// While a vote or a truncation is queued, openraft's core waits for it and requests no purge. Then the oldest
    /// segment is purged without a request, if a checkpoint covers it. Only one at a time, because followers that lag
    /// need the others.
    async fn purge_while_full(
        &self,
        waiting: &mut Vec<IOFlushed<TypeConfig>>,
        queue: &mut mpsc::Receiver<WalTask>,
        put_back: &mut Option<WalTask>,
    ) -> io::Result<()> {
        if self.requested_purge.lock().is_some() {
            return self.run_requested_purge(|upto| self.log.purge(upto)).await;
        }
        while let Some(work) = put_back.take().or_else(|| queue.try_recv().ok()) {
            match work {
                WalTask::Appended(callback) => waiting.push(callback),
                WalTask::Purge(upto, done) => {
                    // It may free enough space.
                    return run_on_disk(self.log.as_ref(), done, |log| allow_no_space(log.purge(upto))).await;
                }
                WalTask::Wake => {}
                WalTask::SaveVote(..) | WalTask::TruncateAfter(..) | WalTask::DropUncommitted(..) => {
                    *put_back = Some(work);
                    break;
                }
            }
        }
        if put_back.is_some()
            && let Some(upto) = self.log.next_purgeable()
        {
            tracing::warn!(%upto, reason = "disk full", doc = "docs/runbooks/disk-full.md", "raft log purged");
            self.unreadable.purged_early(upto);
            let purging = rt::block_in_place(|| allow_no_space(self.log.purge(upto)));
            purging.await.map_err(|error| io::Error::other(error.to_string()))?;
        }
        Ok(())
    }
}

/// A purge fails without space if it covers entries that wait for it. The next purge catches up.
fn allow_no_space(purged: Result<(), WalError>) -> Result<(), WalError> {
    if matches!(purged, Err(WalError::NoSpace { .. })) { Ok(()) } else { purged }
}

/// From here on, the leader may count these entries as durable.
fn acknowledge(log: &Wal, last: Option<LogId>) {
    if let Some(last) = last {
        safety_events::emit(log.member(), || SafetyEvent::Acknowledged { last });
    }
}

async fn run_on_disk(
    log: &Wal,
    done: oneshot::Sender<io::Result<()>>,
    work: impl FnOnce(&Wal) -> Result<(), WalError> + Send,
) -> io::Result<()> {
    let result = rt::block_in_place(|| work(log)).await.map_err(|error| io::Error::other(error.to_string()));
    // The caller may be gone; the work is done anyway.
    let _no_receiver = done.send(copy_result(&result));
    result
}

fn copy_result(result: &io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    }
}
