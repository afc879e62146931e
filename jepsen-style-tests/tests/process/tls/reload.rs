//! Certificates that are replaced while the node runs.

use std::path::PathBuf;

use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec, expect_status};

use super::authority::{Authority, Pair, replace_file};
use super::fixture::{TlsFixture, add_flag, hosts, metric, put_as, start, wait_for_log_times};
use crate::archive::fixture::{ctl, expect};

const REPLACED: &str = "certificates reloaded";
const PORTS: usize = 2;

/// Files of one node, whose contents change.
struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl CertificateFiles {
    fn hold(&self, pair: &Pair) {
        // One after the other, like most renewal tools.
        let text = |file: &PathBuf| std::fs::read_to_string(file).expect("a file can be read");
        replace_file(&self.certificate, &text(&pair.certificate));
        replace_file(&self.key, &text(&pair.key));
    }
}

/// With the same CA bundle for clients and peers.
struct ReloadTest {
    fixture: TlsFixture,
    cluster: ProcessCluster,
    nodes: Vec<CertificateFiles>,
    client: CertificateFiles,
    bundle: PathBuf,
    /// Reloads of each port so far.
    replaced: usize,
}

impl ReloadTest {
    async fn set() -> Self {
        let fixture = TlsFixture::new();
        let files_of = |name: &str| CertificateFiles {
            certificate: fixture.path(&format!("{name}.pem")),
            key: fixture.path(&format!("{name}-key.pem")),
        };
        let (client, bundle) = (files_of("client"), fixture.path("bundle.pem"));
        std::fs::write(&bundle, fixture.authority.pem()).expect("a file can be written");
        client.hold(&fixture.authority.issue("client", &[]));
        let tls = holdfast_client::Tls::new().ca_file(&bundle).identity_files(&client.certificate, &client.key);
        let mut cluster =
            ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).https_for_clients(tls).https_for_peers());
        let nodes: Vec<CertificateFiles> = (0..3).map(|node| files_of(&format!("n{node}"))).collect();
        for (node, own) in nodes.iter().enumerate() {
            own.hold(&fixture.authority.issue("node", &hosts(&cluster, node)));
            for prefix in ["", "peer-"] {
                add_flag(&mut cluster, node, &format!("{prefix}cert-file"), &own.certificate);
                add_flag(&mut cluster, node, &format!("{prefix}key-file"), &own.key);
                add_flag(&mut cluster, node, &format!("{prefix}trusted-ca-file"), &bundle);
            }
        }
        start(&mut cluster).await;
        Self { fixture, cluster, nodes, client, bundle, replaced: 0 }
    }

    async fn wait_replaced(&mut self) {
        self.replaced += PORTS;
        for node in 0..self.cluster.len() {
            wait_for_log_times(&self.cluster, node, REPLACED, self.replaced).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn authorities_and_certificates_change_under_load() {
    let mut test = ReloadTest::set().await;
    let successor = Authority::new(test.fixture.folder.path(), "successor");
    let old_client = test.fixture.authority.issue("old-client", &[]);
    let load = Load::start(&test.cluster, "w", 4, 16);
    load.wait_writes(50).await;

    // First both authorities are trusted, then all certificates are replaced, then only the new authority is trusted.
    // With a byte order mark, and no line break between the two.
    replace_file(&test.bundle, &format!("\u{feff}{}{}", test.fixture.authority.pem().trim(), successor.pem()));
    test.wait_replaced().await;
    load.wait_writes(50).await;
    for (node, own) in test.nodes.iter().enumerate() {
        own.hold(&successor.issue("node", &hosts(&test.cluster, node)));
    }
    test.client.hold(&successor.issue("client", &[]));
    test.wait_replaced().await;
    load.wait_writes(50).await;
    replace_file(&test.bundle, &successor.pem());
    test.wait_replaced().await;
    load.wait_writes(50).await;

    let last_failure = load.last_failure();
    let write_log = load.stop().await;
    let unknown = write_log.keys.iter().filter(|history| history.unknown.is_some()).count();
    assert_eq!((write_log.failed, unknown), (0, 0), "requests failed; the last: {last_failure}");

    let new = holdfast_client::Tls::new().ca_file(successor.file());
    let with = |pair: &Pair| new.clone().identity_files(&pair.certificate, &pair.key);
    put_as(&test.cluster, with(&successor.issue("late", &[]))).await.expect("the new authority counts");
    put_as(&test.cluster, with(&old_client)).await.expect_err("the old one does not");
    put_as(&test.cluster, test.fixture.tls_as(&old_client)).await.expect_err("nor is it shown");
    // New connections between the members must work too.
    let leader = test.cluster.wait_leader(None).await;
    test.cluster.kill9(leader);
    test.cluster.wait_leader(Some(leader)).await;
    test.cluster.restart(leader).await;
    test.cluster.wait_equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_change_of_the_authority_keeps_members_from_being_stopped() {
    let fixture = TlsFixture::new();
    let (successor, bundle) = (Authority::new(fixture.folder.path(), "successor"), fixture.path("bundle.pem"));
    replace_file(&bundle, &(fixture.authority.pem() + &successor.pem()));
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).https_for_peers());
    let mut files = Vec::new();
    for (node, authority) in [&successor, &fixture.authority, &fixture.authority].into_iter().enumerate() {
        let Pair { certificate, key, .. } = authority.issue("node", &hosts(&cluster, node));
        add_flag(&mut cluster, node, "peer-cert-file", &certificate);
        add_flag(&mut cluster, node, "peer-key-file", &key);
        add_flag(&mut cluster, node, "peer-trusted-ca-file", &bundle);
        files.push(CertificateFiles { certificate, key });
    }
    start(&mut cluster).await;
    let flags = [format!("--endpoints={}", cluster.endpoint(0))];
    expect_status(&flags, 0, &["Problems:  0"]).await;
    let texts = ["CA2: CN=successor", "replace the certificates of n2, n3 by ones from CA2"];
    expect(&ctl(&cluster, "config certificates"), 0, &texts);

    replace_file(&bundle, &successor.pem());
    for node in 0..3 {
        cluster.wait_for_log(node, REPLACED).await;
    }
    let texts = ["Writes:    yes", "Problems:  3", "new peer connections fail: from n1 to n", "UnknownIssuer"];
    expect_status(&flags, 10, &texts).await;
    expect(&ctl(&cluster, "config certificates"), 10, &["n1 does not trust the issuer of n2"]);
    for goal in ["--ready", "--ready=n1", "--ok-to-stop=n1", "--ok-to-stop=n2"] {
        expect(&ctl(&cluster, &format!("wait {goal} --timeout=0")), 11, &["new connections fail from n2 to n"]);
    }

    (1..3).for_each(|node| files[node].hold(&successor.issue("node", &hosts(&cluster, node))));
    expect_status(&flags, 0, &["Problems:  0"]).await;
    expect(&ctl(&cluster, "wait --ok-to-stop=n1 --timeout=30s"), 0, &[]);

    // Half of a renewal: the member goes on with the old pair.
    std::fs::copy(successor.issue("node", &hosts(&cluster, 1)).certificate, &files[1].certificate).unwrap();
    expect_status(&flags, 10, &["TLS files invalid: n2 could not start again", "do not match"]).await;
    expect(&ctl(&cluster, "wait --ok-to-stop=n2 --timeout=0"), 11, &["TLS files of n2 are invalid"]);
    expect(&ctl(&cluster, "config certificates"), 10, &["Next step: none;", "n2 would not start again"]);
}

/// The first certificates may be the reason why the others are not reached.
#[tokio::test(flavor = "multi_thread")]
async fn bootstrapping_member_reloads_certificates() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).https_for_clients(fixture.tls()));
    let (first, renewed) = (
        fixture.authority.issue("first", &hosts(&cluster, 0)),
        fixture.authority.issue("renewed", &hosts(&cluster, 0)),
    );
    add_flag(&mut cluster, 0, "cert-file", &first.certificate);
    add_flag(&mut cluster, 0, "key-file", &first.key);
    cluster.spawn(0);
    cluster.wait_for_log(0, "waiting for bootstrap quorum").await;
    cluster.reload(0);
    cluster.wait_for_log(0, REPLACED).await;
    CertificateFiles { certificate: first.certificate, key: first.key }.hold(&renewed);
    wait_for_log_times(&cluster, 0, REPLACED, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_renewal_is_ignored_and_counted() {
    let fixture = TlsFixture::new();
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1).https_for_clients(fixture.tls()));
    let own = fixture.authority.issue("n1", &hosts(&cluster, 0));
    add_flag(&mut cluster, 0, "cert-file", &own.certificate);
    add_flag(&mut cluster, 0, "key-file", &own.key);
    start(&mut cluster).await;
    let good = std::fs::read_to_string(&own.certificate).expect("a file can be read");
    let failures = r#"holdfast_tls_reload_failures_total{port="client"}"#;
    let replaced = r#"holdfast_tls_reloads_total{port="client"}"#;
    let roots = fixture.authority.file();
    assert_eq!(metric(&cluster, 0, &roots, None, failures).await, 0);

    let another = fixture.authority.issue("other", &hosts(&cluster, 0));
    let others = std::fs::read_to_string(&another.certificate).expect("a file can be read");
    for (number, (contents, message)) in
        [("not a certificate", "no certificate"), (others.as_str(), "certificate and key do not match")]
            .into_iter()
            .enumerate()
    {
        replace_file(&own.certificate, contents);
        cluster.wait_for_log(0, message).await;
        // New connections still get the old certificate.
        let counted = metric(&cluster, 0, &roots, None, failures).await;
        assert_eq!(counted, number as u64 + 1, "each broken renewal is counted once");
    }
    std::fs::remove_file(&own.certificate).expect("a file can be removed");
    cluster.wait_for_log(0, "TLS file unreadable").await;
    put_as(&cluster, fixture.tls()).await.expect("it is still served");
    replace_file(&own.certificate, &good);
    cluster.wait_for_log(0, REPLACED).await;
    assert_eq!(metric(&cluster, 0, &roots, None, replaced).await, 1);
    let expiry = format!(
        r#"holdfast_tls_certificate_expiry_timestamp_seconds{{file="{}",port="client"}}"#,
        own.certificate.display()
    );
    assert!(metric(&cluster, 0, &roots, None, &expiry).await > 1_700_000_000, "a moment in Unix seconds");
}
