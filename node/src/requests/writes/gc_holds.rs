//! Keeps GC from deleting the history that transactions in flight may still read (`state/txn/deferred.rs`).
//!
//! A hold is taken before the proposal, at the last compaction that GC has seen. The transaction reads nothing older.
//! Later holds are taken at later compactions, so a stream of transactions does not stop GC.
//!
//! A backup on a short disk holds GC too (`control/space/history_rewrite.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_base::types::Revision;
use parking_lot::Mutex;

use super::Writes;

/// Ends when dropped.
pub struct GcHold {
    _counted: Arc<()>,
}

#[derive(Default)]
pub(super) struct GcHolds(Mutex<Holds>);

#[derive(Default)]
struct Holds {
    compacted: Revision,
    by_revision: BTreeMap<Revision, Arc<()>>,
}

impl GcHolds {
    fn hold(&self) -> GcHold {
        let holds = &mut *self.0.lock();
        GcHold { _counted: Arc::clone(holds.by_revision.entry(holds.compacted).or_default()) }
    }

    fn goal(&self, compacted: Revision) -> Revision {
        let mut holds = self.0.lock();
        holds.compacted = compacted;
        holds.by_revision.retain(|_, counted| Arc::strong_count(counted) > 1);
        holds.by_revision.keys().next().map_or(compacted, |oldest| compacted.min(*oldest))
    }
}

impl Writes {
    /// Keeps the rows of all revisions that are not compacted yet.
    pub fn hold_gc(&self) -> GcHold {
        self.gc_holds.hold()
    }

    /// How far GC may go in a state that is compacted up to this revision.
    pub fn gc_goal(&self, compacted: Revision) -> Revision {
        self.gc_holds.goal(compacted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gc_advances_although_some_hold_always_exists() {
        let holds = GcHolds::default();
        assert_eq!(holds.goal(Revision(10)), Revision(10));
        let first = holds.hold();
        assert_eq!(holds.goal(Revision(20)), Revision(10));
        let _second = holds.hold();
        drop(first);
        assert_eq!(holds.goal(Revision(30)), Revision(20));
    }
}
