//! Completes membership changes, on the leader.
//!
//! - A change of voters passes through a joint configuration, in which the loss of either quorum stops the cluster. If
//!   the leader fails before leaving it, the next leader does.
//! - Members added as voters get their vote once they have started and caught up, all that are ready in one change.
//!   Voters that they replace leave in the same change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_base::types::MemberId;
use openraft::ChangeMembers;

use super::MemberChangeError;
use super::joint_consensus::MembershipStep;
use super::replacement::replaced_voters;
use crate::raft::types::MemberAttributes;
use crate::raft::{MemberEntry, MemberList, Replica};

/// How many entries a member may lack when it gets its vote.
const READY_LAG_ENTRIES_MAX: u64 = 1000;

/// Counts this member's own membership changes in progress. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ActiveChanges(Arc<AtomicUsize>);

/// A membership change in progress, until dropped.
pub struct ActiveChangeGuard(Arc<AtomicUsize>);

impl ActiveChanges {
    pub fn begin(&self) -> ActiveChangeGuard {
        self.0.fetch_add(1, Ordering::SeqCst);
        ActiveChangeGuard(Arc::clone(&self.0))
    }

    /// None while one is in progress.
    pub fn begin_exclusive(&self) -> Option<ActiveChangeGuard> {
        let started = self.0.compare_exchange(0, 1, Ordering::SeqCst, Ordering::SeqCst);
        started.ok().map(|_| ActiveChangeGuard(Arc::clone(&self.0)))
    }

    fn is_idle(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

impl Drop for ActiveChangeGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Remaining work, to be checked again soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingMemberChange {
    /// The voters are in a joint configuration.
    Joint,
    /// Added as voters, but without a vote yet.
    PendingVoters(Vec<MemberId>),
}

fn pending_change(members: &MemberList) -> Option<PendingMemberChange> {
    if members.joint_voters.is_some() {
        return Some(PendingMemberChange::Joint);
    }
    let joining: Vec<MemberId> =
        members.members.iter().filter(|view| view.is_pending_voter()).map(|view| view.id).collect();
    (!joining.is_empty()).then_some(PendingMemberChange::PendingVoters(joining))
}

/// One change that gives all these members their vote. If a majority of the initial members votes then, the others are
/// no longer awaited.
fn promotion(members: &MemberList, ready: &[&MemberEntry]) -> ChangeMembers<u64, MemberAttributes> {
    let late = || members.members.iter().filter(|view| view.member.is_awaited && !ready.contains(view));
    let is_formed = members.voters().count() + ready.len() > late().count();
    let settled = |view: &MemberEntry, is_pending_voter| {
        (view.id.0, MemberAttributes { is_pending_voter, is_awaited: false, predecessor: 0, ..view.member.clone() })
    };
    let released = late().filter(|_| is_formed).map(|view| settled(view, true));
    ChangeMembers::Batch(vec![
        ChangeMembers::SetNodes(ready.iter().map(|view| settled(view, false)).chain(released).collect()),
        ChangeMembers::AddVoterIds(ready.iter().map(|view| view.id.0).collect()),
        ChangeMembers::RemoveVoters(replaced_voters(members, ready)),
    ])
}

impl Replica {
    /// Completes what it can, if this member leads. Returns the work found.
    pub async fn reconcile_membership(&self) -> Option<PendingMemberChange> {
        if !self.is_leader() {
            return None;
        }
        let found = pending_change(&self.members())?;
        // Leave this member's own changes alone.
        if !self.active_changes.is_idle() {
            return Some(found);
        }
        let _changing = self.active_changes.begin();
        let completed = match &found {
            PendingMemberChange::Joint => self.leave_joint_config().await,
            PendingMemberChange::PendingVoters(joining) => self.promote_ready_voters(joining).await,
        };
        if let Err(error) = completed {
            tracing::debug!(%error, change = ?found, "membership change pending");
        }
        Some(found)
    }

    async fn leave_joint_config(&self) -> Result<(), MemberChangeError> {
        self.commit_step(MembershipStep::LeaveJoint).await?;
        tracing::info!("joint membership completed");
        Ok(())
    }

    async fn promote_ready_voters(&self, joining: &[MemberId]) -> Result<(), MemberChangeError> {
        let members = self.members();
        let ready: Vec<&MemberEntry> =
            joining.iter().filter(|id| self.is_ready(**id)).filter_map(|id| members.get(*id)).collect();
        // Wait until it has published: later, that reveals the loss of its disk.
        let ready: Vec<&MemberEntry> = ready.into_iter().filter(|view| view.has_published()).collect();
        if ready.is_empty() {
            return Ok(());
        }
        self.propose(promotion(&members, &ready)).await?;
        for view in ready {
            let peer_name = &view.member.name;
            tracing::info!(
                event = "membership",
                member_id = %view.id,
                peer_name,
                trigger = "caught up",
                "member promoted to voter"
            );
        }
        Ok(())
    }

    /// Gives a standby the place of a voter, in one change. Leader only.
    pub async fn promote_standby(&self, standby: MemberId, replaced: MemberId) -> Result<(), MemberChangeError> {
        let members = self.members_to_change().await?;
        let _changing = self.active_changes.begin_exclusive().ok_or(MemberChangeError::InProgress)?;
        let has_both = members.get(standby).is_some_and(MemberEntry::is_learner)
            && members.get(replaced).is_some_and(|entry| entry.is_voter);
        if !has_both {
            return Err(MemberChangeError::InProgress);
        }
        if !self.is_ready(standby) {
            return Err(MemberChangeError::LearnerNotReady);
        }
        let (added, removed) = (BTreeSet::from([standby.0]), BTreeSet::from([replaced.0]));
        self.propose(ChangeMembers::Batch(vec![
            ChangeMembers::AddVoterIds(added),
            ChangeMembers::RemoveVoters(removed),
        ]))
        .await
    }

    /// Whether a member without a vote is up, and has nearly the whole log. Only known to the leader.
    pub fn is_ready(&self, id: MemberId) -> bool {
        let matched = self.replication().get(&id).copied().unwrap_or(0);
        matched + READY_LAG_ENTRIES_MAX >= self.status().last_log_index && self.check_learner_ready(id).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn joining(id: u64) -> MemberEntry {
        let member = MemberAttributes { name: format!("n{id}"), is_pending_voter: true, ..MemberAttributes::default() };
        MemberEntry { id: MemberId(id), member, is_voter: false }
    }

    #[test]
    fn ready_members_are_promoted_in_one_change() {
        let (one, two) = (joining(4), joining(5));
        let ChangeMembers::Batch(changes) = promotion(&MemberList::default(), &[&one, &two]) else {
            panic!("not one change")
        };
        let done = |id: u64| (id, MemberAttributes { name: format!("n{id}"), ..MemberAttributes::default() });
        let nodes: BTreeMap<u64, MemberAttributes> = BTreeMap::from([done(4), done(5)]);
        assert_eq!(changes[..2], [ChangeMembers::SetNodes(nodes), ChangeMembers::AddVoterIds(BTreeSet::from([4, 5]))]);
    }

    #[test]
    fn initial_members_are_awaited_until_a_majority_votes() {
        let awaited =
            |id| MemberEntry { member: MemberAttributes { is_awaited: true, ..joining(id).member }, ..joining(id) };
        let first = MemberEntry { is_voter: true, ..joining(1) };
        let members =
            MemberList { members: [first].into_iter().chain((2..=5).map(awaited)).collect(), joint_voters: None };
        let changed_with = |ready: &[&MemberEntry]| {
            let ChangeMembers::Batch(changes) = promotion(&members, ready) else { panic!("not one change") };
            let ChangeMembers::SetNodes(nodes) = &changes[0] else { panic!("no attributes") };
            assert!(nodes.values().all(|member| !member.is_awaited));
            nodes.keys().copied().collect::<Vec<_>>()
        };
        assert_eq!(changed_with(&[&awaited(2)]), [2]);
        assert_eq!(changed_with(&[&awaited(2), &awaited(3)]), [2, 3, 4, 5]);
    }

    #[test]
    fn joint_configuration_is_completed_before_promotions() {
        let joint_voters = Some(vec![[MemberId(1)].into(), [MemberId(2)].into()]);
        let mut members = MemberList { members: vec![joining(4)], joint_voters };
        assert_eq!(pending_change(&members), Some(PendingMemberChange::Joint));
        members.joint_voters = None;
        assert_eq!(pending_change(&members), Some(PendingMemberChange::PendingVoters(vec![MemberId(4)])));
        members.members[0].is_voter = true;
        assert_eq!(pending_change(&members), None);
    }
}
