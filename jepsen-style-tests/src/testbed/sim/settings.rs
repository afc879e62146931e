//! The settings of a simulated node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::types::{FeatureLevel, Limits, MemberRole, TlsSettings};
use holdfast_node::api::AuditSettings;
use holdfast_node::gateway::HttpAccess;
use holdfast_node::member::{AutoCompaction, LearnerPromotion};
use holdfast_node::node::settings::{ClusterState, Keepalive, Settings};
use holdfast_node::raft::Timing;
use holdfast_store::auth::AuthSettings;

use super::{ClusterOptions, limits};
use crate::testbed::NodeIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    InitialMember,
    Joiner,
}

pub(super) fn settings(options: &ClusterOptions, index: NodeIndex, role: Role) -> Settings {
    let (data_dir, region) = (PathBuf::from("/data"), options.region);
    let peers: BTreeMap<String, Vec<String>> =
        (0..options.zones.len()).map(|other| (region.node_name(other), vec![region.peer_url(other)])).collect();
    let member_role = options.roles.get(&index).copied().unwrap_or_default();
    Settings {
        name: region.node_name(index),
        zone: options.zones[index].clone(),
        role: member_role,
        placement: options.placement.clone(),
        allows_gameday: false,
        given: BTreeMap::new(),
        sources: None,
        wal_dir: data_dir.join("wal"),
        data_dir,
        listen_client_urls: vec![region.client_url(index)],
        listen_peer_urls: vec![region.peer_url(index)],
        listen_metrics_urls: Vec::new(),
        advertise_client_urls: vec![region.client_url(index)],
        advertise_peer_urls: vec![region.peer_url(index)],
        join_urls: if options.joins { peers.values().flatten().cloned().collect() } else { Vec::new() },
        initial_cluster: if options.joins { BTreeMap::new() } else { peers },
        cluster_name: region.to_string(),
        initial_cluster_token: region.to_string(),
        initial_cluster_state: match role {
            Role::InitialMember if !options.joins => ClusterState::New,
            Role::InitialMember | Role::Joiner => ClusterState::Existing,
        },
        // Campaigns start clusters while the object store is away.
        confirmed_new_cluster: "always".to_owned(),
        known_peer_urls: std::collections::BTreeSet::new(),
        rejoins: true,
        forces_new_cluster: false,
        timing: Timing {
            snapshot_entries: options.snapshot_entries,
            catch_up_entries: (options.snapshot_entries / 2).min(options.catch_up_entries_max),
            log_size: options.log_size,
            ..Timing::default()
        },
        limits: Limits { learners_max: options.roles.len().max(1), scrub: options.scrub.clone(), ..limits::limits() },
        log: options.log.clone(),
        auto_compaction: AutoCompaction::Off,
        learners: LearnerPromotion::Stay,
        watch_progress_interval: Duration::from_secs(600),
        keepalive: Keepalive::default(),
        access: HttpAccess::default(),
        tls: TlsSettings::default(),
        // The cheapest hash: the simulated time does not depend on it.
        auth: AuthSettings { hash_cost: 4, ..AuthSettings::default() },
        audit: AuditSettings::Off,
        archive: options.archive.clone().filter(|_| member_role != MemberRole::Witness),
        store_access: holdfast_node::archive::StoreAccess::new("/data".as_ref()),
        feature_level: options.feature_levels.get(&index).copied().unwrap_or(FeatureLevel::SUPPORTED),
    }
}
