//! Reports safety events to an observer of the whole cluster.
//!
//! No member alone can check invariants such as one leader per term, equal entries at equal positions, or a vote that
//! is never lost. The simulator checks them with these events, in debug builds only. One thread is one simulated
//! cluster.

use std::cell::RefCell;

use crate::types::{LogId, MemberId, Revision, Vote};

/// An event whose effect must persist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SafetyEvent {
    /// The log was opened with this vote, last entry and number of corrupt entries.
    Opened { vote: Option<Vote>, last: Option<LogId>, corrupt_entries: usize },
    /// The vote is on disk, or should be.
    Voted { vote: Vote },
    /// In the log, at least in memory; `checksum` covers kind and content.
    Appended { log_id: LogId, checksum: u32 },
    /// Everything up to here is on disk, or should be, and the leader may count on it.
    Acknowledged { last: LogId },
    /// Everything after this entry is being truncated.
    Truncated { after: Option<LogId> },
    /// The truncation is durable, or should be.
    TruncationSynced { after: Option<LogId> },
    /// The entry was applied to the state.
    Applied { log_id: LogId, checksum: u32 },
    /// Replaced by a snapshot up to this entry.
    Replaced { log_id: LogId },
    /// A comparison found the members' history up to this revision different.
    HistoryDiffers { revision: Revision },
}

type Listener = Box<dyn FnMut(MemberId, SafetyEvent)>;

thread_local! {
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
}

/// Receives the events of this thread's nodes. Must not call into a node.
pub fn set_listener(listener: Option<Listener>) {
    LISTENER.with(|cell| *cell.borrow_mut() = listener);
}

/// The event is only built if there is a listener.
#[inline]
pub fn emit(member: MemberId, event: impl FnOnce() -> SafetyEvent) {
    if cfg!(debug_assertions) {
        LISTENER.with(|cell| {
            if let Some(listener) = cell.borrow_mut().as_mut() {
                listener(member, event());
            }
        });
    }
}

/// The checksum in a [`SafetyEvent`].
pub fn checksum(kind: u8, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(payload);
    hasher.finalize()
}
