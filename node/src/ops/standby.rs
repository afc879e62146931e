//! Replaces a voter that stays down by a standby: a learner with `--role standby`.
//!
//! Only a leader with a quorum does this, so a partition cannot make two clusters. A new leader counts from zero.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{MemberId, MemberRole};

use super::Ops;
use crate::raft::{MemberEntry, MemberList};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DOC: &str = "docs/operate/zones.md#standbys";

pub(super) fn standbys(members: &MemberList) -> impl Iterator<Item = &MemberEntry> {
    members.learners().filter(|learner| learner.member.role == MemberRole::Standby)
}

/// The standby for a voter: one of its zone, else one that makes no further zone critical for the quorum.
pub(super) fn choose(
    members: &MemberList,
    lost: MemberId,
    is_ready: impl Fn(MemberId) -> bool,
) -> Option<&MemberEntry> {
    let (zone, critical) = (&members.get(lost)?.member.zone, members.quorum_critical_zones().len());
    let keeps_layout = |standby: &&MemberEntry| {
        let mut after = MemberList { members: members.members.clone(), joint_voters: None };
        after.members.retain(|member| member.id != lost);
        after.members.iter_mut().for_each(|member| member.is_voter |= member.id == standby.id);
        after.quorum_critical_zones().len() <= critical
    };
    let ready = standbys(members).filter(|standby| is_ready(standby.id));
    ready.filter(keeps_layout).min_by_key(|standby| standby.member.zone != *zone)
}

pub async fn run(ops: Ops) {
    // Counted in polls, so that a pause of this member does not count.
    let mut down_for: BTreeMap<MemberId, Duration> = BTreeMap::new();
    loop {
        rt::sleep(POLL_INTERVAL).await;
        if !ops.replica().is_live_leader() {
            down_for.clear();
            continue;
        }
        let (members, up) = (ops.members(), ops.replica().started());
        // A member that replaces itself needs no standby.
        let is_down = |voter: &&MemberEntry| {
            !up.contains(&voter.id) && !members.members.iter().any(|new| new.replaces(voter) && up.contains(&new.id))
        };
        let longer = |voter: &MemberEntry| down_for.get(&voter.id).copied().unwrap_or_default() + POLL_INTERVAL;
        down_for = members.voters().filter(is_down).map(|voter| (voter.id, longer(voter))).collect();
        let is_overdue = |id: &MemberId| down_for[id] >= ops.placement().standby_delay;
        let overdue: Vec<MemberId> = down_for.keys().copied().filter(is_overdue).collect();
        let ready = if overdue.is_empty() { Vec::new() } else { ready_standbys(&ops, &members).await };
        let with_standby = |lost| Some((lost, choose(&members, lost, |id| ready.contains(&id))?));
        if let Some((lost, standby)) = overdue.into_iter().find_map(with_standby) {
            replace(&ops, lost, standby, down_for[&lost]).await;
        }
    }
}

/// A standby that is damaged, or short of space, has the log all the same.
async fn ready_standbys(ops: &Ops, members: &MemberList) -> Vec<MemberId> {
    let if_healthy = |id: MemberId| async move {
        let status = ops.query_status(id, super::Deadline::after(POLL_INTERVAL)).await?;
        super::LEADER_CAPABLE_STATES.contains(&status.state.as_str()).then_some(id)
    };
    let in_sync: Vec<_> = standbys(members).map(|it| it.id).filter(|id| ops.replica().is_ready(*id)).collect();
    futures::future::join_all(in_sync.into_iter().map(if_healthy)).await.into_iter().flatten().collect()
}

async fn replace(ops: &Ops, lost: MemberId, standby: &MemberEntry, down_for: Duration) {
    let (peer_name, replaced) = (&standby.member.name, ops.peers().name_of(lost));
    match ops.replica().promote_standby(standby.id, lost).await {
        Ok(()) => {
            let down_s = down_for.as_secs();
            tracing::warn!(event = "membership", peer_name, replaced, down_s, doc = DOC, "standby replaced voter");
        }
        Err(error) => tracing::debug!(peer_name, replaced, %error, "standby promotion failed, retrying"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Member;

    /// The zone of the standby that replaces the first voter.
    fn chosen(voters: &[&str], standbys: &[&str]) -> Option<String> {
        let entries = voters.iter().chain(standbys).zip(1..).map(|(zone, id)| {
            let member = Member { zone: (*zone).to_owned(), role: MemberRole::Standby, ..Member::default() };
            MemberEntry { id: MemberId(id), member, is_voter: id <= voters.len() as u64 }
        });
        let members = MemberList { members: entries.collect(), joint_voters: None };
        choose(&members, MemberId(1), |_| true).map(|standby| standby.member.zone.clone())
    }

    #[test]
    fn standby_keeps_the_cluster_safe_from_the_loss_of_a_zone() {
        assert_eq!(chosen(&["a", "b", "c"], &["b", "d", "a"]).as_deref(), Some("a"));
        assert_eq!(chosen(&["a", "b", "c"], &["b", "d"]).as_deref(), Some("d"));
        assert_eq!(chosen(&["a", "b", "c"], &["b"]), None, "zone b would have two of three voters");
        assert_eq!(chosen(&["a", "a", "b", "b", "c"], &["c"]).as_deref(), Some("c"));
        assert_eq!(chosen(&["a", "a", "a"], &["a"]).as_deref(), Some("a"), "it is no worse than before");
    }
}
