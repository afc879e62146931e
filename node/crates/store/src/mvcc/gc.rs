//! GC (physical compaction): deletes rows that no read can reach.
//!
//! Each member runs GC in bounded steps after the logical compaction. It scans History from its last position to the
//! compacted revision C, so the cost depends on the writes since then:
//!
//! ```text
//!   for each event at or before C:    delete the version that it replaced, if that is before C
//!                                     delete the event itself, if it is a deletion before C
//! ```
//!
//! Events at C are kept, because a watch may start there, and checked again by the next GC. The row `swept` of Meta
//! stores the position.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_base::env::mutant_active;
use holdfast_base::types::Revision;

use super::error::ReadError;
use super::revision_bounds::RevisionBounds;
use super::rows::{EventKind, EventRevision, HistoryRow, corrupt_row, version_key};
use super::step_budget::StepBudget;
use crate::storage::{Batch, Column, Scan, View, try_scan};

pub const GC_PROGRESS: &[u8] = b"swept";
/// Values count less than keys for the size of a step, because its deletions do not contain them.
const VALUE_BYTES_DIVISOR: usize = 16;

/// Write the batch, and run another step unless done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcStep {
    pub batch: Batch,
    pub done: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GcProgress {
    /// The compaction to complete. 0 before the first.
    goal: Revision,
    /// After all events of `goal` when done.
    next: EventRevision,
}

impl GcProgress {
    const BYTES: usize = 8 + EventRevision::BYTES;

    fn load(view: &dyn View) -> Result<Self, ReadError> {
        let Some(row) = view.get(Column::Meta, GC_PROGRESS)? else {
            return Ok(Self { goal: Revision(0), next: EventRevision::start_of(Revision(1)) });
        };
        let parsed = row.split_at_checked(8).and_then(|(goal, next)| {
            let goal = i64::from_le_bytes(goal.try_into().ok()?);
            Some(Self { goal: Revision(goal), next: EventRevision::decode(next)? })
        });
        parsed.ok_or_else(|| corrupt_row(Column::Meta, GC_PROGRESS).into())
    }

    fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(Self::BYTES);
        bytes.put_i64_le(self.goal.0);
        bytes.put_slice(&self.next.encode());
        bytes.freeze()
    }

    /// Events at the old goal were kept, so they are checked again.
    fn with_goal(self, goal: Revision) -> Self {
        if goal == self.goal { self } else { Self { goal, next: self.next.min(EventRevision::start_of(self.goal)) } }
    }

    fn is_done(self) -> bool {
        self.next.main > self.goal
    }
}

/// The last compaction with complete GC. 0 before the first, and while GC is running.
pub fn gc_revision(view: &dyn View) -> Result<Revision, ReadError> {
    let progress = GcProgress::load(view)?;
    Ok(if progress.is_done() { progress.goal } else { Revision(0) })
}

/// Whether GC has deleted all that a compaction at `revision` removes. It may still work on a later one.
pub fn has_gc_passed(view: &dyn View, revision: Revision) -> Result<bool, ReadError> {
    Ok(GcProgress::load(view)?.next.main > revision)
}

/// The number of compacted revisions that GC has not passed yet.
pub fn gc_backlog(view: &dyn View) -> Result<i64, ReadError> {
    Ok((super::compacted(view)?.next().0 - GcProgress::load(view)?.next.main.0).max(0))
}

/// The last compaction for which GC has deleted any row.
pub fn gc_goal(view: &dyn View) -> Result<Revision, ReadError> {
    Ok(GcProgress::load(view)?.goal)
}

/// For a state that is built without the rows that this compaction removes.
pub fn set_gc_done(batch: &mut Batch, goal: Revision) {
    batch.put(Column::Meta, GC_PROGRESS, GcProgress { goal, next: EventRevision::start_of(goal.next()) }.encode());
}

/// Checks up to `limit` events, or fewer large ones, and returns the rows to delete. The batch is not logged.
pub fn gc_step(view: &dyn View, limit: usize) -> Result<GcStep, ReadError> {
    gc_step_until(view, RevisionBounds::load(view)?.oldest(), limit)
}

/// The same for an earlier compaction, unless GC has begun a later one.
pub fn gc_step_until(view: &dyn View, compacted: Revision, limit: usize) -> Result<GcStep, ReadError> {
    let progress = GcProgress::load(view)?;
    let goal = compacted.max(progress.goal).min(RevisionBounds::load(view)?.oldest());
    let progress = progress.with_goal(goal);
    if progress.is_done() {
        return Ok(GcStep { batch: Batch::default(), done: true });
    }
    let mut batch = Batch::default();
    let mut after = GcProgress { goal, next: EventRevision::start_of(goal.next()) };
    let (from, to) = (progress.next.encode(), after.next.encode());
    let mut budget = StepBudget::new(limit);
    try_scan(view, Column::History, Scan { from: &from, to: Some(&to), backwards: false }, &mut |rev_key, bytes| {
        let row = HistoryRow::decode(rev_key, bytes)?;
        if !budget.admit(row.key.len() + row.value.len() / VALUE_BYTES_DIVISOR) {
            after.next = row.meta.mod_rev;
            return Ok(ControlFlow::Break(()));
        }
        delete_obsolete_rows(&mut batch, goal, &row);
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    batch.put(Column::Meta, GC_PROGRESS, after.encode());
    Ok(GcStep { batch, done: after.is_done() })
}

fn delete_obsolete_rows(batch: &mut Batch, goal: Revision, row: &HistoryRow<'_>) {
    let rev = row.meta.mod_rev;
    let replaced = row.prev.filter(|prev| prev.main < goal);
    let own =
        ((row.kind == EventKind::Delete || mutant_active!(CompactionRemovesLive)) && rev.main < goal).then_some(rev);
    for obsolete in replaced.into_iter().chain(own) {
        batch.delete(Column::History, obsolete.encode().to_vec());
        batch.delete(Column::Versions, version_key(row.key, obsolete));
    }
}
