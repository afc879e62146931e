//! The only survivor of three members, restarted without a quorum, has all entries that it knew to be committed. Root
//! can log in with a password. A snapshot needs a flag then, and has the rest of the log too.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run, until,
};
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use tonic::Request;

use crate::archive::fixture::{expect, run_words};
use crate::operator::auth;

const LIMIT: Duration = Duration::from_secs(30);
const SURVIVOR: usize = 1;
const KEYS: i64 = 300;

async fn count_locally(cluster: &ProcessCluster, token: &str) -> Result<i64, String> {
    let range = RangeRequest {
        key: "p/".into(),
        range_end: "p0".into(),
        serializable: true,
        count_only: true,
        ..RangeRequest::default()
    };
    let mut request = Request::new(range);
    request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    let answer = KvClient::new(auth::channel(cluster, SURVIVOR).await).range(request).await;
    answer.map(|answer| answer.into_inner().count).map_err(|status| status.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_survivor_saves_what_was_committed() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let root = auth::set_up(&cluster).await;
    for number in 0..KEYS {
        root.put(format!("p/{number}"), "x").await.expect("root may");
    }
    cluster.wait_caught_up(SURVIVOR).await;
    (0..cluster.len()).for_each(|index| cluster.kill9(index));
    cluster.spawn(SURVIVOR);

    let token = until(WAIT_TIMEOUT, "login without a quorum", || async {
        auth::token_of_root(&cluster, SURVIVOR).await.map_err(|status| status.to_string())
    })
    .await;
    assert_eq!(count_locally(&cluster, &token).await, Ok(KEYS), "{}", cluster.logs(SURVIVOR));

    let file = cluster.folder().join("survivor.db").display().to_string();
    let (endpoint, user) = (cluster.endpoint(SURVIVOR), auth::login_of_root());
    let save = ["--endpoints", &endpoint, "--user", &user, "snapshot", "save", &file].map(str::to_owned);
    // Both wait for a quorum for seconds, so they run side by side.
    let args = save.clone();
    let unconfirmed = tokio::task::spawn_blocking(move || run(&holdfastctl_bin(), &args, "", LIMIT));
    let rejected = auth::error_message(auth::token(&cluster, SURVIVOR, "ann", auth::ANNS_PASSWORD).await);
    assert!(!rejected.is_empty(), "only root can log in without a quorum");
    let unconfirmed = unconfirmed.await.unwrap();
    assert!(unconfirmed.combined_output().contains("--without-quorum"), "{}", unconfirmed.combined_output());
    assert!(unconfirmed.code != Some(0) && !std::fs::exists(&file).unwrap());
    let saved = run(&holdfastctl_bin(), &[&save[..], &["--without-quorum".to_owned()]].concat(), "", LIMIT);
    assert_eq!(saved.code, Some(0), "{}", saved.combined_output());
    let status = run(&holdfast_bin(), &["snapshot", "status", &file].map(str::to_owned), "", LIMIT);
    assert_eq!(status.code, Some(0), "{}", status.combined_output());
}

/// A survivor cannot know whether the last entries of its log were acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_without_a_quorum_has_the_entries_that_are_not_known_to_be_committed() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let client = cluster.client_of(leader, Duration::from_secs(2));
    let header = client.put("applied", "x").await.unwrap().header.unwrap();
    let (revision, term) = (header.revision, header.raft_term);
    (0..cluster.len()).filter(|node| *node != leader).for_each(|node| cluster.pause(node));
    client.put("only in the log", "x").await.unwrap_err();

    let file = cluster.folder().join("tail.db").display().to_string();
    let save = format!("--endpoints={} snapshot save {file} --without-quorum", cluster.endpoint(leader));
    expect(&run_words(&holdfastctl_bin(), &save), 0, &[]);
    let status = run_words(&holdfast_bin(), &format!("snapshot status {file} -w json"));
    expect(&status, 0, &[&format!("\"revision\":{},", revision + 1)]);
    // Of several survivors' files, the runbook chooses by these.
    let status = client.status(&cluster.endpoint(leader)).await.unwrap();
    let last_entry = format!("term {term}, index {}\n", status.raft_applied_index + 1);
    assert_eq!(run_words(&holdfast_bin(), &format!("snapshot status {file} -w last-entry")).out(), last_entry);
    assert!(client.get("only in the log").serializable().await.unwrap().kvs.is_empty());
}
