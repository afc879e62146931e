//! Certificates that expire while their members run.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{expect_first_alert, expect_status};

use super::authority::{Validity, replace_file};
use super::fixture::{TlsFixture, add_flag, client_config, connect_with, hosts, http_get, start};

fn metrics_url(endpoint: &str) -> String {
    format!("{}:2381", endpoint.rsplit_once(':').expect("a port").0.replace("https", "http"))
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_certificate_before_and_after_its_expiry() {
    let fixture = TlsFixture::new();
    let mut cluster = fixture.lay_out(3, fixture.tls());
    let hosts = hosts(&cluster, 0);
    let own = fixture.authority.issue_valid("n1", &hosts, Validity::For(Duration::from_secs(3600)));
    add_flag(&mut cluster, 0, "cert-file", &own.certificate);
    add_flag(&mut cluster, 0, "key-file", &own.key);
    // Each member has its own address, so a port below the ephemeral ones is free.
    let metrics: Vec<String> = (0..3).map(|node| metrics_url(&cluster.endpoint(node))).collect();
    (0..3).for_each(|node| cluster.add_flag(node, &format!("--listen-metrics-urls={}", metrics[node])));
    start(&mut cluster).await;
    let ca = fixture.authority.file();
    let flags = [format!("--endpoints={}", cluster.endpoint(1)), format!("--cacert={}", ca.display())];
    expect_status(&flags, 10, &["certificate expires soon: member n1, client port", "#renewing-certificates"]).await;

    let short = fixture.authority.issue_valid("n1", &hosts, Validity::For(Duration::from_secs(10)));
    for (file, new) in [(&own.certificate, &short.certificate), (&own.key, &short.key)] {
        replace_file(file, &std::fs::read_to_string(new).expect("a file"));
    }
    let expired = ["unreachable for this client: n1: certificate expired", "openssl x509", "# on n1"];
    expect_first_alert(&metrics, "HoldfastCertificateExpired", &expect_status(&flags, 10, &expired).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_client_certificate_resumes_no_session() {
    const VALIDITY: Duration = Duration::from_secs(3);
    let fixture = TlsFixture::new();
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&fixture.authority.issue("good", &[])));
    let (url, ca) = (cluster.endpoint(0), fixture.authority.file());
    add_flag(&mut cluster, 0, "trusted-ca-file", &ca);
    start(&mut cluster).await;
    let short = fixture.authority.issue_valid("short", &[], Validity::For(VALIDITY));
    let configs = [&rustls::version::TLS12, &rustls::version::TLS13].map(|it| client_config(&ca, Some(&short), &[it]));
    for config in &configs {
        http_get(connect_with(&url, config).await, "/version").await.expect("still valid");
    }
    tokio::time::sleep(VALIDITY + Duration::from_secs(1)).await;
    for config in &configs {
        http_get(connect_with(&url, config).await, "/version").await.expect_err("expired");
    }
}
