//! Chooses the standby for a lost voter.

use holdfast_base::types::{MemberId, MemberRole};

use crate::raft::{MemberEntry, MemberList};

pub fn standbys(members: &MemberList) -> impl Iterator<Item = &MemberEntry> {
    members.learners().filter(|learner| learner.member.role == MemberRole::Standby)
}

/// The standby for a voter: one of its zone, else one that makes no further zone critical for the quorum.
pub fn choose_standby(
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberAttributes;

    /// The zone of the standby that replaces the first voter.
    fn chosen(voters: &[&str], standbys: &[&str]) -> Option<String> {
        let entries = voters.iter().chain(standbys).zip(1..).map(|(zone, id)| {
            let member =
                MemberAttributes { zone: (*zone).to_owned(), role: MemberRole::Standby, ..MemberAttributes::default() };
            MemberEntry { id: MemberId(id), member, is_voter: id <= voters.len() as u64 }
        });
        let members = MemberList { members: entries.collect(), joint_voters: None };
        choose_standby(&members, MemberId(1), |_| true).map(|standby| standby.member.zone.clone())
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
