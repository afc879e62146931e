//! The agent as a process: its command line, ports, probes and stop. The simulator tests what it does with calls.

mod command_line;
mod tls;

use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::{
    AgentProcess, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, http_get, metric_value,
};

/// In JSON, `key` is `a2V5`, and `value` is `dmFsdWU=`.
const RANGE_OF_KEY: &str = r#"{"key":"a2V5"}"#;

fn client_of(url: &str, options: Options) -> Client {
    Client::connect([url], Options { request_timeout: WAIT_TIMEOUT, ..options }).expect("a valid URL")
}

/// Returns status and body.
async fn range_as_json(url: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let http = reqwest::Client::builder().no_proxy().build().expect("a client");
    let mut request = http.post(format!("{url}/v3/kv/range")).body(RANGE_OF_KEY);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = request.send().await.expect("a response");
    (response.status().as_u16(), response.text().await.expect("a body"))
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_serves_grpc_and_json_and_is_ready_only_with_a_quorum() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(2));
    let flags = ["--request-timeout=2s", "--cors=https://a.example"];
    let mut agent = AgentProcess::start(&holdfast_bin(), &cluster.endpoints(), &flags);
    let url = agent.url();
    assert_eq!(http_get(&url, "/livez"), (200, "ok\n".to_owned()), "no member runs yet");
    assert!(http_get(&url, "/version").1.contains(r#""etcdserver":"3."#));

    (0..2).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    agent.wait_ready();
    let client = client_of(&url, Options::default());
    client.put("key", "value").await.expect("a put");
    let members = client.member_list().await.expect("a list").members;
    assert!(!members.is_empty() && members.iter().all(|member| member.client_ur_ls == [url.clone()]), "{members:?}");

    let (status, body) = range_as_json(&url, &[("origin", "https://a.example"), ("grpc-timeout", "60S")]).await;
    assert!(status == 200 && body.contains(r#""value":"dmFsdWU=""#), "{status} {body}");
    assert_eq!(range_as_json(&url, &[("origin", "https://b.example")]).await.0, 403);
    assert_eq!(range_as_json(&url, &[("origin", "http://b.example"), ("host", "b.example")]).await.0, 421);
    let metrics = http_get(&url, "/metrics").1;
    assert!(metric_value(&metrics, "holdfast_agent_calls_total").is_some_and(|calls| calls >= 3.0), "{metrics}");

    // The other member still answers.
    cluster.kill9(1);
    let (status, body) = http_get(&url, "/readyz");
    assert!(status == 503 && body.starts_with("[-]linearizable_read failed: "), "{status} {body}");
    let (status, body) = http_get(&url, "/health");
    assert!(status == 503 && body.contains(r#""health":"false""#), "{status} {body}");
    assert_eq!(http_get(&url, "/livez").0, 200);

    cluster.restart(1).await;
    agent.wait_ready();
    let _open_stream = client.watch("key").await.expect("a watch");
    assert_eq!(agent.stop().code(), Some(0));
    assert!(agent.log().contains(r#""is_drained":true"#), "the open watch must not delay the stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_is_no_endpoint_for_an_agent() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let mut first = AgentProcess::start(&holdfast_bin(), &cluster.endpoints(), &[]);
    first.wait_ready();
    let second = AgentProcess::start(&holdfast_bin(), &[first.url()], &["--request-timeout=3s"]);
    let (status, body) = http_get(&second.url(), "/readyz");
    assert!(status == 503 && body.contains("endpoint is an agent"), "{status} {body}");
}
