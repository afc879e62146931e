//! Detects that the cluster was bootstrapped again: a majority of its voters lost their data, and have another history
//! now (decisions/0014).
//!
//! A few such voters do not matter. After a cluster has grown, its initial members may be a minority of it, and still
//! be enough to bootstrap another one with their old flags.

use std::collections::BTreeSet;

use holdfast_proto::peer::HelloResponse;

use super::MemberList;
use super::acknowledged::HistoryMismatch;
use crate::raft::transport::peers::PeerPool;

impl PeerPool {
    /// Fails if a majority of the voters among `members` certainly has another history, so that the cluster of this
    /// member's data can have no quorum. Otherwise its data may be the right one.
    pub fn check_bootstrapped_once(
        &self,
        members: &MemberList,
        answers: &[HelloResponse],
    ) -> Result<(), HistoryMismatch> {
        let voters: BTreeSet<u64> = members.voters().map(|voter| voter.id.0).collect();
        // Other clusters have other histories too.
        let of_cluster = || answers.iter().filter(|answer| answer.cluster_id == self.cluster().0);
        for answer in of_cluster() {
            let Err(mismatch) = self.acknowledged().check_history(answer.history_id) else { continue };
            let same = || of_cluster().filter(|other| other.history_id == answer.history_id);
            let answered: BTreeSet<u64> = same().map(|other| other.member_id).collect();
            let answered = answered.intersection(&voters).count();
            let followers = same().map(|other| followers_among(&voters, other)).max().unwrap_or(0);
            if answered.max(followers) > voters.len() / 2 {
                return Err(mismatch);
            }
        }
        Ok(())
    }
}

/// How many of `voters` follow the leader of the member that answered, at least: a quorum does, and some of it may be
/// members that this one does not know.
fn followers_among(voters: &BTreeSet<u64>, answer: &HelloResponse) -> usize {
    if answer.leader == 0 {
        return 0;
    }
    let others = answer.voters.iter().filter(|id| !voters.contains(id)).count();
    (answer.voters.len() / 2 + 1).saturating_sub(others)
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::MemberId;

    use super::*;
    use crate::raft::{MemberAttributes, MemberEntry};

    const OWN: u64 = 5;
    const OTHER: u64 = 6;

    fn answer(member_id: u64, leader: u64, voters: &[u64]) -> HelloResponse {
        HelloResponse {
            cluster_id: 1,
            member_id,
            leader,
            voters: voters.to_vec(),
            history_id: OTHER,
            ..HelloResponse::default()
        }
    }

    /// Whether a member of a cluster with this many voters rejects the other history.
    fn rejects(voters: u64, answers: &[HelloResponse]) -> bool {
        let peers = PeerPool::in_memory();
        peers.acknowledged().set_history_id(OWN);
        let voter = |id| MemberEntry { id: MemberId(id), member: MemberAttributes::default(), is_voter: true };
        let members = MemberList { members: (1..=voters).map(voter).collect(), joint_voters: None };
        peers.check_bootstrapped_once(&members, answers).is_err()
    }

    #[test]
    fn another_history_counts_only_with_a_majority() {
        assert!(!rejects(3, &[answer(2, 0, &[])]), "it may be the one that lost its data");
        assert!(rejects(3, &[answer(2, 0, &[]), answer(3, 0, &[])]));
        assert!(rejects(3, &[answer(2, 2, &[1, 2, 3])]), "the quorum of its leader does not include this member");
        let own = HelloResponse { history_id: OWN, ..answer(2, 2, &[1, 2, 3]) };
        assert!(!rejects(3, &[own]));
    }

    #[test]
    fn cluster_that_has_grown_survives_a_second_bootstrap_of_its_initial_members() {
        let second = [answer(1, 1, &[1, 2, 3]), answer(2, 1, &[1, 2, 3])];
        assert!(rejects(3, &second), "it has not grown");
        assert!(!rejects(5, &second), "members 3, 4 and 5 are a quorum");
        assert!(rejects(5, &[answer(1, 1, &[1, 2, 3, 4, 5])]));
        assert!(!rejects(5, &[answer(1, 1, &[1, 2, 3, 8, 9])]), "it may follow together with 8 and 9");
    }

    #[test]
    fn only_members_of_this_cluster_can_show_another_history() {
        let foreign = |id| HelloResponse { cluster_id: 2, ..answer(id, 2, &[1, 2, 3]) };
        assert!(!rejects(3, &[foreign(2), foreign(3)]), "another cluster uses the addresses now");
    }
}
