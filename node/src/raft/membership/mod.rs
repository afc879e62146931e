//! Cluster membership: the members, their addresses, and changes to them.
//!
//! Voters change by joint consensus. Like etcd's strict reconfiguration check, this module rejects changes that would
//! not leave a quorum of started members.
//!
//! A new voter is added without a vote, though reported to clients as a voter. The leader promotes it once it has
//! started and caught up (`reconciler.rs`). So adding returns at once, and no quorum depends on an empty disk.
//!
//! A member that has lost data must not vote as if it had it. `bootstrap_record.rs`, `acknowledged.rs` and
//! `second_bootstrap.rs` detect that, and `replacement.rs` gives its place to a new member. `joining.rs` has the
//! rules for members that add themselves.

pub(super) mod acknowledged;
pub(super) mod bootstrap_record;
pub(super) mod joining;
pub(super) mod joint_consensus;
mod list;
pub(super) mod reconciler;
mod replacement;
mod second_bootstrap;
pub(super) mod standbys;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::{MemberId, has_tls};
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;

use self::list::voter_sets;
pub use self::list::{CriticalZone, MemberEntry, MemberList};
use super::Replica;
use super::types::{MemberAttributes, TypeConfig};
use joining::{JoinStep, Joiner};
use joint_consensus::{MembershipStep, is_joint};

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    AddVoter(MemberId, MemberAttributes),
    AddLearner(MemberId, MemberAttributes),
    Promote(MemberId),
    Remove(MemberId),
    /// Adds a successor of a member that has lost its data (`replacement.rs`).
    Replace {
        old: MemberId,
        new: MemberId,
        peer_urls: Vec<String>,
    },
    /// Adds an empty member, or lets it take the place of its former self (`joining.rs`).
    Join(Joiner),
    /// Removes the member of this name or id for good.
    Decommission(String),
    /// New peer URLs, set by an operator.
    UpdatePeerUrls(MemberId, Vec<String>),
    /// Name, zone, client URLs and feature level, published by the member at startup.
    Publish(MemberId, MemberAttributes),
}

impl MemberChange {
    /// Whether it gives a member a URL without TLS, in a cluster that has none. While a cluster moves to TLS, it has
    /// some.
    fn adds_first_plain_url(&self, members: &MemberList) -> bool {
        let urls = match self {
            Self::AddVoter(_, member) | Self::AddLearner(_, member) => &member.peer_urls,
            Self::Replace { peer_urls, .. } | Self::UpdatePeerUrls(_, peer_urls) => peer_urls,
            Self::Join(joiner) => &joiner.peer_urls,
            Self::Promote(_) | Self::Remove(_) | Self::Decommission(_) | Self::Publish(..) => return false,
        };
        let has_plain = |urls: &[String]| !urls.iter().all(|url| has_tls(url));
        has_plain(urls) && !members.members.iter().any(|entry| has_plain(&entry.member.peer_urls))
    }
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AddVoter(id, member) => write!(f, "add voter {id} at {}", member.peer_urls.join(",")),
            Self::AddLearner(id, member) => write!(f, "add learner {id} at {}", member.peer_urls.join(",")),
            Self::Promote(id) => write!(f, "promote {id}"),
            Self::Remove(id) => write!(f, "remove {id}"),
            Self::Replace { old, new, .. } => write!(f, "replace {old} by {new}"),
            Self::Join(joiner) => write!(f, "join {} as {} at {}", joiner.name, joiner.id, joiner.peer_urls.join(",")),
            Self::Decommission(name) => write!(f, "decommission {name}"),
            Self::UpdatePeerUrls(id, urls) => write!(f, "update {id} to {}", urls.join(",")),
            Self::Publish(id, _) => write!(f, "publish {id}"),
        }
    }
}

/// Why a change was rejected. Except with [`MemberChangeError::Unknown`], nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberChangeError {
    #[error("not leader")]
    NotLeader { leader: Option<MemberId> },
    #[error("member not found")]
    NotFound,
    #[error("member ID already exists")]
    IdExists,
    #[error("peer URLs already exist")]
    PeerUrlExists,
    #[error("peer URL without TLS: all members use https; use an https URL, with a member's certificate")]
    PlainPeerUrl,
    #[error("member was decommissioned")]
    Decommissioned,
    #[error("several voters have this name")]
    AmbiguousName,
    #[error("member is not a learner")]
    NotLearner,
    #[error("learner not in sync")]
    LearnerNotReady,
    #[error("too many learners")]
    TooManyLearners,
    #[error("not enough started members")]
    TooFewStarted,
    #[error("not enough reachable members")]
    UnhealthyCluster,
    #[error("last voter with data")]
    LastDataVoter,
    #[error("membership change in progress")]
    InProgress,
    #[error("member ran before with another data directory")]
    StaleIncarnation,
    #[error("member does not support the cluster's feature level")]
    FeatureLevelUnsupported,
    #[error("leadership lost during membership change")]
    Unknown,
    #[error("{0}")]
    Stopped(String),
}

/// The share of the leader's log that a learner needs before it may vote.
const READY_LAG_PERCENT: u64 = 90;

impl Replica {
    /// The members in the newest membership entry of this log, which Raft uses even before it is committed. The next
    /// leader may still revert it.
    pub fn members(&self) -> MemberList {
        MemberList::of(self.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    /// The voter sets: one, or two in a joint configuration. A quorum is a majority of each.
    pub fn voter_sets(&self) -> Vec<BTreeSet<MemberId>> {
        voter_sets(self.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    pub fn has_member(&self, id: MemberId) -> bool {
        let metrics = self.raft.server_metrics();
        metrics.borrow_watched().membership_config.membership().get_node(&id.0).is_some()
    }

    /// [`MemberEntry::is_plain_learner`] of this member. Each call needs it, so it copies no list.
    pub fn is_plain_learner(&self) -> bool {
        let (metrics, id) = (self.raft.server_metrics(), self.peers.member_id().0);
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let is_voter = membership.get_joint_config().iter().any(|voters| voters.contains(&id));
        !is_voter && membership.get_node(&id).is_some_and(list::stays_plain_learner)
    }

    /// [`Replica::members`] once they are final, because the entry is applied. If that takes long, another change is
    /// still in progress.
    pub(super) async fn members_to_change(&self) -> Result<MemberList, MemberChangeError> {
        let newest = || {
            let metrics = self.raft.server_metrics();
            Arc::clone(&metrics.borrow_watched().membership_config)
        };
        let index = newest().log_id().as_ref().map_or(0, |id| id.index);
        match rt::timeout(self.leader_timeout, self.wait_applied(index)).await {
            Ok(Ok(())) => {}
            Ok(Err(stopped)) => return Err(MemberChangeError::Stopped(stopped.to_string())),
            Err(_elapsed) => return Err(MemberChangeError::InProgress),
        }
        let newest_membership = newest();
        match newest_membership.log_id().as_ref().map_or(0, |id| id.index) == index {
            true => Ok(MemberList::of(newest_membership.membership())),
            false => Err(MemberChangeError::InProgress),
        }
    }

    /// The last log index replicated to each member. Only known to the leader.
    pub fn replication(&self) -> BTreeMap<MemberId, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = metrics.replication.iter().flatten();
        progress.map(|(id, matched)| (MemberId(*id), matched.as_ref().map_or(0, |matched| matched.index))).collect()
    }

    /// Makes a change and waits until it is applied. Leader only. Checks use committed members.
    pub async fn change_members(&self, change: MemberChange, learners_max: usize) -> Result<(), MemberChangeError> {
        if !self.is_leader() {
            // Only the leader has the data for the checks.
            return Err(MemberChangeError::NotLeader { leader: self.leader() });
        }
        // One at a time, so that two members that publish first do not get different history ids, and two joiners
        // do not get one name.
        let _publishing = match &change {
            MemberChange::Publish(..) | MemberChange::Join(_) => {
                Some(self.publishing.begin_exclusive().ok_or(MemberChangeError::InProgress)?)
            }
            _ => None,
        };
        let members = self.members_to_change().await?;
        let _changing = self.active_changes.begin();
        match self.checked_change(&members, change, learners_max)? {
            Some(change) => self.propose(change).await,
            None => Ok(()),
        }
    }

    /// `None` if nothing is left to do.
    fn checked_change(
        &self,
        members: &MemberList,
        change: MemberChange,
        learners_max: usize,
    ) -> Result<Option<ChangeMembers<u64, MemberAttributes>>, MemberChangeError> {
        // Without a certificate, an operator can still undo the first update to https.
        if self.peers.dialer().has_tls() && change.adds_first_plain_url(members) {
            return Err(MemberChangeError::PlainPeerUrl);
        }
        let add = |id: MemberId, member: MemberAttributes| {
            check_not_known(members, id, &member)?;
            if member.is_pending_voter {
                self.check_started_quorum(members)?;
            } else if members.learners().count() >= learners_max {
                return Err(MemberChangeError::TooManyLearners);
            }
            Ok(ChangeMembers::AddNodes(BTreeMap::from([(id.0, member)])))
        };
        Ok(match change {
            MemberChange::AddVoter(id, member) => Some(add(id, MemberAttributes { is_pending_voter: true, ..member })?),
            MemberChange::AddLearner(id, member) => Some(add(id, member)?),
            MemberChange::Join(joiner) => match joining::join(members, &joiner)? {
                JoinStep::Done => None,
                JoinStep::Add(member) => Some(add(joiner.id, member)?),
                JoinStep::Replace(change) => Some(change),
            },
            MemberChange::Promote(id) => {
                if !members.get(id).ok_or(MemberChangeError::NotFound)?.is_learner() {
                    return Err(MemberChangeError::NotLearner);
                }
                self.check_learner_ready(id)?;
                Some(ChangeMembers::AddVoterIds(BTreeSet::from([id.0])))
            }
            MemberChange::Remove(id) if members.get(id).ok_or(MemberChangeError::NotFound)?.is_voter => {
                self.check_removal(members, id)?;
                Some(ChangeMembers::RemoveVoters(BTreeSet::from([id.0])))
            }
            MemberChange::Remove(id) => Some(ChangeMembers::RemoveNodes(BTreeSet::from([id.0]))),
            MemberChange::Decommission(name) => {
                let Some(departure) = joining::decommission(members, &name)? else { return Ok(None) };
                departure.voter.map_or(Ok(()), |voter| self.check_removal(members, voter))?;
                Some(departure.change)
            }
            MemberChange::Replace { old, new, peer_urls } => replacement::add_successor(members, old, new, peer_urls)?,
            MemberChange::UpdatePeerUrls(id, peer_urls) => {
                let known = members.get(id).ok_or(MemberChangeError::NotFound)?;
                if members.has_peer_url_of_other(id, &peer_urls) {
                    return Err(MemberChangeError::PeerUrlExists);
                }
                let member = MemberAttributes { peer_urls, ..known.member.clone() };
                Some(ChangeMembers::SetNodes(BTreeMap::from([(id.0, member)])))
            }
            MemberChange::Publish(id, published) => {
                let known = members.get(id).ok_or(MemberChangeError::NotFound)?;
                check_incarnation(&known.member, published.incarnation)?;
                let member = merge_published(members, &known.member, published);
                (member != known.member).then(|| ChangeMembers::SetNodes(BTreeMap::from([(id.0, member)])))
            }
        })
    }

    pub(super) async fn propose(&self, change: ChangeMembers<u64, MemberAttributes>) -> Result<(), MemberChangeError> {
        if !self.has_member(self.peers.member_id()) {
            // This member was removed, and leads only until there is a new leader.
            return Err(MemberChangeError::NotLeader { leader: None });
        }
        let mut committed = self.commit_step(MembershipStep::Change(change)).await?;
        if committed.membership.as_ref().is_some_and(is_joint) {
            // The caller must not repeat the change, because this leader or the next will complete it.
            committed = self.commit_step(MembershipStep::LeaveJoint).await.map_err(|_| MemberChangeError::Unknown)?;
        }
        // Callers read the new members from the state. The change is final, even if the state is late.
        let _late = rt::timeout(self.leader_timeout, self.wait_applied(committed.log_id.index)).await;
        Ok(())
    }

    pub(super) async fn commit_step(
        &self,
        step: MembershipStep,
    ) -> Result<ClientWriteResponse<TypeConfig>, MemberChangeError> {
        // Without `retain`, a removed voter leaves instead of becoming a learner.
        self.raft.change_membership(step, false).await.map_err(|error| match error {
            RaftError::Fatal(fatal) => MemberChangeError::Stopped(fatal.to_string()),
            RaftError::APIError(error) => change_error(error),
        })
    }

    /// This member, and those that answered the leader recently.
    pub fn started(&self) -> BTreeSet<MemberId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A member with an old acknowledgement may be down by now.
        let lately = |at: &openraft::metrics::SerdeInstant<rt::Instant>| rt::elapsed_since(**at) < self.leader_timeout;
        let answers = metrics.heartbeat.iter().flatten();
        let mut started: BTreeSet<MemberId> =
            answers.filter(|(_, at)| at.as_ref().is_some_and(lately)).map(|(id, _)| MemberId(*id)).collect();
        started.insert(self.peers.member_id());
        started
    }

    /// Requires started members to form a quorum once there is one more voter.
    fn check_started_quorum(&self, members: &MemberList) -> Result<(), MemberChangeError> {
        let started = self.started();
        let voters: Vec<MemberId> = members.target_voters().map(|voter| voter.id).collect();
        let active = voters.iter().filter(|id| started.contains(id)).count();
        let voters_after = voters.len() + 1;
        let quorum_after = voters_after / 2 + 1;
        // etcd lets one member grow to two, although the second has not started yet.
        if voters.len() == 1 || active >= quorum_after {
            return Ok(());
        }
        Err(missing_quorum_error(members.target_voters(), quorum_after))
    }

    fn check_removal(&self, members: &MemberList, leaving: MemberId) -> Result<(), MemberChangeError> {
        let started = self.started();
        let staying: Vec<MemberId> = members.voters().map(|voter| voter.id).filter(|id| *id != leaving).collect();
        let active = staying.iter().filter(|id| started.contains(id)).count();
        let quorum_after = staying.len() / 2 + 1;
        if members.voters().all(|it| it.id == leaving || it.is_witness()) && !staying.is_empty() {
            return Err(MemberChangeError::LastDataVoter);
        }
        let keeps_data = members.voters().any(|it| it.id != leaving && !it.is_witness() && started.contains(&it.id));
        if keeps_data && active >= quorum_after {
            return Ok(());
        }
        Err(missing_quorum_error(members.voters().filter(|voter| voter.id != leaving), quorum_after))
    }

    pub(super) fn check_learner_ready(&self, learner: MemberId) -> Result<(), MemberChangeError> {
        let last = self.status().last_log_index;
        let matched = self.replication().get(&learner).copied().unwrap_or(0);
        let ready = u128::from(matched) * 100 >= u128::from(last) * u128::from(READY_LAG_PERCENT);
        if ready && matched > 0 && self.started().contains(&learner) {
            Ok(())
        } else {
            Err(MemberChangeError::LearnerNotReady)
        }
    }
}

/// Updates a member with what it published. Keeps what an operator set. The first member that is published gets a new
/// history id, and all others the same.
fn merge_published(members: &MemberList, known: &MemberAttributes, published: MemberAttributes) -> MemberAttributes {
    MemberAttributes {
        peer_urls: known.peer_urls.clone(),
        is_pending_voter: known.is_pending_voter,
        is_awaited: known.is_awaited,
        predecessor: known.predecessor,
        decommissioned: members.decommissioned().to_vec(),
        incarnation: published.incarnation.max(known.incarnation),
        history_id: Some(members.history_id()).filter(|id| *id != 0).unwrap_or_else(|| rt::random_u64().max(1)),
        ..published
    }
}

/// Rejects an initial member that lost its disk: it has the same id, but has lost its votes and acknowledgements.
fn check_incarnation(known: &MemberAttributes, incarnation: u64) -> Result<(), MemberChangeError> {
    let has_run = known.incarnation != 0 || !known.client_urls.is_empty();
    // Zero for members that joined later.
    let is_another = incarnation != 0 && incarnation != known.incarnation;
    if has_run && is_another { Err(MemberChangeError::StaleIncarnation) } else { Ok(()) }
}

/// As in etcd: members without a name have never started, others do not answer.
fn missing_quorum_error<'m>(voters: impl Iterator<Item = &'m MemberEntry>, quorum: usize) -> MemberChangeError {
    let have_started = voters.filter(|voter| !voter.member.name.is_empty()).count();
    if have_started < quorum { MemberChangeError::TooFewStarted } else { MemberChangeError::UnhealthyCluster }
}

fn check_not_known(members: &MemberList, id: MemberId, member: &MemberAttributes) -> Result<(), MemberChangeError> {
    if members.get(id).is_some() {
        return Err(MemberChangeError::IdExists);
    }
    let taken =
        members.members.iter().any(|other| other.member.peer_urls.iter().any(|url| member.peer_urls.contains(url)));
    if taken { Err(MemberChangeError::PeerUrlExists) } else { Ok(()) }
}

fn change_error(error: ClientWriteError<TypeConfig>) -> MemberChangeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            MemberChangeError::NotLeader { leader: forward.leader_id.map(MemberId) }
        }
        ClientWriteError::ChangeMembershipError(error) => match error {
            ChangeMembershipError::LearnerNotFound(_) => MemberChangeError::NotFound,
            ChangeMembershipError::EmptyMembership(_) => MemberChangeError::TooFewStarted,
            // Usually the new leader's first entry is not committed yet, or a joint configuration not completed.
            _ => MemberChangeError::InProgress,
        },
        _ => MemberChangeError::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::{ClusterId, LogId};
    use holdfast_store::wal::{Wal, WalIdentity, WalOptions};
    use openraft::EntryPayload;

    use super::super::types::OpenraftEntry;
    use super::*;
    use crate::raft::convert;
    use crate::raft::types::OpenraftMembership;

    fn layout(zones: &[&str]) -> MemberList {
        let members = zones.iter().enumerate().map(|(i, zone)| MemberEntry {
            id: MemberId(i as u64 + 1),
            member: MemberAttributes { zone: (*zone).to_owned(), ..MemberAttributes::default() },
            is_voter: true,
        });
        MemberList { members: members.collect(), joint_voters: None }
    }

    #[test]
    fn initial_member_with_a_new_disk_is_rejected() {
        let ran = |incarnation, urls: &[&str]| MemberAttributes {
            incarnation,
            client_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..MemberAttributes::default()
        };
        assert_eq!(check_incarnation(&ran(0, &[]), 7), Ok(()), "it runs for the first time");
        assert_eq!(check_incarnation(&ran(7, &["http://me"]), 7), Ok(()), "it started again");
        assert_eq!(check_incarnation(&ran(7, &["http://me"]), 0), Ok(()), "it forgot, and kept its disk");
        assert_eq!(check_incarnation(&ran(7, &[]), 8), Err(MemberChangeError::StaleIncarnation));
        assert_eq!(check_incarnation(&ran(0, &["http://me"]), 8), Err(MemberChangeError::StaleIncarnation));
    }

    #[test]
    fn all_published_members_have_the_same_history() {
        let mut members = layout(&["a", "b", "c"]);
        for index in [1, 0, 2, 0] {
            let known = members.members[index].member.clone();
            // A member does not know the history when it publishes itself.
            members.members[index].member = merge_published(&members, &known, MemberAttributes::default());
        }
        let ids: BTreeSet<u64> = members.members.iter().map(|view| view.member.history_id).collect();
        assert!(ids.len() == 1 && !ids.contains(&0), "{ids:?}");
    }

    #[test]
    fn membership_stored_in_the_state_equals_that_of_raft() {
        let joining = MemberAttributes { is_pending_voter: true, ..MemberAttributes::default() };
        let nodes: BTreeMap<u64, MemberAttributes> =
            (1..=4).map(|id| (id, if id == 4 { joining.clone() } else { MemberAttributes::default() })).collect();
        let joint =
            OpenraftMembership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])], nodes.clone()).unwrap();
        let alone = OpenraftMembership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        for membership in [joint, alone] {
            let kept = MemberList::from_wire(super::super::convert::membership_to_wire(&membership));
            assert_eq!(kept, MemberList::of(&membership));
        }
    }

    #[test]
    fn members_at_start_include_those_that_are_only_in_the_log() {
        let disk = Arc::new(holdfast_base::env::FaultyDisk::new(1));
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let log = Wal::open(disk, std::path::Path::new("/log"), WalOptions::default(), identity).unwrap().0;
        let of = |voters: u64| {
            let nodes: BTreeMap<u64, MemberAttributes> =
                (1..=voters).map(|id| (id, MemberAttributes::default())).collect();
            OpenraftMembership::new(vec![nodes.keys().copied().collect()], nodes).unwrap()
        };
        for (index, payload) in
            [EntryPayload::Membership(of(3)), EntryPayload::Blank, EntryPayload::Membership(of(5)), EntryPayload::Blank]
                .into_iter()
                .enumerate()
        {
            let log_id = convert::raft_log_id(LogId { term: 1, index: index as u64 });
            log.append(&[convert::entry_to_raw(&OpenraftEntry { log_id, payload })]).unwrap();
        }
        log.sync().unwrap();
        let voters = |applied: Option<u64>| {
            let applied = applied.map(|index| (LogId { term: 1, index }, convert::membership_to_wire(&of(4))));
            MemberList::at_start(&log, applied).voters().count()
        };
        assert_eq!([voters(None), voters(Some(0)), voters(Some(2)), voters(Some(9))], [5, 5, 4, 4]);
    }

    #[test]
    fn pending_voter_is_listed_as_voter_but_has_no_vote() {
        let mut members = layout(&["a", "b"]);
        members.members[1].is_voter = false;
        assert!(members.members[1].is_learner() && !members.members[1].is_pending_voter());
        members.members[1].member.is_pending_voter = true;
        assert!(!members.members[1].is_learner() && members.members[1].is_pending_voter());
        assert_eq!((members.voters().count(), members.target_voters().count(), members.learners().count()), (1, 2, 0));
    }

    #[test]
    fn unstarted_and_unreachable_members_give_different_errors() {
        let lack = |names: [&str; 3]| {
            let members = names.map(|name| MemberEntry {
                id: MemberId(1),
                member: MemberAttributes { name: name.to_owned(), ..MemberAttributes::default() },
                is_voter: true,
            });
            missing_quorum_error(members.iter(), 3)
        };
        assert_eq!(lack(["a", "b", ""]), MemberChangeError::TooFewStarted);
        assert_eq!(lack(["a", "b", "c"]), MemberChangeError::UnhealthyCluster);
    }

    fn critical(name: &str, voters: usize, all_voters: usize) -> CriticalZone {
        CriticalZone { name: name.to_owned(), voters, all_voters }
    }

    #[test]
    fn joint_configuration_counts_old_and_new_voters_apart() {
        let zones = |sets: [[u64; 3]; 2]| {
            let joint_voters = Some(sets.map(|set| set.map(MemberId).into()).into());
            MemberList { joint_voters, ..layout(&["a", "a", "b", "c"]) }.quorum_critical_zones()
        };
        assert_eq!(zones([[1, 3, 4], [2, 3, 4]]), []);
        for sets in [[[1, 3, 4], [1, 2, 4]], [[1, 2, 4], [1, 3, 4]], [[1, 2, 3], [1, 2, 4]]] {
            assert_eq!(zones(sets), [critical("a", 2, 3)]);
        }
    }

    #[test]
    fn balanced_zones_are_not_quorum_critical() {
        assert_eq!(layout(&["a", "b", "c"]).quorum_critical_zones(), vec![]);
        assert_eq!(layout(&["a", "a", "b", "b", "c"]).quorum_critical_zones(), vec![]);
    }

    #[test]
    fn quorum_critical_zone_is_found() {
        assert_eq!(layout(&["a", "a", "b"]).quorum_critical_zones(), [critical("a", 2, 3)]);
        // Without two of four voters, there is no quorum.
        assert_eq!(layout(&["a", "a", "b", "c"]).quorum_critical_zones(), [critical("a", 2, 4)]);
    }

    #[test]
    fn members_without_a_zone_count_as_separate_zones() {
        assert_eq!(layout(&["", "", ""]).quorum_critical_zones(), vec![]);
        assert_eq!(layout(&[""]).quorum_critical_zones(), [critical("(none:1)", 1, 1)]);
    }
}
