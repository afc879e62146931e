//! Users and members that are named by the URI in their certificate.

use holdfast_admin::prelude::*;
use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use rcgen::SanType;

use super::authority::{Authority, Pair, Validity};
use super::fixture::{TlsFixture, add_flag, hosts, start};

fn issue(authority: &Authority, common_name: &str, hosts: &[String], uris: &[&str]) -> Pair {
    authority.issue_changed(common_name, hosts, Validity::Now, |params| {
        params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().expect("ASCII"))));
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn only_uri_of_a_certificate_names_its_user() {
    const ADMIN: &str = "spiffe://example.org/ns/ops/sa/admin";
    let fixture = TlsFixture::new();
    let admin = issue(&fixture.authority, "someone", &[], &[ADMIN]);
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&admin));
    cluster.add_flag(0, "--client-cert-auth");
    cluster.add_flag(0, "--client-cert-user=uri");
    add_flag(&mut cluster, 0, "trusted-ca-file", &fixture.authority.file());
    start(&mut cluster).await;
    let as_admin = cluster.client();
    for user in ["root", ADMIN] {
        as_admin.user_add(user, None).await.expect("a user");
        as_admin.user_grant_role(user, "root").await.expect("its role");
    }
    as_admin.auth_enable().await.expect("enabled");
    as_admin.put("key", "value").await.expect("the URI is enough");

    let other = "spiffe://example.org/other";
    for uris in [&[][..], &[ADMIN, other], &[other], &["root"]] {
        let tls = Some(fixture.tls_as(&issue(&fixture.authority, "root", &[], uris)));
        let client = Client::connect(cluster.endpoints(), Options { tls, ..Options::default() }).expect("options");
        let rejected = client.get("key").await.expect_err("the common name does not count");
        assert!(rejected.message().contains("permission denied"), "{uris:?}: {rejected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_know_one_another_by_uri_in_both_directions() {
    let fixture = TlsFixture::new();
    let foreign = Authority::new(fixture.folder.path(), "foreign");
    let spec = ProcessClusterSpec::holdfast(5).https_for_peers().flag("--confirm-new-cluster", "always");
    let mut cluster = ProcessCluster::prepare(&spec);
    for node in 0..cluster.len() {
        // The last two have the right host. The others have none.
        let own = match node {
            3 => issue(&fixture.authority, "n", &hosts(&cluster, node), &["spiffe://example.org/holdfast-app/n4"]),
            4 => issue(&foreign, "n", &hosts(&cluster, node), &["spiffe://example.org/holdfast/n5"]),
            _ => issue(&fixture.authority, "n", &[], &[&format!("spiffe://example.org/holdfast/n{}", node + 1)]),
        };
        add_flag(&mut cluster, node, "peer-cert-file", &own.certificate);
        add_flag(&mut cluster, node, "peer-key-file", &own.key);
        add_flag(&mut cluster, node, "peer-trusted-ca-file", &fixture.authority.file());
        cluster.add_flag(node, "--peer-cert-allowed-uri=spiffe://example.org/holdfast/*");
    }
    cluster.spawn(0);
    // One at a time: a port logs one rejection a second, and the retries of one member could hide those of the other.
    for (stranger, reason) in [(3, "holdfast-app/n4"), (4, "UnknownIssuer")] {
        cluster.spawn(stranger);
        // As a server and as a client.
        for words in ["rejected connection", "peer tls handshake failed"] {
            until(WAIT_TIMEOUT, "log line", || async {
                let log = cluster.log_text(0);
                if log.lines().any(|line| line.contains(words) && line.contains(reason)) { Ok(()) } else { Err(log) }
            })
            .await;
        }
        cluster.kill9(stranger);
    }
    (1..cluster.len()).for_each(|node| cluster.spawn(node));
    let client = Client::connect([cluster.endpoint(0)], Options::default()).expect("options");
    let write = || async { client.put("key", "value").await.map_err(|error| error.to_string()) };
    until(WAIT_TIMEOUT, "write by three of five members", write).await;
}
