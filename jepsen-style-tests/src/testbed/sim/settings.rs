//! The address and the settings of a simulated node.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::types::{FeatureLevel, Limits, TlsSettings};
use holdfast_node::api::AuditSettings;
use holdfast_node::gateway::HttpAccess;
use holdfast_node::member::{AutoCompaction, LearnerPromotion};
use holdfast_node::node::settings::{ClusterState, Keepalive, Settings};
use holdfast_node::raft::Timing;
use holdfast_store::auth::AuthSettings;

use super::{ClusterOptions, limits};
use crate::testbed::NodeIndex;

pub(super) const CLIENT_PORT: u16 = 2379;
pub(super) const PEER_PORT: u16 = 2380;

pub(super) fn address(index: NodeIndex) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(index + 1).expect("fewer than 255 nodes")))
}

pub(super) fn name(index: NodeIndex) -> String {
    format!("n{}", index + 1)
}

pub(super) fn url(index: NodeIndex, port: u16) -> String {
    format!("http://{}:{port}", address(index))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    InitialMember,
    Joiner,
}

pub(super) fn settings(options: &ClusterOptions, index: NodeIndex, role: Role) -> Settings {
    let data_dir = PathBuf::from("/data");
    let peers: BTreeMap<String, Vec<String>> =
        (0..options.zones.len()).map(|other| (name(other), vec![url(other, PEER_PORT)])).collect();
    Settings {
        name: name(index),
        zone: options.zones[index].clone(),
        role: options.roles.get(&index).copied().unwrap_or_default(),
        placement: options.placement.clone(),
        allows_gameday: false,
        given: BTreeMap::new(),
        wal_dir: data_dir.join("wal"),
        data_dir,
        listen_client_urls: vec![url(index, CLIENT_PORT)],
        listen_peer_urls: vec![url(index, PEER_PORT)],
        listen_metrics_urls: Vec::new(),
        advertise_client_urls: vec![url(index, CLIENT_PORT)],
        advertise_peer_urls: vec![url(index, PEER_PORT)],
        join_urls: if options.joins { peers.values().flatten().cloned().collect() } else { Vec::new() },
        initial_cluster: if options.joins { BTreeMap::new() } else { peers },
        cluster_name: "sim".to_owned(),
        initial_cluster_token: "sim".to_owned(),
        initial_cluster_state: match role {
            Role::InitialMember if !options.joins => ClusterState::New,
            Role::InitialMember | Role::Joiner => ClusterState::Existing,
        },
        // Campaigns start clusters while the object store is away.
        confirmed_new_cluster: "always".to_owned(),
        known_peer_urls: std::collections::BTreeSet::new(),
        rejoins: true,
        timing: Timing {
            snapshot_entries: options.snapshot_entries,
            catch_up_entries: (options.snapshot_entries / 2).min(options.catch_up_entries_max),
            log_size: options.log_size,
            ..Timing::default()
        },
        limits: Limits { learners_max: options.roles.len().max(1), ..limits::limits() },
        log: options.log.clone(),
        auto_compaction: AutoCompaction::Off,
        learners: LearnerPromotion::Stay,
        watch_progress_interval: Duration::from_secs(600),
        keepalive: Keepalive::default(),
        access: HttpAccess::default(),
        tls: TlsSettings::default(),
        auth: AuthSettings::default(),
        audit: AuditSettings::Off,
        archive: options.archive.clone(),
        store_access: holdfast_node::archive::StoreAccess::new("/data".as_ref()),
        feature_level: options.feature_levels.get(&index).copied().unwrap_or(FeatureLevel::SUPPORTED),
    }
}
