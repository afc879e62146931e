//! Removes compacted history (GC), and proposes automatic compactions.
//!
//! Applying the command compacts history logically. Each member then deletes the old versions in steps, at its own
//! pace. Like etcd, the leader compacts automatically, by age (the default) or number of revisions.

use std::collections::VecDeque;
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
/// Samples per retention period.
const PERIOD_SAMPLES: u32 = 10;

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
pub async fn run_auto(compaction: Arc<Compaction>, retention: AutoCompaction) {
    let (tick, keep) = match retention {
        AutoCompaction::Off => return,
        AutoCompaction::Revisions { keep } => (Duration::from_secs(300), Retention::Revisions(keep)),
        AutoCompaction::Periodic { keep_ms } => {
            let tick = Duration::from_millis(keep_ms) / PERIOD_SAMPLES;
            (tick.max(Duration::from_millis(10)), Retention::Samples(VecDeque::new()))
        }
    };
    let mut keep = keep;
    rt::every(tick, async move || {
        let Ok(newest) = compaction.member.revision() else { return };
        // Followers sample too, in case they become leader.
        let Some(upto) = keep.next_compaction(newest) else { return };
        let member = &compaction.member;
        let is_off = member.switched_off(Feature::AutoCompaction).is_some() || member.check_primary().is_err();
        if !member.replica().is_leader() || is_off {
            return;
        }
        match compact(&compaction, upto).await {
            Ok(()) => match keep {
                Retention::Revisions(_) => tracing::info!(revision = %upto, "completed auto revision compaction"),
                Retention::Samples(_) => tracing::info!(revision = %upto, "completed auto periodic compaction"),
            },
            Err(error) => tracing::warn!(revision = %upto, %error, "auto compaction failed, retrying"),
        }
    })
    .await;
}

enum Retention {
    Revisions(i64),
    /// The newest revision at each of the last ticks, oldest first.
    Samples(VecDeque<Revision>),
}

impl Retention {
    /// The revision to compact now.
    fn next_compaction(&mut self, newest: Revision) -> Option<Revision> {
        let upto = match self {
            Retention::Revisions(keep) => Revision(newest.0 - *keep),
            Retention::Samples(samples) => {
                samples.push_back(newest);
                if samples.len() <= PERIOD_SAMPLES as usize {
                    return None;
                }
                samples.pop_front()?
            }
        };
        (upto > Revision::FIRST).then_some(upto)
    }
}

async fn compact(compaction: &Compaction, upto: Revision) -> Result<(), RequestError> {
    let engine = compaction.member.store().engine();
    if mvcc::compacted(engine.view().as_ref())? >= upto {
        return Ok(());
    }
    let request = CompactionRequest { revision: upto.0, physical: false };
    compaction
        .writes
        .propose(
            command::as_internal(command::compact(request)),
            Deadline::after_ms(compaction.member.limits().request_deadline_ms),
        )
        .await?;
    compaction.trigger_gc();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_retention_keeps_newer_revisions() {
        let mut keep = Retention::Samples(VecDeque::new());
        for i in 1..=10 {
            assert_eq!(keep.next_compaction(Revision(i * 10)), None, "the first period is not over");
        }
        assert_eq!(keep.next_compaction(Revision(110)), Some(Revision(10)));
        assert_eq!(keep.next_compaction(Revision(120)), Some(Revision(20)));
    }

    #[test]
    fn revision_retention_keeps_the_newest_revisions() {
        assert_eq!(Retention::Revisions(100).next_compaction(Revision(90)), None);
        assert_eq!(Retention::Revisions(100).next_compaction(Revision(150)), Some(Revision(50)));
    }
}
