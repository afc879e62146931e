//! Keeps log entries on disk until they are archived.
//!
//! openraft does not know of it, and regards these entries as purged. The limits let the purge go on before the log
//! endangers the member: the archive then has a gap.

use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::wal::Wal;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::flusher::WalTask;

/// The log has an index of its entries in memory.
const ENTRIES_MAX: u64 = 4_000_000;
/// More than any level of `control/space/mod.rs`, so that held entries never cost a client's write.
const FREE_BYTES_MIN: u64 = 512 * 1024 * 1024;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Cheap to clone; clones share the position. The default holds nothing.
#[derive(Clone, Debug, Default)]
pub struct PurgeHold {
    log_bytes_max: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The last archived entry. While it is unknown, all entries are held.
    archived: Option<u64>,
    /// A purge that was not carried out in full.
    deferred: Option<LogId>,
}

impl PurgeHold {
    /// Holds entries while the log is smaller than this.
    pub fn new(log_bytes_max: u64) -> Self {
        Self { log_bytes_max, state: Arc::default() }
    }

    /// Releases the entries up to `index`.
    pub fn release(&self, index: u64) {
        self.state.lock().archived = Some(index);
    }

    /// How far a purge up to `upto` may go now. The rest follows when it is released.
    pub(crate) fn limit(&self, log: &Wal, upto: LogId) -> Option<LogId> {
        let archived = self.state.lock().archived;
        let is_held = self.is_held(log, upto, archived);
        self.state.lock().deferred = is_held.then_some(upto);
        if !is_held {
            return Some(upto);
        }
        sometimes!(PurgeHeld);
        archived.and_then(|index| log.log_id_at(index))
    }

    fn is_held(&self, log: &Wal, upto: LogId, archived: Option<u64>) -> bool {
        // A snapshot that is ahead of the log replaces all of it.
        let Some(first) = log.first().filter(|_| log.log_id_at(upto.index) == Some(upto)) else { return false };
        let is_needed = archived.is_none_or(|archived| (first.index..=upto.index).contains(&(archived + 1)));
        if !is_needed || self.log_bytes_max == 0 || mutant_active!(UnarchivedEntriesPurged) {
            return false;
        }
        let reason =
            if log.stored_bytes() > self.log_bytes_max || upto.index - first.index.min(upto.index) > ENTRIES_MAX {
                "log too large"
            } else if log.free_bytes().is_ok_and(|free| free < FREE_BYTES_MIN) {
                "disk almost full"
            } else {
                return true;
            };
        let doc = "docs/runbooks/archive.md#gap";
        tracing::warn!(event = "archive", %upto, reason, doc, "raft log not kept for the archive");
        false
    }

    /// Repeats deferred purges until the log is closed. openraft requests each purge only once.
    pub(crate) async fn run(self, log: Weak<Wal>, flusher: mpsc::WeakSender<WalTask>) {
        while self.log_bytes_max > 0 && log.strong_count() > 0 {
            rt::sleep(RETRY_INTERVAL).await;
            let Some(upto) = self.state.lock().deferred else { continue };
            let Some(queue) = flusher.upgrade() else { return };
            let (done, purged) = oneshot::channel();
            if queue.send(WalTask::Purge(upto, done)).await.is_ok() {
                drop(queue);
                // The flusher halts the node after an error.
                let _result = purged.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::{ClusterId, MemberId};
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    /// With the entries 3 to 9.
    fn log(disk: &FaultyDisk) -> Wal {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let log = Wal::open(Arc::new(disk.clone()), Path::new("/log"), WalOptions::default(), identity).unwrap().0;
        let entries: Vec<_> =
            (0..10).map(|index| RawEntry { log_id: at(index), kind: 0, payload: "x".into() }).collect();
        log.append(&entries).unwrap();
        log.sync().unwrap();
        log.purge(at(2)).unwrap();
        log
    }

    #[test]
    fn only_entries_that_continue_the_archive_are_held() {
        let (log, hold) = (log(&FaultyDisk::new(1)), PurgeHold::new(1 << 30));
        assert_eq!(hold.limit(&log, at(8)), None, "the position is unknown");
        assert_eq!(hold.limit(&log, at(12)), Some(at(12)), "a snapshot");
        for (archived, allowed) in [(1, 8), (2, 2), (5, 5), (8, 8), (9, 8)] {
            hold.release(archived);
            assert_eq!(hold.limit(&log, at(8)), Some(at(allowed)), "archived up to {archived}");
            assert_eq!(hold.state.lock().deferred.is_some(), allowed < 8);
        }
    }

    #[test]
    fn nothing_is_held_in_a_large_log_or_on_a_full_disk() {
        let disk = FaultyDisk::new(1);
        let log = log(&disk);
        assert_eq!(PurgeHold::default().limit(&log, at(8)), Some(at(8)));
        assert_eq!(PurgeHold::new(10).limit(&log, at(8)), Some(at(8)));
        disk.set_free_bytes(Path::new("/log"), FREE_BYTES_MIN - 1);
        assert_eq!(PurgeHold::new(1 << 30).limit(&log, at(8)), Some(at(8)));
    }
}
