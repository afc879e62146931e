//! The first revision of a restored cluster. Belongs to
//! [`FeatureLevel::REVISION_JUMP`](holdfast_base::types::FeatureLevel::REVISION_JUMP).
//!
//! The lost cluster, and earlier restores of the same backup, have issued revisions that the backup does not show. So
//! the first revision comes from the clock, which grows faster than a cluster writes. A restore only leaves a row in
//! the state, because each member is restored on its own. The members then agree on the value through the log
//! (`control/membership/revision_jump.rs`), and apply removes the row.
//!
//! ```text
//! Meta:  "jump"     issued i64 | at_least i64
//! ```

use holdfast_base::types::Revision;
use holdfast_proto::utc_text;

use super::meta::corrupt_row;
use crate::mvcc::Overlay;
use crate::storage::{Batch, Column, Engine, EngineError, View};

const ROW: &[u8] = b"jump";
/// 2026-01-01T00:00:00Z.
const EPOCH_UNIX_MS: u64 = 1_767_225_600_000;
/// Revisions stay below 10^14 for thirty years, so that clients in Lua and JavaScript can keep them in doubles.
const REVISIONS_PER_MS: u64 = 100;

/// What a restore knows about the first revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionJump {
    /// The highest revision in the backup and in the archive.
    pub issued: Revision,
    /// From the operator.
    pub at_least: Revision,
}

/// The clock gives a revision that was issued before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("clock behind the backup: {} gives revision {revision}, but {issued} was issued before", utc_text(*unix_ms))]
pub struct ClockBehind {
    pub unix_ms: u64,
    pub revision: Revision,
    pub issued: Revision,
}

impl RevisionJump {
    /// The revision that the clock gives at this time.
    pub fn by_clock(unix_ms: u64) -> Revision {
        let revision = unix_ms.saturating_sub(EPOCH_UNIX_MS).saturating_mul(REVISIONS_PER_MS);
        Revision(i64::try_from(revision).unwrap_or(0))
    }

    /// The first revision of a cluster that starts at this time. Ahead of the clock it grows with the clock too, so
    /// that the next restore of the same backup begins higher.
    pub fn target(self, unix_ms: u64) -> Result<Revision, ClockBehind> {
        let by_clock = Self::by_clock(unix_ms);
        let revision = by_clock.max(self.at_least);
        if revision <= self.issued {
            return Err(ClockBehind { unix_ms, revision, issued: self.issued });
        }
        Ok(if revision == by_clock { revision } else { Revision(revision.0.saturating_add(by_clock.0)) })
    }

    /// `None` unless the state was restored and has not jumped yet.
    pub fn pending(view: &dyn View) -> Result<Option<Self>, EngineError> {
        let Some(row) = view.get(Column::Meta, ROW)? else { return Ok(None) };
        let ([issued, at_least], []) = row.as_chunks::<8>() else { return Err(corrupt_row(ROW)) };
        let [issued, at_least] = [issued, at_least].map(|number| Revision(i64::from_le_bytes(*number)));
        Ok(Some(Self { issued, at_least }))
    }

    /// Makes a restored state await the jump.
    pub fn store(self, engine: &dyn Engine) -> Result<(), EngineError> {
        let mut batch = Batch::default();
        batch.put(Column::Meta, ROW, [self.issued.0.to_le_bytes(), self.at_least.0.to_le_bytes()].concat());
        engine.write(batch)
    }
}

/// Removes the row. Returns whether the state awaited a jump.
pub(super) fn take(overlay: &mut Overlay<'_>) -> Result<bool, EngineError> {
    let is_pending = RevisionJump::pending(overlay)?.is_some();
    if is_pending {
        overlay.delete(Column::Meta, ROW);
    }
    Ok(is_pending)
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::LogId;
    use holdfast_proto::log;

    use super::*;
    use crate::mvcc::RevisionBounds;
    use crate::state::{CommittedEntry, CommittedPayload, StateMachine, command};
    use crate::storage::empty_engine;

    #[test]
    fn target_is_above_all_issued_revisions() {
        let target = |issued, at_least, unix_ms| {
            RevisionJump { issued: Revision(issued), at_least: Revision(at_least) }.target(unix_ms).ok().map(|it| it.0)
        };
        assert_eq!(target(7, 7, EPOCH_UNIX_MS + 1000), Some(100_000));
        assert_eq!(target(7, 200_000, EPOCH_UNIX_MS + 1000), Some(300_000));
        assert_eq!(target(900_000, 900_001, EPOCH_UNIX_MS + 2000), Some(1_100_001), "a later restore begins higher");
        assert_eq!(target(100_000, 7, EPOCH_UNIX_MS + 1000), None);
        assert_eq!((target(7, 7, 0), target(7, 8, 0)), (None, Some(8)));
        assert!(target(7, 7, EPOCH_UNIX_MS + 30 * 366 * 86_400_000) < Some(10_i64.pow(14)));
    }

    #[test]
    fn only_the_first_jump_of_a_restored_state_counts() {
        let engine = empty_engine();
        let jump = |index, revisions: [i64; 2]| {
            let commands = revisions.map(|revision| command::jump_revision(Revision(revision))).to_vec();
            let payload = CommittedPayload::Commands(log::Batch { commands, ..log::Batch::default() });
            let entry = CommittedEntry { log_id: LogId { term: 1, index }, payload };
            let effects = StateMachine::default().apply(&*engine.view(), &[entry]).unwrap();
            engine.write(effects.batch).unwrap();
            let bounds = RevisionBounds::load(&*engine.view()).unwrap();
            (bounds.revision.0, bounds.oldest().0)
        };
        assert_eq!(jump(0, [50, 60]), (1, 0));
        RevisionJump { issued: Revision(1), at_least: Revision(1) }.store(&*engine).unwrap();
        assert_eq!(jump(1, [500, 600]), (500, 500));
        assert_eq!(jump(2, [700, 800]), (500, 500));
    }
}
