//! Lease deadlines, kept by the leader.
//!
//! All members update their table with the changes from apply, but only a promoted table has deadlines. Times are from
//! any monotonic clock, the same in all calls.
//!
//! ```text
//!               grant, promote             take_expired             apply_changes(Revoked)
//!   (unknown) ----------------> due at ... ----------------> in flight ----------------> (unknown)
//!                                 ^   |                        |
//!                                 |___| renew                  |  |         ^
//!                                 |____________________________|  |_________|
//!                                       restore_revoking          retry_revoking, take_expired
//! ```
//!
//! A lease in flight cannot be renewed, because its deletion may be committed already. It becomes active again
//! ([`LeaseTable::restore_revoking`]) only if none of its entries will ever be applied. If that is unknown, it is
//! proposed again ([`LeaseTable::retry_revoking`]).
//!
//! A repair of the leader's state may skip the expiry of a lease in flight, and the grant of another with its ID.
//! Such a lease is *in doubt*: it is neither renewed nor proposed again until [`LeaseTable::restart_in_doubt`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::LeaseId;

use super::checkpoints::{Checkpoint, CheckpointSchedule};
use super::rows::{StoredLease, stored_leases};
use crate::storage::{EngineError, View};

/// In one call of [`LeaseTable::take_expired`], because renewals wait for it.
const EXAMINED_LEASES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Granted {
        id: LeaseId,
        ttl_s: i64,
    },
    /// Revoked or expired.
    Revoked {
        id: LeaseId,
    },
    Checkpointed(Checkpoint),
}

#[derive(Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, Lease>,
    /// Exactly the leases in state [`LeaseState::Active`] or [`LeaseState::RevokeUnknown`].
    deadlines: BTreeSet<(Duration, LeaseId)>,
    /// Has at least the leases in state [`LeaseState::InDoubt`].
    in_doubt: BTreeSet<LeaseId>,
    checkpoints: CheckpointSchedule,
    is_promoted: bool,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    /// The granted TTL.
    ttl: Duration,
    /// The remaining time in the applied state.
    checkpoint: Option<Duration>,
    state: LeaseState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseState {
    /// This member is not the leader.
    Unknown,
    /// Expires at this time.
    Active(Duration),
    /// Expired at `deadline`, being revoked. `is_retry`: the entry of an earlier attempt may still be applied.
    Revoking { deadline: Duration, is_retry: bool },
    /// In flight, to be proposed again.
    RevokeUnknown(Duration),
    /// Either in flight, or a new lease with the same ID.
    InDoubt,
}

impl LeaseTable {
    /// For a member that is not the leader.
    pub fn load(view: &dyn View) -> Result<Self, EngineError> {
        let mut table = Self::default();
        for StoredLease { id, ttl_s, remaining } in stored_leases(view)? {
            table.leases.insert(id, Lease { ttl: seconds(ttl_s), checkpoint: remaining, state: LeaseState::Unknown });
        }
        Ok(table)
    }

    /// Must be called for every change, in order, on leader and followers.
    pub fn apply_changes(&mut self, changes: &[LeaseChange], now: Duration) {
        for change in changes {
            match *change {
                LeaseChange::Granted { id, ttl_s } => {
                    self.remove(id);
                    self.leases.insert(id, Lease { ttl: seconds(ttl_s), checkpoint: None, state: LeaseState::Unknown });
                    if self.is_promoted {
                        self.restart(id, None, Duration::ZERO, now);
                    }
                }
                LeaseChange::Revoked { id } => self.remove(id),
                LeaseChange::Checkpointed(Checkpoint { id, remaining }) => {
                    self.leases.entry(id).and_modify(|lease| lease.checkpoint = remaining);
                }
            }
        }
    }

    /// Called on the new leader. Restarts every lease from its checkpoint or with its full TTL, plus `extend` for the
    /// time without a leader.
    ///
    /// Apply the first entry of the new term before: an expiry of the old leader may precede it in the log, and must
    /// not delete a lease renewed here.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        (self.is_promoted, self.checkpoints) = (true, CheckpointSchedule::default());
        let (now, extend) = if mutant_active!(LeaseNotExtended) { Default::default() } else { (now, extend) };
        if !self.leases.is_empty() {
            sometimes!(LeaseExtended);
        }
        let ids: Vec<_> = self.leases.keys().copied().collect();
        for id in ids {
            self.restart(id, self.leases[&id].checkpoint, extend, now);
        }
    }

    /// Like [`LeaseTable::promote`], for a leader whose quorum has returned. Leases in flight stay as they are.
    pub fn restart_active(&mut self, now: Duration, extend: Duration) {
        let active = self.leases.iter().filter(|(_, lease)| matches!(lease.state, LeaseState::Active(_)));
        for id in active.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.restart(id, self.checkpoints.logged(id), extend, now);
        }
    }

    /// Takes over the leases of a new state. On a leader they restart, except those in flight, which are then in doubt.
    pub fn replace(&mut self, loaded: Self, now: Duration) {
        if !self.is_promoted {
            *self = loaded;
            return;
        }
        let differs = |id: &LeaseId| self.granted_ttl(*id) != loaded.granted_ttl(*id);
        let revoked = self.ids().filter(differs).map(|id| LeaseChange::Revoked { id });
        let granted = loaded.leases.iter().filter(|(id, _)| differs(id));
        let granted = granted.map(|(id, lease)| LeaseChange::Granted { id: *id, ttl_s: lease.ttl.as_secs() as i64 });
        let changes: Vec<_> = revoked.chain(granted).collect();
        self.apply_changes(&changes, now);
        for (&id, &Lease { ttl, checkpoint, .. }) in &loaded.leases {
            self.leases.entry(id).and_modify(|lease| lease.checkpoint = checkpoint);
            // It may be another lease with this ID, so only the need for a reset is kept.
            self.checkpoints.start(id, ttl, checkpoint.or(self.checkpoints.logged(id)).map(|_| ttl), now);
            if !self.is_expiring(id) {
                self.set_deadline(id, now + ttl);
            } else if !mutant_active!(ExpiryRepeatedAfterRepair) {
                self.set_state(id, LeaseState::InDoubt);
                self.in_doubt.insert(id);
            }
        }
    }

    pub fn has_leases_in_doubt(&self) -> bool {
        !self.in_doubt.is_empty()
    }

    /// Call it when all proposed expiries are applied. The leases in doubt that still exist get their full TTL.
    pub fn restart_in_doubt(&mut self, now: Duration) {
        for id in std::mem::take(&mut self.in_doubt) {
            if self.leases.get(&id).is_some_and(|lease| lease.state == LeaseState::InDoubt) {
                sometimes!(LeaseInDoubtRestarted);
                self.set_deadline(id, now + self.leases[&id].ttl);
            }
        }
    }

    /// Called when leadership is lost.
    pub fn demote(&mut self) {
        self.is_promoted = false;
        self.deadlines.clear();
        self.in_doubt.clear();
        self.checkpoints = CheckpointSchedule::default();
        for lease in self.leases.values_mut() {
            lease.state = LeaseState::Unknown;
        }
    }

    pub fn is_promoted(&self) -> bool {
        self.is_promoted
    }

    /// Returns the full TTL. `None` if the lease does not exist, is expiring, or this table is not promoted.
    ///
    /// The renewal must not be acknowledged while the lease [awaits a reset](LeaseTable::awaits_reset).
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Option<Duration> {
        let Lease { ttl, state, .. } = *self.leases.get(&id)?;
        match state {
            LeaseState::Active(_) => {}
            LeaseState::Revoking { .. } | LeaseState::RevokeUnknown(_) if mutant_active!(ExpiredLeaseRevived) => {}
            LeaseState::Revoking { .. } | LeaseState::RevokeUnknown(_) | LeaseState::InDoubt => {
                sometimes!(RenewalTooLate);
                return None;
            }
            LeaseState::Unknown => return None,
        }
        self.set_deadline(id, now + ttl);
        self.checkpoints.renew(id, ttl, now);
        Some(ttl)
    }

    /// Whether the next leader may still find a checkpoint from before the last renewal.
    pub fn awaits_reset(&self, id: LeaseId) -> bool {
        self.checkpoints.awaits_reset(id)
    }

    pub fn has_checkpoints_due(&self, now: Duration) -> bool {
        self.checkpoints.has_work(now)
    }

    /// Takes up to `max` checkpoints to propose, and passes over leases for which `fits` is false. They must enter the
    /// log in the order of the calls.
    pub fn take_checkpoints(&mut self, now: Duration, max: usize, fits: impl Fn(LeaseId) -> bool) -> Vec<Checkpoint> {
        self.checkpoints.take(now, max, fits)
    }

    /// For the checkpoints that were taken last, in the present term.
    pub fn record_committed(&mut self, checkpoints: &[Checkpoint]) {
        self.checkpoints.record_commit(checkpoints);
    }

    /// Whether the lease is being deleted, so that its existence is uncertain.
    pub fn is_expiring(&self, id: LeaseId) -> bool {
        let state = self.leases.get(&id).map(|lease| lease.state);
        matches!(state, Some(LeaseState::Revoking { .. } | LeaseState::RevokeUnknown(_) | LeaseState::InDoubt))
    }

    /// Takes up to `max` expired leases, oldest first, and passes over those for which `fits` is false. They are in
    /// flight until revoked or returned by [`LeaseTable::restore_revoking`].
    pub fn take_expired(&mut self, now: Duration, max: usize, mut fits: impl FnMut(LeaseId) -> bool) -> Vec<LeaseId> {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now).take(EXAMINED_LEASES_MAX);
        let taken: Vec<_> = due.filter(|(_, id)| fits(*id)).take(max).copied().collect();
        for &(deadline, id) in &taken {
            assert!(self.is_promoted, "only the leader has deadlines");
            self.deadlines.remove(&(deadline, id));
            let state = &mut self.leases.get_mut(&id).expect("what is due exists").state;
            let is_current = [LeaseState::Active(deadline), LeaseState::RevokeUnknown(deadline)].contains(state);
            assert!(is_current, "a deadline from before a renewal would expire the lease early");
            *state = LeaseState::Revoking { deadline, is_retry: matches!(state, LeaseState::RevokeUnknown(_)) };
        }
        taken.into_iter().map(|(_, id)| id).collect()
    }

    /// Sets a later deadline for a lease that is due, but must not expire yet.
    pub fn postpone(&mut self, id: LeaseId, deadline: Duration) {
        if let Some(Lease { state: LeaseState::Active(_), .. }) = self.leases.get(&id) {
            self.set_deadline(id, deadline);
        }
    }

    /// Returns leases whose last revocation will certainly never be applied. They are due again, and can be renewed
    /// unless an earlier one has an unknown outcome.
    pub fn restore_revoking(&mut self, ids: &[LeaseId]) {
        self.return_revoking(ids, |is_retry| !is_retry);
    }

    /// Returns leases whose revocation apply has rejected, after all earlier ones. They are due again, but can be
    /// renewed.
    pub fn restore_rejected(&mut self, ids: &[LeaseId]) {
        self.return_revoking(ids, |_| true);
    }

    /// Returns leases whose revocation has an unknown outcome. They are due again and cannot be renewed.
    pub fn retry_revoking(&mut self, ids: &[LeaseId]) {
        self.return_revoking(ids, |_| false);
    }

    fn return_revoking(&mut self, ids: &[LeaseId], is_renewable: fn(is_retry: bool) -> bool) {
        for &id in ids {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            if let LeaseState::Revoking { deadline, is_retry } = lease.state {
                lease.state = if is_renewable(is_retry) {
                    LeaseState::Active(deadline)
                } else {
                    LeaseState::RevokeUnknown(deadline)
                };
                self.deadlines.insert((deadline, id));
            }
        }
    }

    /// Zero when overdue or in doubt. `None` if the lease does not exist or this table is not promoted.
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Option<Duration> {
        match self.leases.get(&id)?.state {
            LeaseState::Unknown => None,
            LeaseState::InDoubt => Some(Duration::ZERO),
            LeaseState::Active(deadline)
            | LeaseState::Revoking { deadline, .. }
            | LeaseState::RevokeUnknown(deadline) => Some(deadline.saturating_sub(now)),
        }
    }

    /// The granted TTL, on any member.
    pub fn granted_ttl(&self, id: LeaseId) -> Option<Duration> {
        self.leases.get(&id).map(|lease| lease.ttl)
    }

    /// Sorted.
    pub fn ids(&self) -> impl Iterator<Item = LeaseId> {
        self.leases.keys().copied()
    }

    pub fn count(&self) -> usize {
        self.leases.len()
    }

    #[cfg(test)]
    fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn restart(&mut self, id: LeaseId, checkpoint: Option<Duration>, extend: Duration, now: Duration) {
        let ttl = self.granted_ttl(id).expect("the caller found it");
        self.set_deadline(id, now + checkpoint.unwrap_or(ttl) + extend);
        self.checkpoints.start(id, ttl, checkpoint, now);
    }

    fn set_deadline(&mut self, id: LeaseId, deadline: Duration) {
        self.set_state(id, LeaseState::Active(deadline));
        self.deadlines.insert((deadline, id));
    }

    /// Removes the deadline of the old state.
    fn set_state(&mut self, id: LeaseId, state: LeaseState) {
        let old = std::mem::replace(&mut self.leases.get_mut(&id).expect("the caller found it").state, state);
        self.remove_deadline(id, old);
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.remove_deadline(id, lease.state);
            self.checkpoints.remove(id);
        }
    }

    fn remove_deadline(&mut self, id: LeaseId, state: LeaseState) {
        if let LeaseState::Active(deadline) | LeaseState::RevokeUnknown(deadline) = state {
            self.deadlines.remove(&(deadline, id));
        }
    }
}

/// Never negative, as grants raise TTLs to the minimum.
fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LeaseId = LeaseId(1);
    const B: LeaseId = LeaseId(2);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A leader that granted A for 10 s and B for 20 s at time 0.
    fn leader() -> LeaseTable {
        let mut table = LeaseTable::default();
        table.promote(at(0), at(0));
        let grants = [LeaseChange::Granted { id: A, ttl_s: 10 }, LeaseChange::Granted { id: B, ttl_s: 20 }];
        table.apply_changes(&grants, at(0));
        table
    }

    #[test]
    fn lease_expires_exactly_at_its_ttl() {
        let mut table = leader();
        assert_eq!(table.next_deadline(), Some(at(10)));
        assert_eq!(table.remaining(A, at(4)), Some(at(6)));
        assert_eq!(table.take_expired(at(9), 9, |_| true), []);
        assert_eq!(table.take_expired(at(10), 9, |_| true), [A]);
        assert_eq!(table.take_expired(at(10), 9, |_| true), [], "handed out once");
        assert_eq!(table.remaining(A, at(12)), Some(at(0)));
        table.apply_changes(&[LeaseChange::Revoked { id: A }], at(11));
        assert_eq!((table.remaining(A, at(12)), table.granted_ttl(A)), (None, None));
        assert_eq!(table.ids().collect::<Vec<_>>(), [B]);
    }

    #[test]
    fn renewal_restarts_the_ttl() {
        let mut table = leader();
        assert_eq!(table.renew(A, at(9)), Some(at(10)));
        assert_eq!(table.take_expired(at(18), 9, |_| true), []);
        assert_eq!(table.renew(LeaseId(3), at(9)), None, "no such lease");
        assert_eq!(table.take_expired(at(30), 9, |_| true), [A, B], "the longest overdue first");
    }

    #[test]
    fn revoking_lease_is_not_renewed_until_its_proposal_failed() {
        let mut table = leader();
        assert_eq!(table.take_expired(at(10), 9, |_| true), [A]);
        assert_eq!(table.renew(A, at(10)), None);
        assert!(table.is_expiring(A) && !table.is_expiring(B) && !table.is_expiring(LeaseId(3)));
        table.restore_revoking(&[A, B, LeaseId(3)]);
        assert_eq!(table.next_deadline(), Some(at(10)), "due again at once; B was not in flight");
        assert!(!table.is_expiring(A));
        assert_eq!(table.renew(A, at(11)), Some(at(10)));
        assert_eq!(table.take_expired(at(20), 9, |_| true), [B]);
        assert_eq!(table.take_expired(at(21), 9, |_| true), [A]);
    }

    #[test]
    fn revocation_with_unknown_outcome_is_retried_without_renewal() {
        let mut table = leader();
        assert_eq!(table.take_expired(at(10), 9, |_| true), [A]);
        table.retry_revoking(&[A, B]);
        assert_eq!(table.renew(A, at(10)), None, "the first proposal may yet be applied");
        assert_eq!(table.take_expired(at(10), 9, |_| true), [A]);
        table.retry_revoking(&[A]);
        assert!(table.is_expiring(A));
        table.apply_changes(&[LeaseChange::Revoked { id: A }], at(11));
        assert_eq!(table.take_expired(at(20), 9, |_| true), [B], "the first one was applied after all");
    }

    #[test]
    fn expired_leases_are_taken_in_bounded_batches() {
        let mut table = leader();
        assert_eq!(table.take_expired(at(60), 1, |_| true), [A]);
        assert_eq!(table.take_expired(at(60), 1, |_| true), [B]);
        assert_eq!(table.take_expired(at(60), 1, |_| true), []);
    }

    #[test]
    fn only_the_leader_expires_leases_and_a_new_one_restarts_ttls() {
        let mut table = leader();
        assert_eq!(table.take_expired(at(10), 9, |_| true), [A]);
        table.demote();
        assert_eq!(table.take_expired(at(99), 9, |_| true), []);
        assert_eq!((table.renew(B, at(11)), table.remaining(B, at(11)), table.next_deadline()), (None, None, None));
        assert_eq!(table.granted_ttl(B), Some(at(20)), "what was granted is known everywhere");

        table.promote(at(100), at(1));
        assert_eq!(table.remaining(A, at(100)), Some(at(11)), "the expiry in flight died with the old term");
        assert_eq!(table.take_expired(at(110), 9, |_| true), []);
        assert_eq!(table.take_expired(at(111), 9, |_| true), [A]);
        table.apply_changes(&[LeaseChange::Granted { id: A, ttl_s: 5 }], at(112));
        assert_eq!(table.remaining(A, at(112)), Some(at(5)), "granted again before its old end was reported");
    }

    #[test]
    fn checkpoint_counts_for_the_next_leader_and_needs_a_reset_there_too() {
        let mut table = leader();
        let taken = table.take_checkpoints(at(4), 9, |id| id == B);
        table.apply_changes(&Vec::from_iter(taken.into_iter().map(LeaseChange::Checkpointed)), at(4));
        table.restart_active(at(6), at(1));
        assert_eq!([A, B].map(|id| table.remaining(id, at(6))), [Some(at(11)), Some(at(17))]);
        table.demote();
        table.promote(at(100), at(1));
        assert_eq!([A, B].map(|id| table.remaining(id, at(100))), [Some(at(11)), Some(at(17))]);
        table.replace(leader(), at(100));
        assert_eq!(
            [A, B].map(|id| table.renew(id, at(101)).map(|_| table.awaits_reset(id))),
            [Some(false), Some(true)]
        );
    }

    #[test]
    fn failed_retry_does_not_make_a_lease_renewable_whose_first_expiry_may_be_committed() {
        let (mut table, id, now) = (LeaseTable::default(), LeaseId(1), Duration::from_secs(3));
        table.promote(Duration::ZERO, Duration::ZERO);
        table.apply_changes(&[LeaseChange::Granted { id, ttl_s: 2 }], Duration::ZERO);
        for end_attempt in [LeaseTable::retry_revoking, LeaseTable::restore_revoking, LeaseTable::restore_revoking] {
            assert_eq!(table.take_expired(now, 1, |_| true), [id]);
            end_attempt(&mut table, &[id]);
            table.restart_active(now, Duration::ZERO);
            assert_eq!(table.renew(id, now), None);
        }
        table.take_expired(now, 1, |_| true);
        table.restore_rejected(&[id]);
        assert!(table.renew(id, now).is_some());
    }

    #[test]
    fn lease_in_flight_during_a_repair_waits_for_the_outcome_of_its_expiry() {
        for is_unknown_before in [false, true] {
            let mut table = leader();
            assert_eq!(table.take_expired(at(20), 9, |_| true), [A, B]);
            if is_unknown_before {
                table.retry_revoking(&[A, B]);
            }
            table.replace(leader(), at(21));
            table.retry_revoking(&[A, B]);
            table.restart_active(at(21), at(0));
            assert_eq!(table.take_expired(at(40), 9, |_| true), [], "they may be new leases");
            assert_eq!(table.renew(A, at(40)), None, "its expiry may follow");
            table.apply_changes(&[LeaseChange::Revoked { id: B }], at(40));
            table.restart_in_doubt(at(40));
            assert!(!table.has_leases_in_doubt());
            assert_eq!([A, B].map(|id| table.remaining(id, at(40))), [Some(at(10)), None]);
        }
    }
}
