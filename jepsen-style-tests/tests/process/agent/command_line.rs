//! Exit codes of the agent, and its start under the name `etcd`. `config/agent/tests.rs` has the rules of the settings.

use std::net::TcpListener;
use std::path::Path;

use holdfast_client::Options;
use holdfast_jepsen::testbed::process::{
    AgentProcess, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, command, holdfast_bin, run,
};

use super::client_of;

fn expect_exit(program: &Path, line: &str, code: i32, text: &str) {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let ran = run(program, &words, "", WAIT_TIMEOUT);
    assert!(ran.code == Some(code) && ran.err().contains(text), "{line}: {}", ran.combined_output());
}

#[test]
fn agent_exits_with_2_for_settings_and_1_for_a_failed_start() {
    let [member, taken] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let [member, taken] = [&member, &taken].map(|port| port.local_addr().expect("an address"));
    let (program, start) = (holdfast_bin(), format!("agent --listen-client-urls http://{taken}"));
    expect_exit(&program, &start, 2, "--endpoints missing");
    expect_exit(&program, &format!("{start} --endpoints {taken}"), 2, "--endpoints names this agent");
    let start = format!("{start} --endpoints {member}");
    expect_exit(&program, &format!("{start} --cert c --key k --cors *"), 2, "--cert would lend its user");
    expect_exit(&program, &format!("{start} --cacert missing.pem"), 1, "TLS file unreadable");
    expect_exit(&program, &start, 1, "listen failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_proxy_runs_the_agent_and_rejects_a_namespace() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let etcd = folder.path().join("etcd");
    std::os::unix::fs::symlink(holdfast_bin(), &etcd).expect("a link");
    let start = format!("grpc-proxy start --endpoints {} --data-dir=proxy", cluster.endpoint(0));
    let mut proxy = AgentProcess::start_with(|address| {
        let mut proxy = command(&etcd);
        proxy.args(start.split(' ')).arg(format!("--listen-addr={address}")).current_dir(folder.path());
        proxy
    });
    client_of(&proxy.url(), Options::default()).put("key", "value").await.expect("a put");
    assert_eq!(cluster.client().get("key").await.expect("a read").kvs[0].value, "value");

    let start = format!("{start} --listen-addr={}", proxy.address());
    expect_exit(&etcd, &format!("{start} --namespace=app/"), 1, "--namespace not supported");
    expect_exit(&etcd, &format!("{start} --unknown"), 1, "--unknown");
    assert_eq!(proxy.stop().code(), Some(0));
    assert!(["--data-dir has no effect", "started gRPC proxy"].iter().all(|line| proxy.log().contains(line)));
    assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1, "the agent writes no file");
}
