//! Applies archived entries with the code of a member's apply, and stops exactly at a target.

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::v1::RestoreTarget;
use holdfast_proto::v1::restore_target::Point;
use holdfast_store::mvcc;
use holdfast_store::state::{CommittedEntry, CommittedPayload, Effects, StateMachine};
use holdfast_store::storage::Engine;
use holdfast_store::wal::RawEntry;

use super::ArchiveError;
use crate::apply::entry;

/// Entries in one engine write, unless they change many rows.
const GROUP_ENTRIES_MAX: usize = 256;
const GC_STEP_ROWS: usize = 10_000;

/// Where a replay ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    End,
    /// After this entry.
    Index(u64),
    /// After the command that writes this revision, which may be inside an entry. Later commands without a revision,
    /// such as changes of users, are left out.
    Revision(Revision),
    /// Before the first entry that the leader stamped at this time or later.
    UnixMs(u64),
}

impl From<RestoreTarget> for Stop {
    fn from(target: RestoreTarget) -> Self {
        match (target.point, target.unix_ms()) {
            (Some(Point::Revision(revision)), _) => Self::Revision(Revision(revision)),
            (_, Some(unix_ms)) => Self::UnixMs(unix_ms),
            _ => Self::End,
        }
    }
}

impl Stop {
    fn excludes(self, entry: &CommittedEntry) -> bool {
        match (self, &entry.payload) {
            (Self::Index(index), _) => entry.log_id.index > index,
            (Self::UnixMs(unix_ms), CommittedPayload::Commands(batch)) => batch.leader_unix_ms >= unix_ms,
            _ => false,
        }
    }

    pub fn is_reached(self, revision: Revision) -> bool {
        matches!(self, Self::Revision(target) if revision >= target)
    }
}

/// Returns whether it has reached the stop, which must be ahead.
pub(super) fn replay(engine: &dyn Engine, entries: &[RawEntry], stop: Stop) -> Result<bool, ArchiveError> {
    replay_with(engine, entries, stop, write_effects)
}

/// The same with another way to store the effects.
pub(super) fn replay_with(
    engine: &dyn Engine,
    entries: &[RawEntry],
    stop: Stop,
    write: fn(&dyn Engine, Effects) -> Result<(), ArchiveError>,
) -> Result<bool, ArchiveError> {
    for raw in entries.chunks(GROUP_ENTRIES_MAX) {
        let mut group = raw.iter().cloned().map(entry::decode).collect::<Result<Vec<_>, _>>()?;
        let excluded = group.iter().position(|entry| stop.excludes(entry));
        let excluded = excluded.and_then(|position| group.drain(position..).next());
        while !group.is_empty() {
            let effects = effects_of(engine, &group, stop)?;
            let is_reached = stop.is_reached(effects.revision);
            group.drain(..effects.entry_count());
            write(engine, effects)?;
            if is_reached {
                return Ok(true);
            }
        }
        match (stop, excluded.map(|entry| entry.payload)) {
            (_, None) => {}
            (Stop::UnixMs(_), Some(CommittedPayload::Commands(next))) => {
                let revision = mvcc::revision(&*engine.view())?;
                return ArchiveError::check_clock(revision, next.leader_unix_ms, rt::wall_unix_ms()).map(|()| true);
            }
            (_, Some(_)) => return Ok(true),
        }
    }
    Ok(false)
}

/// Of the first entries.
fn effects_of(engine: &dyn Engine, entries: &[CommittedEntry], stop: Stop) -> Result<Effects, ArchiveError> {
    let last_revision = match stop {
        Stop::Revision(revision) if !mutant_active!(RestoreKeepsWholeEntry) => revision,
        _ => Revision(i64::MAX),
    };
    Ok(StateMachine::default().apply_until(&*engine.view(), entries, last_revision)?)
}

/// Also removes compacted history, so that the state grows no more than a member's.
pub fn write_effects(engine: &dyn Engine, effects: Effects) -> Result<(), ArchiveError> {
    engine.write(effects.batch)?;
    if effects.compacted.is_some() || effects.is_seeded { collect_garbage(engine) } else { Ok(()) }
}

pub(super) fn collect_garbage(engine: &dyn Engine) -> Result<(), ArchiveError> {
    loop {
        let step = mvcc::gc_step(&*engine.view(), GC_STEP_ROWS)?;
        engine.write(step.batch)?;
        if step.done {
            return Ok(());
        }
    }
}
