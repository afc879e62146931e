//! Locks, elections and guarded writes over real processes.
//!
//! HOLDFAST_JEPSEN_SERVER=etcd runs the tests on etcd, as far as it has the features.

#![cfg(not(madsim))]

mod client;
mod contention;
mod ctl;
mod election;
mod guards;
mod lock;
mod permissions;
mod stubs;

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_exclusive_and_fifo() {
    lock::passes_on().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_errors_match_etcd() {
    lock::rejected_requests().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn canceled_waiter_leaves_the_queue() {
    lock::giving_up().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_call_keeps_its_queue_position() {
    lock::calling_again().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_ends_with_its_lease() {
    lock::ends_with_its_lease().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_survives_leader_change() {
    lock::survives_a_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_serves_a_thousand_waiters() {
    contention::thousand_waiters().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_has_one_observable_leader() {
    election::campaigns().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_errors_match_etcd() {
    election::rejected_requests().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_requires_read_permission_on_its_queue() {
    permissions::locks().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_requires_read_permission_on_its_queue() {
    permissions::elections().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guarded_write_with_stale_token_is_rejected() {
    guards::rejected_when_stale().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_in_metadata_works_for_any_client() {
    guards::by_metadata().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_locks_again_in_one_session() {
    client::locks_again_in_one_session().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_lock_reports_its_loss() {
    client::locks_and_guards().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_locks_survive_leader_loss() {
    client::locks_over_a_dead_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_leaves_no_key_in_a_queue_after_an_outage() {
    client::keys_after_an_outage().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_does_not_reuse_the_key_of_a_failed_unlock() {
    client::lock_after_a_failed_unlock().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_removes_the_key_of_a_rejected_unlock_once_it_may() {
    client::key_after_a_rejected_unlock().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_election_reports_leader_to_observers() {
    client::elections().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holdfastctl_locks_and_elects_as_etcdctl_does() {
    ctl::lock_and_elect().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holdfastctl_releases_lock_and_leadership_on_signal() {
    ctl::signals().await;
}
