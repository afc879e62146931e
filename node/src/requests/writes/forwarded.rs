//! Both sides of writes that a member forwards to the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::log::{Batch, Outcome};
use holdfast_proto::metadata::{DETAIL, NOT_PROPOSED};
use holdfast_proto::peer::{self, ProposeResponse};
use prost::Message as _;
use tonic::{Code, Status};

use super::batcher::{answer_of, earliest_propose_by, is_applying};
use super::queue::{Answer, CommandBatch, Lane, PendingProposal, ProposalOrigin, ProposalResult, command_count};
use crate::apply::{PartOutcome, PendingPart};
use crate::member::{Deadline, Member, RequestError, WriteDeadlines, with_timeout};
use crate::net;
use crate::raft::PeerError;
use crate::requests::Writes;

/// Maximum wait of a committed write for the local state. A leader may take more than a second to send entries again
/// after other members were paused.
const CATCH_UP_MAX: Duration = Duration::from_millis(5000);
/// Over a shorter link, notices of the leader's syncs cost more than they save (`raft/transport/early_commit.rs`).
const FAR_ROUND_TRIP_MIN: Duration = Duration::from_micros(500);
/// Outcomes in one response. Far below the limit for messages between members, which would fail all of them.
const OUTCOMES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Outcomes up to this size are always sent.
const SMALL_OUTCOME_BYTES_MAX: usize = 16 * 1024;

impl Writes {
    /// Fails if this member is not the leader of `term`. `propose_by_ms` is a time on its clock, or 0.
    pub async fn propose_forwarded(
        &self,
        commands: CommandBatch,
        (term, propose_by_ms): (u64, u64),
        is_urgent: bool,
        deadline: Deadline,
    ) -> Result<ProposeResponse, RequestError> {
        self.check_write_stop()?;
        let received_at = rt::now();
        let (clock, now) = (self.member.clocks(), self.member.replica().leadership());
        // A witness has no outcomes, and more entries would delay the data member that is to lead.
        if !now.is_leader || now.term != term || self.member.is_witness() {
            return Err(RequestError::NotLeader { leader: now.leader });
        }
        let is_bounded = propose_by_ms > 0 && !mutant_active!(LateWriteProposed);
        let propose_by = if is_bounded { clock.own_deadline(propose_by_ms, deadline) } else { deadline };
        let proposed = if propose_by.is_expired() {
            Err(RequestError::DeadlineExceeded)
        } else {
            let lane = if is_urgent { Lane::Urgent } else { Lane::Normal };
            let deadlines = WriteDeadlines { propose_by, outcome_by: deadline };
            self.queue(lane).submit(commands, deadlines, ProposalOrigin::Forwarded { term }).await
        };
        let response = match proposed {
            Ok(ProposalResult { outcomes, term, index }) => {
                ProposeResponse { outcomes: without_large(outcomes), raft_term: term, index, ..Default::default() }
            }
            Err(RequestError::DeadlineExceeded) if is_bounded => {
                sometimes!(WriteArrivedLate);
                ProposeResponse { is_late: true, ..ProposeResponse::default() }
            }
            Err(error) => return Err(error),
        };
        let commit_time_us = self.member.applier().batch_limit.commit_time().as_micros() as u64;
        let held_us = rt::elapsed_since(received_at).as_micros() as u64;
        Ok(ProposeResponse { leader_clock_ms: clock.own_ms(), commit_time_us, held_us, ..response })
    }
}

/// Removes the results that do not fit into a message to another member.
pub(super) fn without_large(mut outcomes: Vec<Outcome>) -> Vec<Outcome> {
    let mut bytes_left = OUTCOMES_BYTES_MAX;
    for outcome in &mut outcomes {
        match outcome.encoded_len() {
            bytes if bytes <= SMALL_OUTCOME_BYTES_MAX => {}
            bytes if bytes <= bytes_left => bytes_left -= bytes,
            _ => outcome.result = None,
        }
    }
    outcomes
}

fn forwarded_request(
    writes: &Writes,
    part: &PendingPart,
    units: &[PendingProposal],
    term: u64,
    deadline: Deadline,
) -> peer::ProposeRequest {
    let header = Batch { parts: vec![part.header(command_count(units))], ..Batch::default() };
    let commands = CommandBatch::concat(&header, units.iter().map(|unit| &unit.commands));
    let round_trip = writes.member.applier().batch_limit.shortest_round_trip();
    let is_far = round_trip.is_none_or(|round_trip| round_trip >= FAR_ROUND_TRIP_MIN);
    peer::ProposeRequest {
        term,
        propose_by_ms: writes.member.clocks().to_leader_ms(term, earliest_propose_by(units, deadline)),
        wants_notices: is_far && writes.member.replica().may_request_notices(),
        ..commands.into_wire()
    }
}

/// Calls the leader, and records its clock and the round trip. Does not keep the member from stopping.
fn propose(
    member: &Arc<Member>,
    leader: MemberId,
    request: peer::ProposeRequest,
    deadline: Deadline,
) -> Result<impl Future<Output = Result<ProposeResponse, Status>> + use<>, RequestError> {
    let (mut client, member) = (member.client_of(leader)?, Arc::downgrade(member));
    Ok(async move {
        let (term, sent_at) = (request.term, rt::now());
        let response = client.propose(with_timeout(request, deadline)).await?.into_inner();
        if let Some(member) = member.upgrade() {
            member.clocks().record_leader(term, response.leader_clock_ms);
            let round_trip = rt::elapsed_since(sent_at).saturating_sub(Duration::from_micros(response.held_us));
            member.applier().batch_limit.record_forward(Duration::from_micros(response.commit_time_us), round_trip);
        }
        Ok(response)
    })
}

/// Sends the units to the leader. Their outcomes come from this member's own apply: as with etcd, clients can read
/// their writes through the same member.
pub(super) async fn forward(
    writes: &Writes,
    lane: Lane,
    leader: MemberId,
    units: &[PendingProposal],
    term: u64,
    deadline: Deadline,
) -> Answer {
    sometimes!(WriteForwarded);
    let member = &writes.member;
    let Some(mut part) = member.applier().pending_parts.register(term) else {
        return Err(RequestError::NotLeader { leader: None });
    };
    let request = peer::ProposeRequest {
        envelope: Some(member.peers().envelope(leader.0)),
        is_urgent: lane == Lane::Urgent,
        ..forwarded_request(writes, &part, units, term, deadline)
    };
    let wants_notices = request.wants_notices;
    let mut call = rt::timeout(deadline.remaining(), propose(member, leader, request, deadline)?).boxed();
    let called = tokio::select! {
        biased;
        outcome = part.outcome() => match outcome {
            PartOutcome::Unknown => member.unless_replaced(leader, call).await,
            outcome => {
                // If notices are sent, the outcome comes first, and no response would ever be recorded.
                if wants_notices {
                    rt::spawn(call);
                }
                return answer_of(outcome);
            }
        },
        called = member.unless_replaced(leader, &mut call) => called,
    };
    if mutant_active!(ForwardedWriteRetried) && !matches!(called, Some(Ok(Ok(_)))) {
        return Err(RequestError::NotLeader { leader: None });
    }
    // An unreachable zone closes no connections, and the new leader needs the slot.
    let _slot = writes.queue(lane).release_slot();
    let (answer, wait) = match called {
        Some(Ok(Ok(response))) => {
            if response.is_late {
                return Err(RequestError::DeadlineExceeded);
            }
            let (term, index) = (response.raft_term, response.index);
            // Gives up before the deadline, because the write is committed and must not be reported as unknown.
            let is_unknown = response.outcomes.iter().all(|outcome| outcome.result.is_none());
            let wait = if is_unknown { deadline.remaining() } else { CATCH_UP_MAX.min(deadline.remaining() / 2) };
            let wait = if is_applying(writes) { wait } else { Duration::ZERO };
            (Ok(ProposalResult { outcomes: response.outcomes, term, index }), wait)
        }
        Some(Ok(Err(status))) => {
            member.note_failure(leader, &status);
            let error = forward_error(&status);
            if !error.is_outcome_unknown() {
                return Err(error);
            }
            let still_leads = || member.replica().leadership().term == term && member.replica().live_leader().is_some();
            let leader_timeout = member.timing().leader_timeout();
            return answer_of(part.outcome_after_failure(leader_timeout, still_leads, deadline.remaining()).await);
        }
        Some(Err(_elapsed)) => return Err(RequestError::OutcomeUnknown),
        // The first entry of the new leader ends the wait.
        None => {
            sometimes!(SlotReleased);
            (Err(RequestError::OutcomeUnknown), deadline.remaining())
        }
    };
    known_answer(rt::timeout(wait.min(deadline.remaining()), part.outcome()).await.ok(), answer)
}

/// The leader's answer, unless this member found the outcome itself.
fn known_answer(outcome: Option<PartOutcome>, leaders: Answer) -> Answer {
    match outcome {
        // A snapshot with the write may have replaced the state.
        None | Some(PartOutcome::Unknown) => leaders,
        Some(outcome) => answer_of(outcome),
    }
}

/// The outcome is unknown, unless the leader reports otherwise or was not reached.
fn forward_error(status: &Status) -> RequestError {
    if !status.metadata().contains_key(NOT_PROPOSED) {
        return if net::was_never_sent(status) { RequestError::NoLeader } else { RequestError::OutcomeUnknown };
    }
    match PeerError::of(status) {
        Some(PeerError::NoSpace) => {
            let disks = status.metadata().get(DETAIL).and_then(|disks| disks.to_str().ok());
            RequestError::NoSpace { disks: disks.unwrap_or_default().to_owned() }
        }
        Some(PeerError::Removed) => RequestError::Removed,
        _ if status.code() == Code::ResourceExhausted => RequestError::Overloaded,
        _ => RequestError::NotLeader { leader: None },
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::PutResponse;
    use holdfast_proto::log::outcome;
    use holdfast_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn large_outcome_does_not_take_its_neighbours_along() {
        let of_size = |bytes: usize| {
            let prev_kv = Some(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() });
            Outcome {
                result: Some(outcome::Result::Put(PutResponse { prev_kv, ..Default::default() })),
                ..Outcome::default()
            }
        };
        let sizes = [1, OUTCOMES_BYTES_MAX, OUTCOMES_BYTES_MAX - 100, 1 << 20, 1000];
        let sent = without_large(sizes.map(of_size).to_vec());
        let has_result: Vec<_> = sent.iter().map(|outcome| outcome.result.is_some()).collect();
        assert_eq!(has_result, [true, false, true, false, true]);
    }

    #[test]
    fn leaders_answer_counts_if_a_snapshot_hides_the_outcome() {
        let answer = || Ok(ProposalResult { outcomes: Vec::new(), term: 3, index: 7 });
        for outcome in [None, Some(PartOutcome::Unknown)] {
            assert!(matches!(known_answer(outcome, answer()), Ok(ProposalResult { term: 3, index: 7, .. })));
        }
        let outcome = Some(PartOutcome::NotCommitted);
        assert!(matches!(
            known_answer(outcome, Err(RequestError::OutcomeUnknown)),
            Err(RequestError::NotLeader { .. })
        ));
    }
}
