//! Decides what becomes of an empty member with `--join`, and keeps decommissioned members out.
//!
//! | the cluster has | the joiner |
//! |---|---|
//! | a voter of its name | is added without a vote, and replaces that one once it has caught up (`replacement.rs`) |
//! | a member of its name without a vote, or one that `member add` has announced at its URL | takes its place at once |
//! | a member of another name at its URL | is rejected |
//! | none of these, but its name among the decommissioned ones | is rejected |
//! | none of these | is added |
//!
//! A joiner always has a new id. So no member ever has the id of one whose votes and entries it lacks.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::mutant_active;
use holdfast_base::types::{MemberId, MemberRole};
use openraft::ChangeMembers;

use super::{MemberChangeError, MemberEntry, MemberList};
use crate::raft::types::MemberAttributes;

/// Older names are forgotten, because each member's attributes have the list.
const DECOMMISSIONED_MAX: usize = 32;

type Change = ChangeMembers<u64, MemberAttributes>;

/// An empty member that wants to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    pub id: MemberId,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub role: MemberRole,
    /// It still has the data of a removed member, so it joins only if it was added again.
    pub was_removed: bool,
}

impl Joiner {
    /// The members whose place it takes.
    pub fn predecessors<'m>(&self, members: &'m MemberList) -> Vec<&'m MemberEntry> {
        let is_announced = |entry: &MemberEntry| entry.member.name.is_empty() && entry.has_any_url(&self.peer_urls);
        let others = members.members.iter().filter(|entry| entry.id != self.id);
        others.filter(|entry| entry.member.name == self.name || is_announced(entry)).collect()
    }

    fn attributes(&self, is_pending_voter: bool) -> MemberAttributes {
        let (name, peer_urls) = (self.name.clone(), self.peer_urls.clone());
        MemberAttributes { name, peer_urls, is_pending_voter, ..MemberAttributes::default() }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum JoinStep {
    /// By an earlier request.
    Done,
    /// With the checks of `member add`. It is to vote if `is_pending_voter` is set.
    Add(MemberAttributes),
    Replace(Change),
}

pub(super) fn join(members: &MemberList, joiner: &Joiner) -> Result<JoinStep, MemberChangeError> {
    if members.get(joiner.id).is_some() {
        return Ok(JoinStep::Done);
    }
    let predecessors = joiner.predecessors(members);
    if members.members.iter().any(|other| other.has_any_url(&joiner.peer_urls) && !predecessors.contains(&other)) {
        return Err(MemberChangeError::PeerUrlExists);
    }
    let (voters, others): (Vec<&MemberEntry>, Vec<&MemberEntry>) = predecessors.iter().partition(|old| old.is_voter);
    let is_to_vote = matches!(joiner.role, MemberRole::Data | MemberRole::Witness);
    let Some(first) = predecessors.first() else {
        let is_decommissioned =
            members.decommissioned().contains(&joiner.name) && !mutant_active!(DecommissionedNameJoins);
        return match (is_decommissioned, joiner.was_removed) {
            (true, _) => Err(MemberChangeError::Decommissioned),
            (false, true) => Err(MemberChangeError::NotFound),
            (false, false) => Ok(JoinStep::Add(joiner.attributes(is_to_vote))),
        };
    };
    // etcd's flags allow members of one name. The joiner cannot know which of them it was.
    if voters.len() > 1 {
        return Err(MemberChangeError::AmbiguousName);
    }
    if !voters.is_empty() && joiner.role == MemberRole::ReadReplica {
        return Err(MemberChangeError::NotLearner);
    }
    let successor = MemberAttributes {
        // The voter keeps its URLs, so that it can return if the joiner never catches up.
        predecessor: voters.iter().find(|old| !old.has_any_url(&joiner.peer_urls)).map_or(0, |old| old.id.0),
        is_awaited: first.member.is_awaited,
        // Until it publishes its own. A new cluster sets its level before all members have started.
        feature_level: first.member.feature_level,
        ..joiner.attributes(!voters.is_empty() || (is_to_vote && others.iter().any(|old| !old.is_learner())))
    };
    Ok(JoinStep::Replace(ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(others.iter().map(|old| old.id.0).collect()),
        ChangeMembers::AddNodes(BTreeMap::from([(joiner.id.0, successor)])),
    ])))
}

/// A member that is to leave for good.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Departure {
    /// Its id, if it votes.
    pub voter: Option<MemberId>,
    pub change: Change,
}

/// Removes the member of this name or id, with its successor, and records the name. `None` if that was done before.
pub(super) fn decommission(members: &MemberList, name_or_id: &str) -> Result<Option<Departure>, MemberChangeError> {
    // An id comes first, because any text can be a name.
    let by_id = u64::from_str_radix(name_or_id, 16).ok().and_then(|id| members.get(MemberId(id)));
    let by_name = || members.members.iter().find(|entry| !name_or_id.is_empty() && entry.member.name == name_or_id);
    let mut names = members.decommissioned().to_vec();
    let Some(found) = by_id.or_else(by_name) else {
        return if names.iter().any(|name| name == name_or_id) { Ok(None) } else { Err(MemberChangeError::NotFound) };
    };
    let name = &found.member.name;
    if by_id.is_none() && members.voters().filter(|voter| voter.member.name == *name).count() > 1 {
        return Err(MemberChangeError::AmbiguousName);
    }
    if !name.is_empty() && !names.contains(name) {
        names.push(name.clone());
        names.drain(..names.len().saturating_sub(DECOMMISSIONED_MAX));
    }
    let (leaving, staying): (Vec<_>, Vec<_>) =
        members.members.iter().partition(|it| *it == found || it.replaces(found) || found.replaces(it));
    let ids = |is_voter| -> BTreeSet<u64> {
        leaving.iter().filter(|entry| entry.is_voter == is_voter).map(|entry| entry.id.0).collect()
    };
    let with_names =
        |entry: &&MemberEntry| (entry.id.0, MemberAttributes { decommissioned: names.clone(), ..entry.member.clone() });
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::SetNodes(staying.iter().map(with_names).collect()),
        ChangeMembers::RemoveNodes(ids(false)),
        ChangeMembers::RemoveVoters(ids(true)),
    ]);
    Ok(Some(Departure { voter: ids(true).first().copied().map(MemberId), change }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member is `name@url`, followed by `*` if it votes, or `+` if it waits for its vote. Ids count from 1.
    fn list(members: &[&str]) -> MemberList {
        let entry = |(id, text): (u64, &&str)| {
            let (name, url) = text.trim_end_matches(['*', '+']).split_once('@').unwrap();
            let member = joiner(name, url).attributes(text.ends_with('+'));
            MemberEntry { id: MemberId(id), member, is_voter: text.ends_with('*') }
        };
        MemberList { members: (1..).zip(members).map(entry).collect(), joint_voters: None }
    }

    fn joiner(name: &str, url: &str) -> Joiner {
        let (name, peer_urls) = (name.to_owned(), vec![url.to_owned()]);
        Joiner { id: MemberId(9), name, peer_urls, role: MemberRole::Data, was_removed: false }
    }

    /// The list after the change, as `id:name@url`.
    fn changed(members: &mut MemberList, change: Change) -> Vec<String> {
        let ChangeMembers::Batch(changes) = change else { panic!("not one change") };
        for change in changes {
            match change {
                ChangeMembers::RemoveNodes(ids) | ChangeMembers::RemoveVoters(ids) => {
                    members.members.retain(|entry| !ids.contains(&entry.id.0));
                }
                ChangeMembers::SetNodes(nodes) | ChangeMembers::AddNodes(nodes) => {
                    for (id, member) in nodes {
                        match members.members.iter_mut().find(|entry| entry.id.0 == id) {
                            Some(entry) => entry.member = member,
                            None => members.members.push(MemberEntry { id: MemberId(id), member, is_voter: false }),
                        }
                    }
                }
                other => panic!("{other:?}"),
            }
        }
        let mark = |it: &MemberEntry| {
            [("*", it.is_voter), ("+", it.is_pending_voter()), ("", true)].into_iter().find(|it| it.1).unwrap().0
        };
        let text = |it: &MemberEntry| format!("{}:{}@{}{}", it.id.0, it.member.name, it.member.peer_urls[0], mark(it));
        members.members.iter().map(text).collect()
    }

    #[test]
    fn joiner_takes_the_place_of_its_name_under_a_new_id() {
        let cases: [(&[&str], &[&str]); 6] = [
            (&["n@a*"], &["1:n@a*", "9:n@a+"]),
            (&["n@moved*"], &["1:n@moved*", "9:n@a+"]),
            (&["n@a*", "n@a+"], &["1:n@a*", "9:n@a+"]),
            (&["n@moved*", "@a+"], &["1:n@moved*", "9:n@a+"]),
            (&["n@a"], &["9:n@a"]),
            (&["@a+"], &["9:n@a+"]),
        ];
        for (before, after) in cases {
            let mut members = list(before);
            let Ok(JoinStep::Replace(change)) = join(&members, &joiner("n", "a")) else { panic!("{before:?}") };
            assert_eq!(changed(&mut members, change), after);
            assert!(members.voters().all(|voter| members.get(MemberId(9)).unwrap().replaces(voter)), "{before:?}");
            assert_eq!(join(&members, &joiner("n", "a")), Ok(JoinStep::Done));
        }
    }

    #[test]
    fn new_name_is_added_unless_its_place_is_unclear() {
        let (members, new) = (list(&["m@b*"]), joiner("n", "a"));
        assert_eq!(join(&members, &new), Ok(JoinStep::Add(new.attributes(true))));
        let replica = Joiner { role: MemberRole::ReadReplica, ..new.clone() };
        assert_eq!(join(&members, &replica), Ok(JoinStep::Add(new.attributes(false))));
        assert_eq!(join(&members, &Joiner { was_removed: true, ..new.clone() }), Err(MemberChangeError::NotFound));
        let mut announced = list(&["@a+"]);
        let Ok(JoinStep::Replace(change)) = join(&announced, &replica) else { panic!("not replaced") };
        assert_eq!(changed(&mut announced, change), ["9:n@a"], "a read replica never votes");
        assert_eq!(join(&list(&["n@a*"]), &replica), Err(MemberChangeError::NotLearner));
        assert_eq!(join(&members, &joiner("n", "b")), Err(MemberChangeError::PeerUrlExists));
        assert_eq!(join(&list(&["n@b*", "n@c*"]), &new), Err(MemberChangeError::AmbiguousName));
    }

    #[test]
    fn decommissioned_name_joins_only_after_it_is_announced() {
        for name_or_id in ["n", "2", "3"] {
            let mut members = list(&["m@b*", "n@a*", "n@a+"]);
            let Departure { voter, change } = decommission(&members, name_or_id).unwrap().unwrap();
            assert_eq!((voter, changed(&mut members, change)), (Some(MemberId(2)), vec!["1:m@b*".to_owned()]));
            assert_eq!(decommission(&members, "n"), Ok(None));
            assert_eq!(decommission(&members, "other"), Err(MemberChangeError::NotFound));
            assert_eq!(join(&members, &joiner("n", "a")), Err(MemberChangeError::Decommissioned));
            members.members.extend(list(&["m@b*", "@a+"]).members.pop());
            assert!(matches!(join(&members, &joiner("n", "a")), Ok(JoinStep::Replace(_))));
        }
    }

    #[test]
    fn only_the_newest_names_are_kept() {
        let mut members = list(&["m@b*", "n@a*"]);
        members.members[0].member.decommissioned = (0..DECOMMISSIONED_MAX).map(|number| number.to_string()).collect();
        let change = decommission(&members, "n").unwrap().unwrap().change;
        changed(&mut members, change);
        let names = members.decommissioned();
        assert_eq!((names.len(), &names[0][..], &names[names.len() - 1][..]), (DECOMMISSIONED_MAX, "1", "n"));
    }
}
