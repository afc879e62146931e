//! Membership and leadership, on real processes and files.

#![cfg(not(madsim))]

mod addresses;
mod bootstrap;
mod bootstrapped_twice;
mod directory;
mod go_clients;
mod joining;
mod leader_transfer;
mod links;
mod paused;
mod scale_out;
mod snapshots;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

#[tokio::test(flavor = "multi_thread")]
async fn second_process_on_same_directories_is_rejected() {
    directory::in_use(ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_quorum_rejects_clients() {
    leader_transfer::without_a_quorum().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_rejects_clients() {
    scale_out::removed_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_ends_streams_and_reports_its_state() {
    scale_out::removed_member_ends_streams().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_grows_to_two_and_is_answered_at_once() {
    scale_out::one_to_two().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_found_the_cluster_and_the_third_may_be_late() {
    bootstrap::late().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_member_with_lost_disk_does_not_bootstrap_and_is_rejected() {
    bootstrap::lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_old_data_rejects_a_cluster_bootstrapped_again() {
    bootstrapped_twice::survivor_starts_last().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn emptied_members_found_nothing_beside_one_that_starts_with_data() {
    bootstrapped_twice::all_start_together().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn emptied_members_found_nothing_beside_one_that_runs() {
    bootstrapped_twice::survivor_runs_on().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_old_data_stops_when_it_reaches_a_cluster_bootstrapped_again() {
    bootstrapped_twice::survivor_comes_back().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_renewed_through_a_follower_survives_a_paused_leader() {
    paused::keep_alives_through_a_follower().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_through_a_follower_do_not_wait_for_a_paused_leader() {
    paused::other_calls_through_a_follower().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_catches_up_over_a_slow_link() {
    links::follower_behind_a_slow_link().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_joins_over_a_slow_link_under_load() {
    links::new_member_behind_a_slow_link().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_is_elected_during_dns_outage() {
    links::without_a_name_server().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_the_leader_changes_its_address() {
    addresses::of_the_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_unreachable_peer_port_is_replaced() {
    addresses::closed_to_the_others().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_restarts_with_outdated_initial_flags() {
    addresses::outdated_flags().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_cannot_reach_the_leader_rejects_at_once() {
    addresses::wrong_url_of_the_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_peer_url_of_a_member_is_tried() {
    links::with_a_dead_first_url().await;
}
