//! Which cluster each endpoint belongs to, and which of them gets the requests.
//!
//! Clusters with the same origin are *partners*: each may become the primary of the others. An endpoint is excluded if
//! another one belongs to a partner of a higher rank: in a later epoch, or the primary of the same one. So the client
//! stays with a primary that is down or demoted until its successor is promoted, and never returns to an earlier epoch.
//! Unrelated clusters do not exclude each other, because the client cannot know which one is meant: see `claims`. Only
//! an etcd is excluded, once the client has seen the cut-over of a migration.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::v1::DescribeResponse;

use super::{Claim, Endpoint, Endpoints, State, Target, random_index};
use crate::rt;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    #[default]
    Secondary,
    /// Demoted or superseded.
    FormerPrimary,
    Primary,
}

#[derive(Debug, Default)]
pub(super) struct KnownCluster {
    /// Highest term seen in an answer.
    term: u64,
    /// The member that leads in that term, if known.
    leader: Option<u64>,
    /// Empty until a member has described it.
    origin: String,
    /// With the revision of the last forced promotion in front, because that may begin a lower epoch.
    epoch: (i64, u64),
    /// In that epoch.
    role: Role,
    /// It was not a primary when it was described last.
    is_following: bool,
    /// An etcd whose keys have moved to another cluster.
    is_migrated: bool,
}

impl KnownCluster {
    /// Ignores what a member that lags reports.
    fn update(&mut self, description: &DescribeResponse) {
        let epoch = (description.fork_revision, description.epoch);
        if description.origin != self.origin || epoch > self.epoch {
            let role = if description.is_secondary { Role::Secondary } else { Role::Primary };
            *self = Self { origin: description.origin.clone(), epoch, role, ..*self };
        } else if epoch == self.epoch && description.is_secondary {
            self.role = self.role.min(Role::FormerPrimary);
        }
    }

    fn outranks(&self, other: &Self) -> bool {
        self.origin == other.origin && (self.epoch, self.role) > (other.epoch, other.role)
    }
}

/// Members of different clusters may have the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClusterMember {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
}

/// What changed with an answer's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TermChange {
    Unchanged,
    /// A new term: there was an election.
    NewTerm,
}

impl Endpoint {
    pub(crate) fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Acquire)
    }

    pub(crate) fn cluster_id(&self) -> Option<u64> {
        self.health.lock().cluster_id
    }

    /// Records the end of a probe. The first answer ends what [`Endpoints::skip_choice_unless_probed`] did.
    pub(crate) fn record_probe(&self) {
        let mut health = self.health.lock();
        if !std::mem::replace(&mut health.is_probed, true) && health.claim != Claim::Silent {
            health.slow_until = None;
        }
    }
}

impl State {
    /// The leader of the cluster in use.
    pub(super) fn leader(&self, now: rt::Instant) -> Option<ClusterMember> {
        let cluster_id = self.endpoints[self.any(now)].cluster_id()?;
        Some(ClusterMember { cluster_id, member_id: self.clusters.get(&cluster_id)?.leader? })
    }

    fn described(&self, cluster_id: Option<u64>) -> Option<&KnownCluster> {
        self.clusters.get(&cluster_id?).filter(|cluster| !cluster.origin.is_empty())
    }

    fn record_cutover(&mut self) {
        let of_etcd = self.endpoints.iter().filter(|slot| slot.claim() == Claim::Etcd);
        for cluster_id in of_etcd.filter_map(|slot| slot.cluster_id()) {
            self.clusters.entry(cluster_id).or_default().is_migrated = true;
        }
    }

    fn is_migrated(&self, slot: &Endpoint) -> bool {
        let cluster = slot.cluster_id().and_then(|id| self.clusters.get(&id));
        cluster.is_some_and(|cluster| cluster.is_migrated && cluster.origin.is_empty())
    }

    /// Whether `slot` belongs to a partner of the cluster, or may. A cluster that has no origin has no partners.
    pub(super) fn may_be_partner(&self, slot: &Endpoint, cluster_id: u64) -> bool {
        let (own, other) = (self.described(Some(cluster_id)), slot.cluster_id());
        let is_related = |own: &KnownCluster| self.described(other).is_none_or(|other| other.origin == own.origin);
        other != Some(cluster_id) && own.is_some_and(is_related)
    }
}

impl Endpoints {
    /// Records the term and the leader of an answer, unless a later term is known.
    pub(crate) fn record_leader(&self, header: &ResponseHeader) -> TermChange {
        let mut state = self.state.lock();
        let cluster = state.clusters.entry(header.cluster_id).or_default();
        let leader = Some(header.leader_id).filter(|&leader| leader != 0);
        if header.raft_term > cluster.term {
            (cluster.term, cluster.leader) = (header.raft_term, leader);
            return TermChange::NewTerm;
        }
        if header.raft_term == cluster.term {
            cluster.leader = leader.or(cluster.leader);
        }
        TermChange::Unchanged
    }

    pub(crate) fn knows_leader(&self) -> bool {
        self.state.lock().leader(rt::Instant::now()).is_some()
    }

    pub(crate) fn forget_leader(&self) {
        self.state.lock().clusters.values_mut().for_each(|cluster| cluster.leader = None);
    }

    pub(crate) fn leader_address(&self) -> Option<String> {
        let state = self.state.lock();
        let leader = state.leader(rt::Instant::now())?;
        state.endpoints.iter().find(|slot| slot.member() == Some(leader)).map(|slot| slot.address.clone())
    }

    pub(crate) fn term(&self, cluster_id: u64) -> u64 {
        self.state.lock().clusters.get(&cluster_id).map_or(0, |cluster| cluster.term)
    }

    /// Returns whether that is news. Behind a proxy, the cluster of an endpoint changes with a switch.
    pub(crate) fn record_cluster(&self, slot: &Endpoint, cluster_id: u64) -> bool {
        let mut health = slot.health.lock();
        let earlier = health.cluster_id.replace(cluster_id);
        let is_new = earlier != Some(cluster_id);
        if is_new && earlier.is_some() {
            health.claim = Claim::Unknown;
        }
        drop(health);
        if is_new {
            self.update_exclusions(&mut self.state.lock());
        }
        is_new
    }

    pub(crate) fn record_role(&self, cluster_id: u64, description: &DescribeResponse) {
        if !description.origin.is_empty() {
            let mut state = self.state.lock();
            let cluster = state.clusters.entry(cluster_id).or_default();
            cluster.update(description);
            let was_following = std::mem::replace(&mut cluster.is_following, description.is_secondary);
            if was_following && !description.is_secondary {
                state.record_cutover();
            }
            self.update_exclusions(&mut state);
        }
    }

    pub(crate) fn has_several_clusters(&self) -> bool {
        self.state.lock().endpoints.iter().filter_map(|slot| slot.cluster_id()).collect::<BTreeSet<_>>().len() > 1
    }

    /// Whether another endpoint may belong to the primary of the cluster at `slot`, now or after a promotion.
    pub(crate) fn may_have_partner(&self, slot: &Endpoint) -> bool {
        let (state, cluster_id) = (self.state.lock(), slot.cluster_id());
        let mut others = state.endpoints.iter().filter(|other| other.address != slot.address);
        match cluster_id.filter(|_| state.described(cluster_id).is_some()) {
            Some(cluster_id) => others.any(|other| state.may_be_partner(other, cluster_id)),
            None => others.next().is_some(),
        }
    }

    /// Whether an endpoint has answered its probe, and has not turned out to be a secondary's.
    pub(crate) fn has_confirmed_choice(&self) -> bool {
        let state = self.state.lock();
        state.candidates().map(|index| &state.endpoints[index]).any(|slot| {
            let has_answered = !matches!(slot.claim(), Claim::Unknown | Claim::Silent);
            has_answered && state.described(slot.cluster_id()).is_none_or(|cluster| cluster.role == Role::Primary)
        })
    }

    /// An endpoint that leaves the probe unanswered must not delay the request a second time.
    pub(crate) fn skip_choice_unless_probed(&self) {
        loop {
            let slot = self.state.lock().choose(&Target::Any, rt::Instant::now());
            let is_probed = slot.health.lock().is_probed;
            if is_probed || !slot.mark_slow() {
                return;
            }
        }
    }

    pub(super) fn update_exclusions(&self, state: &mut State) {
        let clusters: Vec<_> = state.endpoints.iter().map(|slot| state.described(slot.cluster_id())).collect();
        let mut has_changed = false;
        let has_successor = clusters.iter().any(Option::is_some);
        for (slot, own) in state.endpoints.iter().zip(&clusters) {
            let is_outranked = own.is_some_and(|own| clusters.iter().flatten().any(|other| other.outranks(own)));
            let is_excluded = is_outranked || has_successor && state.is_migrated(slot);
            if slot.is_excluded.swap(is_excluded, Ordering::AcqRel) != is_excluded {
                has_changed = true;
                // Its breaker may have opened for rejections as a secondary.
                slot.health.lock().breaker.close();
            }
        }
        if let Some(left) = clusters[state.current].filter(|_| state.endpoints[state.current].is_excluded()) {
            // At random, like the first choice: otherwise all clients would move to the same member.
            let is_related = |index: &usize| clusters[*index].is_none_or(|cluster| cluster.origin == left.origin);
            let choices: Vec<_> = state.candidates().filter(is_related).collect();
            state.current = choices[random_index(choices.len())];
        }
        if has_changed {
            self.choices_changed.notify_waiters();
            self.recovered.notify_waiters();
        }
    }
}
