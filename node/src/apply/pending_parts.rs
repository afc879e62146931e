//! Finds the results of this member's own proposals.
//!
//! A log entry has one part for each member whose commands it carries. Every member applies the entry, and so finds the
//! results of its own part itself, even if the leader's response was lost.
//!
//! The log also shows that a part was *not* committed: it was proposed in a certain term, and the first applied entry
//! of a later term comes after all committed entries of that term. So after a leader change a write is either answered
//! or safely proposed again. A later part of the same term shows nothing, because parts may overtake each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId};
use holdfast_proto::log::{Outcome, Part};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::recent_outcomes::RecentOutcomes;

/// What became of a part.
#[derive(Debug, PartialEq)]
pub enum PartOutcome {
    /// Outcomes in the order of the commands. For the leader's part, those of the whole entry.
    Applied { log_id: LogId, outcomes: Vec<Outcome> },
    /// Certain: an entry of a later term was applied.
    NotCommitted,
    /// The state was replaced by a snapshot, which may contain the commands.
    Unknown,
}

/// The parts that this process has proposed. Cheap to clone; clones share the list.
#[derive(Clone, Debug)]
pub struct PendingParts {
    member: MemberId,
    /// Distinguishes this process from earlier ones of the same member.
    process: u64,
    pending: Arc<Mutex<Pending>>,
}

#[derive(Debug, Default)]
struct Pending {
    last_sequence: u64,
    /// The term of the newest applied entry.
    applied_term: u64,
    waiters: BTreeMap<u64, Waiter>,
    of_leader: RecentOutcomes,
}

#[derive(Debug)]
struct Waiter {
    term: u64,
    answer: oneshot::Sender<PartOutcome>,
}

/// A part that is being proposed. Forgotten when dropped.
#[derive(Debug)]
pub struct PendingPart {
    parts: PendingParts,
    sequence: u64,
    outcome: oneshot::Receiver<PartOutcome>,
}

impl PendingParts {
    pub fn new(member: MemberId) -> Self {
        Self { member, process: rt::random_u64(), pending: Arc::default() }
    }

    /// The member that owns the state.
    pub fn member(&self) -> MemberId {
        self.member
    }

    /// Registers a part that may be committed in `term` only. `None` if that term is over.
    pub fn register(&self, term: u64) -> Option<PendingPart> {
        let (answer, outcome) = oneshot::channel();
        let mut pending = self.pending.lock();
        if term < pending.applied_term {
            return None;
        }
        pending.last_sequence += 1;
        let sequence = pending.last_sequence;
        pending.waiters.insert(sequence, Waiter { term, answer });
        drop(pending);
        Some(PendingPart { parts: self.clone(), sequence, outcome })
    }

    /// Whether a caller on this member waits for the outcomes of the entry with these parts. Parts are registered
    /// before they are proposed, so this never becomes true later.
    pub(super) fn is_awaited(&self, parts: &[Part]) -> bool {
        let pending = self.pending.lock();
        parts.iter().any(|part| self.is_own(part) && pending.waiters.contains_key(&part.sequence))
    }

    fn is_own(&self, part: &Part) -> bool {
        part.member_id == self.member.0 && part.process_id == self.process
    }

    /// Hands out the outcomes of an applied entry.
    pub(super) fn resolve(&self, log_id: LogId, parts: &[Part], outcomes: Vec<Outcome>) {
        let mut pending = self.pending.lock();
        let mut outcomes = outcomes.into_iter();
        for (position, part) in parts.iter().enumerate() {
            let waiter = if self.is_own(part) { pending.waiters.remove(&part.sequence) } else { None };
            if waiter.is_some() && pending.waiters.range(..part.sequence).next().is_some() {
                sometimes!(BatchOvertaken);
                if mutant_active!(OvertakenBatchRepeated) {
                    let later = pending.waiters.split_off(&part.sequence);
                    for earlier in std::mem::replace(&mut pending.waiters, later).into_values() {
                        let _gone = earlier.answer.send(PartOutcome::NotCommitted);
                    }
                }
            }
            // The leader, whose part is the first, answers the other members too.
            let count = if position == 0 && waiter.is_some() { usize::MAX } else { part.commands as usize };
            let of_part: Vec<_> = outcomes.by_ref().take(count).collect();
            if let Some(waiter) = waiter {
                // The receiver may be gone.
                let _gone = waiter.answer.send(PartOutcome::Applied { log_id, outcomes: of_part });
            } else if position == 0 && !of_part.is_empty() && !self.is_own(part) {
                pending.of_leader.push(*part, log_id, &of_part);
            }
        }
    }

    /// The entry and the outcomes of a leader's part that this member has applied lately.
    pub fn recent(&self, part: &Part) -> Option<(LogId, Vec<Outcome>)> {
        self.pending.lock().of_leader.find(part)
    }

    /// Ends the wait for parts of earlier terms. Call it after [`PendingParts::resolve`] for all entries up to
    /// `applied`.
    pub(super) fn end_terms_before(&self, applied: LogId) {
        let mut pending = self.pending.lock();
        if pending.applied_term == applied.term {
            return;
        }
        pending.applied_term = applied.term;
        let (over, current): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut pending.waiters).into_iter().partition(|(_, waiter)| waiter.term < applied.term);
        pending.waiters = current;
        for waiter in over.into_values() {
            let _gone = waiter.answer.send(PartOutcome::NotCommitted);
        }
    }

    /// For a replaced state: it may contain any part.
    pub(super) fn forget_all(&self, applied: LogId) {
        let mut pending = self.pending.lock();
        pending.applied_term = applied.term;
        for waiter in std::mem::take(&mut pending.waiters).into_values() {
            let _gone = waiter.answer.send(PartOutcome::Unknown);
        }
    }
}

impl PendingPart {
    /// Identifies the part in the log entry.
    pub fn header(&self, commands: usize) -> Part {
        Part {
            member_id: self.parts.member.0,
            process_id: self.parts.process,
            sequence: self.sequence,
            commands: u32::try_from(commands).expect("a batch has fewer commands"),
        }
    }

    /// Resolves when the entry, or one of a later term, is applied here. Cancel-safe. Unknown if called again.
    pub async fn outcome(&mut self) -> PartOutcome {
        if self.outcome.is_terminated() {
            return PartOutcome::Unknown;
        }
        (&mut self.outcome).await.unwrap_or(PartOutcome::Unknown)
    }

    /// The outcome after the call to the leader failed. If the leader died, it no longer leads after `leader_timeout`,
    /// and the first entry of the next one decides. If it lives, it did not get the part, and nothing ever decides.
    pub async fn outcome_after_failure(
        &mut self,
        leader_timeout: Duration,
        still_leads: impl Fn() -> bool,
        timeout: Duration,
    ) -> PartOutcome {
        let outcome = async {
            match rt::timeout(leader_timeout, self.outcome()).await {
                Ok(outcome) => outcome,
                Err(_elapsed) if still_leads() => PartOutcome::Unknown,
                Err(_elapsed) => self.outcome().await,
            }
        };
        rt::timeout(timeout, outcome).await.unwrap_or(PartOutcome::Unknown)
    }
}

impl Drop for PendingPart {
    fn drop(&mut self) {
        self.parts.pending.lock().waiters.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use holdfast_proto::etcdserverpb::{PutResponse, ResponseHeader};
    use holdfast_proto::log::outcome;

    use super::*;

    fn outcome(revision: i64) -> Outcome {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        Outcome {
            result: Some(outcome::Result::Put(PutResponse { header, ..Default::default() })),
            ..Outcome::default()
        }
    }

    fn at(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    #[test]
    fn each_member_gets_the_outcomes_of_its_part() {
        let (leader, follower) = (PendingParts::new(MemberId(1)), PendingParts::new(MemberId(2)));
        let mut own = leader.register(3).unwrap();
        let mut first = follower.register(3).unwrap();
        let mut second = follower.register(3).unwrap();
        let parts = [own.header(1), first.header(2), second.header(1)];
        let outcomes: Vec<_> = (1..=4).map(outcome).collect();
        let applied = |outcomes: &[Outcome]| PartOutcome::Applied { log_id: at(3, 7), outcomes: outcomes.to_vec() };
        assert!(!PendingParts::new(MemberId(3)).is_awaited(&parts));
        for member in [&leader, &follower] {
            assert!(member.is_awaited(&parts));
            member.resolve(at(3, 7), &parts, outcomes.clone());
        }
        assert!(!leader.is_awaited(&parts), "already answered");
        assert_eq!(own.outcome().now_or_never(), Some(applied(&outcomes)));
        assert_eq!(first.outcome().now_or_never(), Some(applied(&outcomes[1..3])));
        assert_eq!(second.outcome().now_or_never(), Some(applied(&outcomes[3..])));
    }

    #[test]
    fn parts_of_another_process_are_not_answered() {
        let (before, after) = (PendingParts::new(MemberId(1)), PendingParts::new(MemberId(1)));
        let old = before.register(3).unwrap();
        let mut new = after.register(3).unwrap();
        assert_eq!(old.header(1).sequence, new.header(1).sequence);
        assert!(!after.is_awaited(&[old.header(1)]), "entries are applied again after a restart");
        after.resolve(at(3, 7), &[old.header(1)], vec![outcome(1)]);
        assert_eq!(new.outcome().now_or_never(), None);
    }

    #[test]
    fn entry_of_a_later_term_proves_that_a_part_was_not_committed() {
        let parts = PendingParts::new(MemberId(1));
        let (mut old, mut new) = (parts.register(3).unwrap(), parts.register(4).unwrap());
        parts.end_terms_before(at(3, 8));
        assert_eq!(old.outcome().now_or_never(), None);
        parts.end_terms_before(at(4, 9));
        assert_eq!(old.outcome().now_or_never(), Some(PartOutcome::NotCommitted));
        assert_eq!(new.outcome().now_or_never(), None);
        assert!(parts.register(3).is_none(), "it would wait for ever");
    }

    #[tokio::test]
    async fn next_leader_decides_after_a_failed_call() {
        let (soon, late) = (Duration::from_millis(10), Duration::from_secs(60));
        let parts = PendingParts::new(MemberId(1));
        let mut part = parts.register(3).unwrap();
        assert_eq!(part.outcome_after_failure(soon, || true, late).await, PartOutcome::Unknown, "the leader lives");
        assert_eq!(
            part.outcome_after_failure(soon, || false, 2 * soon).await,
            PartOutcome::Unknown,
            "no leader in time"
        );
        let elect = async {
            rt::sleep(5 * soon).await;
            parts.end_terms_before(at(4, 9));
        };
        let (outcome, ()) = futures::join!(part.outcome_after_failure(soon, || false, late), elect);
        assert_eq!(outcome, PartOutcome::NotCommitted);
    }

    #[test]
    fn snapshot_leaves_outcomes_unknown() {
        let parts = PendingParts::new(MemberId(1));
        let mut part = parts.register(3).unwrap();
        parts.forget_all(at(5, 90));
        for _ in 0..2 {
            assert_eq!(part.outcome().now_or_never(), Some(PartOutcome::Unknown));
        }
        drop(part);
        drop(parts.register(5).unwrap());
        assert!(parts.pending.lock().waiters.is_empty());
    }
}
