//! Mistakes of operators and faults of disks must lead to a clear message, without loss of acknowledged writes.

#![cfg(not(madsim))]

mod access;
mod applicable;
mod audit;
mod auth;
mod clients;
mod corruption;
mod data_dir;
mod degraded;
mod disk_full;
mod engine_resume;
mod foreign_cluster;
mod gameday;
mod hanging_disk;
mod invalid_start;
mod journal;
mod jwt;
mod learners;
mod log_output;
mod low_disk_space;
mod no_quorum;
mod permissions;
mod probe;
mod quota;
mod reclaim;
mod roles;
mod self_repair;
mod stale_disk;
mod state_merge;
mod status;
mod survivor;
mod tools;
mod traces;
mod upgrade;

use std::net::TcpListener;

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run, until,
};
use log_output::OutputFault;

/// Starts `holdfastctl` at once. The result is its output, and panics unless the exit code is `code`.
fn ctl(cluster: &ProcessCluster, args: &[&str], code: i32) -> impl Future<Output = String> + use<> {
    let mut words = vec![format!("--endpoints={}", cluster.endpoints().join(","))];
    words.extend(args.iter().map(|word| (*word).to_owned()));
    let running = tokio::task::spawn_blocking(move || run(&holdfastctl_bin(), &words, "", 3 * WAIT_TIMEOUT));
    async move {
        let ran = running.await.expect("the tool ends in time");
        println!("{}", ran.combined_output());
        assert_eq!(ran.code, Some(code));
        ran.combined_output()
    }
}

/// A new cluster raises its feature level a moment after its start.
async fn start_with_all_features(spec: &ProcessClusterSpec) -> ProcessCluster {
    let cluster = ProcessCluster::start(spec).await;
    let finish = || async { cluster.client().finish_upgrade().await.map_err(|error| error.to_string()) };
    until(WAIT_TIMEOUT, "all features", finish).await;
    cluster
}

#[track_caller]
fn expect_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing or too early in:\n{text}")).1;
    }
}

async fn stopped_node(writes: usize) -> ProcessCluster {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    for number in 0..writes {
        client.put(format!("key/{number}"), format!("value/{number}")).await.expect("a write is acknowledged");
    }
    cluster.kill9(0);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_logs_its_slow_phases() {
    log_output::restart_in_phases().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_token_is_valid_on_every_member_and_secrets_are_not_logged() {
    auth::in_a_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_is_valid_on_every_member_until_expiry() {
    jwt::on_every_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_web_token_ends_with_a_restore() {
    jwt::end_with_a_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gzip_long_metadata_and_large_messages_are_treated_as_by_etcd() {
    clients::sizes_and_encodings().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_cannot_be_read_do_not_fill_the_log() {
    clients::unreadable_requests().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_survives_calls_canceled_during_a_pause() {
    clients::calls_given_up_during_a_pause().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_survives_keep_alives_waiting_for_a_leader() {
    clients::keep_alives_while_the_leader_is_paused().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_logins_at_once_are_all_served() {
    clients::many_logins().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_under_way_survive_changes_of_roles() {
    auth::changes_under_load().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_ends_if_its_user_is_deleted_and_added_again() {
    auth::recreated_user().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_settings_name_the_flag_and_what_is_expected() {
    invalid_start::wrong_settings();
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_config_key_is_reported() {
    invalid_start::unknown_key();
}

#[tokio::test(flavor = "multi_thread")]
async fn port_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    invalid_start::port_in_use(taken.local_addr().expect("a bound port has an address").port());
}

#[tokio::test(flavor = "multi_thread")]
async fn data_dir_that_is_a_file_is_reported() {
    invalid_start::file_as_data_dir();
}

#[tokio::test(flavor = "multi_thread")]
async fn data_dir_of_another_node_is_rejected() {
    invalid_start::data_of_another(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_request_is_rejected_and_connection_stays_usable() {
    invalid_start::too_large().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_identity_is_restored_from_its_copy() {
    corruption::identity(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_wal_fails_startup() {
    corruption::log_gone(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_votes_stop_the_start() {
    corruption::both_votes(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_damaged_vote_is_rebuilt() {
    corruption::one_vote(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_vote_replaces_itself() {
    corruption::both_votes_in_a_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_vote_serves_the_only_copy_of_an_entry() {
    corruption::only_copy_on_a_member_without_a_vote().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_member_does_not_replace_it() {
    corruption::copy_of_a_running_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_named_offline_without_a_change() {
    corruption::verified_offline(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_entry_is_fetched_from_a_peer() {
    corruption::entry().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_corrupt_entries_repair_one_another() {
    corruption::entry_of_each_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_entries_that_were_never_committed_are_dropped_without_a_leader() {
    corruption::uncommitted_entries().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_states_of_all_members_are_merged() {
    state_merge::merged_once_each_part_is_available().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_cannot_be_opened_is_fetched_from_a_peer() {
    corruption::state_without_log().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_but_valid_value_is_found_by_comparison_and_repaired() {
    audit::wrong_value_is_found_and_repaired().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_lease_and_role_are_found_by_comparison_and_repaired() {
    audit::lost_lease_and_role_are_found_and_repaired().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_directory_is_reported() {
    permissions::unreadable_data_dir(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_other_cluster_id_is_rejected_without_effect() {
    foreign_cluster::another_token().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_with_other_cluster_token_is_rejected() {
    foreign_cluster::emptied_with_another_token().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_a_foreign_member_harms_neither_cluster() {
    foreign_cluster::adopted_by_another_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_loses_nothing_and_writes_resume() {
    disk_full::writes_resume_without_loss().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_answer_while_the_disk_of_the_state_hangs() {
    hanging_disk::probes_answer().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_without_space_stops_no_write() {
    low_disk_space::one_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_that_the_quorum_needs_is_named_at_once() {
    low_disk_space::needed_by_the_quorum().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_without_space_rejects_growth_until_one_has_space() {
    low_disk_space::quorum_without_space().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exceeded_quota_rejects_writes_until_space_is_free() {
    quota::ends_by_itself().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_stops_reports_no_lost_leader() {
    log_output::stop_loses_no_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_frozen_client() {
    log_output::stop_waits_for_frozen_client().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_history_is_freed_without_defragmentation() {
    quota::history_is_freed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alarm_is_logged_though_its_request_timed_out() {
    quota::request_without_answer().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_alarm_needs_manual_disarm() {
    quota::by_hand_stays().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topology_counts_members_that_are_up() {
    tools::topology_counts_the_living().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_skip_frozen_member() {
    tools::frozen_member_is_skipped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_show_a_member_without_client_url() {
    tools::unstarted_member_is_shown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_skip_starting_member() {
    tools::starting_member_is_skipped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_probe_reports_a_missing_leader_at_once() {
    no_quorum::probe_names_the_reason().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_loss_and_silent_peer_are_logged() {
    no_quorum::is_logged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn former_leader_logs_the_return_of_a_peer() {
    no_quorum::former_leader_logs_the_return().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_report_a_lost_quorum() {
    no_quorum::tools_name_the_reason().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn synced_learner_is_promoted_if_enabled() {
    learners::promoted_if_enabled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_is_not_promoted_by_default() {
    learners::left_alone_otherwise().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_full_log_output_disk() {
    log_output::leader_keeps_serving(OutputFault::DiskFull).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_closed_log_pipe() {
    log_output::leader_keeps_serving(OutputFault::ReaderGone).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_blocked_log_pipe() {
    log_output::leader_keeps_serving(OutputFault::ReaderStalled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_start_keeps_exit_code_without_log() {
    log_output::rejected_start_keeps_exit_code();
}

#[tokio::test(flavor = "multi_thread")]
async fn tool_exits_quietly_on_closed_pipe() {
    log_output::tools_end_with_their_reader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_follower_disk_is_rejected() {
    stale_disk::follower().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_is_rejected_after_leader_change() {
    stale_disk::follower_after_a_change_of_leaders().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_leader_disk_is_rejected() {
    stale_disk::former_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_is_rejected_after_full_outage() {
    stale_disk::after_an_outage_of_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_start_again_after_an_outage_of_all() {
    stale_disk::outage_of_all_alone().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_does_not_start() {
    stale_disk::removed_member().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_that_starts_alone_stops_later() {
    stale_disk::removed_member_that_starts_alone().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_survivor_saves_what_was_committed() {
    survivor::saves_what_was_committed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_for_their_owner_alone() {
    data_dir::private().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_may_be_a_mount_point() {
    data_dir::mount_point().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_restore_is_named() {
    data_dir::unfinished_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_snapshot_save_keeps_the_old_file() {
    data_dir::save_on_a_full_disk().await;
}
