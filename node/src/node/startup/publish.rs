//! The last step of a start, which needs a leader.

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchSender as _;
use holdfast_base::types::Condition;

use crate::api::{self, Components};
use crate::node::settings::Settings;
use crate::raft::MemberAttributes;

/// Publishes this member's attributes in the cluster, raises the feature level of a new or an old cluster, and reports
/// the node as ready.
pub async fn run(components: Components, settings: Settings, ready_sender: rt::watch::Sender<bool>) {
    let attributes = MemberAttributes {
        name: settings.name.clone(),
        peer_urls: settings.advertise_peer_urls.clone(),
        client_urls: settings.advertise_client_urls.clone(),
        zone: settings.zone.clone(),
        feature_level: settings.feature_level,
        role: settings.role,
        incarnation: components.member.bootstrap_record().incarnation().0,
        ..MemberAttributes::default()
    };
    let started = rt::now();
    tracing::info!("waiting for leader");
    components.membership.publish(attributes).await;
    // These log lines are etcd's: its own tests, and scripts, wait for them.
    tracing::info!(
        "local-member-id" = %components.member.member_id(),
        "cluster-id" = %components.member.peers().cluster(),
        took_ms = rt::elapsed_since(started).as_millis(),
        "published local member to cluster through raft"
    );
    tracing::info!("cluster-version" = api::ETCD_CLUSTER_VERSION, "enabled capabilities for version");
    components.health.wait_for_replay().await;
    let is_forming = components.member.members().is_forming();
    if is_forming {
        tracing::info!("waiting for the other initial members");
    }
    components.membership.raise_initial_level().await;
    components.membership.raise_to_minimum_level().await;
    components.membership.jump_revision().await;
    if is_forming {
        components.health.wait_for_end(Condition::Joining).await;
    }
    let urls = settings.advertise_client_urls.join(",");
    tracing::info!(event = "member", name = settings.name, urls, "ready to serve client requests");
    for url in &settings.listen_client_urls {
        let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
        if holdfast_base::types::has_tls(url) {
            tracing::info!(address, "serving client traffic securely");
        } else {
            tracing::info!(address, "serving client traffic insecurely; this is strongly discouraged!");
        }
    }
    // There may be no receiver.
    let _no_receiver = ready_sender.send(true);
}
