//! The list of members, with their votes and zones.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::mutant_active;
use holdfast_base::types::{LogId, MemberId, MemberRole};
use holdfast_proto::peer;
use holdfast_store::wal::Wal;

use super::joint_consensus::is_joint;
use crate::raft::convert::{self, member_from_wire};
use crate::raft::types::{MemberAttributes, OpenraftMembership};

/// One member, as of the newest membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberEntry {
    pub id: MemberId,
    pub member: MemberAttributes,
    /// Whether it counts in a quorum now.
    pub is_voter: bool,
}

impl MemberEntry {
    /// Added as a learner, not as a voter that still waits for its vote.
    pub fn is_learner(&self) -> bool {
        !self.is_voter && !self.is_pending_voter()
    }

    /// Added as a voter, but not caught up yet.
    pub fn is_pending_voter(&self) -> bool {
        !self.is_voter && self.member.is_pending_voter
    }

    /// A learner that rejects most requests of clients: any but a read replica or a standby.
    pub fn is_plain_learner(&self) -> bool {
        !self.is_voter && stays_plain_learner(&self.member)
    }

    /// Whether it has run, and published its attributes.
    pub fn has_published(&self) -> bool {
        !self.member.client_urls.is_empty()
    }

    pub fn is_witness(&self) -> bool {
        self.member.role == MemberRole::Witness
    }

    /// Whether this member takes the other one's place once it has caught up (`replacement.rs`).
    pub fn replaces(&self, other: &Self) -> bool {
        let is_paired = self.member.predecessor == other.id.0 || other.has_any_url(&self.member.peer_urls);
        self.is_pending_voter() && other.is_voter && is_paired
    }

    pub(crate) fn has_any_url(&self, peer_urls: &[String]) -> bool {
        self.member.peer_urls.iter().any(|url| peer_urls.contains(url))
    }
}

/// All members as of one membership entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    pub members: Vec<MemberEntry>,
    /// The old and the new voters of a joint configuration, which needs a quorum of each.
    pub joint_voters: Option<Vec<BTreeSet<MemberId>>>,
}

/// A zone whose loss leaves no quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CriticalZone {
    pub name: String,
    /// It has this many of `all_voters`.
    pub voters: usize,
    pub all_voters: usize,
}

impl MemberList {
    pub(super) fn of(membership: &OpenraftMembership) -> Self {
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, member)| MemberEntry {
            id: MemberId(*id),
            member: member.clone(),
            is_voter: voters.contains(id),
        });
        Self { members: members.collect(), joint_voters: is_joint(membership).then(|| voter_sets(membership)) }
    }

    /// From the last applied membership entry.
    pub fn from_wire(wire: peer::Membership) -> Self {
        let votes = |id: u64| wire.configs.iter().any(|set| set.member_ids.contains(&id));
        let view = |info: &peer::MemberInfo| MemberEntry {
            id: MemberId(info.id),
            member: member_from_wire(info.clone()),
            is_voter: votes(info.id),
        };
        let sets = wire.configs.iter().map(|set| set.member_ids.iter().copied().map(MemberId).collect());
        let joint_voters = (sets.len() > 1).then(|| sets.collect());
        Self { members: wire.members.iter().map(view).collect(), joint_voters }
    }

    /// The members that Raft uses after a start: those of the newest entry, even if it is not applied yet.
    pub fn at_start(log: &Wal, applied: Option<(LogId, peer::Membership)>) -> Self {
        let applied_index = applied.as_ref().map(|(at, _)| at.index);
        match convert::newest_membership(log, u64::MAX).filter(|(at, _)| Some(at.index) > applied_index) {
            Some((_, membership)) => Self::of(&membership),
            None => applied.map(|(_, membership)| Self::from_wire(membership)).unwrap_or_default(),
        }
    }

    pub fn get(&self, id: MemberId) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether the member has published its attributes in this list.
    pub fn has_published(&self, id: MemberId) -> bool {
        self.get(id).is_some_and(MemberEntry::has_published)
    }

    /// Whether `init` has created this cluster, and less than a majority of its initial members vote yet. It serves no
    /// client then, because a write would have too few copies.
    pub fn is_forming(&self) -> bool {
        self.members.iter().any(|entry| entry.member.is_awaited) && !mutant_active!(FirstMemberServesAlone)
    }

    /// The names that may not join by themselves, oldest first.
    pub fn decommissioned(&self) -> &[String] {
        let lists = self.members.iter().map(|entry| entry.member.decommissioned.as_slice());
        lists.max_by_key(|names| names.len()).unwrap_or_default()
    }

    pub fn voters(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// All members but the witnesses.
    pub fn with_data(mut self) -> Self {
        self.members.retain(|member| !member.is_witness());
        self
    }

    pub fn learners(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.iter().filter(|member| member.is_learner())
    }

    /// Voters as reported to clients, including those still waiting for their vote.
    pub(super) fn target_voters(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.iter().filter(|member| !member.is_learner())
    }

    /// Whether a member other than `id` listens on one of the URLs.
    pub(super) fn has_peer_url_of_other(&self, id: MemberId, peer_urls: &[String]) -> bool {
        self.members.iter().any(|other| other.id != id && other.has_any_url(peer_urls))
    }

    /// The history of this cluster's data; 0 until its first member has started.
    pub fn history_id(&self) -> u64 {
        self.members.iter().map(|view| view.member.history_id).max().unwrap_or(0)
    }

    /// Each member's peer URLs.
    pub fn addresses(&self) -> BTreeMap<u64, Vec<String>> {
        self.members.iter().map(|view| (view.id.0, view.member.peer_urls.clone())).collect()
    }

    pub fn names(&self) -> BTreeMap<u64, String> {
        self.members.iter().map(|view| (view.id.0, view.member.name.clone())).collect()
    }

    /// Sorted by name. Members without a zone count as a zone each, named by id.
    pub fn quorum_critical_zones(&self) -> Vec<CriticalZone> {
        let sets = self.joint_voters.clone().unwrap_or_else(|| vec![self.voters().map(|voter| voter.id).collect()]);
        let critical = |name: String| {
            sets.iter().find_map(|set| {
                let voters = self.voters().filter(|voter| set.contains(&voter.id) && zone_of(voter) == name).count();
                (2 * voters >= set.len()).then(|| CriticalZone { name: name.clone(), voters, all_voters: set.len() })
            })
        };
        self.voters().map(zone_of).collect::<BTreeSet<_>>().into_iter().filter_map(critical).collect()
    }
}

pub(crate) fn voter_sets(membership: &OpenraftMembership) -> Vec<BTreeSet<MemberId>> {
    membership.get_joint_config().iter().map(|set| set.iter().copied().map(MemberId).collect()).collect()
}

/// The member's zone, or a unique name if it has none.
fn zone_of(member: &MemberEntry) -> String {
    if member.member.zone.is_empty() { format!("(none:{})", member.id) } else { member.member.zone.clone() }
}

/// For a member without a vote.
pub(super) fn stays_plain_learner(member: &MemberAttributes) -> bool {
    !member.is_pending_voter && !matches!(member.role, MemberRole::ReadReplica | MemberRole::Standby)
}
