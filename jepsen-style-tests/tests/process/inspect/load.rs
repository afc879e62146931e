//! `top`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Tenant};
use holdfast_client::proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_client::proto::etcdserverpb::watch_client::WatchClient;
use holdfast_client::proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_client::proto::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use holdfast_client::{Client, Connector as _, Options, TcpConnector};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, command, holdfastctl_bin, http_get, metric_value, run,
    send_signal, until,
};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::fixture::{FEW_KEYS, PASSWORD, Scene};
use crate::archive::fixture::{ctl, expect, next_second};
use crate::operator::auth::{channel, token, with_token};

const RATE_LIMITED: &str = r#"holdfast_requests_rejected_total{priority="p1",reason="rate_limit"}"#;

/// Reads many keys of the prefix, until the task is aborted.
async fn flood(client: Client, prefix: &str) {
    let read = async |first: usize| {
        for number in first..usize::MAX {
            // Rejected once there is a limit.
            let _ = client.get(format!("{prefix}{}", number % 1000)).serializable().await;
        }
    };
    join_all((0..4).map(|reader| read(250 * reader))).await;
}

/// The cells of the first row of the table with this column.
fn first_row<'a>(out: &'a str, column: &str) -> Vec<&'a str> {
    let row = out.lines().skip_while(|line| !(line.starts_with("SHARE") && line.contains(column))).nth(1);
    row.unwrap_or_default().split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

/// The heavy user is on a follower, if there is one, and `top` queries only the leader.
pub async fn which_client_loads_it(scene: &Scene) {
    let cluster = &scene.cluster;
    let leader = cluster.wait_leader(None).await;
    let loaded = (leader + 1) % cluster.len();
    scene.add_user("night's batch", "batch/").await;
    let web = scene.add_user("web", "web/").await;
    let limit = Limit { keys: 7, ..Default::default() };
    scene.root.set_limit(Tenant::User("night's batch".into()), limit).await.unwrap();
    let heavy = tokio::spawn(flood(scene.login_at("night's batch", loaded), "batch/"));

    // As an operator would: in a shell that has the endpoint and the login.
    let shell = |line: &str| {
        let (program, endpoint) = (holdfastctl_bin(), cluster.endpoint(leader));
        let tool = format!("'{}' --endpoints {endpoint} --user root:{PASSWORD}", program.display());
        let script = format!("holdfastctl() {{ {tool} \"$@\"; }}; {line}");
        tokio::task::block_in_place(|| run(Path::new("sh"), &["-c".into(), script], "", WAIT_TIMEOUT))
    };
    let (out, printed) = until(WAIT_TIMEOUT, "command that limits the heavy user", || async {
        web.put("web/page", "").await.unwrap();
        let out = shell("holdfastctl top --period 2s").combined_output();
        let printed = out.lines().find(|line| line.contains("limits set") && out.contains(" web ")).map(str::to_owned);
        printed.map(|printed| (out.clone(), printed)).ok_or(out)
    })
    .await;
    assert_eq!(first_row(&out, "PREFIX")[4..], ["batch/", r"Range, night\'s batch, 127.0.0.1"], "{out}");
    assert_eq!(first_row(&out, "USER")[4], r"night\'s batch", "{out}");
    assert_eq!(first_row(&out, "CLIENT")[4], "127.0.0.1", "{out}");

    let rejected = || metric_value(&http_get(&cluster.endpoint(loaded), "/metrics").1, RATE_LIMITED).unwrap_or(0.0);
    assert_eq!(rejected(), 0.0);
    expect(&shell(&printed), 0, &["user night's batch: ", " requests/s, 0 of 7 keys"]);
    until(WAIT_TIMEOUT, "effect of the limit", || async {
        if rejected() > 0.0 { Ok(()) } else { Err(printed.clone()) }
    })
    .await;
    heavy.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn top_names_the_client_that_loads_the_cluster_and_its_command_limits_it() {
    which_client_loads_it(&Scene::start(3, FEW_KEYS).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn top_counts_renewals_and_blames_no_prefix_for_denied_calls() {
    let scene = Scene::start(1, 0).await;
    let (renewer, stranger) = (scene.add_user("renewer", "a/").await, scene.add_user("stranger", "b/").await);
    let lease = renewer.lease_grant(600).await.unwrap().id;
    let token = token(&scene.cluster, 0, "renewer", PASSWORD).await.unwrap();
    let renewals = with_token(futures::stream::iter([LeaseKeepAliveRequest { id: lease }; 200]), Some(&token));
    let answers = LeaseClient::new(channel(&scene.cluster, 0).await).lease_keep_alive(renewals).await.unwrap();
    assert_eq!(answers.into_inner().take(200).count().await, 200);
    for _ in 0..50 {
        stranger.get("victim/key").await.unwrap_err();
    }
    next_second().await;
    let out = scene.ctl("top --once --period 1m").out();
    let rate = |line: &str| line.split_whitespace().nth(1)?.parse::<f64>().ok();
    assert!(out.lines().find(|line| line.contains(" renewer ")).and_then(rate) > Some(1.0), "{out}");
    assert!(out.contains("stranger") && !out.contains("victim"), "{out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_a_watcher_that_does_not_read() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let channel = TcpConnector::new(Options::default()).connect(&cluster.endpoint(0)).await.unwrap();
    let create = WatchCreateRequest { key: "feed".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut unread = WatchClient::new(channel).watch(futures::stream::iter([request])).await.unwrap().into_inner();
    assert!(unread.message().await.unwrap().unwrap().created);
    assert!(!ctl(&cluster, "top").out().contains("WATCHER LAG"));

    let client = cluster.client();
    let out = until(WAIT_TIMEOUT, "lagging watcher", || async {
        for _ in 0..20 {
            client.put("feed", vec![0; 100_000]).await.unwrap();
        }
        let out = ctl(&cluster, "top").out();
        if out.contains("WATCHER LAG") { Ok(out) } else { Err(out) }
    })
    .await;
    let row = out.lines().skip_while(|line| !line.contains("WATCHER LAG")).nth(1).unwrap();
    assert!(row.contains("revisions  feed") && row.contains("127.0.0.1:") && row.ends_with(cluster.name(0)), "{out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn top_outlasts_the_only_member_that_it_was_given() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let args = ["top", "--watch", "-w", "json", "--endpoints", &cluster.endpoint(0)];
    let mut top = command(&holdfastctl_bin()).args(args).stdout(Stdio::piped()).spawn().unwrap();
    let (lines, (sender, mut reports)) = (BufReader::new(top.stdout.take().unwrap()).lines(), mpsc::channel(1));
    std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.blocking_send(line)));
    let mut silent_members = async || {
        let line = tokio::time::timeout(Duration::from_secs(20), reports.recv()).await.ok()??;
        Some(serde_json::from_str::<Value>(&line).ok()?["silent_members"].take())
    };

    // Between the first two reports, it finds the other members.
    let before = [silent_members().await, silent_members().await];
    cluster.kill9(0);
    let after = silent_members().await;
    send_signal(&top, "INT");
    assert!(top.wait().unwrap().success());
    assert_eq!((before, after), ([Some(json!([])), Some(json!([]))], Some(json!([cluster.name(0)]))));
}
