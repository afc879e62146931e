//! Users by the common name of their certificate: over gRPC, but not over JSON, where a proxy's connection may carry
//! requests of several clients.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::until;

use super::fixture::{TlsFixture, add_flag, connect, post, start};

#[tokio::test(flavor = "multi_thread")]
async fn certificate_names_its_user() {
    let fixture = TlsFixture::new();
    let [root, ann, unknown_user] = ["root", "ann", "stranger"].map(|name| fixture.authority.issue(name, &[]));
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&root));
    cluster.add_flag(0, "--client-cert-auth");
    add_flag(&mut cluster, 0, "trusted-ca-file", &fixture.authority.file());
    let audit_log = fixture.path("audit.log");
    add_flag(&mut cluster, 0, "audit-log-path", &audit_log);
    start(&mut cluster).await;
    let as_root = cluster.client();
    as_root.user_add("root", None).await.expect("user root");
    as_root.user_grant_role("root", "root").await.expect("role root");
    as_root.user_add("ann", None).await.expect("user ann");
    as_root.role_add("r").await.expect("role r");
    as_root.role_grant_permission("r", Access::Readwrite, PermittedKeys::prefix("p/")).await.expect("granted");
    as_root.user_grant_role("ann", "r").await.expect("granted");
    as_root.auth_enable().await.expect("enabled");
    as_root.put("secret", "1").await.expect("root's certificate is enough");
    // A member that has not applied `auth enable` yet must name the user too, or apply rejects its writes.
    let first_line = until(Duration::from_secs(20), "audit line", || async {
        let text = std::fs::read_to_string(&audit_log).unwrap_or_default();
        text.lines().find(|line| line.contains("UserAdd")).map(str::to_owned).ok_or_else(|| text.clone())
    });
    let first_line = first_line.await;
    assert!(first_line.contains(r#""user":"root""#), "{first_line}");

    let with = |pair| {
        let options = Options { tls: Some(fixture.tls_as(pair)), ..Options::default() };
        Client::connect(cluster.endpoints(), options).expect("options")
    };
    let as_ann = with(&ann);
    as_ann.put("p/a", "1").await.expect("ann may");
    assert_eq!(as_ann.get("p/a").await.expect("ann may").kvs[0].value, "1");
    let denied = "etcdserver: permission denied";
    assert!(as_ann.get("secret").await.expect_err("not hers").message().contains(denied));
    assert!(as_ann.user_list().await.expect_err("not hers").message().contains(denied));
    let as_unknown_user = with(&unknown_user);
    assert!(as_unknown_user.get("p/a").await.expect_err("a good certificate of no user").message().contains(denied));

    let stream = connect(&cluster.endpoint(0), &fixture.authority.file(), Some(&root), rustls::ALL_VERSIONS).await;
    let answer = post(stream, "/v3/kv/range", r#"{"key":"c2VjcmV0"}"#).await.expect("an answer");
    assert!(answer.contains("user name is empty") && !answer.contains("kvs"), "{answer}");
}
