//! Connections to the other members, one per address and purpose.
//!
//! Separate connections keep heartbeats from waiting behind snapshots or large entries. `health/view/probes.rs` keeps
//! them open, so that elections do not depend on name servers or free file descriptors.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::{ClusterId, MemberId, MemberRole};
use holdfast_proto::peer;
use holdfast_proto::peer::peer_client::PeerClient;
use holdfast_proto::peer::raft_client::RaftClient;
use holdfast_proto::peer::repair_client::RepairClient;
use holdfast_proto::reason::Reason;
use parking_lot::Mutex;
use tonic::Status;

use super::commit_piggyback::ServingFollowers;
use super::early_commit::SyncNotices;
use super::follower_backlog::FollowerBacklog;
use super::member_secrets::MemberSecrets;
use super::peer_urls::PeerUrls;
use super::wall_clocks::WallClocks;
use crate::net::{self, Dialer};
use crate::raft::election::confirmation::TermQueries;
use crate::raft::membership::acknowledged::Acknowledged;

/// A full read of the log, plus one request of maximum size.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Append,
    Heartbeat,
    Vote,
    Snapshot,
    /// Requests forwarded to the leader, and queries to any member.
    Forwarding,
    /// Whole calls of clients. Opened on demand.
    Proxy,
}

impl Purpose {
    pub const KEPT_OPEN: [Self; 5] = [Self::Append, Self::Heartbeat, Self::Vote, Self::Snapshot, Self::Forwarding];

    pub fn traffic(self) -> net::Traffic {
        match self {
            Self::Append | Self::Snapshot => net::Traffic::Bulk,
            Self::Heartbeat | Self::Vote | Self::Forwarding => net::Traffic::Prompt,
            Self::Proxy => net::Traffic::Proxied,
        }
    }
}

/// All connections to peers. Cheap to clone; clones share them.
#[derive(Clone)]
pub struct PeerPool {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: ClusterId,
    member_id: MemberId,
    role: MemberRole,
    process_id: u64,
    dialer: Dialer,
    channels: Mutex<BTreeMap<(String, Purpose), net::Channel>>,
    /// Replication reads them before each attempt, because openraft keeps a connection when only addresses change.
    urls: Mutex<PeerUrls>,
    /// Member names, for log lines.
    names: Mutex<BTreeMap<u64, String>>,
    /// When each member last sent entries or a heartbeat, as leaders do, and in which term.
    last_leader_messages: Mutex<BTreeMap<u64, (rt::Instant, u64)>>,
    acknowledged: Arc<Acknowledged>,
    follower_backlog: FollowerBacklog,
    serving_followers: ServingFollowers,
    sync_notices: SyncNotices,
    term_queries: TermQueries,
    secrets: MemberSecrets,
    wall_clocks: WallClocks,
}

impl PeerPool {
    /// `tls` is for `https` URLs.
    pub fn new(
        cluster: ClusterId,
        (member_id, role): (MemberId, MemberRole),
        dialer: Dialer,
        acknowledged: Arc<Acknowledged>,
    ) -> Self {
        let inner = Inner {
            cluster,
            member_id,
            role,
            process_id: rt::random_u64().max(1),
            dialer,
            channels: Mutex::default(),
            urls: Mutex::default(),
            names: Mutex::default(),
            last_leader_messages: Mutex::default(),
            acknowledged,
            follower_backlog: FollowerBacklog::default(),
            serving_followers: ServingFollowers::default(),
            sync_notices: SyncNotices::default(),
            term_queries: TermQueries::default(),
            secrets: MemberSecrets::generate(),
            wall_clocks: WallClocks::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    #[cfg(test)]
    pub fn in_memory() -> Self {
        Self::new(
            ClusterId(1),
            (MemberId(1), MemberRole::Data),
            Dialer::default(),
            Arc::new(Acknowledged::in_memory(1)),
        )
    }

    pub fn wall_clocks(&self) -> &WallClocks {
        &self.inner.wall_clocks
    }

    pub fn member_id(&self) -> MemberId {
        self.inner.member_id
    }

    /// Random, new at each start of this member, and never 0.
    pub(crate) fn process_id(&self) -> u64 {
        self.inner.process_id
    }

    /// This member's own, from its settings. The membership may not have it yet.
    pub fn role(&self) -> MemberRole {
        self.inner.role
    }

    pub fn is_witness(&self) -> bool {
        self.role() == MemberRole::Witness
    }

    pub fn dialer(&self) -> &Dialer {
        &self.inner.dialer
    }

    pub fn cluster(&self) -> ClusterId {
        self.inner.cluster
    }

    pub fn acknowledged(&self) -> &Arc<Acknowledged> {
        &self.inner.acknowledged
    }

    pub fn serving_followers(&self) -> &ServingFollowers {
        &self.inner.serving_followers
    }

    pub(crate) fn sync_notices(&self) -> &SyncNotices {
        &self.inner.sync_notices
    }

    pub(crate) fn term_queries(&self) -> &TermQueries {
        &self.inner.term_queries
    }

    pub fn secrets(&self) -> &MemberSecrets {
        &self.inner.secrets
    }

    pub(crate) fn follower_backlog(&self) -> &FollowerBacklog {
        &self.inner.follower_backlog
    }

    pub fn envelope(&self, to: u64) -> peer::Envelope {
        peer::Envelope {
            cluster_id: self.inner.cluster.0,
            from_member: self.inner.member_id.0,
            to_member: to,
            acknowledged: self.inner.acknowledged.of(to),
            history_id: self.inner.acknowledged.history_id(),
        }
    }

    /// Whether an answer to a query is from this member of this cluster.
    pub fn is_answer_of(&self, member: MemberId, answer: &peer::HelloResponse) -> bool {
        answer.cluster_id == self.inner.cluster.0 && answer.member_id == member.0
    }

    /// Whether a leader of this cluster and history reports that this member was removed. Other leaders do not have it
    /// on their list either, and its data may be the last copy.
    pub fn confirms_removal(&self, answer: &peer::HelloResponse) -> bool {
        let is_same_cluster = answer.cluster_id == self.inner.cluster.0;
        answer.removed && is_same_cluster && self.inner.acknowledged.check_history(answer.history_id).is_ok()
    }

    /// The restored cluster that has replaced this member's, if the answer names one. It may be from any cluster.
    /// `own` returns what this cluster has replaced.
    pub fn replacement_in(
        &self,
        answer: &peer::HelloResponse,
        own: impl FnOnce() -> Option<peer::ClusterReplacement>,
    ) -> Option<peer::ClusterReplacement> {
        let (cluster, history) = (self.inner.cluster.0, self.inner.acknowledged.history_id());
        let mut found = answer.replacement.clone().filter(|_| !mutant_active!(SuccessorIgnored))?;
        if found.stops(cluster, history) {
            return Some(found);
        }
        // A predecessor is no rival, whatever its clock has shown.
        let is_outranked = |own: peer::ClusterReplacement| found.outranks(&own) && !own.replaces(answer.history_id);
        if found.cluster_id == cluster || !found.is_recovery() || !own().is_some_and(is_outranked) {
            return None;
        }
        found.replaced_history_ids.push(history);
        Some(found)
    }

    /// Rejects messages for another member or cluster, and all messages if a peer has a record of votes or entries that
    /// this member's disk has lost. Returns the sender.
    pub fn check(&self, envelope: Option<&peer::Envelope>) -> Result<MemberId, Status> {
        let envelope = envelope.ok_or_else(|| Status::invalid_argument("peer message without envelope"))?;
        if envelope.cluster_id != self.inner.cluster.0 {
            return Err(Status::failed_precondition(format!(
                "{}: message of cluster {}, this member is of cluster {}",
                Reason::ClusterIdMismatch.text(),
                ClusterId(envelope.cluster_id),
                self.inner.cluster
            )));
        }
        if envelope.to_member != self.inner.member_id.0 {
            return Err(Status::failed_precondition(format!(
                "member ID mismatch: message for member {1}, this is member {0}; check the peer URLs of both",
                self.inner.member_id,
                MemberId(envelope.to_member)
            )));
        }
        let other_history = |other| Status::failed_precondition(format!("holdfast: {other}"));
        self.inner.acknowledged.check_history(envelope.history_id).map_err(other_history)?;
        if let Some(record) = &envelope.acknowledged {
            let checked = self.inner.acknowledged.check_or_halt(record);
            checked.map_err(|went_back| Status::failed_precondition(format!("holdfast: {went_back}")))?;
        }
        Ok(MemberId(envelope.from_member))
    }

    /// Replaces all addresses. Connections to other ones close after their last call.
    pub fn set_addresses(&self, addresses: BTreeMap<u64, Vec<String>>) {
        // A new member has a leader before it has a list of members.
        if !addresses.is_empty() {
            self.inner.last_leader_messages.lock().retain(|member, _| addresses.contains_key(member));
            self.inner.acknowledged.retain(|member| addresses.contains_key(&member));
            self.inner.secrets.retain(|member| addresses.contains_key(&member.0));
            self.inner.wall_clocks.retain(|member| addresses.contains_key(&member));
        }
        self.inner.urls.lock().set_all(&addresses);
        self.close_unused();
    }

    fn close_unused(&self) {
        let urls = self.inner.urls.lock();
        self.inner.channels.lock().retain(|(url, _), _| urls.is_in_use(url));
    }

    /// Replaces the addresses of one member.
    pub fn set_address(&self, member: u64, urls: &[String]) {
        self.inner.urls.lock().set(member, urls);
    }

    /// A member's peer URLs; empty if unknown.
    pub fn addresses_of(&self, member: u64) -> Vec<String> {
        self.inner.urls.lock().current(member)
    }

    /// The next call uses the member's next address.
    pub fn record_failure(&self, member: u64, purpose: Purpose) {
        self.inner.urls.lock().record_failure(member, purpose);
    }

    pub fn record_leader_message(&self, member: u64, term: u64) {
        self.inner.last_leader_messages.lock().insert(member, (rt::now(), term));
    }

    pub fn has_recent_leader_message(&self, member: u64, within: Duration) -> bool {
        self.inner.last_leader_messages.lock().get(&member).is_some_and(|(at, _)| rt::elapsed_since(*at) < within)
    }

    /// Whether the member's last message as a leader is of a later term.
    pub fn has_led_after(&self, member: u64, term: u64) -> bool {
        self.inner.last_leader_messages.lock().get(&member).is_some_and(|(_, led)| *led > term)
    }

    pub fn set_names(&self, names: BTreeMap<u64, String>) {
        self.inner.acknowledged.set_names(names.clone());
        *self.inner.names.lock() = names;
    }

    /// A member's name, for log lines; empty if unknown.
    pub fn name_of(&self, member: MemberId) -> String {
        self.inner.names.lock().get(&member.0).cloned().unwrap_or_default()
    }

    /// For error texts.
    pub fn name_or_id(&self, member: u64) -> String {
        let name = self.name_of(MemberId(member));
        if name.is_empty() { MemberId(member).to_string() } else { name }
    }

    /// Where the member is contacted now. `None` if it has no URL.
    pub fn url_of(&self, member: u64, purpose: Purpose) -> Option<String> {
        self.inner.urls.lock().choose(member, purpose)
    }

    /// Connects on first use.
    fn channel(&self, url: &str, purpose: Purpose) -> Result<net::Channel, Status> {
        let mut channels = self.inner.channels.lock();
        if let Some(channel) = channels.get(&(url.to_owned(), purpose)) {
            return Ok(channel.clone());
        }
        let channel = net::connect_for(purpose.traffic(), url, &self.inner.dialer)?;
        channels.insert((url.to_owned(), purpose), channel.clone());
        Ok(channel)
    }

    pub fn channel_to(&self, member: u64, purpose: Purpose) -> Result<net::Channel, Status> {
        let url = self.url_of(member, purpose).ok_or_else(|| no_address(member))?;
        Ok(self.dialer().proofs().prove_to(MemberId(member), self.channel(&url, purpose)?))
    }

    /// For a Hello to a member's URL. Its answer shows which calls come from there.
    pub fn dialback_channel(&self, url: &str, purpose: Purpose) -> Result<net::Channel, Status> {
        Ok(self.dialer().proofs().dial_back(self.member_id(), url, self.channel(url, purpose)?))
    }

    /// Whether a member is contacted at `url`.
    pub fn is_member_url(&self, url: &str) -> bool {
        self.inner.urls.lock().is_in_use(url)
    }

    /// A client for Raft messages.
    pub fn raft(&self, member: u64, purpose: Purpose) -> Result<RaftClient<net::Channel>, Status> {
        Ok(RaftClient::new(self.channel_to(member, purpose)?)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    pub fn repair_client(&self, member: u64, purpose: Purpose) -> Result<RepairClient<net::Channel>, Status> {
        Ok(RepairClient::new(self.channel_to(member, purpose)?).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    /// A client for forwarded requests and queries.
    pub fn forwarding_client(&self, member: MemberId) -> Result<PeerClient<net::Channel>, Status> {
        Ok(peer_client(self.channel_to(member.0, Purpose::Forwarding)?))
    }

    /// Members whose peer port this member cannot reach.
    pub fn unreachable(&self) -> Vec<u64> {
        self.inner.urls.lock().unreachable()
    }

    /// For how long the probes of a member have failed.
    pub fn failing_for(&self, member: MemberId) -> Option<std::time::Duration> {
        self.inner.urls.lock().failing_since(member.0).map(rt::elapsed_since)
    }
}

/// Methods for `health/view/probes.rs`.
impl PeerPool {
    /// All members except this one.
    pub fn others(&self) -> Vec<u64> {
        self.inner.urls.lock().members().filter(|id| *id != self.inner.member_id.0).collect()
    }

    /// URLs at which members are awaited that still answer at an earlier one.
    pub fn unconfirmed_urls(&self) -> Vec<(u64, String)> {
        self.inner.urls.lock().unconfirmed()
    }

    /// Records that the member answered at `url`. Connections to an earlier one close after their last call.
    pub fn record_answer(&self, member: u64, url: &str) {
        self.inner.urls.lock().record_answer(member, url);
        self.close_unused();
    }

    pub fn record_other_member(&self, member: u64, url: &str) {
        self.inner.urls.lock().record_other_member(member, url);
    }

    pub fn record_contact(&self, member: u64) {
        self.inner.urls.lock().record_contact(member);
    }

    pub fn record_failed_probe(&self, member: u64, purpose: Purpose) {
        let mut urls = self.inner.urls.lock();
        urls.record_failure(member, purpose);
        urls.record_failed_probe(member, rt::now());
    }

    /// Closes the connections after their last call. The next call opens new ones.
    pub fn close(&self, member: u64) {
        let urls = self.inner.urls.lock();
        self.inner.channels.lock().retain(|(url, _), _| !urls.is_of(url, member));
    }
}

fn no_address(member: u64) -> Status {
    Status::unavailable(format!("member {} has no peer URL", MemberId(member)))
}

pub fn peer_client(channel: net::Channel) -> PeerClient<net::Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

impl fmt::Debug for PeerPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerPool").field("member_id", &self.inner.member_id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::rt::Rt;
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    #[test]
    fn newest_addresses_are_used() {
        let peers = PeerPool::in_memory();
        let at = |url: &str| vec![url.to_owned()];
        assert!(peers.addresses_of(2).is_empty());
        peers.set_address(2, &at("http://old"));
        peers.set_addresses(BTreeMap::from([(2, at("http://new")), (3, at("http://three"))]));
        assert_eq!((peers.addresses_of(2), peers.addresses_of(3)), (at("http://new"), at("http://three")));
        peers.set_addresses(BTreeMap::from([(2, at("http://new"))]));
        assert!(peers.addresses_of(3).is_empty(), "a member that left is forgotten");
    }

    #[test]
    fn messages_of_other_clusters_and_histories_are_rejected() {
        let peers = PeerPool::in_memory();
        peers.acknowledged().set_history_id(5);
        let own = peers.envelope(1);
        assert!(peers.check(Some(&own)).is_ok());
        let rejection = |envelope| peers.check(Some(&envelope)).unwrap_err().message().to_owned();
        let other = peer::Envelope { history_id: 6, ..own };
        assert!(rejection(other).contains("cluster bootstrapped twice"));
        // The leader of another cluster still uses an address that is this member's now.
        assert!(rejection(peer::Envelope { cluster_id: 2, ..other }).contains("cluster ID mismatch"));
    }

    #[test]
    fn only_a_leader_of_the_same_history_confirms_a_removal() {
        let peers = PeerPool::in_memory();
        peers.acknowledged().set_history_id(5);
        let of = |cluster_id, history_id| peer::HelloResponse {
            cluster_id,
            history_id,
            removed: true,
            ..peer::HelloResponse::default()
        };
        assert!(peers.confirms_removal(&of(1, 5)) && peers.confirms_removal(&of(1, 0)));
        assert!(!peers.confirms_removal(&of(1, 6)), "the initial members lost their disks and bootstrapped again");
        assert!(!peers.confirms_removal(&of(2, 5)), "another cluster uses the address now");
        assert!(!peers.confirms_removal(&peer::HelloResponse { removed: false, ..of(1, 5) }));
    }

    #[test]
    fn answers_of_other_clusters_and_members_do_not_count() {
        let peers = PeerPool::in_memory();
        let answer =
            |cluster_id, member_id| peer::HelloResponse { cluster_id, member_id, ..peer::HelloResponse::default() };
        assert!(peers.is_answer_of(MemberId(2), &answer(1, 2)));
        assert!(!peers.is_answer_of(MemberId(2), &answer(2, 2)) && !peers.is_answer_of(MemberId(2), &answer(1, 3)));
    }

    #[test]
    fn connections_to_removed_members_are_dropped() {
        let peers = PeerPool::in_memory();
        let at = |url: &str| vec![url.to_owned()];
        peers.set_addresses(BTreeMap::from([(2, at("http://127.0.0.1:2")), (3, at("http://127.0.0.1:3"))]));
        Rt::run(async {
            for member in [2, 3] {
                peers.raft(member, Purpose::Vote).unwrap();
            }
        });
        peers.set_addresses(BTreeMap::from([(2, at("http://127.0.0.1:2"))]));
        let left: Vec<_> = peers.inner.channels.lock().keys().cloned().collect();
        assert_eq!(left, [("http://127.0.0.1:2".to_owned(), Purpose::Vote)]);
    }

    #[test]
    fn leader_counts_before_the_members_are_known() {
        let (peers, recently) = (PeerPool::in_memory(), Duration::from_secs(60));
        peers.record_leader_message(2, 5);
        assert!(peers.has_led_after(2, 4) && !peers.has_led_after(2, 5));
        peers.set_addresses(BTreeMap::new());
        assert!(peers.has_recent_leader_message(2, recently));
        peers.set_addresses(BTreeMap::from([(3, vec!["http://127.0.0.1:3".to_owned()])]));
        assert!(!peers.has_recent_leader_message(2, recently), "it was removed");
    }

    #[test]
    fn connection_uses_the_new_address_of_its_member_if_the_old_one_fails() {
        let peers = PeerPool::in_memory();
        peers.set_address(2, &["http://127.0.0.1:1".to_owned()]);
        Rt::run(async {
            assert!(peers.raft(2, Purpose::Append).is_ok());
            // This address is invalid: the error shows its use.
            peers.set_addresses(BTreeMap::from([(2, vec!["no address".to_owned()])]));
            assert!(peers.raft(2, Purpose::Append).is_ok());
            peers.record_failure(2, Purpose::Append);
            assert!(peers.raft(2, Purpose::Append).is_err());
        });
    }
}
