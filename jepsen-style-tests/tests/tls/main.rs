//! TLS with real processes: accepted and rejected certificates, and reloading under load.

#![cfg(not(madsim))]

mod access_table;
mod authority;
mod clients;
mod expiry;
mod fixture;
mod forms;
mod invalid_start;
mod peer_port;
mod peers;
mod raw_grpc;
mod reload;
mod tools;
mod users;
mod wire;

#[tokio::test(flavor = "multi_thread")]
async fn only_good_certificates_of_clients_are_let_in() {
    clients::only_good_ones().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_names_its_user() {
    users::by_common_name().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_hosts_are_let_in() {
    clients::only_allowed_hosts().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_rejects_unverified_server() {
    clients::strange_servers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directly_trusted_server_certificate_is_accepted() {
    clients::self_signed_server().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_connect_with_documented_tls_setup() {
    tools::with_the_trial_authority().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_prove_themselves_survive_their_leader() {
    peers::leader_killed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_presents_configured_client_certificate_to_peers() {
    peers::shown_to_others().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_revocation_list_takes_effect() {
    clients::revoked_while_running().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_names_reach_the_peer_port() {
    peers::only_allowed_names().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_make_certificates_for_a_trial() {
    peers::self_signed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authorities_and_certificates_change_under_load() {
    reload::authorities_under_load().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrapping_member_reloads_certificates() {
    reload::while_waiting_for_others().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_renewal_is_ignored_and_counted() {
    reload::broken().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_are_kept_to() {
    wire::versions().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_http_on_tls_port_gets_clear_error() {
    wire::plain_http().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_block_tls_clients() {
    wire::silent_clients().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tls_settings_fail_startup_with_reason() {
    invalid_start::invalid_files_are_reported();
}
