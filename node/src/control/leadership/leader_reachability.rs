//! Transfers leadership when the other voters cannot connect to the leader.
//!
//! Entries and heartbeats use connections that the leader opens, so the others keep a leader whose peer port is closed
//! to them. But they cannot forward writes to it, nor get a read index.
//!
//! If only a few cannot connect, the leader stays. They reject such requests, so that clients use another member.
//!
//! The next leader will not reach this member either. So the voters that report the problem must be a quorum without
//! it, and the next leader must reach a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::MemberId;

use crate::control::LeadershipController;
use crate::member::Deadline;
use crate::raft::is_quorum;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT_MS: u64 = 1000;
/// The first polls of a new leader may still report an outage that is over.
const POLLS_BEFORE_TRANSFER: u32 = 3;
/// Delay before retrying a leadership transfer.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A voter that follows this leader, but cannot connect to it.
struct CutOffFollower {
    id: MemberId,
    /// Voters that it can connect to, including itself.
    reaches: Vec<MemberId>,
}

/// Followers that would be better leaders. Empty if the leader should stay.
fn successors(cut_off: &[CutOffFollower], sets: &[BTreeSet<MemberId>]) -> Vec<MemberId> {
    let ids: Vec<MemberId> = cut_off.iter().map(|follower| follower.id).collect();
    if !is_quorum(&ids, sets) {
        return Vec::new();
    }
    cut_off.iter().filter(|follower| is_quorum(&follower.reaches, sets)).map(|follower| follower.id).collect()
}

impl LeadershipController {
    async fn cut_off_followers(&self) -> Vec<CutOffFollower> {
        let this_member = self.member.member_id();
        let voters: Vec<MemberId> = self.member.members().voters().map(|voter| voter.id).collect();
        let answers = voters.iter().filter(|id| **id != this_member).map(|id| {
            let voters = &voters;
            async move {
                let answer = self.health.query_status(*id, Deadline::after_ms(ANSWER_TIMEOUT_MS)).await?;
                let is_reachable = |id: &MemberId| !answer.unreachable.contains(&id.0);
                let is_cut_off = answer.leader == this_member.0 && !is_reachable(&this_member);
                is_cut_off
                    .then(|| CutOffFollower { id: *id, reaches: voters.iter().copied().filter(is_reachable).collect() })
            }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }
}

pub async fn run(leadership: Arc<LeadershipController>) {
    let mut polls = 0;
    loop {
        rt::sleep(POLL_INTERVAL).await;
        let cut_off =
            if leadership.member.replica().is_leader() { leadership.cut_off_followers().await } else { Vec::new() };
        let successors = successors(&cut_off, &leadership.member.replica().voter_sets());
        polls = if successors.is_empty() { 0 } else { polls + 1 };
        if polls < POLLS_BEFORE_TRANSFER {
            continue;
        }
        polls = 0;
        leadership.transfer_to_one_of(&successors).await;
        rt::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(of: &[u64]) -> Vec<MemberId> {
        of.iter().copied().map(MemberId).collect()
    }

    /// Followers that do not reach the leader, each with the voters that it reaches.
    fn found(cut_off: &[(u64, &[u64])], sets: &[&[u64]]) -> Vec<MemberId> {
        let follower = |(id, reaches): &(u64, &[u64])| CutOffFollower { id: MemberId(*id), reaches: ids(reaches) };
        let cut_off: Vec<CutOffFollower> = cut_off.iter().map(follower).collect();
        let sets: Vec<BTreeSet<MemberId>> = sets.iter().map(|set| ids(set).into_iter().collect()).collect();
        successors(&cut_off, &sets)
    }

    #[test]
    fn leader_stays_unless_the_others_work_without_it() {
        assert_eq!(found(&[(2, &[2, 3]), (3, &[2, 3])], &[&[1, 2, 3]]), ids(&[2, 3]));
        assert_eq!(found(&[(2, &[2, 3]), (3, &[3])], &[&[1, 2, 3]]), ids(&[2]), "3 could not replicate");
        assert_eq!(found(&[(2, &[2]), (3, &[3])], &[&[1, 2, 3]]), [], "only the leader connects them");
        assert_eq!(found(&[(2, &[2, 3])], &[&[1, 2, 3]]), [], "3 is down, or reaches the leader");
        assert_eq!(found(&[(2, &[2])], &[&[1, 2]]), []);
        let both_of_joint: [&[u64]; 2] = [&[1, 2, 3], &[1, 3, 4]];
        assert_eq!(found(&[(2, &[2, 3]), (3, &[2, 3])], &both_of_joint), []);
        assert_eq!(found(&[], &[&[1]]), []);
        assert_eq!(found(&[], &[]), []);
    }
}
