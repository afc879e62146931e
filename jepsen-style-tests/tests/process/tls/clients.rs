//! Client certificates, and server certificates as clients check them.

use holdfast_client::{Client, ExecutionStatus, Options, Tls};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find_or_skip, holdfastctl_bin, run,
};

use super::authority::{Authority, Validity, replace_file, self_signed};
use super::fixture::{TlsFixture, add_flag, hosts, put_as, start};

#[tokio::test(flavor = "multi_thread")]
async fn only_good_certificates_of_clients_are_let_in() {
    let fixture = TlsFixture::new();
    let other_ca = Authority::new(fixture.folder.path(), "stranger");
    let [good, gone] = ["good", "gone"].map(|name| fixture.authority.issue(name, &[]));
    let over = fixture.authority.issue_valid("over", &[], Validity::Over);
    let strange = other_ca.issue("good", &[]);
    let list = fixture.path("crl.pem");
    std::fs::write(&list, fixture.authority.revoked(&[&gone])).expect("a file can be written");

    let mut cluster = fixture.lay_out(1, fixture.tls_as(&good));
    cluster.add_flag(0, "--client-cert-auth");
    add_flag(&mut cluster, 0, "trusted-ca-file", &fixture.authority.file());
    add_flag(&mut cluster, 0, "client-crl-file", &list);
    start(&mut cluster).await;
    cluster.client().put("key", "good").await.expect("a good certificate is let in");

    let rows = [
        (fixture.tls(), "CertificateRequired", "peer sent no certificates"),
        (fixture.tls_as(&strange), "UnknownCA", "UnknownIssuer"),
        (fixture.tls_as(&over), "CertificateExpired", "expired"),
        (fixture.tls_as(&gone), "CertificateRevoked", "Revoked"),
    ];
    for (tls, reported, logged) in rows {
        let rejected = put_as(&cluster, tls.clone()).await.expect_err("it is rejected");
        assert_eq!(rejected.execution_status(), ExecutionStatus::NotExecuted, "{tls:?}: {rejected}");
        assert!(rejected.to_string().contains(reported), "{tls:?}: {rejected}");
        cluster.wait_for_log(0, logged).await;
    }
    let held = cluster.client().get("key").await.expect("a read");
    assert_eq!(held.kvs[0].value, "good", "no rejected client wrote");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_revocation_list_takes_effect() {
    let fixture = TlsFixture::new();
    let [good, gone] = ["good", "gone"].map(|name| fixture.authority.issue(name, &[]));
    let list = fixture.path("crl.pem");
    replace_file(&list, &fixture.authority.revoked(&[]));
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&good));
    add_flag(&mut cluster, 0, "trusted-ca-file", &fixture.authority.file());
    add_flag(&mut cluster, 0, "client-crl-file", &list);
    start(&mut cluster).await;
    put_as(&cluster, fixture.tls_as(&gone)).await.expect("not revoked yet");
    replace_file(&list, &fixture.authority.revoked(&[&gone]));
    cluster.wait_for_log(0, "certificates reloaded").await;
    let rejected = put_as(&cluster, fixture.tls_as(&gone)).await.expect_err("revoked");
    assert!(rejected.to_string().contains("CertificateRevoked"), "{rejected}");
    put_as(&cluster, fixture.tls_as(&good)).await.expect("others are let in as before");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_hosts_are_let_in() {
    let fixture = TlsFixture::new();
    let good = fixture.authority.issue("a", &["backup.example".to_owned()]);
    let other = fixture.authority.issue("b", &["other.example".to_owned()]);
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&good));
    add_flag(&mut cluster, 0, "trusted-ca-file", &fixture.authority.file());
    cluster.add_flag(0, "--client-cert-allowed-hostname=backup.example");
    start(&mut cluster).await;
    put_as(&cluster, fixture.tls_as(&good)).await.expect("an allowed host is let in");
    put_as(&cluster, fixture.tls_as(&other)).await.expect_err("another host is rejected");
    cluster.wait_for_log(0, "certificate name not allowed").await;
}

/// Which is also the client's file of trusted authorities.
#[tokio::test(flavor = "multi_thread")]
async fn directly_trusted_server_certificate_is_accepted() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("self.pem");
    let tls = Tls::new().ca_file(&file);
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1).https_for_clients(tls.clone()));
    let (file, key) = self_signed(folder.path(), &hosts(&cluster, 0)[0]);
    add_flag(&mut cluster, 0, "cert-file", &file);
    add_flag(&mut cluster, 0, "key-file", &key);
    start(&mut cluster).await;
    put_as(&cluster, tls.clone()).await.expect("the certificate is trusted itself");
    let misnamed = put_as(&cluster, tls.server_name("store.example")).await.expect_err("another name");
    assert!(misnamed.to_string().contains("store.example"), "{misnamed}");

    let args = [format!("--endpoints={}", cluster.endpoint(0)), format!("--cacert={}", file.display())];
    for program in [Some(holdfastctl_bin()), find_or_skip(Program::Etcdctl)].into_iter().flatten() {
        let args = [&args[..], &["get".to_owned(), "key".to_owned()]].concat();
        let got = tokio::task::block_in_place(|| run(&program, &args, "", WAIT_TIMEOUT));
        assert_eq!(
            (got.code, got.out().as_str()),
            (Some(0), "key\nvalue\n"),
            "{}: {}",
            program.display(),
            got.combined_output()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_rejects_unverified_server() {
    let fixture = TlsFixture::new();
    let other_ca = Authority::new(fixture.folder.path(), "stranger");
    let mut cluster = fixture.lay_out(1, fixture.tls());
    start(&mut cluster).await;

    let strange = put_as(&cluster, Tls::new().ca_file(other_ca.file())).await.expect_err("not to be verified");
    assert!(strange.to_string().contains("UnknownIssuer"), "{strange}");
    assert_eq!(strange.execution_status(), ExecutionStatus::NotExecuted);
    let misnamed = put_as(&cluster, fixture.tls().server_name("store.example")).await.expect_err("another name");
    assert!(misnamed.to_string().contains("store.example"), "{misnamed}");
    put_as(&cluster, Tls::new().insecure_skip_verify()).await.expect("a client without verification is served");

    // Without a scheme, TLS is used if it is configured.
    let bare = super::fixture::authority_of(&cluster.endpoint(0));
    let options = Options { tls: Some(fixture.tls()), ..Options::default() };
    Client::connect([bare], options).expect("options").put("key", "value").await.expect("a write");
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_options_never_send_plain_text() {
    let fixture = TlsFixture::new();
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    server.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", server.local_addr().expect("an address"));
    let ca = fixture.authority.file().display().to_string();
    let args = ["--endpoints", &url, "--cacert", &ca, "--user=root:secret", "get", "key"].map(str::to_owned);
    let ran = run(&holdfastctl_bin(), &args, "", WAIT_TIMEOUT);
    assert!(ran.code != Some(0) && ran.err().contains("use https://"), "{}", ran.combined_output());

    // As for a URL that a member advertises.
    let connector = holdfast_client::TcpConnector::new(Options { tls: Some(fixture.tls()), ..Options::default() });
    assert!(holdfast_client::Connector::connect(&connector, &url).await.is_err());
    server.accept().expect_err("nothing has connected");
}
