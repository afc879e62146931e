//! Whether this member may start elections.
//!
//! Not while its log has corrupt entries, while it cannot apply entries because its state is damaged, while it accepts
//! no entries (as a leader it must write one), while it transfers its leadership, or once it is stopping. These change
//! independently, so each update considers all of them.
//!
//! Also not after a start with a corrupt membership change, which openraft has missed, until the next start: with an
//! outdated list of members it could win an election without a quorum.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::types::{Condition, Conditions};
use parking_lot::Mutex;

use crate::apply::CorruptEntries;
use crate::raft::log::entry_gate::{EntryGate, GateMode};

/// Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct Candidacy {
    corrupt_entries: CorruptEntries,
    is_apply_blocked: Arc<AtomicBool>,
    entry_gate: EntryGate,
    /// Whether openraft has missed a membership change.
    is_membership_outdated: Arc<dyn Fn() -> bool + Send + Sync>,
    is_transferring: Arc<AtomicBool>,
    /// Locked during the call of `elect`, so that concurrent updates cannot leave an outdated value.
    is_stopping: Arc<Mutex<bool>>,
    /// Sets openraft's `elect`.
    set_elections_enabled: Arc<dyn Fn(bool) + Send + Sync>,
}

impl Candidacy {
    pub fn new(
        corrupt_entries: CorruptEntries,
        is_apply_blocked: Arc<AtomicBool>,
        entry_gate: EntryGate,
        is_membership_outdated: impl Fn() -> bool + Send + Sync + 'static,
        elect: impl Fn(bool) + Send + Sync + 'static,
    ) -> Self {
        Self {
            corrupt_entries,
            is_apply_blocked,
            entry_gate,
            is_membership_outdated: Arc::new(is_membership_outdated),
            is_transferring: Arc::default(),
            is_stopping: Arc::default(),
            set_elections_enabled: Arc::new(elect),
        }
    }

    /// Whether this member must start again before it may lead.
    pub fn needs_restart(&self) -> bool {
        self.corrupt_entries.is_empty() && (self.is_membership_outdated)()
    }

    /// Call after each change of `corrupt_entries`, `is_apply_blocked` or `entry_gate`.
    pub fn update(&self) {
        let is_stopping = self.is_stopping.lock();
        let detected = [
            (!self.corrupt_entries.is_empty()).then_some(Condition::LogCorrupt),
            self.is_apply_blocked.load(Ordering::SeqCst).then_some(Condition::ApplyBlocked),
            (self.entry_gate.mode() == GateMode::Paused).then_some(Condition::SpacePaused),
        ];
        let may_lead =
            Conditions::from_iter(detected.into_iter().flatten()).campaigns() && !(self.is_membership_outdated)();
        (self.set_elections_enabled)(!*is_stopping && !self.is_transferring.load(Ordering::SeqCst) && may_lead);
    }

    pub fn set_transferring(&self, is_transferring: bool) {
        self.is_transferring.store(is_transferring, Ordering::SeqCst);
        self.update();
    }

    /// Disables elections for good.
    pub fn disable(&self) {
        *self.is_stopping.lock() = true;
        self.update();
    }
}

impl fmt::Debug for Candidacy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Candidacy").field("is_stopping", &self.is_stopping).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::{ClusterId, LogId, MemberId};
    use holdfast_store::wal::{Wal, WalIdentity, WalOptions};

    use super::*;

    #[test]
    fn every_reason_disables_elections() {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let disk = Arc::new(FaultyDisk::new(1));
        let log = Wal::open(disk, Path::new("/log"), WalOptions::default(), identity).unwrap().0;
        let (corrupt_entries, entry_gate) =
            (CorruptEntries::new(vec![LogId { term: 1, index: 7 }]), EntryGate::new(Arc::new(log)));
        let (is_enabled, is_blocked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let switch = Arc::clone(&is_enabled);
        let elect = move |is_on| switch.store(is_on, Ordering::Relaxed);
        let is_outdated = Arc::new(AtomicBool::new(false));
        let outdated = Arc::clone(&is_outdated);
        let candidacy = Candidacy::new(
            corrupt_entries.clone(),
            Arc::clone(&is_blocked),
            entry_gate.clone(),
            move || outdated.load(Ordering::Relaxed),
            elect,
        );
        let updated = || {
            candidacy.update();
            is_enabled.load(Ordering::Relaxed)
        };
        assert!(!updated(), "the log has a corrupt entry");
        entry_gate.set_mode(GateMode::Paused);
        corrupt_entries.remove_covered(7);
        assert!(!updated(), "the log is intact, but accepts no entries");
        entry_gate.set_mode(GateMode::FromReserve);
        assert!(updated());
        is_blocked.store(true, Ordering::Relaxed);
        assert!(!updated(), "a damaged state takes no entries");
        is_blocked.store(false, Ordering::Relaxed);
        is_outdated.store(true, Ordering::Relaxed);
        assert!(!updated() && candidacy.needs_restart(), "a membership change was missed");
        is_outdated.store(false, Ordering::Relaxed);
        assert!(updated() && !candidacy.needs_restart());
        candidacy.disable();
        assert!(!is_enabled.load(Ordering::Relaxed));
        entry_gate.set_mode(GateMode::All);
        assert!(!updated(), "a stopping member must not campaign, even when its disk has space again");
    }
}
