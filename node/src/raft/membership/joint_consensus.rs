//! Makes every change of voters pass through a joint configuration (Raft dissertation, §4.3).
//!
//! openraft alone changes voters in one step if the old and new quorums intersect. But half of the old voters could
//! then lack a committed entry, and `entries/copies.rs` would take it for uncommitted.

use std::fmt;

use openraft::errors::MembershipError;
use openraft::impls::ChangeMembers;
use openraft::membership::{RaftMembership as _, RaftMembershipEdit};

use crate::raft::types::{MemberAttributes, OpenraftMembership};

/// What one membership entry changes.
#[derive(Debug)]
pub enum MembershipStep {
    /// Results in a joint configuration if it changes the voters.
    Change(ChangeMembers<u64, MemberAttributes>),
    /// Keeps only the new voters of a joint configuration.
    LeaveJoint,
}

#[derive(Debug, thiserror::Error)]
#[error("joint configuration not completed")]
pub struct StillJoint;

impl fmt::Display for MembershipStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub fn is_joint(membership: &OpenraftMembership) -> bool {
    membership.get_joint_config().len() > 1
}

impl RaftMembershipEdit<OpenraftMembership> for MembershipStep {
    type Error = StillJoint;

    fn apply(
        self,
        current: &OpenraftMembership,
        retain: bool,
    ) -> Result<OpenraftMembership, MembershipError<u64, StillJoint>> {
        let voters = current.get_joint_config();
        let change = match self {
            Self::Change(_) if is_joint(current) => return Err(MembershipError::UserDefined(StillJoint)),
            Self::Change(change) => change,
            Self::LeaveJoint => ChangeMembers::ReplaceAllVoters(voters.last().cloned().unwrap_or_default()),
        };
        let goal = change.apply(current, retain).map_err(|error| error.map_user_defined(|never| match never {}))?;
        Ok(if is_joint(current) || goal.get_joint_config() == voters { goal } else { current.joint_with(&goal) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Voters 1 and 2, and the learner 3.
    fn two_voters() -> OpenraftMembership {
        OpenraftMembership::new_with_defaults(vec![[1, 2].into()], [3])
    }

    fn remove_learner() -> MembershipStep {
        MembershipStep::Change(ChangeMembers::RemoveNodes([3].into()))
    }

    #[test]
    fn voters_change_in_two_steps_with_no_other_change_between() {
        for voters in [BTreeSet::from([1, 2, 3]), [1].into(), [1, 3].into()] {
            let change = MembershipStep::Change(ChangeMembers::ReplaceAllVoters(voters.clone()));
            let joint = change.apply(&two_voters(), false).unwrap();
            assert_eq!(*joint.get_joint_config(), [[1, 2].into(), voters.clone()]);
            assert!(remove_learner().apply(&joint, false).is_err());
            let left = MembershipStep::LeaveJoint.apply(&joint, false).unwrap();
            assert_eq!(left, OpenraftMembership::new_with_defaults(vec![voters], [3]));
        }
    }

    #[test]
    fn learners_change_in_one_step() {
        let changed = remove_learner().apply(&two_voters(), false).unwrap();
        assert_eq!(changed, OpenraftMembership::new_with_defaults(vec![[1, 2].into()], []));
    }
}
