//! The leader's side of writes that another member forwards.

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_proto::log::Outcome;
use holdfast_proto::peer::ProposeResponse;
use prost::Message as _;

use super::proposal_queue::{CommandBatch, Lane, ProposalOrigin, ProposalResult};
use super::{Deadline, Ops, OpsError, WriteDeadlines};

/// Outcomes in one response. Far below the limit for messages between members, which would fail all of them.
const OUTCOMES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Outcomes up to this size are always sent.
const SMALL_OUTCOME_BYTES_MAX: usize = 16 * 1024;

impl Ops {
    /// Fails if this member is not the leader of `term`. `propose_by_ms` is a time on its clock, or 0.
    pub async fn propose_forwarded(
        &self,
        commands: CommandBatch,
        (term, propose_by_ms): (u64, u64),
        is_urgent: bool,
        deadline: Deadline,
    ) -> Result<ProposeResponse, OpsError> {
        self.check_write_stop()?;
        let received_at = rt::now();
        let (clock, now) = (self.clocks(), self.replica().leadership());
        // A witness has no outcomes, and more entries would delay the data member that is to lead.
        if !now.is_leader || now.term != term || self.is_witness() {
            return Err(OpsError::NotLeader { leader: now.leader });
        }
        let is_bounded = propose_by_ms > 0 && !mutant_active!(LateWriteProposed);
        let propose_by = if is_bounded { clock.own_deadline(propose_by_ms, deadline) } else { deadline };
        let proposed = if propose_by.is_expired() {
            Err(OpsError::DeadlineExceeded)
        } else {
            let lane = if is_urgent { Lane::Urgent } else { Lane::Normal };
            let deadlines = WriteDeadlines { propose_by, outcome_by: deadline };
            self.queue(lane).submit(commands, deadlines, ProposalOrigin::Forwarded { term }).await
        };
        let response = match proposed {
            Ok(ProposalResult { outcomes, term, index }) => {
                ProposeResponse { outcomes: without_large(outcomes), raft_term: term, index, ..Default::default() }
            }
            Err(OpsError::DeadlineExceeded) if is_bounded => {
                sometimes!(WriteArrivedLate);
                ProposeResponse { is_late: true, ..ProposeResponse::default() }
            }
            Err(error) => return Err(error),
        };
        let commit_time_us = self.inner.admission.batch_limit.commit_time().as_micros() as u64;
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
            Outcome { result: Some(outcome::Result::Put(PutResponse { header: None, prev_kv })), ..Outcome::default() }
        };
        let sizes = [1, OUTCOMES_BYTES_MAX, OUTCOMES_BYTES_MAX - 100, 1 << 20, 1000];
        let sent = without_large(sizes.map(of_size).to_vec());
        let has_result: Vec<_> = sent.iter().map(|outcome| outcome.result.is_some()).collect();
        assert_eq!(has_result, [true, false, true, false, true]);
    }
}
