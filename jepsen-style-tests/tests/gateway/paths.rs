//! Paths as clients build them.

use crate::server;

/// etcd redirects these requests, which only some clients follow with a POST.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_slashes_count_as_one() {
    let server = server::start().await;
    for path in ["//v3/kv/range", "/v3//kv///range?pretty"] {
        let answer = server.web.post(path, r#"{"key":"YQ=="}"#).await;
        assert!(answer.status == 200 && answer.body.contains("revision"), "{path}: {}", answer.body);
    }
    assert_eq!(server.web.request("GET", "//version", &[], "").await.status, 200);
    server.node.stop().await;
}
