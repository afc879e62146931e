//! Determines the identity of an empty node.
//!
//! ```text
//!   --join               self_join.rs   adds itself to the cluster of its peers, or waits for
//!                        init.rs        `holdfastctl init`, which arrives through service.rs
//!   --initial-cluster    wait.rs        decides when an initial member may start; all compute the same ids
//!                        join.rs        finds the id that `member add` has given it
//! ```
//!
//! `earlier_data.rs` keeps both ways from creating an empty cluster in the place of a lost one.
//! `predecessors.rs` keeps a restored cluster from running beside the one that it replaces.

mod creation;
pub(super) mod earlier_data;
mod init;
pub(crate) mod join;
pub(super) mod predecessors;
pub(super) mod self_join;
pub(super) mod service;
pub(super) mod wait;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::{ClusterId, FeatureLevel, MemberId, UnsupportedLevel, derive_cluster_id, derive_member_id};
use holdfast_proto::peer::{HelloRequest, HelloResponse};
use tonic::Response;

pub use self::init::{FINISHED as FIRST_STATE, audit as audit_creation, install as install_first_state};
use super::data_dir::identity::NodeIdentity;
use crate::net::{self, Dialer};
use crate::node::settings::{ClusterState, Settings};
use crate::raft::{MemberAttributes, PeerPool, peer_client};

pub const HELLO_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "member {name} has already been bootstrapped: ID {member}, data directory empty; start it with --join in place \
         of --initial-cluster, or remove it from the cluster and add it again; if too few other members are up for \
         that, see docs/runbooks/quorum-loss.md"
    )]
    AlreadyBootstrapped { name: String, member: MemberId },
    #[error("no peer reachable: {urls:?}; check the URLs, or use --initial-cluster-state new for a new cluster")]
    NoPeerReachable { urls: Vec<String> },
    #[error(
        "not a cluster member: cluster {cluster}, peer URLs {urls:?}; start it with --join, or run `holdfastctl member \
         add NAME --peer-urls=...` first"
    )]
    NotAMember { cluster: ClusterId, urls: Vec<String> },
    #[error(
        "cluster ID mismatch: {url} has {found}, this member {wanted}; all need the same --initial-cluster and \
         --initial-cluster-token, and after a restore the same snapshot and flags; to join a running \
         cluster, use --join, or `holdfastctl member add NAME --peer-urls=...`"
    )]
    ClusterMismatch { url: String, found: ClusterId, wanted: ClusterId },
    #[error("cluster ID mismatch: the listed peers have {first} and {second}; list only the members of one cluster")]
    ConflictingClusters { first: ClusterId, second: ClusterId },
    #[error("wrong cluster: {url} belongs to {found:?}, not to {wanted:?}; correct --join or --initial-cluster-token")]
    WrongCluster { url: String, found: String, wanted: String },
    #[error("name in use: a member called {name} is running, at {urls:?}; use another --name, or stop that member")]
    NameInUse { name: String, urls: Vec<String> },
    #[error(
        "member name mismatch: data directory of {found} ({member}), started as {given}; use another --data-dir, or \
         --name {found}"
    )]
    NameMismatch { found: String, member: MemberId, given: String },
    #[error(
        "cluster too old for a rolling upgrade: feature level {level}, needed {}; see \
         docs/operate/upgrades.md#clusters-below-feature-level-5",
        FeatureLevel::MINIMUM
    )]
    ClusterTooOld { level: FeatureLevel },
}

/// Why no cluster is created.
#[derive(Debug, PartialEq, Eq)]
pub enum Rejection {
    /// May pass by itself.
    NotYet(String),
    Final(String),
}

impl Rejection {
    pub fn reason(&self) -> &str {
        let (Self::NotYet(reason) | Self::Final(reason)) = self;
        reason
    }
}

/// The value of `--confirm-new-cluster` that covers every code, but for the replacement of a running cluster.
const CONFIRM_ALWAYS: &str = "always";

/// What the operator gives as `--confirm-new-cluster`. It depends on `facts`, so a code that stays in a configuration
/// file does not cover the next case.
fn confirmation_code(kind: &str, facts: &[u8]) -> String {
    format!("{kind}-{:08x}", crc32fast::hash(facts))
}

/// `confirmation` may have several codes, separated by commas.
fn confirms(confirmation: &str, code: &str) -> bool {
    confirmation.split(',').any(|given| given.trim() == code)
}

/// Rejects a data directory that belongs to another node.
pub fn check_known(settings: &Settings, identity: &NodeIdentity) -> Result<(), BootstrapError> {
    if identity.name == settings.name {
        return Ok(());
    }
    Err(BootstrapError::NameMismatch {
        found: identity.name.clone(),
        member: identity.member,
        given: settings.name.clone(),
    })
}

/// The initial members, if this node is one of them.
pub fn first_members(settings: &Settings, identity: &NodeIdentity) -> Option<BTreeMap<u64, MemberAttributes>> {
    let initial = initial_cluster(settings);
    // One that was removed and added again has the cluster's id, but another id of its own.
    let is_initial = initial.cluster == identity.cluster && initial.members.contains_key(&identity.member.0);
    (settings.initial_cluster_state == ClusterState::New && is_initial).then_some(initial.members)
}

/// A new cluster, as computed by each initial member.
pub struct InitialCluster {
    cluster: ClusterId,
    pub members: BTreeMap<u64, MemberAttributes>,
}

pub fn initial_cluster(settings: &Settings) -> InitialCluster {
    let token = &settings.initial_cluster_token;
    // Client URLs and zones are empty until each member publishes them itself. This shows which members have run.
    let members: BTreeMap<u64, MemberAttributes> = settings
        .initial_cluster
        .iter()
        .map(|(name, urls)| {
            let member =
                MemberAttributes { name: name.clone(), peer_urls: urls.clone(), ..MemberAttributes::default() };
            (derive_member_id(urls, token, None).0, member)
        })
        .collect();
    let ids: Vec<MemberId> = members.keys().map(|id| MemberId(*id)).collect();
    InitialCluster { cluster: derive_cluster_id(&ids), members }
}

/// The identity of an initial member, computed from the settings.
pub fn initial_member_identity(settings: &Settings) -> NodeIdentity {
    let member = derive_member_id(&settings.advertise_peer_urls, &settings.initial_cluster_token, None);
    NodeIdentity { cluster: initial_cluster(settings).cluster, member, name: settings.name.clone() }
}

/// Rejects this version if the cluster of the responding member has a higher feature level.
pub fn check_feature_level(settings: &Settings, answer: &HelloResponse) -> Result<(), UnsupportedLevel> {
    UnsupportedLevel::check(FeatureLevel(answer.feature_level), settings.feature_level, &answer.version)
}

/// Rejects a cluster below [`FeatureLevel::MINIMUM`] in which an earlier version runs. A state may lag, so the highest
/// level counts: `own_level` is that of this member's state.
pub fn check_minimum_level<'a>(
    own_level: FeatureLevel,
    answers: impl IntoIterator<Item = &'a HelloResponse>,
) -> Result<(), BootstrapError> {
    let mut level = own_level;
    let mut has_earlier_version = false;
    for answer in answers {
        level = level.max(FeatureLevel(answer.feature_level));
        let has_started = !answer.members.is_empty() && !answer.is_replaying;
        has_earlier_version |= has_started && answer.supported_level == 0;
    }
    if has_earlier_version && level < FeatureLevel::MINIMUM {
        return Err(BootstrapError::ClusterTooOld { level });
    }
    Ok(())
}

/// Orders answers by the age of their list of members, oldest first. A member that is starting, or cannot read its
/// state, lists none.
fn recency(answer: &HelloResponse) -> (bool, u64) {
    (!answer.members.is_empty(), answer.applied_index)
}

/// Adds the peer URLs in the newest list of members of this cluster.
pub fn learn_addresses<'a>(peers: &PeerPool, answers: impl Iterator<Item = &'a HelloResponse>) {
    let newest = answers.filter(|answer| answer.cluster_id == peers.cluster().0).max_by_key(|answer| recency(answer));
    for member in newest.iter().flat_map(|answer| &answer.members) {
        peers.set_address(member.id, &member.peer_urls);
    }
}

/// Of the other members in `--join` or `--initial-cluster`, and of those when this member last ran.
pub fn other_urls(settings: &Settings) -> Vec<String> {
    let others = settings.initial_cluster.iter().filter(|(name, _)| **name != settings.name);
    let mut urls: Vec<String> = others.flat_map(|(_, urls)| urls.clone()).collect();
    for url in settings.join_urls.iter().chain(&settings.known_peer_urls) {
        if !urls.contains(url) && !settings.advertise_peer_urls.contains(url) {
            urls.push(url.clone());
        }
    }
    urls
}

/// Sends a Hello to every member in [`other_urls`]. Omits those that do not answer.
pub async fn query_peers(settings: &Settings, dialer: &Dialer, question: HelloRequest) -> Vec<(String, HelloResponse)> {
    query_all_peers(settings, dialer, question).await.answers
}

/// Each with the URL that was queried.
#[derive(Default)]
struct Replies {
    answers: Vec<(String, HelloResponse)>,
    errors: Vec<(String, String)>,
}

/// The same, with the reasons of those that do not answer.
async fn query_all_peers(settings: &Settings, dialer: &Dialer, question: HelloRequest) -> Replies {
    query_urls(&other_urls(settings), dialer, question).await
}

async fn query_urls(urls: &[String], dialer: &Dialer, question: HelloRequest) -> Replies {
    let queries = urls.iter().map(|url| async move {
        let answer = async {
            let mut client = peer_client(net::connect(url, dialer).map_err(|error| error.to_string())?);
            let answered =
                rt::timeout(HELLO_TIMEOUT, client.hello(question)).await.map_err(|_| "timeout".to_owned())?;
            answered.map(Response::into_inner).map_err(|status| status.message().to_owned())
        };
        (url.clone(), answer.await)
    });
    let mut replies = Replies::default();
    for (url, answer) in join_all(queries).await {
        match answer {
            Ok(hello) => replies.answers.push((url, hello)),
            Err(error) => replies.errors.push((url, error)),
        }
    }
    replies
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer::MemberInfo;

    use super::*;

    fn of_earlier_version(feature_level: u32) -> HelloResponse {
        HelloResponse { feature_level, members: vec![MemberInfo::default()], ..HelloResponse::default() }
    }

    #[test]
    fn earlier_version_below_the_minimum_level_prevents_the_start() {
        let is_rejected = |own, answers: &[HelloResponse]| check_minimum_level(FeatureLevel(own), answers).is_err();
        let upgraded = || HelloResponse { supported_level: FeatureLevel::SUPPORTED.0, ..of_earlier_version(4) };
        assert!(is_rejected(4, &[of_earlier_version(4)]));
        assert!(is_rejected(4, &[upgraded(), of_earlier_version(4)]));
        assert!(is_rejected(1, &[of_earlier_version(0)]), "a version without feature levels");
        assert!(!is_rejected(4, &[]), "the first member of a restart of all");
        assert!(!is_rejected(4, &[upgraded(), HelloResponse::default()]), "a member that is starting");
        assert!(!is_rejected(1, &[of_earlier_version(1), of_earlier_version(5)]), "states that lag");
        assert!(!is_rejected(5, &[of_earlier_version(1)]), "another state that lags");
        assert!(!is_rejected(1, &[HelloResponse { is_replaying: true, ..of_earlier_version(1) }]));
    }
}
