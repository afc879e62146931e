//! Frees the space of compacted history. The engine decides when (`storage/rocks/garbage.rs`); this task pauses it, and
//! logs why space does not come back.

use super::level::ENOUGH_BYTES;
use super::{Ops, OpsError, RECLAIM_DOC, RECLAIM_INTERVAL, RECLAIM_RETRY_INTERVAL};
use crate::ops::gc_holds::GcHold;
use crate::storage::{EngineError, ReclaimOptions, RewriteStatus, Usage};
use crate::{mvcc, rt};

const BACKUP: &str = "backup in progress";

#[derive(Default)]
struct Waiting {
    /// The last one for which this rewrite has waited.
    logged_reason: Option<&'static str>,
    /// During a backup, because many deletions make RocksDB rewrite their files by itself.
    gc_hold: Option<GcHold>,
}

pub async fn run(ops: Ops) {
    let mut waiting = Waiting::default();
    loop {
        rt::sleep(RECLAIM_INTERVAL).await;
        if let Err(error) = run_step(&ops, &mut waiting).await {
            let retry_s = RECLAIM_RETRY_INTERVAL.as_secs();
            tracing::warn!(%error, retry_s, doc = RECLAIM_DOC, "history rewrite failed");
            rt::sleep(RECLAIM_RETRY_INTERVAL).await;
        }
    }
}

async fn run_step(ops: &Ops, Waiting { logged_reason, gc_hold }: &mut Waiting) -> Result<(), OpsError> {
    if !must_wait_for_backup(ops).await {
        *gc_hold = None;
    } else if gc_hold.is_none() {
        *gc_hold = Some(ops.hold_gc());
        tracing::info!(reason = BACKUP, doc = RECLAIM_DOC, "gc paused");
    }
    let (pause, engine) = (pause_reason(ops).or(gc_hold.as_ref().map(|_| BACKUP)), ops.store().engine());
    let options = ReclaimOptions { quota_bytes: ops.limits().quota_bytes_max, is_paused: pause.is_some() };
    let reason = match rt::spawn_blocking(move || engine.reclaim_space(options)).await.map_err(EngineError::Io)?? {
        RewriteStatus::NotDue if gc_hold.is_some() && is_gc_behind(ops)? => pause,
        RewriteStatus::NotDue | RewriteStatus::MoreSteps => return Ok(()),
        RewriteStatus::Paused => pause,
        RewriteStatus::NeedsSpace => Some("too little free space"),
        RewriteStatus::WaitsForView => Some("long read in progress"),
        RewriteStatus::Finished => None,
    };
    let Usage { total_bytes, live_bytes } = ops.usage()?;
    if reason.is_none() {
        tracing::info!(total_bytes, "history rewrite finished");
    } else if reason != *logged_reason {
        tracing::info!(event = "disk", reason, total_bytes, live_bytes, doc = RECLAIM_DOC, "history rewrite waiting");
    }
    *logged_reason = reason;
    Ok(())
}

fn is_gc_behind(ops: &Ops) -> Result<bool, OpsError> {
    let engine = ops.store().engine();
    let view = engine.view();
    Ok(mvcc::gc_goal(&*view)? < mvcc::compacted(&*view)?)
}

fn pause_reason(ops: &Ops) -> Option<&'static str> {
    // RocksDB stops all writes if a compaction reads a corrupt block.
    if ops.store().damage().is_some() {
        return Some("state damaged");
    }
    // The receiver needs the old files.
    ops.replica().has_snapshot_receivers().then_some("snapshot transfer in progress")
}

/// A backup keeps the old files, so a rewrite adds a second copy, which must fit.
pub(super) async fn must_wait_for_backup(ops: &Ops) -> bool {
    if ops.inner.space.pinned.lock().by_others_bytes.is_none() {
        return false;
    }
    let free_bytes = ops.free_bytes_for_state().await.unwrap_or(u64::MAX);
    ops.usage().is_ok_and(|usage| free_bytes < usage.total_bytes + ENOUGH_BYTES)
}
