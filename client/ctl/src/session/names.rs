//! Finds the member that an argument names: by its name, or by its ID in hexadecimal, as in etcdctl.
//!
//! While a member replaces itself, the old voter and its successor have the same name.

use std::collections::BTreeSet;

use holdfast_client::proto::etcdserverpb::Member;
use holdfast_client::proto::v1::{TopologyMember, TopologyResponse};

use crate::failure::Failure;
use crate::output::name_or_id;
use crate::session::Session;
use crate::session::endpoints::known_members;

/// Which of several members with one name a command means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prefer {
    Voter,
    Learner,
    /// The operator must choose by ID.
    Neither,
}

impl Session {
    /// The ID of the member that `typed` names. Needs no quorum, and also works with etcd.
    pub(crate) async fn member_id(&self, typed: &str, prefer: Prefer) -> Result<u64, Failure> {
        choose(typed, &known_members(self).await?.members, prefer)
    }
}

/// All members that `typed` names; at least one.
pub(crate) fn members_named<'a>(
    typed: &str,
    topology: &'a TopologyResponse,
) -> Result<Vec<&'a TopologyMember>, Failure> {
    find(typed, &topology.members, |member| (member.id, &member.name))
}

fn find<'a, M>(typed: &str, members: &'a [M], id_and_name: fn(&M) -> (u64, &str)) -> Result<Vec<&'a M>, Failure> {
    let typed_id = u64::from_str_radix(typed, 16).ok();
    // An ID comes first, because any text can be a name.
    if let Some(member) = members.iter().find(|member| Some(id_and_name(member).0) == typed_id) {
        return Ok(vec![member]);
    }
    let is_named = |member: &&M| id_and_name(member).1 == typed && !typed.is_empty();
    let found: Vec<_> = members.iter().filter(is_named).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    // JSON has IDs in decimal.
    if let Some(member) = members.iter().find(|member| typed.parse() == Ok(id_and_name(member).0)) {
        return Ok(vec![member]);
    }
    let names: BTreeSet<_> = members.iter().map(id_and_name).map(|(id, name)| name_or_id(name, id)).collect();
    let message = format!("member not found: {typed:?}; `member list` has {}", Vec::from_iter(names).join(", "));
    // The exit codes of etcdctl for an unknown ID and for a malformed one.
    Err(if typed_id.is_some() { Failure::error(message) } else { Failure::args(message) })
}

fn choose(typed: &str, members: &[Member], prefer: Prefer) -> Result<u64, Failure> {
    let found = find(typed, members, |member| (member.id, &member.name))?;
    let kind_of = |member: &Member| if member.is_learner { Prefer::Learner } else { Prefer::Voter };
    let preferred: Vec<_> = found.iter().copied().filter(|member| kind_of(member) == prefer).collect();
    if let ([only], _) | (_, [only]) = (found.as_slice(), preferred.as_slice()) {
        return Ok(only.id);
    }
    let describe = |it: &&Member| format!("{:x} ({})", it.id, if it.is_learner { "no vote" } else { "voter" });
    Err(Failure::args(format!(
        "member name ambiguous: {typed} is {}; if it is replacing itself, `wait --ready {typed}` waits for the end; \
         otherwise use an ID",
        found.iter().map(describe).collect::<Vec<_>>().join(" and ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_names_one_member_or_lists_the_choices() {
        let members =
            [(0xa1, "n1", false), (0xa2, "n2", false), (0xb2, "n2", true), (0xa3, "db3", false), (0xa4, "", true)]
                .map(|(id, name, is_learner)| Member { id, name: name.into(), is_learner, ..Member::default() });
        for (typed, prefer, expected) in [
            ("n1", Prefer::Learner, Ok(0xa1)),
            ("a1", Prefer::Neither, Ok(0xa1)),
            ("db3", Prefer::Neither, Ok(0xa3)),
            ("n2", Prefer::Voter, Ok(0xa2)),
            ("n2", Prefer::Learner, Ok(0xb2)),
            ("b2", Prefer::Voter, Ok(0xb2)),
            ("n2", Prefer::Neither, Err("n2 is a2 (voter) and b2 (no vote)")),
            ("n9", Prefer::Neither, Err("has a4, db3, n1, n2")),
            ("", Prefer::Learner, Err("member not found")),
        ] {
            match (choose(typed, &members, prefer), expected) {
                (Ok(id), Ok(expected)) => assert_eq!(id, expected, "{typed}"),
                (Err(failure), Err(words)) => assert!(format!("{failure:?}").contains(words), "{failure:?}"),
                (found, _) => panic!("{typed}, {prefer:?}: {found:?}"),
            }
        }
    }
}
