//! Applies the rest of a log to a state in memory, for a snapshot without a quorum and for `holdfast verify`.

use holdfast_base::rt;
use holdfast_base::types::{ByteSize, LogId};
use holdfast_store::mvcc::Overlay;
use holdfast_store::state::{self, StateMachine};
use holdfast_store::storage::EngineError;
use holdfast_store::wal::{RawEntry, Wal};

use super::entry;

/// Memory for the changes of the log. A member flushes its state long before, unless its apply was far behind.
const CHANGES_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Why the log was not applied to its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayStop {
    /// Probably on all members.
    #[error("entry {entry} cannot be applied: {detail}")]
    Failed { entry: LogId, detail: String },
    #[error("entry {entry} cannot be applied to this state: {detail}")]
    StateCorrupt { entry: LogId, detail: String },
    #[error("log unreadable from index {index} on: {detail}")]
    LogUnreadable { index: u64, detail: String },
    #[error("log too long: the entries before index {index} change {}", ByteSize(CHANGES_BYTES_MAX as u64))]
    TooLong { index: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    pub entries: u64,
    pub stop: Option<ReplayStop>,
}

/// Applies the entries that `state` lacks, one by one, up to the first that fails.
///
/// Also those after the stored commit index: it may be outdated, so they may be acknowledged.
pub fn replay(state: &mut Overlay<'_>, log: &Wal) -> Result<Replayed, EngineError> {
    state::check_rows(state)?;
    let applied = state::applied(state)?;
    let machine = StateMachine { is_witness: state::is_of_witness(state)?, ..StateMachine::default() };
    let first = applied.map_or(0, |applied| applied.index + 1);
    // As at a start, entries that conflict with the state are those of a deposed leader.
    let conflicts = applied.is_some_and(|applied| log.log_id_at(applied.index).is_some_and(|own| own != applied));
    let end = log.last().filter(|_| !conflicts).map_or(first, |last| first.max(last.index + 1));
    for index in first..end {
        let unreadable = |detail| ReplayStop::LogUnreadable { index, detail };
        let applied = match log.read(index..index + 1, usize::MAX).map(|mut entries| entries.pop()) {
            _ if state.changed_bytes() > CHANGES_BYTES_MAX => Err(ReplayStop::TooLong { index }),
            Ok(Some(raw)) => apply(state, machine, raw),
            Ok(None) => Err(unreadable("entry missing".to_owned())),
            Err(error) => Err(unreadable(error.to_string())),
        };
        if let Err(stop) = applied {
            return Ok(Replayed { entries: index - first, stop: Some(stop) });
        }
    }
    Ok(Replayed { entries: end - first, stop: None })
}

fn apply(state: &mut Overlay<'_>, machine: StateMachine, raw: RawEntry) -> Result<(), ReplayStop> {
    let entry = raw.log_id;
    let failed = |detail| ReplayStop::Failed { entry, detail };
    let entries = [entry::decode(raw).map_err(|error| failed(error.to_string()))?];
    let applied = rt::catch_unwind(|| machine.apply_first(state, &entries, &|_| false));
    match applied.map_err(|panic| failed(format!("apply panicked: {panic}")))? {
        Ok(effects) => state.write(effects.batch),
        Err(error) if error.is_corruption() => {
            return Err(ReplayStop::StateCorrupt { entry, detail: error.to_string() });
        }
        Err(error) => return Err(failed(error.to_string())),
    }
    Ok(())
}
