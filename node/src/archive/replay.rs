//! Applies archived entries with the code of a member's apply, and stops exactly at a target.

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Batch, Command, LeaseExpire};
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
pub(super) enum Stop {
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
        match target.point {
            None => Self::End,
            Some(Point::Revision(revision)) => Self::Revision(Revision(revision)),
            Some(Point::UnixS(unix_s)) => Self::UnixMs(unix_s.saturating_mul(1000)),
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
    for raw in entries.chunks(GROUP_ENTRIES_MAX) {
        let mut group = raw.iter().cloned().map(entry::decode).collect::<Result<Vec<_>, _>>()?;
        let excluded = group.iter().position(|entry| stop.excludes(entry));
        let excluded = excluded.and_then(|position| group.drain(position..).next());
        while !group.is_empty() {
            let effects = effects_of(engine, &group)?;
            if stop.is_reached(effects.revision) {
                return replay_partly(engine, group, stop).map(|()| true);
            }
            group.drain(..effects.entry_count());
            write(engine, effects)?;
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

/// Of the first entries. Apply has no side effects, so a result that goes too far can be discarded.
fn effects_of(engine: &dyn Engine, entries: &[CommittedEntry]) -> Result<Effects, ArchiveError> {
    Ok(StateMachine::default().apply_first(&*engine.view(), entries, &|_| false)?)
}

/// Also removes compacted history, so that the state grows no more than a member's.
fn write(engine: &dyn Engine, effects: Effects) -> Result<(), ArchiveError> {
    engine.write(effects.batch)?;
    let mut is_collected = effects.compacted.is_none();
    while !is_collected {
        let step = mvcc::gc_step(&*engine.view(), GC_STEP_ROWS)?;
        engine.write(step.batch)?;
        is_collected = step.done;
    }
    Ok(())
}

/// Applies the entries before the one that reaches the stop, and as few commands of that as possible.
fn replay_partly(engine: &dyn Engine, entries: Vec<CommittedEntry>, stop: Stop) -> Result<(), ArchiveError> {
    for entry in entries {
        let effects = effects_of(engine, std::slice::from_ref(&entry))?;
        let batch = match entry.payload {
            CommittedPayload::Commands(batch) if stop.is_reached(effects.revision) => batch,
            _ => {
                write(engine, effects)?;
                continue;
            }
        };
        if mutant_active!(RestoreKeepsWholeEntry) {
            return write(engine, effects);
        }
        let commands: Vec<Command> = batch.commands.into_iter().flat_map(one_revision_each).collect();
        let first = |count: usize| {
            let part = Batch { commands: commands[..count].to_vec(), parts: Vec::new(), ..batch };
            effects_of(engine, &[CommittedEntry { log_id: entry.log_id, payload: CommittedPayload::Commands(part) }])
        };
        // Binary search: the first `short` commands do not reach the stop, and the first `enough` ones do.
        let (mut short, mut enough) = (0, commands.len());
        while short + 1 < enough {
            let middle = short.midpoint(enough);
            if stop.is_reached(first(middle)?.revision) { enough = middle } else { short = middle }
        }
        return write(engine, first(enough)?);
    }
    Ok(())
}

/// Only an expiry writes several revisions, one for each lease.
fn one_revision_each(command: Command) -> Vec<Command> {
    let Some(Request::LeaseExpire(expire)) = &command.request else { return vec![command] };
    let single = |id: &i64| Request::LeaseExpire(LeaseExpire { lease_ids: vec![*id], leader_term: expire.leader_term });
    let others = Command { request: None, ..command.clone() };
    expire.lease_ids.iter().map(|id| Command { request: Some(single(id)), ..others.clone() }).collect()
}
