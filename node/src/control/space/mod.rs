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
//! Every second the leader checks each voter's level, and permits it to pause if the others have a quorum. Only the
//! leader raises and clears the NOSPACE alarm (`alarm.rs`). It is replicated, so all members reject the same
//! writes. Deletes, compaction, lease revocation and reads continue.
//!
//! If full disks leave no quorum that can store entries, not even the alarm can be written. Then the leader rejects all
//! writes at once (`requests/writes/space.rs`).
//!
//! The alarm depends on the current levels only, so any leader can clear it, also when the full member was removed or
//! is down. Alarms raised by an operator must be cleared by an operator.

pub mod alarm;
pub mod history_rewrite;
pub mod largest_prefixes;
pub mod pinned_files;
pub mod start_reserve;

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_store::mvcc;
use holdfast_store::storage::{EngineError, PinnedFiles};
use holdfast_store::wal::FREE_BYTES_MIN;
use parking_lot::Mutex;

use crate::health::{Health, SpaceLevel, SpaceStatus};
use crate::member::{Member, RequestError};
use crate::raft::GateMode;
use crate::requests::Writes;

const DOC: &str = "docs/runbooks/disk-full.md";
const RECLAIM_DOC: &str = "docs/runbooks/disk-full.md#after-a-compaction";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a failed defragmentation, rewrite or renewal.
const RECLAIM_RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub struct Space {
    member: Arc<Member>,
    health: Arc<Health>,
    writes: Arc<Writes>,
    /// As of their last check.
    pinned: Mutex<PinnedFiles>,
    largest_prefixes: Mutex<Option<String>>,
}

impl Space {
    pub fn new(member: Arc<Member>, health: Arc<Health>, writes: Arc<Writes>) -> Self {
        Self { member, health, writes, pinned: Mutex::default(), largest_prefixes: Mutex::default() }
    }

    /// For people, while the quota is nearly used up or the alarm is raised. It names keys, so only root may see it.
    pub fn largest_prefixes(&self) -> Option<String> {
        self.largest_prefixes.lock().clone()
    }

    /// Rewrites the state's files without deleted rows. Holds `permit` until then, even if the caller is dropped.
    pub async fn defragment(&self, permit: impl Send + 'static) -> Result<(), EngineError> {
        let store = Arc::clone(self.member.store());
        let rewrite = move || {
            let _permit = permit;
            store.check_space_to_flush().and_then(|()| store.engine().defragment())
        };
        rt::spawn_blocking(rewrite).await??;
        Ok(self.member.replica().renew_checkpoint().await?)
    }

    async fn free_bytes_for_state(&self) -> std::io::Result<u64> {
        let member = Arc::clone(&self.member);
        rt::spawn_blocking(move || member.disk().free_bytes(member.data_dir())).await?
    }

    /// Adds whether the entries or the snapshot that this member needs have not fitted.
    fn with_rejections(&self, status: SpaceStatus) -> SpaceStatus {
        let admission = self.member.replica().entry_gate();
        let Some(snapshot) = admission.snapshot_rejection().filter(|_| self.health.missing_entries() > 0) else {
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
            SpaceLevel::Critical if self.health.can_pause() && !self.member.replica().is_leader() => GateMode::Paused,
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

pub async fn run(space: Arc<Space>) {
    let (mut is_unknown, mut has_start_reserve) = (false, false);
    loop {
        let before = space.health.space().level;
        let (member, quota_bytes) = (Arc::clone(&space.member), space.member.limits().quota_bytes_max);
        // A network file system may block the query.
        let checked = rt::spawn_blocking(move || {
            let status = check(member.disk().as_ref(), &[member.data_dir(), member.wal_dir()], before, &mut is_unknown);
            let state_bytes = member.store().engine().usage().map_or(0, |usage| usage.total_bytes);
            (SpaceStatus { state_bytes, quota_bytes, ..status }, is_unknown)
        });
        let Ok((mut now, has_failed)) = checked.await else { return };
        is_unknown = has_failed;
        if space.member.applier().stops.needs_space.load(Ordering::Relaxed) && now.level != SpaceLevel::Critical {
            now = SpaceStatus { dir: space.member.data_dir().to_owned(), ..now }
                .lacking("no space or quota for the state");
        }
        let (level, mode) = (now.level, space.gate_mode(now.level));
        if level != before {
            log_change(before, &now);
        }
        let mode_before = space.member.replica().entry_gate().mode();
        space.member.replica().set_gate_mode(mode);
        let now = space.with_rejections(now);
        space.health.update_space(|status| *status = SpaceStatus { pinned_bytes: status.pinned_bytes, ..now });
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
            has_start_reserve = has_start_reserve || create_start_reserve(&space).await;
        }
        rt::sleep(rt::periodic_pause(POLL_INTERVAL)).await;
    }
}

/// Returns whether it exists.
async fn create_start_reserve(space: &Space) -> bool {
    let (disk, data_dir) = (Arc::clone(space.member.disk()), space.member.data_dir().to_owned());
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

/// Frees space while it is low.
pub async fn run_space_recovery(space: Arc<Space>) {
    let mut reclaimed = Reclaimed::default();
    rt::every(RECLAIM_INTERVAL, async move || {
        let is_short = space.health.space().level != SpaceLevel::Enough;
        if is_short && space.member.replica().has_old_segments() {
            space.member.replica().trim_log().await;
        }
        if is_short || space.member.has_space_alarm() {
            defragment_after_compaction(&space, &mut reclaimed).await;
        }
    })
    .await;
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

async fn flush_state(space: &Space) -> Result<(), EngineError> {
    let store = Arc::clone(space.member.store());
    rt::spawn_blocking(move || store.flush_if_space()).await?
}

/// Releases the space freed by compaction. Once per compaction and after its GC, because it rewrites the whole state.
async fn defragment_after_compaction(space: &Space, reclaimed: &mut Reclaimed) {
    let gc_upto = mvcc::gc_revision(&*space.member.store().engine().view()).unwrap_or(reclaimed.upto);
    // Otherwise the deletions of a few large values would stay in memory, where no rewrite sees them.
    if gc_upto > reclaimed.flushed_upto && flush_state(space).await.is_ok() {
        reclaimed.flushed_upto = gc_upto;
    }
    // The old files are deleted last.
    let free = space.free_bytes_for_state().await.unwrap_or(0);
    let has_space = space.member.usage().is_ok_and(|usage| free >= usage.live_bytes.saturating_add(FREE_BYTES_MIN));
    // RocksDB stops all writes if a compaction reads a corrupt block.
    let is_possible = has_space && space.member.store().damage().is_none();
    if !reclaimed.is_due(gc_upto, rt::now()) || !is_possible || history_rewrite::must_wait_for_backup(space).await {
        return;
    }
    tracing::info!(revision = %gc_upto, "defragmentation started");
    let done = space.defragment(()).await;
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
}
