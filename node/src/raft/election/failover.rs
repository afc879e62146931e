//! Replaces a leader that a majority suspects, without waiting for the election timeout.
//!
//! ```text
//!   this member    checks the leader (suspicion.rs), and has the other voters check it too
//!   each of them   answers whether it suspects the leader, with its last entry and its rank
//!   this member    chooses the successor, and sends it a transfer of leadership in the leader's name
//!   the successor  campaigns at once
//! ```
//!
//! The suspicions take the place of the pre-vote, so one bad link deposes no leader. Members that do this at the same
//! time usually get the same answers, and so choose the same successor. If they do not, or if any step fails, the
//! election timeout acts.
//!
//! Safety depends on none of this: the election itself is an ordinary one. See `docs/decisions/0042-suspicions.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::try_join;
use futures::stream::FuturesUnordered;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::{MemberId, Vote};
use holdfast_proto::peer::{CheckLeaderRequest, CheckLeaderResponse, Supporter};
use openraft::raft::TransferLeaderRequest;

use super::leadership::{is_quorum, read_core};
use super::suspicion::{Suspicion, Symptom};
use crate::raft::transport::network::request_campaign;
use crate::raft::{Purpose, Replica, convert, peer_client};

/// How good a successor this member would be.
#[derive(Clone, Copy, Debug)]
pub struct Rank {
    /// By its conditions.
    pub can_lead: bool,
    /// Higher for a better zone.
    pub zone_priority: u32,
}

/// The voters that suspect the leader.
type Supporters = BTreeMap<MemberId, Supporter>;

impl Replica {
    pub fn suspicion(&self) -> &Arc<Suspicion> {
        &self.elections.suspicion
    }

    /// Runs as long as the node.
    pub async fn run_failover(self, rank: impl Fn() -> Rank + Send + Sync) {
        loop {
            self.suspicion().check_requested.notified().await;
            // A leader that has not been heard for long is left to the election timer.
            let Some(vote) = self.leader_vote().filter(|_| self.live_leader().is_some()) else { continue };
            if self.suspicion().is_in_touch(MemberId(vote.node)) {
                continue;
            }
            let failover = Box::pin(self.replace_if_gone(vote, &rank));
            let _done_or_too_late = rt::timeout(self.suspicion().election_timeout, failover).await;
        }
    }

    /// Answers another member that may have lost its leader.
    pub async fn check_leader(&self, request: CheckLeaderRequest, rank: impl Fn() -> Rank) -> CheckLeaderResponse {
        let is_same = |vote: &Vote| (vote.term, vote.node) == (request.term, request.leader);
        let Some(vote) = self.leader_vote().filter(is_same) else { return CheckLeaderResponse::default() };
        CheckLeaderResponse { supporter: self.support_failover(vote, &rank).await.map(|(_, supporter)| supporter) }
    }

    /// The vote of the leader that this member follows.
    fn leader_vote(&self) -> Option<Vote> {
        let vote = convert::vote(&self.raft.server_metrics().borrow_watched().vote);
        (vote.committed && vote.node != self.peers.member_id().0).then_some(vote)
    }

    /// `None` unless this member suspects the leader, and still follows it.
    async fn support_failover(&self, leader: Vote, rank: &impl Fn() -> Rank) -> Option<(Symptom, Supporter)> {
        let symptom = self.suspicion().check(leader).await?;
        // From the core, because its metrics may lack the leader's last entries.
        let (vote, last_log) =
            read_core(&self.raft, |state| (*state.vote_ref(), state.log_ids.last().copied())).await?;
        let Rank { can_lead, zone_priority } = rank();
        let supporter = Supporter {
            last_log: convert::optional_log_id_to_wire(last_log.as_ref()),
            may_campaign: self.raft.runtime_config().is_elect_enabled(),
            can_lead,
            zone_priority,
        };
        (convert::vote(&vote) == leader).then_some((symptom, supporter))
    }

    async fn replace_if_gone(&self, vote: Vote, rank: &impl Fn() -> Rank) {
        let (own_id, leader) = (self.peers.member_id(), MemberId(vote.node));
        let voter_sets = self.voter_sets();
        let own = async { self.support_failover(vote, rank).await.ok_or(()) };
        let others = async { Ok(self.other_supporters(vote, &voter_sets).await) };
        let Ok(((symptom, own), mut supporters)) = try_join(own, others).await else { return };
        if voter_sets.iter().any(|set| set.contains(&own_id)) {
            supporters.insert(own_id, own);
        }
        let successor =
            if mutant_active!(OneSuspicionDeposes) { Some(own_id) } else { choose_successor(&supporters, &voter_sets) };
        // The leader may have woken up, or another member may have acted first.
        let is_still_gone = self.leader_vote() == Some(vote) && !self.suspicion().is_in_touch(leader);
        if let Some(successor) = successor.filter(|_| is_still_gone) {
            self.log_suspicion(vote, symptom, successor);
            self.start_campaign_of(successor, vote).await;
        }
        // The requests that wait would otherwise cause one check after the other.
        rt::sleep(self.suspicion().usual_wait(leader)).await;
    }

    fn log_suspicion(&self, vote: Vote, symptom: Symptom, successor: MemberId) {
        sometimes!(LeaderSuspected);
        let leader = MemberId(vote.node);
        tracing::warn!(
            event = "leader",
            leader_id = %leader,
            peer_name = self.peers.name_of(leader),
            term = vote.term,
            reason = symptom.text(),
            ping_timeout_ms = self.suspicion().ping_timeout(leader).as_millis() as u64,
            successor = self.peers.name_or_id(successor.0),
            doc = "docs/runbooks/network.md#leader-changes",
            "leader suspected"
        );
    }

    /// Collects answers until shortly after they make a quorum with this member. So a voter that is gone too delays
    /// little, and the choice does not depend on the order of the answers.
    async fn other_supporters(&self, vote: Vote, voter_sets: &[BTreeSet<MemberId>]) -> Supporters {
        let own_id = self.peers.member_id();
        let mut others: BTreeSet<MemberId> = voter_sets.iter().flatten().copied().collect();
        others.retain(|voter| *voter != own_id && voter.0 != vote.node);
        let mut answers: FuturesUnordered<_> = others.iter().map(|voter| self.query_support(*voter, vote)).collect();
        let mut supporters = Supporters::new();
        while !is_quorum(&supporters.keys().copied().chain([own_id]).collect::<Vec<_>>(), voter_sets) {
            let Some(answer) = answers.next().await else { return supporters };
            supporters.extend(answer);
        }
        let the_rest = async {
            while let Some(answer) = answers.next().await {
                supporters.extend(answer);
            }
        };
        let _all_or_some = rt::timeout(self.suspicion().usual_wait(MemberId(vote.node)), Box::pin(the_rest)).await;
        supporters
    }

    async fn query_support(&self, voter: MemberId, vote: Vote) -> Option<(MemberId, Supporter)> {
        let mut client = peer_client(self.peers.channel_to(voter.0, Purpose::Vote).ok()?);
        let envelope = Some(self.peers.envelope(voter.0));
        let answer = client.check_leader(CheckLeaderRequest { envelope, term: vote.term, leader: vote.node }).await;
        Some((voter, answer.ok()?.into_inner().supporter?))
    }

    /// The successor ignores this if it no longer follows `leader`.
    async fn start_campaign_of(&self, successor: MemberId, leader: Vote) {
        let leader = convert::raft_vote(leader);
        if successor == self.peers.member_id() {
            let request = TransferLeaderRequest::new(leader, successor.0, None);
            let _started_or_not = self.raft.handle_transfer_leader(request).await;
        } else {
            request_campaign(&self.peers, successor, &leader).await;
        }
    }
}

/// The best of the supporters that a quorum of them would vote for. `None` if they are no quorum.
fn choose_successor(supporters: &Supporters, voter_sets: &[BTreeSet<MemberId>]) -> Option<MemberId> {
    let log_of = |supporter: &Supporter| supporter.last_log.map(|last| (last.term, last.index));
    let can_win = |candidate: &Supporter| {
        let voters = supporters.iter().filter(|(_, voter)| log_of(voter) <= log_of(candidate));
        is_quorum(&voters.map(|(id, _)| *id).collect::<Vec<_>>(), voter_sets)
    };
    let candidates = supporters.iter().filter(|(_, candidate)| candidate.may_campaign && can_win(candidate));
    let best = candidates.max_by_key(|(id, it)| (it.can_lead, log_of(it), it.zone_priority, **id));
    best.map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer;

    use super::*;

    fn at(index: u64) -> Supporter {
        Supporter {
            last_log: Some(peer::LogId { term: 1, index }),
            may_campaign: true,
            can_lead: true,
            zone_priority: 0,
        }
    }

    /// The supporters have the IDs from 1 on.
    fn choose(voters: u64, supporters: &[Supporter]) -> Option<u64> {
        let supporters = (1..).map(MemberId).zip(supporters.iter().copied()).collect();
        choose_successor(&supporters, &[(1..=voters).map(MemberId).collect()]).map(|id| id.0)
    }

    #[test]
    fn successor_needs_a_quorum_that_would_vote_for_it() {
        assert_eq!(choose(3, &[at(5)]), None);
        assert_eq!(choose(5, &[at(5), at(5)]), None);
        assert_eq!(choose(3, &[Supporter { may_campaign: false, ..at(6) }, at(5)]), None);
        assert_eq!(choose(5, &[Supporter { may_campaign: false, ..at(6) }, at(5), at(4), at(4)]), Some(2));
    }

    #[test]
    fn successor_is_chosen_by_health_log_and_zone() {
        let (witness, preferred) = (Supporter { can_lead: false, ..at(6) }, Supporter { zone_priority: 1, ..at(5) });
        assert_eq!(choose(3, &[at(6), witness]), Some(1));
        assert_eq!(choose(3, &[at(5), witness]), Some(2), "only the witness can win");
        assert_eq!(choose(3, &[preferred, at(6)]), Some(2));
        assert_eq!(choose(3, &[preferred, at(5)]), Some(1));
        assert_eq!(choose(3, &[at(5), at(5)]), Some(2));
    }
}
