//! Removes compacted history (GC), and proposes automatic compactions.
//!
//! Applying the command compacts history logically. Each member then deletes the old versions in steps, at its own
//! pace. The leader compacts automatically; `retention.rs` decides how far.

mod retention;

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::CompactionRequest;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::mvcc;
use holdfast_store::state::command;
use tokio::sync::Notify;

use self::retention::Retention;
use crate::member::{AutoCompaction, Deadline, Member, RequestError};
use crate::requests::Writes;

/// History rows per GC step.
const GC_STEP_ROWS_MAX: usize = 1000;
/// Pause between GC steps.
const GC_STEP_INTERVAL: Duration = Duration::from_millis(2);
/// Polling interval while GC waits for the end of a hold.
const GC_HOLD_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval for GC and flushes.
const GC_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// GC pauses this long in a damaged state, because a merge (`repair/state/merge/`) needs the rows that it started
/// with.
const GC_REPAIR_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// Maximum unflushed tombstones, in any column: scans step over them, until a flush drops them.
const UNFLUSHED_DELETIONS_MAX: u64 = 10_000;
/// Limit of [`Compaction::wait_briefly_for_gc`], because a backup or a repair may hold GC for hours.
const GC_BRIEF_WAIT_MAX: Duration = Duration::from_secs(10);
/// A long history is compacted in steps, because one command removes only so many rows of the index of times.
const STEP_REVISIONS_MIN: i64 = 100_000;
const STEPS_MAX: i64 = 256;

pub struct Compaction {
    member: Arc<Member>,
    writes: Arc<Writes>,
    /// Wakes the GC task.
    requested: Notify,
    /// Wakes those that wait for it.
    stepped: Notify,
}

impl Compaction {
    pub fn new(member: Arc<Member>, writes: Arc<Writes>) -> Self {
        Self { member, writes, requested: Notify::new(), stepped: Notify::new() }
    }

    pub fn trigger_gc(&self) {
        self.requested.notify_one();
    }

    /// For a defragmentation that follows a compaction at once. Leaves it half of the time until `deadline`.
    pub async fn wait_briefly_for_gc(&self, deadline: Deadline) -> Result<(), RequestError> {
        let compacted = mvcc::compacted(&*self.member.store().engine().view())?;
        match self.wait_for_gc(compacted, Deadline::after(GC_BRIEF_WAIT_MAX.min(deadline.remaining() / 2))).await {
            Err(RequestError::OutcomeUnknown) => Ok(()),
            result => result,
        }
    }

    /// Resolves when this member has deleted all history before `revision`.
    pub async fn wait_for_gc(&self, revision: Revision, deadline: Deadline) -> Result<(), RequestError> {
        self.trigger_gc();
        let done = async {
            loop {
                let stepped = self.stepped.notified();
                if mvcc::has_gc_passed(&*self.member.store().engine().view(), revision)? {
                    return Ok(());
                }
                stepped.await;
            }
        };
        match rt::timeout(deadline.remaining(), Box::pin(done)).await {
            Ok(result) => result,
            Err(_elapsed) => Err(RequestError::OutcomeUnknown),
        }
    }
}

/// Runs GC, as long as the node.
pub async fn run_gc(compaction: Arc<Compaction>) {
    let (mut is_waiting, mut whole_at) = (false, rt::now());
    loop {
        if compaction.member.store().damage().is_none()
            || compaction.member.store().is_different()
            || compaction.member.peers().others().is_empty()
        {
            whole_at = rt::now();
        } else if rt::elapsed_since(whole_at) < GC_REPAIR_PAUSE_MAX {
            flush_deletions(&compaction).await;
            rt::sleep(GC_POLL_INTERVAL).await;
            continue;
        }
        let stepped = run_gc_step(&compaction).await;
        let was_waiting = std::mem::replace(&mut is_waiting, stepped.as_ref().is_err_and(RequestError::is_disk_full));
        match stepped {
            Ok(StepResult::Done) => {
                // In a state that is still damaged, the next merge gets a pause of its own.
                whole_at = rt::now();
                compaction.stepped.notify_waiters();
                flush_deletions(&compaction).await;
                let _notified = rt::timeout(GC_POLL_INTERVAL, compaction.requested.notified()).await;
            }
            Ok(StepResult::Held) => {
                compaction.stepped.notify_waiters();
                flush_deletions(&compaction).await;
                rt::sleep(GC_HOLD_INTERVAL).await;
            }
            Ok(StepResult::MoreSteps) => {
                sometimes!(GcInSteps);
                compaction.stepped.notify_waiters();
                rt::sleep(GC_STEP_INTERVAL).await;
            }
            // Harmless: the history is compacted logically already.
            Err(error) if is_waiting => {
                if !was_waiting {
                    tracing::warn!(%error, doc = "docs/runbooks/disk-full.md", "disk full, gc waiting");
                }
                rt::sleep(GC_POLL_INTERVAL).await;
            }
            // `repair/state/mod.rs` replaces the state.
            Err(_) if compaction.member.store().damage().is_some() => rt::sleep(GC_POLL_INTERVAL).await,
            Err(error) => {
                compaction.member.halt().trigger(&format!("mvcc gc failed: {error}"));
                return;
            }
        }
    }
}

enum StepResult {
    MoreSteps,
    /// Done as far as the holds allow.
    Held,
    Done,
}

async fn run_gc_step(compaction: &Compaction) -> Result<StepResult, RequestError> {
    let (store, writes) = (Arc::clone(compaction.member.store()), Arc::clone(&compaction.writes));
    rt::spawn_blocking(move || {
        let engine = store.engine();
        let compacted = mvcc::compacted(engine.view().as_ref())?;
        let goal = writes.gc_goal(compacted);
        let step = mvcc::gc_step_until(engine.view().as_ref(), goal, GC_STEP_ROWS_MAX)?;
        if !step.batch.is_empty() {
            // The deletions would fill the memtable, and its failed flush would stop apply too.
            store.check_space_to_flush()?;
            engine.write_low_priority(step.batch)?;
        }
        let last = if goal < compacted { StepResult::Held } else { StepResult::Done };
        Ok(if step.done { last } else { StepResult::MoreSteps })
    })
    .await
    .map_err(|error| RequestError::Stopped(error.to_string()))?
}

/// Flushes tombstones if there are many: those of GC, and of queues whose first key is repeatedly deleted.
async fn flush_deletions(compaction: &Compaction) {
    let store = Arc::clone(compaction.member.store());
    let flushed = rt::spawn_blocking(move || {
        if store.engine().unflushed_deletions()? < UNFLUSHED_DELETIONS_MAX { Ok(()) } else { store.flush_if_space() }
    });
    if let Ok(Err(error)) = flushed.await {
        // Harmless: a failed engine fails the next write too, and a full one recovers.
        tracing::debug!(%error, "deletion flush failed");
    }
}

/// Proposes automatic compactions on the leader.
pub async fn run_auto(compaction: Arc<Compaction>, setting: AutoCompaction) {
    let Some(mut retention) = Retention::of(setting) else { return };
    let member = Arc::clone(&compaction.member);
    loop {
        retention.follow_migration(setting, member.replication().migration.is_some());
        rt::sleep(rt::periodic_pause(retention.interval())).await;
        let is_off = member.switched_off(Feature::AutoCompaction).is_some() || member.check_primary().is_err();
        let is_proposer = member.replica().is_leader() && !is_off;
        // Followers take samples too, in case they become leader.
        if !is_proposer && matches!(retention, Retention::Space(_)) {
            continue;
        }
        let upto = match retention.next_compaction(&member).await {
            Ok(Some(upto)) if is_proposer => upto,
            Ok(_) => continue,
            Err(error) => {
                tracing::debug!(%error, "auto compaction not planned");
                continue;
            }
        };
        match (compact(&compaction, upto).await, &mut retention) {
            (Ok(()), Retention::Revisions(_)) => tracing::info!(revision = %upto, "completed auto revision compaction"),
            (Ok(()), Retention::Samples { .. }) => {
                tracing::info!(revision = %upto, "completed auto periodic compaction");
            }
            (Ok(()), Retention::Space(space)) => {
                space.record_compaction();
                tracing::info!(event = "disk", revision = %upto, "history compacted for space");
            }
            (Err(error), _) => tracing::warn!(revision = %upto, %error, "auto compaction failed, retrying"),
        }
    }
}

async fn compact(compaction: &Compaction, upto: Revision) -> Result<(), RequestError> {
    let mut compacted = mvcc::compacted(&*compaction.member.store().engine().view())?;
    let step = ((upto.0 - compacted.0) / STEPS_MAX).max(STEP_REVISIONS_MIN);
    while compacted < upto {
        compacted = Revision(compacted.0.saturating_add(step)).min(upto);
        let request = CompactionRequest { revision: compacted.0, physical: false };
        let deadline = Deadline::after_ms(compaction.member.limits().request_deadline_ms);
        compaction.writes.propose(command::as_internal(command::compact(request)), deadline).await?;
    }
    compaction.trigger_gc();
    Ok(())
}
