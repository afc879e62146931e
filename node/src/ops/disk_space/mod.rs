//! Disk space: a member that runs low gives up its duties, and the cluster continues to write. Growing writes are
//! rejected only if a quorum is low on space or the quota is exceeded.
//!
//! # One member
//!
//! The file system with less free space counts, that of the data directory or of the log.
//!
//! ```text
//!   free space            level      behavior of the member
//!   384 MiB or more       enough     normal
//!   in between            as before
//!   less than 256 MiB     short      transfers leadership to a member with more space, and purges its log
//!   less than 128 MiB     critical   paused if the leader permits it: accepts no entries or snapshots, does not
//!     (until 192 MiB)                campaign; votes, answers heartbeats, serves serializable reads
//!                                    otherwise: accepts entries while they fit into blocks allocated to the log
//!   enough again          enough     catches up automatically, because the leader keeps sending entries
//! ```
//!
//! A full disk does not stop a member. The log allocates segments before using them and keeps a spare one
//! (`wal/preallocate.rs`), so entries are written completely or rejected (`raft/log/entry_gate.rs`). Committed entries
//! that cannot be applied wait for space (`raft/state_machine.rs`).
//!
//! A file system without free files (inodes) is critical too, and one on which apply waits for another reason, such as
//! a quota.
//!
//! # The cluster
//!
//! Every second the leader queries each voter's level and permits it to pause if the others have a quorum. Only the
//! leader raises and clears the NOSPACE alarm (`disk_space/alarm.rs`). It is replicated, so all members reject the same
//! writes. Deletes, compaction, lease revocation and reads continue.
//!
//! If full disks leave no quorum that can store entries, not even the alarm can be written. Then the leader rejects all
//! writes at once (`disk_space/write_stop.rs`).
//!
//! The alarm depends on the current levels only, so any leader can clear it, also when the full member was removed or
//! is down. Alarms raised by an operator must be cleared by an operator.

mod alarm;
mod history_rewrite;
mod level;
mod pinned_files;
mod quota;
pub mod start_reserve;
mod write_stop;

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_proto::etcdserverpb::{AlarmMember, AlarmType};
use holdfast_proto::log::{Command, Rejection};
use holdfast_proto::peer;
use parking_lot::Mutex;

pub(super) use history_rewrite::run as run_history_rewrite;
pub(super) use level::is_above_quota;
pub use level::{SpaceLevel, SpaceStatus};
pub(super) use pinned_files::run as run_checkpoint_renewal;
pub(super) use quota::quota_warnings;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::types::{Priority, RequestClass, Revision};
use holdfast_store::storage::{EngineError, PinnedFiles, View};
use holdfast_store::wal::FREE_BYTES_MIN;
use holdfast_store::{mvcc, state};

use super::{Deadline, Ops, OpsError};
use crate::raft::{GateMode, PeerPool};

const DOC: &str = "docs/runbooks/disk-full.md";
const RECLAIM_DOC: &str = "docs/runbooks/space-after-a-compaction.md";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Validity of the leader's permission to pause. A new leader must find the member active.
const PAUSE_PERMISSION_TTL: Duration = Duration::from_secs(5);
/// Delay before retrying a leadership transfer.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a failed defragmentation, rewrite or renewal.
const RECLAIM_RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DiskSpace {
    status: Mutex<SpaceStatus>,
    /// As of their last check.
    pinned: Mutex<PinnedFiles>,
    /// When the leader last permitted to pause.
    pause_permitted_at: Mutex<Option<rt::Instant>>,
    /// NOSPACE, as of the last poll.
    has_alarm: AtomicBool,
    /// Why this leader rejects all writes.
    write_stop: Mutex<Option<String>>,
    /// Whether "leadership transfer skipped" was logged since the disk became short.
    has_no_successor: AtomicBool,
}

impl DiskSpace {
    pub fn status(&self) -> SpaceStatus {
        let pinned_bytes = self.pinned.lock().by_others_bytes.unwrap_or(0);
        SpaceStatus { pinned_bytes, ..self.status.lock().clone() }
    }

    /// Records that no other member can lead. Returns whether that is new, and to be logged.
    pub(super) fn record_no_successor(&self) -> bool {
        !self.has_no_successor.swap(true, Ordering::Relaxed)
    }

    /// Only the leader of this cluster may permit a pause. Another one may still use an address that is this member's
    /// now.
    fn record_pause_permission(&self, peers: &PeerPool, request: &peer::HelloRequest) {
        if let Some(may_pause) = request.may_pause
            && peers.check(request.envelope.as_ref()).is_ok()
        {
            *self.pause_permitted_at.lock() = may_pause.then(rt::now);
        }
    }

    fn can_pause(&self) -> bool {
        self.pause_permitted_at.lock().is_some_and(|at| rt::elapsed_since(at) < PAUSE_PERMISSION_TTL)
    }
}

impl Ops {
    pub fn alarms(&self) -> Result<Vec<AlarmMember>, OpsError> {
        let engine = self.store().engine();
        Ok(state::alarms(engine.view().as_ref())?)
    }

    pub(super) fn has_space_alarm(&self) -> bool {
        self.alarms().is_ok_and(|alarms| alarms.iter().any(|alarm| alarm.alarm == AlarmType::Nospace as i32))
    }

    /// Rejects a command because of NOSPACE without logging it: the log's reserve is for commands that free space.
    /// `None` if it may be proposed.
    pub(super) async fn rejection_for_space(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Result<Option<Rejection>, OpsError> {
        if !self.inner.space.has_alarm.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let rejection = || state::rejection_by_alarm(&*self.store().engine().view(), command).ok().flatten();
        // The alarm may have been cleared already.
        if rejection().is_none() || Box::pin(self.read_barrier(deadline)).await.is_err() {
            return Ok(None);
        }
        let rejection = rejection();
        if rejection.is_none() || command.idempotency.is_none() {
            return Ok(rejection);
        }
        // A repetition gets its first outcome from apply.
        let command = Box::new(command.clone());
        let is_first = move |view: &dyn View| matches!(state::is_repetition(view, &command), Ok(false));
        let is_first = Box::pin(self.lookup(RequestClass::Data(Priority::P1), deadline, is_first)).await?;
        Ok(rejection.filter(|_| is_first))
    }

    /// Rewrites the state's files without deleted rows. Holds `permit` until then, even if the caller is dropped.
    pub async fn defragment(&self, permit: impl Send + 'static) -> Result<(), EngineError> {
        let store = Arc::clone(self.store());
        let rewrite = move || {
            let _permit = permit;
            store.check_space_to_flush().and_then(|()| store.engine().defragment())
        };
        rt::spawn_blocking(rewrite).await??;
        Ok(self.replica().renew_checkpoint().await?)
    }

    pub fn space(&self) -> SpaceStatus {
        self.inner.space.status()
    }

    pub(super) fn record_pause_permission(&self, request: &peer::HelloRequest) {
        self.inner.space.record_pause_permission(self.peers(), request);
    }

    async fn free_bytes_for_state(&self) -> std::io::Result<u64> {
        let inner = self.inner.clone();
        rt::spawn_blocking(move || inner.disk.free_bytes(&inner.data_dir)).await?
    }

    /// Adds whether the entries or the snapshot that this member needs have not fitted.
    fn with_rejections(&self, status: SpaceStatus) -> SpaceStatus {
        let admission = self.replica().entry_gate();
        let Some(snapshot) = admission.snapshot_rejection().filter(|_| self.missing_entries() > 0) else {
            return SpaceStatus { is_full: admission.is_full(), ..status };
        };
        let status = SpaceStatus { is_full: true, ..status };
        match snapshot.shortage {
            Some(it) if it.missing_bytes() > status.missing_bytes => {
                SpaceStatus { missing_bytes: it.missing_bytes(), free_bytes: it.free_bytes, dir: it.dir, ..status }
            }
            None if status.cause.is_empty() => SpaceStatus { cause: snapshot.reason, ..status },
            Some(_) | None => status,
        }
    }

    fn gate_mode(&self, level: SpaceLevel) -> GateMode {
        match level {
            SpaceLevel::Enough | SpaceLevel::Short => GateMode::All,
            SpaceLevel::Critical if self.inner.space.can_pause() && !self.replica().is_leader() => GateMode::Paused,
            SpaceLevel::Critical => GateMode::FromReserve,
        }
    }
}

/// `before` is the previous level, for hysteresis. `is_unknown` is whether the last check failed: only the
/// first failure in a row is logged.
fn check(disk: &dyn Disk, dirs: &[&Path], before: SpaceLevel, is_unknown: &mut bool) -> SpaceStatus {
    let was_unknown = std::mem::take(is_unknown);
    let mut least: Option<SpaceStatus> = None;
    for dir in dirs {
        match disk.free_bytes(dir) {
            Ok(free) => {
                // Unknown counts as unlimited.
                let files = disk.free_files(dir).ok().flatten();
                let status = SpaceStatus::of(dir, free, before).with_free_files(files, before);
                let urgency = |status: &SpaceStatus| (status.level, Reverse(status.free_bytes));
                if least.as_ref().is_none_or(|least| urgency(&status) > urgency(least)) {
                    least = Some(status);
                }
            }
            Err(error) => {
                *is_unknown = true;
                if !was_unknown {
                    tracing::warn!(dir = %dir.display(), %error, "free space check failed");
                }
            }
        }
    }
    least.unwrap_or(SpaceStatus { level: before, ..SpaceStatus::default() })
}

pub async fn run(ops: Ops) {
    let mut offered: Option<rt::Instant> = None;
    let (mut is_unknown, mut has_start_reserve) = (false, false);
    loop {
        let before = ops.space().level;
        let (inner, quota_bytes) = (ops.inner.clone(), ops.limits().quota_bytes_max);
        // A network file system may block the query.
        let checked = rt::spawn_blocking(move || {
            let status = check(inner.disk.as_ref(), &[&inner.data_dir, &inner.wal_dir], before, &mut is_unknown);
            let state_bytes = inner.store.engine().usage().map_or(0, |usage| usage.total_bytes);
            (SpaceStatus { state_bytes, quota_bytes, ..status }, is_unknown)
        });
        let Ok((mut now, has_failed)) = checked.await else { return };
        is_unknown = has_failed;
        if ops.inner.apply_needs_space.load(Ordering::Relaxed) && now.level != SpaceLevel::Critical {
            now = SpaceStatus { dir: ops.inner.data_dir.clone(), ..now }.lacking("no space or quota for the state");
        }
        let (level, mode) = (now.level, ops.gate_mode(now.level));
        ops.inner.space.has_alarm.store(ops.has_space_alarm(), Ordering::Relaxed);
        if level != before {
            log_change(before, &now);
        }
        let mode_before = ops.replica().entry_gate().mode();
        ops.replica().set_gate_mode(mode);
        *ops.inner.space.status.lock() = ops.with_rejections(now);
        if (mode == GateMode::Paused) != (mode_before == GateMode::Paused) {
            if mode == GateMode::Paused {
                tracing::warn!(
                    event = "disk",
                    reason = "disk almost full",
                    doc = "docs/runbooks/disk-full.md",
                    "replication paused"
                );
            } else {
                tracing::info!(event = "disk", "replication resumed");
            }
        }
        if level == SpaceLevel::Enough {
            has_start_reserve = has_start_reserve || create_start_reserve(&ops).await;
            offered = None;
            ops.inner.space.has_no_successor.store(false, Ordering::Relaxed);
        } else if ops.replica().is_leader() && offered.is_none_or(|at| rt::elapsed_since(at) >= TRANSFER_INTERVAL) {
            offered = Some(rt::now());
            // In its own task, so that slow candidates do not block this loop.
            rt::spawn(ops.clone().transfer_for_space());
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether it exists.
async fn create_start_reserve(ops: &Ops) -> bool {
    let (disk, data_dir) = (Arc::clone(&ops.inner.disk), ops.inner.data_dir.clone());
    let created =
        rt::spawn_blocking(move || start_reserve::create(&*disk, &data_dir)).await.and_then(|created| created);
    if let Err(error) = &created {
        tracing::debug!(%error, "start reserve not created, retrying");
    }
    created.is_ok()
}

fn log_change(before: SpaceLevel, now: &SpaceStatus) {
    let SpaceStatus { level, dir, free_bytes, missing_bytes, cause, .. } = now;
    let dir = dir.display();
    match level {
        SpaceLevel::Enough => tracing::info!(event = "disk", %dir, free_bytes, "disk space sufficient again"),
        SpaceLevel::Short if before == SpaceLevel::Critical => {
            tracing::warn!(
                %dir,
                free_bytes,
                missing_bytes,
                doc = "docs/runbooks/disk-full.md",
                "disk space still low"
            );
        }
        SpaceLevel::Short => {
            tracing::warn!(event = "disk", %dir, free_bytes, missing_bytes, doc = DOC, "disk space low");
        }
        SpaceLevel::Critical => {
            let cause = (!cause.is_empty()).then_some(cause.as_str());
            tracing::error!(event = "disk", %dir, free_bytes, missing_bytes, cause, doc = DOC, "disk almost full");
        }
    }
}

pub async fn run_alarm(ops: Ops) {
    alarm::run(ops).await;
}

/// Frees space while it is low.
pub async fn run_space_recovery(ops: Ops) {
    let mut reclaimed = Reclaimed::default();
    loop {
        rt::sleep(RECLAIM_INTERVAL).await;
        let is_short = ops.space().level != SpaceLevel::Enough;
        if is_short && ops.replica().has_old_segments() {
            ops.replica().trim_log().await;
        }
        if is_short || ops.has_space_alarm() {
            defragment_after_compaction(&ops, &mut reclaimed).await;
        }
    }
}

/// The last compaction whose space was released, and the last failure.
#[derive(Debug, Default)]
struct Reclaimed {
    upto: Revision,
    /// The last compaction whose deletions were flushed.
    flushed_upto: Revision,
    failed_at: Option<rt::Instant>,
}

impl Reclaimed {
    /// Whether there is space to release, and no failure within the retry interval.
    fn is_due(&self, gc_revision: Revision, now: rt::Instant) -> bool {
        gc_revision > self.upto && self.failed_at.is_none_or(|at| now - at >= RECLAIM_RETRY_INTERVAL)
    }

    fn note(&mut self, gc_upto: Revision, is_done: bool, now: rt::Instant) {
        if is_done {
            self.upto = gc_upto;
        }
        self.failed_at = (!is_done).then_some(now);
    }
}

async fn flush_state(ops: &Ops) -> Result<(), EngineError> {
    let store = Arc::clone(ops.store());
    rt::spawn_blocking(move || store.flush_if_space()).await?
}

/// Releases the space freed by compaction. Once per compaction and after its GC, because it rewrites the whole state.
async fn defragment_after_compaction(ops: &Ops, reclaimed: &mut Reclaimed) {
    let gc_upto = mvcc::gc_revision(&*ops.store().engine().view()).unwrap_or(reclaimed.upto);
    // Otherwise the deletions of a few large values would stay in memory, where no rewrite sees them.
    if gc_upto > reclaimed.flushed_upto && flush_state(ops).await.is_ok() {
        reclaimed.flushed_upto = gc_upto;
    }
    // The old files are deleted last.
    let free = ops.free_bytes_for_state().await.unwrap_or(0);
    let has_space = ops.usage().is_ok_and(|usage| free >= usage.live_bytes.saturating_add(FREE_BYTES_MIN));
    // RocksDB stops all writes if a compaction reads a corrupt block.
    let is_possible = has_space && ops.store().damage().is_none();
    if !reclaimed.is_due(gc_upto, rt::now()) || !is_possible || history_rewrite::must_wait_for_backup(ops).await {
        return;
    }
    tracing::info!(revision = %gc_upto, "defragmentation started");
    let done = ops.defragment(()).await;
    if let Err(error) = &done {
        let retry_s = RECLAIM_RETRY_INTERVAL.as_secs();
        tracing::warn!(%error, retry_s, doc = "docs/runbooks/disk-full.md", "defragmentation failed");
    }
    reclaimed.note(gc_upto, done.is_ok(), rt::now());
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[test]
    fn files_that_could_not_be_rewritten_are_tried_again_after_a_pause() {
        let (begun, gc_upto) = (rt::now(), Revision(7));
        let mut reclaimed = Reclaimed::default();
        assert!(reclaimed.is_due(gc_upto, begun));
        reclaimed.note(gc_upto, false, begun);
        assert!(!reclaimed.is_due(gc_upto, begun + RECLAIM_RETRY_INTERVAL / 2));
        assert!(reclaimed.is_due(gc_upto, begun + RECLAIM_RETRY_INTERVAL));
        reclaimed.note(gc_upto, true, begun + RECLAIM_RETRY_INTERVAL);
        assert!(!reclaimed.is_due(gc_upto, begun + 3 * RECLAIM_RETRY_INTERVAL));
        assert!(reclaimed.is_due(Revision(8), begun + 3 * RECLAIM_RETRY_INTERVAL), "another compaction");
    }

    #[test]
    fn fullest_file_system_determines_the_level() {
        let disk = FaultyDisk::new(1);
        let dirs = [Path::new("/data"), Path::new("/log")];
        let mut is_unknown = true;
        assert_eq!(check(&disk, &dirs, SpaceLevel::Enough, &mut is_unknown).level, SpaceLevel::Enough);
        assert!(!is_unknown, "the disk answered");
        disk.set_free_bytes(dirs[1], 5);
        let found = check(&disk, &dirs, SpaceLevel::Enough, &mut is_unknown);
        assert_eq!((found.level, found.dir.as_path(), found.free_bytes), (SpaceLevel::Critical, dirs[1], 5));
        assert_eq!(check(&disk, &dirs[..1], SpaceLevel::Enough, &mut is_unknown).level, SpaceLevel::Enough);
        disk.set_free_files(dirs[0], 0);
        let found = check(&disk, &dirs[..1], SpaceLevel::Enough, &mut is_unknown);
        assert_eq!((found.level, found.dir.as_path()), (SpaceLevel::Critical, dirs[0]));
    }

    #[test]
    fn only_a_member_of_this_cluster_permits_a_pause() {
        let (space, peers) = (DiskSpace::default(), PeerPool::in_memory());
        let permit = |envelope| {
            let request = peer::HelloRequest { may_pause: Some(true), envelope, ..Default::default() };
            space.record_pause_permission(&peers, &request);
            space.can_pause()
        };
        let own = peers.envelope(1);
        assert!(!permit(None) && !permit(Some(peer::Envelope { cluster_id: 2, ..own })));
        assert!(permit(Some(own)));
    }

    #[test]
    fn missing_successor_is_reported_once() {
        let space = DiskSpace::default();
        assert!(space.record_no_successor());
        assert!(!space.record_no_successor(), "leadership is offered every few seconds");
    }
}
