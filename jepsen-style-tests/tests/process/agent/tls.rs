//! TLS on both sides of the agent, set up as for a Kubernetes API server.

use std::os::unix::fs::PermissionsExt as _;

use holdfast_admin::prelude::*;
use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::{AgentProcess, command, holdfast_bin};

use super::client_of;
use crate::tls::fixture::{TlsFixture, add_flag, connect, http_get, start};

#[tokio::test(flavor = "multi_thread")]
async fn agent_lends_its_certificate_only_to_callers_of_the_same_user() {
    let fixture = TlsFixture::new();
    let ca = fixture.authority.file();
    let [root, other_root, ann] = ["root", "root", "ann"].map(|name| fixture.authority.issue(name, &[]));
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&root));
    cluster.add_flag(0, "--client-cert-auth");
    add_flag(&mut cluster, 0, "trusted-ca-file", &ca);
    start(&mut cluster).await;
    let direct = cluster.client();
    direct.user_add("root", None).await.expect("user root");
    direct.user_grant_role("root", "root").await.expect("role root");
    direct.auth_enable().await.expect("enabled");

    let socket = format!("unix://{}", fixture.path("agent.sock").display());
    let agent = AgentProcess::start_with(|address| {
        let server = fixture.authority.issue("agent", &[address.ip().to_string()]);
        let mut agent = command(&holdfast_bin());
        agent.arg("agent").env("HOLDFAST_ENDPOINTS", cluster.endpoint(0)).env("HOLDFAST_CACERT", &ca);
        agent.env("HOLDFAST_CERT", &root.certificate).env("HOLDFAST_KEY", &root.key);
        agent.env("HOLDFAST_LISTEN_CLIENT_URLS", format!("{socket},https://{address}"));
        agent.env("HOLDFAST_CERT_FILE", &server.certificate).env("HOLDFAST_KEY_FILE", &server.key);
        agent.env("HOLDFAST_TRUSTED_CA_FILE", &ca).env("HOLDFAST_REQUEST_TIMEOUT", "60s");
        agent
    });
    let url = format!("https://{}", agent.address());
    let as_root: Client = client_of(&url, Options { tls: Some(fixture.tls_as(&other_root)), ..Options::default() });
    as_root.put("key", "value").await.expect("the agent's certificate is root's");
    let mode = std::fs::metadata(fixture.path("agent.sock")).expect("a socket").permissions().mode();
    assert_eq!(mode & 0o777, 0o770);
    let over_socket = client_of(&socket, Options::default());
    assert_eq!(over_socket.get("key").await.expect("a local caller acts as root").kvs[0].value, "value");

    let readyz = async |shown| http_get(connect(&url, &ca, shown, rustls::ALL_VERSIONS).await, "/readyz").await;
    assert!(readyz(Some(&other_root)).await.expect("admitted").starts_with("HTTP/1.1 200"));
    readyz(Some(&ann)).await.expect_err("ann would become root");
    readyz(None).await.expect_err("a certificate is required");
}
