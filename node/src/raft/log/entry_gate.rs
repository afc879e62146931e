//! Limits which entries this member accepts while its disk is short of space, so that openraft never gets an entry that
//! the log cannot store. `control/space/mod.rs` sets the mode.
//!
//! The leader resends rejected appends, as if they were lost. Heartbeats and votes always pass, until the member stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::wal::Wal;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use crate::raft::PeerError;
use crate::raft::snapshot::SpaceShortage;

/// Delay before rejecting an append, so that the leader does not resend at once. Less than its stream timeout of 2 s,
/// so that it logs the reason.
const REJECTION_DELAY: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A rejected snapshot is reported this long. The leader repeats its offer while the member needs it.
const SNAPSHOT_REJECTION_TTL: Duration = Duration::from_secs(30);

/// Which entries a member accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GateMode {
    #[default]
    All,
    /// The disk is almost full: only entries that fit into allocated blocks.
    FromReserve,
    /// None: the other members form a quorum.
    Paused,
}

/// Cheap to clone; clones share the mode.
#[derive(Clone, Debug)]
pub struct EntryGate {
    log: Arc<Wal>,
    mode: Arc<AtomicU8>,
    reserve: Arc<Reserve>,
    /// When and why the last snapshot did not fit.
    snapshot_rejection: Arc<Mutex<Option<SnapshotRejection>>>,
    end: Arc<CloseSignal>,
}

#[derive(Clone, Debug)]
pub struct SnapshotRejection {
    pub reason: String,
    /// `None` if the disk has enough bytes, but no files or quota.
    pub shortage: Option<SpaceShortage>,
    at: rt::Instant,
    log_end: Option<LogId>,
}

/// What the log's reserve does not take, in [`GateMode::FromReserve`].
#[derive(Debug, Default)]
struct Reserve {
    /// Number and bytes of the entries that were rejected last, until others are accepted.
    rejected: Mutex<Option<(u64, u64)>>,
    is_used_up: AtomicBool,
}

#[derive(Debug, Default)]
struct CloseSignal {
    is_reached: AtomicBool,
    reached: Notify,
}

impl EntryGate {
    pub fn new(log: Arc<Wal>) -> Self {
        Self {
            log,
            mode: Arc::new(AtomicU8::new(GateMode::All as u8)),
            reserve: Arc::default(),
            snapshot_rejection: Arc::default(),
            end: Arc::default(),
        }
    }

    pub fn mode(&self) -> GateMode {
        match self.mode.load(Ordering::Relaxed) {
            0 => GateMode::All,
            1 => GateMode::FromReserve,
            _ => GateMode::Paused,
        }
    }

    /// Call it regularly: it also checks the reserve.
    pub fn set_mode(&self, mode: GateMode) {
        self.mode.store(mode as u8, Ordering::Relaxed);
        let mut rejected = self.reserve.rejected.lock();
        if mode != GateMode::FromReserve {
            *rejected = None;
        }
        let (entries, bytes) = rejected.unwrap_or((1, 0));
        let is_used_up = mode == GateMode::FromReserve && !self.log.has_reserve_for(entries, bytes);
        self.reserve.is_used_up.store(is_used_up, Ordering::Relaxed);
    }

    /// Whether the disk is full and the log's reserve too small for the next entries, when the mode was last set.
    pub fn is_full(&self) -> bool {
        self.reserve.is_used_up.load(Ordering::Relaxed)
    }

    /// Call it for each offer, with the error if the snapshot does not fit.
    pub fn set_snapshot_rejection(&self, error: Option<&std::io::Error>) {
        if let Some(error) = error.filter(|_| self.snapshot_rejection().is_none()) {
            tracing::warn!(event = "disk", %error, doc = "docs/runbooks/disk-full.md", "snapshot rejected");
        }
        *self.snapshot_rejection.lock() = error.map(|error| SnapshotRejection {
            reason: error.to_string(),
            shortage: error.get_ref().and_then(|inner| inner.downcast_ref()).cloned(),
            at: rt::now(),
            log_end: self.log.last(),
        });
    }

    /// Why the snapshot that this member needs does not fit.
    pub fn snapshot_rejection(&self) -> Option<SnapshotRejection> {
        let rejection = self.snapshot_rejection.lock().clone()?;
        // A new leader may send entries instead.
        let is_needed =
            rt::elapsed_since(rejection.at) < SNAPSHOT_REJECTION_TTL && rejection.log_end == self.log.last();
        is_needed.then_some(rejection)
    }

    /// Rejects all messages from now on: the member is shutting down.
    pub fn close(&self) {
        self.end.is_reached.store(true, Ordering::SeqCst);
        self.end.reached.notify_waiters();
    }

    /// Fails once the member is shutting down.
    pub fn check_open(&self) -> Result<(), Status> {
        match self.end.is_reached.load(Ordering::SeqCst) {
            true => Err(PeerError::NotRunning.attach_to(Status::unavailable("member stopping"))),
            false => Ok(()),
        }
    }

    /// Resolves when the member is shutting down.
    pub async fn closed(self) {
        let reached = self.end.reached.notified();
        tokio::pin!(reached);
        // Registers before the check, so that no notification is missed.
        reached.as_mut().enable();
        if self.check_open().is_ok() {
            reached.await;
        }
    }

    /// For the leader's own entries. Ignores `Paused`, because a leader must write.
    pub fn admits_proposal(&self, bytes: u64) -> bool {
        self.mode() == GateMode::All || self.log.has_reserve_for(1, bytes)
    }

    /// For entries from the leader.
    fn admits_append(&self, entries: u64, bytes: u64) -> bool {
        match self.mode() {
            GateMode::All => true,
            GateMode::FromReserve => {
                let fits = self.log.has_reserve_for(entries, bytes);
                *self.reserve.rejected.lock() = (!fits).then_some((entries, bytes));
                fits
            }
            GateMode::Paused => false,
        }
    }

    /// Waits up to `REJECTION_DELAY` for space, then rejects.
    pub async fn admit_append(&self, entries: usize, bytes: usize) -> Result<(), Status> {
        if entries == 0 || self.admits_append(entries as u64, bytes as u64) {
            return Ok(());
        }
        sometimes!(IntakePaused);
        let started = rt::now();
        while rt::elapsed_since(started) < REJECTION_DELAY {
            rt::sleep(POLL_INTERVAL).await;
            if self.admits_append(entries as u64, bytes as u64) {
                return Ok(());
            }
        }
        Err(rejection())
    }

    /// Rejects snapshots while paused, after the same delay.
    pub async fn admit_snapshot(&self) -> Result<(), Status> {
        if self.mode() != GateMode::Paused {
            return Ok(());
        }
        delay_rejection().await;
        Err(rejection())
    }
}

/// Delays a rejection, because the leader retries at once.
pub async fn delay_rejection() {
    rt::sleep(REJECTION_DELAY).await;
}

fn rejection() -> Status {
    PeerError::NoSpace
        .attach_to(Status::resource_exhausted("disk almost full: no entries accepted until there is space"))
}

/// Whether a member rejected entries because its disk is almost full.
pub fn is_rejection(status: &Status) -> bool {
    PeerError::of(status) == Some(PeerError::NoSpace)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use holdfast_base::env::FaultyDisk;
    use holdfast_base::rt::Rt;
    use holdfast_base::types::{ClusterId, LogId, MemberId};
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    #[test]
    fn admission_depends_on_the_mode_and_the_reserve() {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 160, data_bytes: 160_000, ..WalOptions::default() };
        let disk = Arc::new(FaultyDisk::new(1));
        disk.set_free_bytes(Path::new("/log"), 1024);
        let log = Arc::new(Wal::open(disk, Path::new("/log"), options, identity).unwrap().0);
        let entry_gate = EntryGate::new(Arc::clone(&log));
        assert!(entry_gate.admits_append(9, u64::MAX));
        entry_gate.set_mode(GateMode::FromReserve);
        assert!(!entry_gate.admits_append(1, 100), "no segment exists yet");
        assert!(entry_gate.is_full());
        let first = RawEntry { log_id: LogId { term: 1, index: 0 }, kind: 1, payload: Bytes::from_static(b"x") };
        log.append(&[first]).unwrap();
        log.sync().unwrap();
        assert!(entry_gate.admits_append(1, 100) && entry_gate.admits_proposal(100));
        assert!(!entry_gate.admits_append(1, 155_000) && !entry_gate.admits_append(155, 1), "a sixteenth is kept");
        assert!(!entry_gate.admits_append(1, u64::MAX));
        entry_gate.set_mode(GateMode::FromReserve);
        assert!(entry_gate.is_full(), "smaller entries would fit, but these come first");
        assert!(entry_gate.admits_append(1, 100));
        entry_gate.set_mode(GateMode::FromReserve);
        assert!(!entry_gate.is_full());
        entry_gate.set_mode(GateMode::Paused);
        assert!(!entry_gate.admits_append(1, 1) && entry_gate.admits_proposal(100));
        Rt::run(async {
            assert!(entry_gate.admit_append(0, 0).await.is_ok(), "a heartbeat");
            assert!(entry_gate.admit_append(1, 1).await.is_err() && entry_gate.admit_snapshot().await.is_err());
        });
    }
}
