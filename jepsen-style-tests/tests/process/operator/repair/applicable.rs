//! What the API accepts, every member can apply. If a bug stops apply all the same, there is a way out.

use std::sync::Arc;

use holdfast_base::env::RealDisk;
use holdfast_base::types::{ClusterId, FeatureLevel, LogId, MemberId};
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, expect_status, holdfast_bin, run,
};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use holdfast_proto::log::{Batch, Command, Idempotency};
use holdfast_proto::metadata::IDEMPOTENCY_KEY;
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_store::state::command;
use holdfast_store::storage::{self, Column, RocksEngineFactory, Store};
use holdfast_store::wal::{RawEntry, Wal, WalIdentity, WalOptions};
use prost::Message as _;
use tonic::Code;
use tonic::codec::CompressionEncoding;

use crate::operator::auth::{self, ANNS_PASSWORD, channel, with_token};

/// A put inside `depth` transactions.
fn nested_put(key: &str, depth: usize) -> TxnRequest {
    let around = |op| TxnRequest { success: vec![RequestOp { request: Some(op) }], ..TxnRequest::default() };
    let put = PutRequest { key: key.to_owned().into(), value: "v".into(), prev_kv: true, ..PutRequest::default() };
    (1..depth).fold(around(Op::RequestPut(put)), |inner, _| around(Op::RequestTxn(inner)))
}

fn holdfast(args: &[&str]) -> CommandOutput {
    run(&holdfast_bin(), &args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(), "", WAIT_TIMEOUT)
}

/// Kills the members, and adds one committed entry for each command to their logs. Returns the first.
async fn stop_and_append(cluster: &mut ProcessCluster, commands: &[Command]) -> LogId {
    let mut first = LogId::default();
    let mut identities = Vec::new();
    for node in 0..cluster.len() {
        cluster.wait_caught_up(node).await;
        let header = cluster.status(node).await.expect("a status").header.expect("a header");
        identities.push(WalIdentity { cluster: ClusterId(header.cluster_id), member: MemberId(header.member_id) });
    }
    (0..cluster.len()).for_each(|node| cluster.kill9(node));
    for (node, identity) in identities.into_iter().enumerate() {
        let dir = cluster.data_dir(node).join("wal");
        let (log, _) = Wal::open(Arc::new(RealDisk), &dir, WalOptions::default(), identity).expect("the log opens");
        let last = log.last().expect("an entry");
        first = LogId { index: last.index + 1, ..last };
        for (command, index) in commands.iter().zip(first.index..) {
            let payload = Batch { commands: vec![command.clone()], ..Batch::default() }.encode_to_vec().into();
            log.append(&[RawEntry { log_id: LogId { index, ..last }, kind: 1, payload }]).expect("appended");
        }
        log.set_committed(log.sync().expect("synced").expect("an entry"));
        log.write_committed();
    }
    first
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_and_unauthorized_writes_never_reach_the_log() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    auth::set_up(&cluster).await;
    let follower = (cluster.wait_leader(None).await + 1) % cluster.len();
    let ann = auth::token(&cluster, follower, "ann", ANNS_PASSWORD).await.expect("a login");
    let plain = KvClient::new(channel(&cluster, follower).await);
    let txn = async |mut kv: KvClient<_>, txn| {
        let mut request = with_token(txn, Some(&ann));
        request.metadata_mut().insert(IDEMPOTENCY_KEY, "one".parse().expect("ASCII"));
        kv.txn(request).await.map(|response| response.into_inner().header.expect("a header").revision)
    };
    let revision = txn(plain.clone(), nested_put("p/a", 32)).await.expect("the deepest that is allowed");
    assert_eq!(txn(plain.clone(), nested_put("p/a", 32)).await.expect("a repetition"), revision);

    let index = cluster.status(follower).await.expect("a status").raft_index;
    for kv in [plain.clone(), plain.clone().send_compressed(CompressionEncoding::Gzip)] {
        for depth in [33, 49, 50, 51, 200] {
            let rejection = txn(kv.clone(), nested_put("p/a", depth)).await.expect_err("too deep");
            assert_eq!(rejection.code(), Code::InvalidArgument, "{depth}: {rejection}");
        }
    }
    let delete = DeleteRangeRequest { key: "secret".into(), ..DeleteRangeRequest::default() };
    let lock = with_token(LockRequest { name: "secret".into(), lease: 0 }, Some(&ann));
    let denied = [
        txn(plain.clone(), nested_put("secret", 2)).await.map(drop),
        plain.clone().delete_range(with_token(delete, Some(&ann))).await.map(drop),
        LockClient::new(channel(&cluster, follower).await).lock(lock).await.map(drop),
    ];
    assert_eq!(denied.map(|result| result.map_err(|status| status.code())), [Err(Code::PermissionDenied); 3]);
    assert_eq!(cluster.status(follower).await.expect("a status").raft_index, index);
}

/// Earlier versions accepted all that their decoder could read.
#[tokio::test(flavor = "multi_thread")]
async fn log_with_the_deepest_transactions_is_applied() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let keyed = |depth: usize| {
        let key = Idempotency { key: depth.to_string().into(), ttl_s: 60, ..Idempotency::default() };
        Command { idempotency: Some(key), ..command::txn(nested_put("deep", depth)) }
    };
    stop_and_append(&mut cluster, &[49, 49, 50, 50].map(keyed)).await;
    cluster.restart(0).await;
    assert_eq!(cluster.client().get("deep").await.expect("a read").kvs[0].version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_that_stops_apply_is_named_and_the_writes_before_it_are_restored() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    cluster.client().put("before", "1").await.expect("a write");
    let (dir, file) = (cluster.data_dir(0).display().to_string(), cluster.folder().join("saved.db"));
    let file = file.display().to_string();
    let save = || holdfast(&["snapshot", "save", &file, "--data-dir", &dir]);
    assert!(save().err().contains("stop the member first"));
    let stopping = stop_and_append(&mut cluster, &[Command::default(), command::txn(nested_put("after", 1))]).await;
    cluster.spawn(0);
    assert_eq!(cluster.wait_exit(0).await.code(), Some(70));

    let named = format!("entry {stopping} cannot be applied");
    let verified = holdfast(&["verify", &dir]);
    assert!(verified.code == Some(11) && verified.out().contains(&named), "{}", verified.combined_output());
    let saved = save();
    assert!(saved.code == Some(0) && saved.err().contains(&named), "{}", saved.combined_output());

    let (name, url, new_dir) = (cluster.name(0).to_owned(), cluster.peer_url(0), cluster.folder().join("restored"));
    let flags = ["--name", &name, "--initial-advertise-peer-urls", &url, "--data-dir", &new_dir.display().to_string()];
    let restored = holdfast(&[&["snapshot", "restore", &file], &flags[..]].concat());
    assert_eq!(restored.code, Some(0), "{}", restored.combined_output());
    cluster.set_data_dir(0, new_dir);
    cluster.restart(0).await;
    let keys = cluster.client().get("").prefix().await.expect("a read").kvs;
    assert_eq!(keys.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_that_no_member_applies_writes() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 5).flag("--snapshot-catchup-entries", 1);
    let mut cluster = ProcessCluster::start(&spec).await;
    // Without the start of the log, no member can rebuild its state.
    for number in 0..30 {
        cluster.client().put("key", number.to_string()).await.expect("a write");
    }
    for node in 0..cluster.len() {
        cluster.wait_caught_up(node).await;
    }
    for node in 0..cluster.len() {
        cluster.terminate(node).await;
        let (engines, dir) = (Arc::new(RocksEngineFactory::default()), cluster.data_dir(node));
        let store = Store::open(engines, Arc::new(RealDisk), dir, FeatureLevel::SUPPORTED).expect("the state opens");
        // The session row of the anonymous key "one", which only a write with that key reads.
        let digest = b"\x76\x92\xc3\xad\x35\x40\xbb\x80\x3c\x02\x0b\x3a\xee\x66\xcd\x88";
        let mut rows = storage::Batch::default();
        rows.put(Column::Idempotency, [&b"s"[..], &[0; 9], digest].concat(), "invalid");
        store.engine().write(rows).and_then(|()| store.engine().flush()).expect("written");
    }
    (0..cluster.len()).for_each(|node| cluster.spawn(node));
    let leader = cluster.wait_leader(None).await;
    let mut request = tonic::Request::new(nested_put("key", 1));
    request.metadata_mut().insert(IDEMPOTENCY_KEY, "one".parse().expect("ASCII"));
    request.set_timeout(std::time::Duration::from_secs(3));
    KvClient::new(channel(&cluster, leader).await).txn(request).await.expect_err("no member can apply it");
    let endpoints = [format!("--endpoints={}", cluster.endpoints().join(","))];
    expect_status(&endpoints, 11, &["Writes:    NO", "member-exits.md#all-members-exit"]).await;
}
