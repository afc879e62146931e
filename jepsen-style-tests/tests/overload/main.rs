//! Idempotency keys, limits, switches and the client's retries, with real processes.
//!
//! HOLDFAST_INCREMENTS sets the increments of the counter; the published result uses 100,000.

#![cfg(not(madsim))]

mod deletions;
mod faults;
mod floods;
mod keys;
mod policy;

use holdfast_client::Error;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, http_get, metric_value};
use tonic::transport::{Channel, Endpoint};

/// Returns when every member accepts keys, limits and switches.
async fn started(spec: &ProcessClusterSpec) -> ProcessCluster {
    let cluster = ProcessCluster::start(spec).await;
    cluster.wait_feature_level().await;
    cluster
}

/// To the first member, without the retries of our client.
fn channel(cluster: &ProcessCluster) -> Channel {
    Endpoint::from_shared(cluster.endpoint(0)).expect("an endpoint").connect_lazy()
}

#[track_caller]
fn expect_error<T>(result: Result<T, Error>, text: &str) {
    let error = result.map(drop).expect_err(text).to_string();
    assert!(error.contains(text), "{text:?} is not in {error:?}");
}

/// The value of a series of one member.
fn metric(cluster: &ProcessCluster, node: usize, series: &str) -> f64 {
    let (_, text) = tokio::task::block_in_place(|| http_get(&cluster.endpoint(node), "/metrics"));
    metric_value(&text, series).unwrap_or_else(|| panic!("no {series} in\n{text}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_count_once_through_kills_partitions_and_pauses() {
    faults::counter_with_keys().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_without_keys_count_twice() {
    faults::counter_without_keys().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_copes_with_a_slow_member_a_flapping_link_and_a_dead_zone() {
    faults::degraded_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bounded_staleness_needs_no_leader_within_its_bound() {
    faults::stale_reads().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_and_limits_survive_a_restart_and_a_restore() {
    keys::after_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_work_for_every_write_and_over_json() {
    keys::every_write().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_response_leaves_forwarded_neighbours_their_outcomes() {
    keys::large_neighbour().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_held_to_their_limits() {
    policy::limits().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn switches_turn_features_off_and_on() {
    policy::switches().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_and_watches_reconnect_despite_a_limit_and_without_history() {
    policy::waiters_and_watches().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_delays_new_watchers_and_cancels_none() {
    policy::delayed_watchers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_with_a_far_deadline_wait_on_a_busy_member() {
    floods::patient_clients().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn background_work_waits_while_it_is_switched_off() {
    policy::background_switches().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_holds_bounded_memory_and_is_named() {
    floods::stalled_client().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn short_timeouts_do_not_fill_the_log() {
    floods::impatient_client().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_waits_for_a_slower_follower() {
    floods::slower_follower().await;
}
