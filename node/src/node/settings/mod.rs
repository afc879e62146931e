//! The settings of a node, resolved from the command line, the environment and the configuration file.

mod check;
mod security;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::types::{FeatureLevel, Limits, MemberRole, TlsSettings};
use holdfast_store::auth::AuthSettings;
use holdfast_store::wal::WalOptions;

use crate::api::AuditSettings;
use crate::archive::{ArchiveSettings, StoreAccess};
use crate::config::Sources;
use crate::gateway::HttpAccess;
use crate::member::{AutoCompaction, LearnerPromotion, Placement};
use crate::raft::Timing;

/// Whether a node bootstraps a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

/// HTTP/2 pings on idle client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// `None`: no pings.
    pub interval: Option<Duration>,
    pub timeout: Duration,
}

impl Default for Keepalive {
    /// etcd's defaults.
    fn default() -> Self {
        Self { interval: Some(Duration::from_secs(2 * 3600)), timeout: Duration::from_secs(20) }
    }
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub name: String,
    /// Availability zone; empty if none was given.
    pub zone: String,
    pub role: MemberRole,
    pub placement: Placement,
    pub allows_gameday: bool,
    pub data_dir: PathBuf,
    /// Directory of the Raft log; below `data_dir` by default.
    pub wal_dir: PathBuf,
    /// URLs to listen on. The host is an IP address or `localhost`.
    pub listen_client_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    /// Additional URLs for health and metrics; usually none.
    pub listen_metrics_urls: Vec<String>,
    /// URLs that other members and clients use to reach this node.
    pub advertise_client_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    /// Sorted peer URLs at which an empty member finds its cluster. Empty without `--join`.
    pub join_urls: Vec<String>,
    /// Names and peer URLs of the initial members, including this one. Empty with `--join`.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Peer URLs of the other members when this one last ran. The node reads them from its data directory.
    pub known_peer_urls: BTreeSet<String>,
    /// The configured token.
    pub cluster_name: String,
    /// Part of the ids of initial members. After `init` or a restore, the first start takes it from the data directory.
    pub initial_cluster_token: String,
    pub initial_cluster_state: ClusterState,
    /// The code of the earlier data that does not stop a bootstrap, or `always`. Empty if none was given.
    pub confirmed_new_cluster: String,
    /// Whether a member that has lost its vote or log replaces itself.
    pub rejoins: bool,
    /// Whether the member recovers its cluster by itself if that has no quorum.
    pub forces_new_cluster: bool,
    pub timing: Timing,
    pub limits: Limits,
    pub log: WalOptions,
    pub auto_compaction: AutoCompaction,
    pub learners: LearnerPromotion,
    pub watch_progress_interval: Duration,
    /// Web origins and host names that are allowed over HTTP.
    pub access: HttpAccess,
    pub keepalive: Keepalive,
    pub tls: TlsSettings,
    pub auth: AuthSettings,
    pub audit: AuditSettings,
    pub archive: Option<ArchiveSettings>,
    pub store_access: StoreAccess,
    /// What does not have its default, as text by name, for the journal.
    pub given: BTreeMap<String, String>,
    /// From which these settings were resolved. `None` if a program has set them.
    pub sources: Option<Sources>,
    /// The highest level that this node supports. Another one than [`FeatureLevel::SUPPORTED`] is for tests, in which
    /// the node represents an earlier or later version.
    pub feature_level: FeatureLevel,
}

impl Settings {
    /// Whether the member waits after its removal, and empties itself when it is added again.
    pub fn may_rejoin(&self) -> bool {
        self.rejoins && !self.join_urls.is_empty()
    }
}
