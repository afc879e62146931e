//! A peer port that trusts the CA of the clients.

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::peer::{Envelope, ProxiedCall};
use prost::Message as _;
use tonic::metadata::MetadataValue;

use super::authority::{Authority, replace_file};
use super::fixture::{TlsFixture, add_flag, hosts, start};
use super::peers::prove_peers;
use super::raw_grpc::RawClient;

async fn expect_finding(cluster: &ProcessCluster, is_found: bool) {
    until(WAIT_TIMEOUT, "check of the peer port", || async {
        let answer = cluster.client().security_checks(&cluster.endpoint(0)).await.map_err(|error| error.to_string())?;
        let check = answer.checks.into_iter().find(|check| check.name == "peer-port").expect("the check");
        if check.finding.is_empty() == is_found { Err(check.finding) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_port_that_trusts_the_clients_ca_takes_no_calls_of_clients() {
    let fixture = TlsFixture::new();
    let (roots, root) = (fixture.authority.file(), fixture.authority.issue("root", &[]));
    let spec = ProcessClusterSpec::holdfast(1).https_for_clients(fixture.tls_as(&root)).https_for_peers();
    let mut cluster = ProcessCluster::prepare(&spec.flag("--client-cert-auth", true));
    let own = fixture.authority.issue("n1", &hosts(&cluster, 0));
    add_flag(&mut cluster, 0, "cert-file", &own.certificate);
    add_flag(&mut cluster, 0, "key-file", &own.key);
    add_flag(&mut cluster, 0, "trusted-ca-file", &roots);
    prove_peers(&fixture, &mut cluster);
    let peer_roots = fixture.path("peer-roots.pem");
    replace_file(&peer_roots, &fixture.authority.pem());
    add_flag(&mut cluster, 0, "peer-trusted-ca-file", &peer_roots);
    start(&mut cluster).await;
    let admin = cluster.client();
    admin.finish_upgrade().await.expect("all features");
    let header = admin.put("secret", "1").await.expect("a put").header.expect("a header");
    admin.user_add("root", None).await.expect("user root");
    admin.user_grant_role("root", "root").await.expect("role root");
    admin.auth_enable().await.expect("enabled");
    expect_finding(&cluster, true).await;

    let mut ann = RawClient::with_certificate(&cluster.peer_url(0), &roots, &fixture.authority.issue("ann", &[])).await;
    for from_member in [0, 7, header.member_id] {
        let (cluster_id, to_member) = (header.cluster_id, header.member_id);
        let envelope = Some(Envelope { cluster_id, from_member, to_member, ..Envelope::default() });
        let call = ProxiedCall { envelope, certificate_name: Some("root".to_owned()), ..ProxiedCall::default() };
        ann.metadata.insert_bin("holdfast-proxy-bin", MetadataValue::from_bytes(&call.encode_to_vec()));
        let get = RangeRequest { key: "secret".into(), ..RangeRequest::default() };
        let rejected = ann.call("etcdserverpb.KV/Range", &get.encode_to_vec()).await.expect_err("she is no member");
        assert!(rejected.message().contains("not confirmed as a member"), "{rejected}");
    }

    // Another CA with the same name.
    let other_folder = tempfile::tempdir().expect("a temporary folder");
    replace_file(&peer_roots, &Authority::new(other_folder.path(), "ca").pem());
    expect_finding(&cluster, false).await;

    cluster.kill9(0);
    replace_file(&peer_roots, &fixture.authority.pem());
    cluster.add_flag(0, "--peer-cert-allowed-cn=n1");
    cluster.restart(0).await;
    expect_finding(&cluster, false).await;
}
