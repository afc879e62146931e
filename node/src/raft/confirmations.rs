//! Confirms leadership for a read index: a quorum must accept requests that were sent after the read began (Raft
//! dissertation, §6.4).
//!
//! openraft's own check is not enough. It matches responses to requests by log id, so a delayed response also counts
//! for a later request without entries, which the follower may never get. Here each response has exactly one request.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::peer::AppendResponse;
use holdfast_proto::peer::append_response::Result as AppendResult;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{ReadIndexError, Replica, convert};
use crate::env::{mutant_active, sometimes};
use crate::rt;
use crate::types::{LogId, MemberId};

/// When a request was sent, or a read began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    pub term: u64,
    /// Counts the reads up to then.
    round: u64,
}

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    rounds: Mutex<Rounds>,
    advanced: Notify,
}

#[derive(Debug, Default)]
struct Rounds {
    current: u64,
    /// The newest term with a response.
    term: u64,
    /// The newest round that each member has accepted in that term.
    accepted: BTreeMap<u64, u64>,
}

impl Confirmations {
    /// The sender calls this before it sends entries or a heartbeat.
    pub fn stamp(&self, term: u64) -> Stamp {
        Stamp { term, round: self.rounds.lock().current }
    }

    /// A conflict counts too, because the member has accepted the term.
    pub fn record(&self, member: u64, request: Stamp, response: &AppendResponse) {
        let mut rounds = self.rounds.lock();
        if request.term < rounds.term || matches!(response.result, None | Some(AppendResult::HigherVote(_))) {
            return;
        }
        if request.term > rounds.term {
            rounds.term = request.term;
            rounds.accepted.clear();
        }
        let accepted = rounds.accepted.entry(member).or_default();
        if *accepted < request.round {
            *accepted = request.round;
            self.advanced.notify_waiters();
        }
    }

    fn begin_round(&self) -> u64 {
        let mut rounds = self.rounds.lock();
        rounds.current += 1;
        rounds.current
    }

    /// `voters` has two sets during a joint configuration.
    fn has_quorum(&self, read: Stamp, leader: u64, voters: &[BTreeSet<u64>]) -> bool {
        let rounds = self.rounds.lock();
        let confirms = |member: &&u64| {
            **member == leader || rounds.term == read.term && rounds.accepted.get(member) >= Some(&read.round)
        };
        voters.iter().all(|set| set.iter().filter(confirms).count() > set.len() / 2)
    }

    async fn wait_quorum(&self, read: Stamp, leader: u64, voters: &[BTreeSet<u64>]) {
        loop {
            let advanced = self.advanced.notified();
            if self.has_quorum(read, leader, voters) || mutant_active!(LateAckConfirmsRead) {
                return;
            }
            advanced.await;
        }
    }
}

impl Replica {
    /// The log position that a linearizable read must wait for, after a quorum has confirmed this leader.
    pub async fn read_index(&self) -> Result<LogId, ReadIndexError> {
        if mutant_active!(StaleReadIndex) && self.is_leader() {
            return Ok(self.applied());
        }
        let confirmations = self.peers.confirmations();
        let round = confirmations.begin_round();
        let (voters, position) = futures::future::join(self.term_and_voters(), self.openraft_read_index()).await;
        let (position, (term, voters)) = (position?, voters?);
        if term != position.term {
            return Err(ReadIndexError::NotLeader { leader: self.leader() });
        }
        let quorum = confirmations.wait_quorum(Stamp { term, round }, self.peers.member_id().0, &voters);
        rt::timeout(self.leader_timeout, quorum).await.map_err(|_elapsed| ReadIndexError::NoQuorum)?;
        Ok(position)
    }

    /// Queries the core, because its metrics may be older than the read.
    async fn term_and_voters(&self) -> Result<(u64, Vec<BTreeSet<u64>>), ReadIndexError> {
        let (sender, current) = oneshot::channel();
        let sent = self.raft.external_request(move |state| {
            let voters = state.membership_state.effective().membership().get_joint_config().clone();
            let _canceled = sender.send((convert::vote(state.vote_ref()).term, voters));
        });
        sent.await.map_err(|fatal| ReadIndexError::Stopped(fatal.to_string()))?;
        current.await.map_err(|_dropped| ReadIndexError::Stopped("raft core stopped".to_owned()))
    }

    /// Sends a round of heartbeats. The position is always in the leader's own term.
    async fn openraft_read_index(&self) -> Result<LogId, ReadIndexError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(convert::log_id(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadIndexError::NotLeader { leader: forward.leader_id.map(MemberId) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                sometimes!(ReadWithoutQuorum);
                Err(ReadIndexError::NoQuorum)
            }
            Err(RaftError::Fatal(fatal)) => Err(ReadIndexError::Stopped(fatal.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer;

    use super::*;

    const LEADER: u64 = 1;
    const TERM: u64 = 5;

    fn response(result: AppendResult) -> AppendResponse {
        AppendResponse { result: Some(result), ..AppendResponse::default() }
    }

    fn success() -> AppendResponse {
        response(AppendResult::Success(peer::Blank {}))
    }

    #[test]
    fn only_an_accepted_later_request_of_the_same_term_confirms_a_read() {
        let confirmations = Confirmations::default();
        let earlier = confirmations.stamp(TERM);
        let read = Stamp { term: TERM, round: confirmations.begin_round() };
        let is_confirmed_by = |request, response| {
            confirmations.record(2, request, &response);
            confirmations.has_quorum(read, LEADER, &[[1, 2, 3].into()])
        };
        assert!(!is_confirmed_by(confirmations.stamp(TERM - 1), success()));
        assert!(!is_confirmed_by(earlier, success()));
        assert!(!is_confirmed_by(confirmations.stamp(TERM - 1), success()));
        assert!(!is_confirmed_by(confirmations.stamp(TERM), response(AppendResult::HigherVote(peer::Vote::default()))));
        assert!(is_confirmed_by(confirmations.stamp(TERM), success()));
        assert!(is_confirmed_by(earlier, success()), "a delayed response undoes nothing");
        assert!(!is_confirmed_by(confirmations.stamp(TERM + 1), success()));
    }

    #[test]
    fn read_needs_a_majority_of_each_set_of_voters() {
        let confirmations = Confirmations::default();
        let read = Stamp { term: TERM, round: confirmations.begin_round() };
        assert!(confirmations.has_quorum(read, LEADER, &[[LEADER].into()]));
        // Member 9 is a learner, and the leader is being removed.
        for (member, has_quorum) in [(9, false), (2, false), (3, true)] {
            confirmations.record(member, confirmations.stamp(TERM), &success());
            assert_eq!(confirmations.has_quorum(read, LEADER, &[[1, 2, 3].into(), [2, 3].into()]), has_quorum);
        }
    }
}
