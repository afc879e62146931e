//! TLS between members.

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::Tls;
use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec};

use super::fixture::{TlsFixture, add_flag, connect, hosts, http_get, start};
use crate::archive::fixture::{ctl, expect};

/// Configures peer certificates on every node.
pub fn prove_peers(fixture: &TlsFixture, cluster: &mut ProcessCluster) {
    for node in 0..cluster.len() {
        let own = fixture.authority.issue(&format!("n{}", node + 1), &hosts(cluster, node));
        add_flag(cluster, node, "peer-cert-file", &own.certificate);
        add_flag(cluster, node, "peer-key-file", &own.key);
        add_flag(cluster, node, "peer-trusted-ca-file", &fixture.authority.file());
        cluster.add_flag(node, "--peer-client-cert-auth");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_prove_themselves_survive_their_leader() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).https_for_peers());
    prove_peers(&fixture, &mut cluster);
    start(&mut cluster).await;
    let load = Load::start(&cluster, "w", 3, 16);
    load.wait_writes(50).await;
    let leader = cluster.wait_leader(None).await;
    load.outage(|| cluster.kill9(leader)).await;
    load.wait_writes(50).await;
    cluster.restart(leader).await;
    load.wait_writes(50).await;
    load.stop().await;
    cluster.wait_equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn init_needs_the_certificate_of_a_member() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1).https_for_peers());
    prove_peers(&fixture, &mut cluster);
    cluster.add_flag(0, "--peer-cert-allowed-cn=n1");
    cluster.use_join(0);
    cluster.spawn(0);
    cluster.wait_for_log(0, "waiting to join").await;
    let on_client_port = cluster.client().init(&cluster.endpoint(0), Default::default()).await;
    assert_eq!(on_client_port.unwrap_err().code(), Some(tonic::Code::PermissionDenied));
    let init_as = |name: &str| {
        let (own, ca) = (fixture.authority.issue(name, &[]), fixture.authority.file());
        let (cert, key, ca) = (own.certificate.display(), own.key.display(), ca.display());
        ctl(&cluster, &format!("init --timeout=5s --peer-cacert={ca} --peer-cert={cert} --peer-key={key}"))
    };
    expect(&init_as("client"), 1, &["peer port"]);
    expect(&init_as("n1"), 0, &["created"]);
}

/// With separate client certificates, the members' server certificates are not accepted for connecting.
#[tokio::test(flavor = "multi_thread")]
async fn member_presents_configured_client_certificate_to_peers() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).https_for_peers());
    prove_peers(&fixture, &mut cluster);
    for node in 0..cluster.len() {
        let shown = fixture.authority.issue("caller", &[]);
        add_flag(&mut cluster, node, "peer-client-cert-file", &shown.certificate);
        add_flag(&mut cluster, node, "peer-client-key-file", &shown.key);
        add_flag(&mut cluster, node, "client-cert-file", &shown.certificate);
        add_flag(&mut cluster, node, "client-key-file", &shown.key);
        cluster.add_flag(node, "--peer-cert-allowed-cn=caller");
    }
    start(&mut cluster).await;
    cluster.client().put("key", "value").await.expect("a write");
    cluster.wait_equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_names_reach_the_peer_port() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1).https_for_peers());
    prove_peers(&fixture, &mut cluster);
    cluster.add_flag(0, "--peer-cert-allowed-cn=n1,n2");
    start(&mut cluster).await;

    let roots = fixture.authority.file();
    let url = cluster.peer_url(0);
    let [allowed, other] = ["n2", "n9"].map(|name| fixture.authority.issue(name, &[]));
    let version = async |pair| http_get(connect(&url, &roots, pair, rustls::ALL_VERSIONS).await, "/version").await;
    let answer = version(Some(&allowed)).await.expect("an allowed name is let in");
    assert!(answer.contains("etcdserver"), "{answer}");
    let rejected = version(Some(&other)).await.expect_err("another name is rejected");
    assert!(rejected.to_string().contains("alert"), "{rejected}");
    cluster.wait_for_log(0, "certificate name not allowed").await;
    version(None).await.expect_err("without a certificate no client is accepted");

    let (client, plain) = (cluster.client(), url.replace("https", "http"));
    let added = client.member_add([plain.clone()], JoinAs::Learner).await.map(drop);
    let updated = client.member_update(cluster.member_id(0).await, [plain]).await.map(drop);
    for rejection in [added.unwrap_err(), updated.unwrap_err()] {
        assert!(rejection.message().contains("peer URL without TLS"), "{rejection}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_make_certificates_for_a_trial() {
    let spec = ProcessClusterSpec::holdfast(3).https_for_clients(Tls::new().insecure_skip_verify()).https_for_peers();
    let mut cluster = ProcessCluster::start(&spec.flag("--auto-tls", true).flag("--peer-auto-tls", true)).await;
    cluster.client().put("key", "value").await.expect("a write");
    let leader = cluster.wait_leader(None).await;
    let other = (leader + 1) % 3;
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    cluster.client().put("key", "again").await.expect("a write");

    // The generated certificate is saved, so that clients can trust it.
    let shown = cluster.data_dir(other).join("fixtures/client/cert.pem");
    let stream = connect(&cluster.endpoint(other), &shown, None, rustls::ALL_VERSIONS).await;
    let health = http_get(stream, "/health").await.expect("an answer");
    assert!(health.contains(r#""health":"true""#), "{health}");
}
