//! Replaces a member that has lost its vote or log by a new one at the same address (`node/self_replacement.rs`).
//!
//! ```text
//!   voters a b old  -->  a b old, and new without a vote  -->  new has caught up  -->  one joint change: a b new
//! ```
//!
//! Other changes keep peer URLs unique. So the shared URL shows each later leader which voter a member replaces. A
//! successor at other URLs (`joining.rs`) names that voter as its `predecessor`.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::types::MemberId;
use openraft::ChangeMembers;

use super::{MemberChangeError, MemberEntry, MemberList};
use crate::raft::types::MemberAttributes;

/// The first step. `None` if an earlier request has done it.
pub(super) fn add_successor(
    members: &MemberList,
    old: MemberId,
    new: MemberId,
    peer_urls: Vec<String>,
) -> Result<Option<ChangeMembers<u64, MemberAttributes>>, MemberChangeError> {
    let at_address = || members.members.iter().filter(|other| other.id != old && other.has_any_url(&peer_urls));
    if at_address().any(|other| !other.is_voter && other.member.client_urls.is_empty()) {
        return Ok(None);
    }
    let old = members.get(old).ok_or(MemberChangeError::NotFound)?;
    // The old member may be a successor itself.
    if at_address().any(|other| !old.replaces(other)) {
        return Err(MemberChangeError::PeerUrlExists);
    }
    let successor = MemberAttributes {
        peer_urls: peer_urls.clone(),
        is_pending_voter: !old.is_learner(),
        is_awaited: old.member.is_awaited,
        predecessor: old.member.predecessor,
        ..MemberAttributes::default()
    };
    let added = ChangeMembers::AddNodes(BTreeMap::from([(new.0, successor)]));
    let of_old = match old.is_voter {
        true => {
            ChangeMembers::SetNodes(BTreeMap::from([(old.id.0, MemberAttributes { peer_urls, ..old.member.clone() })]))
        }
        false => ChangeMembers::RemoveNodes(BTreeSet::from([old.id.0])),
    };
    Ok(Some(ChangeMembers::Batch(vec![of_old, added])))
}

/// The voters that leave when these members get their vote.
pub(super) fn replaced_voters(members: &MemberList, successors: &[&MemberEntry]) -> BTreeSet<u64> {
    let is_replaced = |voter: &&MemberEntry| successors.iter().any(|new| new.replaces(voter));
    members.voters().filter(is_replaced).map(|voter| voter.id.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64, url: &str, role: &str) -> MemberEntry {
        let client_urls = if role.ends_with("new") { Vec::new() } else { vec!["client".to_owned()] };
        let is_pending_voter = role.starts_with("pending");
        let member = MemberAttributes {
            peer_urls: vec![url.to_owned()],
            client_urls,
            is_pending_voter,
            ..MemberAttributes::default()
        };
        MemberEntry { id: MemberId(id), member, is_voter: role == "voter" }
    }

    /// Member 9 is to replace `old` at the URL `a`.
    fn replace(
        members: &[MemberEntry],
        old: u64,
    ) -> Result<Option<ChangeMembers<u64, MemberAttributes>>, MemberChangeError> {
        let members = MemberList { members: members.to_vec(), joint_voters: None };
        add_successor(&members, MemberId(old), MemberId(9), vec!["a".to_owned()])
    }

    fn with_successor(
        of_old: ChangeMembers<u64, MemberAttributes>,
        role: &str,
    ) -> Option<ChangeMembers<u64, MemberAttributes>> {
        let added = ChangeMembers::AddNodes(BTreeMap::from([(9, entry(9, "a", role).member)]));
        Some(ChangeMembers::Batch(vec![of_old, added]))
    }

    #[test]
    fn voter_stays_until_its_successor_is_promoted() {
        let (old, other, successor) = (entry(1, "a", "voter"), entry(2, "b", "voter"), entry(9, "a", "pending, new"));
        let kept = ChangeMembers::SetNodes(BTreeMap::from([(1, old.member.clone())]));
        assert_eq!(replace(&[old.clone(), other.clone()], 1), Ok(with_successor(kept, "pending, new")));
        let members = MemberList { members: vec![old, other, successor.clone()], joint_voters: None };
        assert_eq!(replace(&members.members, 1), Ok(None), "a repeated request");
        assert_eq!(replaced_voters(&members, &[&successor]), BTreeSet::from([1]));
        assert!(replaced_voters(&members, &[&entry(4, "d", "pending")]).is_empty());
    }

    #[test]
    fn member_without_a_vote_is_replaced_at_once_and_keeps_its_role() {
        let removed = || ChangeMembers::RemoveNodes(BTreeSet::from([4]));
        assert_eq!(replace(&[entry(4, "a", "learner")], 4), Ok(with_successor(removed(), "learner, new")));
        let twice = [entry(1, "a", "voter"), entry(4, "a", "pending")];
        assert_eq!(replace(&twice, 4), Ok(with_successor(removed(), "pending, new")));
    }

    #[test]
    fn removed_member_and_address_of_another_are_rejected() {
        assert_eq!(replace(&[entry(2, "b", "voter")], 1), Err(MemberChangeError::NotFound));
        let taken = [entry(1, "c", "voter"), entry(2, "a", "voter")];
        assert_eq!(replace(&taken, 1), Err(MemberChangeError::PeerUrlExists));
    }
}
