//! The archive, restores and drills, with real processes and a directory or a real object store.
//!
//! HOLDFAST_TEST_ARCHIVE_URL and HOLDFAST_TEST_ARCHIVE_OPTIONS name an object store and its options file.
//! `make archive` starts one, and also runs the measurements.

#![cfg(not(madsim))]

mod earlier_data;
mod faults;
mod fixture;
mod measurements;
mod restores;
mod runbooks;
mod targets;

#[tokio::test(flavor = "multi_thread")]
async fn store_rejects_a_second_conditional_put() {
    faults::conditional_put().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_prefix_comes_back_from_history_and_from_the_archive() {
    restores::prefix().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_restore_reports_conflicts_and_fits_small_transactions() {
    restores::prefix_with_conflicts().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_cluster_is_restored_with_its_users_and_leases() {
    restores::whole_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runbooks_bring_back_the_data() {
    runbooks::all().await;
}

#[test]
fn documents_and_packages_name_one_data_directory() {
    runbooks::one_path();
}

#[tokio::test(flavor = "multi_thread")]
async fn second_restore_repeats_no_revision_and_no_old_log() {
    earlier_data::second_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_cluster_beside_earlier_data_needs_a_confirmation() {
    earlier_data::empty_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_snapshot_is_resumed() {
    restores::resumed_snapshot().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_was_away_gets_every_write() {
    faults::store_away().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_archive_is_reported_and_gets_a_new_base() {
    faults::damage().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_rolled_back_does_not_write_into_its_archive() {
    faults::rolled_back().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_clock_of_the_leader_is_named_and_restores_no_later_write() {
    targets::slow_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_one_small_object_can_be_lost() {
    faults::lost_small_object().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_without_conditional_puts_gets_advice_that_works() {
    faults::no_conditional_puts().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_warns_of_a_clock_that_went_back() {
    targets::clock_that_went_back().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cluster_is_restored_to_a_time_after_its_last_write() {
    targets::idle_cluster().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_to_a_revision_has_no_later_user() {
    targets::users_after_a_revision().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_the_members_do_not_share_is_reported() {
    faults::separate_directories().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_finds_archives_below_its_url() {
    restores::listing_at_the_top().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_restore_outlasts_a_compaction() {
    restores::prefix_with_compaction().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_missing_after_leaders_were_killed() {
    measurements::recovery_point().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of several minutes: make archive"]
async fn speed_of_bases_and_restores() {
    measurements::speed().await;
}
