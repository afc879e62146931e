//! Frees the space of compacted history. The engine decides when (`storage/rocks/garbage.rs`); this task pauses it, and
//! logs why space does not come back.

use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_store::mvcc;
use holdfast_store::storage::{EngineError, ReclaimOptions, RewriteStatus, Usage};

use super::{RECLAIM_DOC, RECLAIM_INTERVAL, RECLAIM_RETRY_INTERVAL, RequestError};
use crate::control::Space;
use crate::health::ENOUGH_BYTES;
use crate::requests::GcHold;

/// A checkpoint other than the newest is in use. That may also be one that is still offered to a member.
const BACKUP: &str = "backup or snapshot offer in progress";
const TRANSFER: &str = "snapshot transfer in progress";
/// Shorter waits are not logged, because any read may cause one.
const SKIPPED_STEPS_MIN: u32 = 5;

#[derive(Default)]
struct Waiting {
    /// The last one for which this rewrite has waited.
    logged_reason: Option<&'static str>,
    /// Steps in a row that could not run.
    skipped_steps: u32,
    /// During a backup, because many deletions make RocksDB rewrite their files by itself.
    gc_hold: Option<GcHold>,
}

pub async fn run(space: Arc<Space>) {
    let mut waiting = Waiting::default();
    rt::every(RECLAIM_INTERVAL, async move || {
        if let Err(error) = run_step(&space, &mut waiting).await {
            let retry_s = RECLAIM_RETRY_INTERVAL.as_secs();
            tracing::warn!(%error, retry_s, doc = RECLAIM_DOC, "history rewrite failed");
            rt::sleep(RECLAIM_RETRY_INTERVAL).await;
        }
    })
    .await;
}

async fn run_step(
    space: &Space,
    Waiting { logged_reason, skipped_steps, gc_hold }: &mut Waiting,
) -> Result<(), RequestError> {
    if !must_wait_for_backup(space).await {
        *gc_hold = None;
    } else if gc_hold.is_none() {
        *gc_hold = Some(space.writes.hold_gc());
        let reason = if space.member.replica().has_snapshot_receivers() { TRANSFER } else { BACKUP };
        tracing::info!(reason, doc = RECLAIM_DOC, "gc paused");
    }
    let (pause, engine) = (pause_reason(space).or(gc_hold.as_ref().map(|_| BACKUP)), space.member.store().engine());
    let options = ReclaimOptions { quota_bytes: space.member.limits().quota_bytes_max, is_paused: pause.is_some() };
    let status = rt::spawn_blocking(move || engine.reclaim_space(options)).await.map_err(EngineError::Io)??;
    let reason = match status {
        RewriteStatus::NotDue if gc_hold.is_some() && is_gc_behind(space)? => pause,
        RewriteStatus::NotDue | RewriteStatus::MoreSteps | RewriteStatus::Finished => None,
        RewriteStatus::Paused => pause,
        RewriteStatus::NeedsSpace => Some("too little free space"),
        RewriteStatus::WaitsForView => Some("long read in progress"),
    };
    *skipped_steps = reason.map_or(0, |_| skipped_steps.saturating_add(1));
    if status == RewriteStatus::Finished {
        *logged_reason = None;
        tracing::info!(total_bytes = space.member.usage()?.total_bytes, "history rewrite finished");
    } else if *skipped_steps >= SKIPPED_STEPS_MIN && reason != *logged_reason {
        *logged_reason = reason;
        let Usage { total_bytes, live_bytes } = space.member.usage()?;
        tracing::info!(event = "disk", reason, total_bytes, live_bytes, doc = RECLAIM_DOC, "history rewrite waiting");
    }
    Ok(())
}

fn is_gc_behind(space: &Space) -> Result<bool, RequestError> {
    let engine = space.member.store().engine();
    let view = engine.view();
    Ok(mvcc::gc_goal(&*view)? < mvcc::compacted(&*view)?)
}

fn pause_reason(space: &Space) -> Option<&'static str> {
    // RocksDB stops all writes if a compaction reads a corrupt block.
    if space.health.has(Condition::StateCorrupt) {
        return Some("state damaged");
    }
    // The receiver needs the old files.
    space.member.replica().has_snapshot_receivers().then_some(TRANSFER)
}

/// A backup keeps the old files, so a rewrite adds a second copy, which must fit.
pub(super) async fn must_wait_for_backup(space: &Space) -> bool {
    if space.pinned.lock().by_others_bytes.is_none() {
        return false;
    }
    let free_bytes = space.free_bytes_for_state().await.unwrap_or(u64::MAX);
    space.member.usage().is_ok_and(|usage| free_bytes < usage.total_bytes + ENOUGH_BYTES)
}
