//! Clients of a member that is damaged or behind notice nothing. They use gRPC without retries, so each error shows.

use std::path::Path;

use futures::TryStreamExt as _;
use futures::channel::mpsc;
use holdfast_base::env::RealDisk;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, http_get, until};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use holdfast_store::storage::{Batch, Column, EngineFactory, RocksEngineFactory, Scan, ScanStep, Store};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};

/// Together several chunks of a range stream, and of history.
const KEYS: usize = 30;
const VALUE_BYTES: usize = 100_000;
const DAMAGED_KEY: usize = 20;

fn key(number: usize) -> String {
    format!("key/{number:02}")
}

fn value(number: usize) -> Vec<u8> {
    vec![b'A' + number as u8; VALUE_BYTES]
}

fn put(number: usize) -> PutRequest {
    PutRequest { key: key(number).into(), value: value(number).into(), ..Default::default() }
}

fn get(number: usize) -> RangeRequest {
    RangeRequest { key: key(number).into(), ..Default::default() }
}

/// To the member that will be degraded.
fn connect(cluster: &ProcessCluster) -> Channel {
    Endpoint::from_shared(cluster.endpoint(0)).expect("a URL").timeout(WAIT_TIMEOUT).connect_lazy()
}

struct Watch {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    /// All keys, from the first revision on.
    async fn open(cluster: &ProcessCluster) -> Self {
        let (requests, sent) = mpsc::unbounded();
        let responses = WatchClient::new(connect(cluster)).watch(sent).await.expect("a stream").into_inner();
        let mut watch = Self { requests, responses };
        assert_eq!(watch.create("key/", "key0").await, 0);
        watch
    }

    async fn create(&mut self, key: &'static str, end: &'static str) -> i64 {
        let create =
            WatchCreateRequest { key: key.into(), range_end: end.into(), start_revision: 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.requests.unbounded_send(request).expect("an open stream");
        let response = self.next().await;
        assert!(response.created && !response.canceled, "{response:?}");
        response.watch_id
    }

    async fn next(&mut self) -> WatchResponse {
        let next = tokio::time::timeout(WAIT_TIMEOUT, self.responses.message()).await;
        next.expect("a response in time").expect("no error").expect("an open stream")
    }

    async fn expect_keys(&mut self, mut numbers: std::ops::Range<usize>) {
        while !numbers.is_empty() {
            for event in self.next().await.events {
                let (kv, number) = (event.kv.expect("a key"), numbers.next().expect("no further event"));
                assert!(kv.key == key(number) && kv.value == value(number), "{:?} instead of {number}", kv.key);
            }
        }
    }
}

/// Changes a value but not its checksum. The blocks are valid, so only a read of the value finds it.
fn damage_value(data_dir: &Path) {
    let state = Store::current_dir(&RealDisk, data_dir).expect("a state");
    let engine = RocksEngineFactory::default().open(&state).expect("the member has stopped");
    let mut batch = Batch::default();
    let mut damage = |revision: &[u8], row: &[u8]| {
        if row.ends_with(&value(DAMAGED_KEY)) {
            batch.put(Column::History, revision.to_vec(), [&row[..row.len() - 1], b"!"].concat());
        }
        ScanStep::Next
    };
    let all = Scan { from: &[], to: None, backwards: false };
    engine.view().seek_scan(Column::History, all, &mut damage).expect("a whole state");
    assert!(!batch.is_empty());
    engine.write(batch).and_then(|()| engine.flush()).expect("a write");
}

async fn cluster_with_damaged_value() -> ProcessCluster {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let client = cluster.client();
    for number in 0..KEYS {
        client.put(key(number), value(number)).await.expect("a write");
    }
    cluster.wait_equal_hashes().await;
    cluster.terminate(0).await;
    damage_value(cluster.data_dir(0));
    cluster.restart(0).await;
    cluster.wait_serving_locally(0, WAIT_TIMEOUT).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn read_that_finds_damage_is_answered() {
    let cluster = cluster_with_damaged_value().await;
    let found = KvClient::new(connect(&cluster)).range(get(DAMAGED_KEY)).await.expect("a read").into_inner();
    assert!(found.kvs[0].value == value(DAMAGED_KEY));
    cluster.wait_for_log(0, "state repaired").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn range_stream_that_finds_damage_continues() {
    let cluster = cluster_with_damaged_value().await;
    let request = RangeRequest { key: "key/".into(), range_end: "key0".into(), limit: 25, ..Default::default() };
    let chunks = KvClient::new(connect(&cluster)).range_stream(request).await.expect("a stream").into_inner();
    let chunks: Vec<_> =
        chunks.map_ok(|chunk| chunk.range_response.unwrap_or_default()).try_collect().await.expect("all");
    assert!(chunks.iter().flat_map(|chunk| &chunk.kvs).map(|kv| kv.value.to_vec()).eq((0..25).map(value)));
    assert_eq!(chunks.last().map(|last| (last.count, last.more)), Some((KEYS as i64, true)));
    cluster.wait_for_log(0, "state repaired").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_that_finds_damage_continues() {
    let cluster = cluster_with_damaged_value().await;
    Watch::open(&cluster).await.expect_keys(0..KEYS).await;
    cluster.wait_for_log(0, "state repaired").await;
}

/// What the first member has on a disk of its own.
#[derive(PartialEq)]
enum OnDisk {
    State,
    StateAndLog,
}

async fn cluster_with_disk(on_disk: OnDisk) -> Option<(SmallDisk, ProcessCluster)> {
    let disk = SmallDisk::mount_or_skip(900)?;
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    cluster.set_data_dir(0, disk.root().join("data"));
    if on_disk == OnDisk::State {
        cluster.add_flag(0, &format!("--wal-dir={}", cluster.folder().join("wal-of-n1").display()));
    }
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    Some((disk, cluster))
}

/// Writes until the memtables of the first member are full, and it stops applying entries.
async fn stall_apply(cluster: &ProcessCluster, disk: &mut SmallDisk) {
    disk.freeze().expect("ext4 can");
    let client = cluster.client_of(1, WAIT_TIMEOUT);
    for _ in 0..50 {
        client.put("large", vec![b'x'; 1_000_000]).await.expect("the others are a quorum");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_hung_state_disk_transfers_leadership_and_serves_clients() {
    let Some((disk, mut cluster)) = cluster_with_disk(OnDisk::State).await else { return };
    // Dropped first: a process that waits for a frozen disk cannot be killed.
    let mut disk = disk;
    if cluster.wait_leader(None).await != 0 {
        cluster.move_leader(0).await;
    }
    let (mut kv, mut watch) = (KvClient::new(connect(&cluster)), Watch::open(&cluster).await);
    kv.put(put(0)).await.expect("a write");
    stall_apply(&cluster, &mut disk).await;
    cluster.wait_leader(Some(0)).await;
    kv.put(put(1)).await.expect("a write through the stalled member");
    assert_eq!(kv.range(get(1)).await.expect("a linearizable read").into_inner().count, 1);
    watch.expect_keys(0..2).await;
    assert_eq!(watch.create("other", "").await, 1);

    disk.thaw().expect("it is frozen");
    cluster.wait_serving_locally(0, WAIT_TIMEOUT).await;
    kv.put(put(2)).await.expect("a write");
    watch.expect_keys(2..3).await;
    // Streams return later than calls, at the next poll of the upstreams.
    until(WAIT_TIMEOUT, "end of the watchers on the others", || async {
        let is_zero = |line: &str| line == "etcd_debugging_mvcc_watcher_total 0";
        let has_none = |node: usize| http_get(&cluster.endpoint(node), "/metrics").1.lines().any(is_zero);
        if has_none(1) && has_none(2) { Ok(()) } else { Err("the stream is still there".to_owned()) }
    })
    .await;
    assert_eq!(watch.create("other", "").await, 2);
    // The stream is back: it needs no other member.
    (1..3).for_each(|node| cluster.kill9(node));
    assert_eq!(watch.create("other", "").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn proxied_calls_are_authenticated_by_the_upstream() {
    let Some((disk, cluster)) = cluster_with_disk(OnDisk::State).await else { return };
    let mut disk = disk;
    stall_apply(&cluster, &mut disk).await;
    let (mut kv, mut auth) = (KvClient::new(connect(&cluster)), AuthClient::new(connect(&cluster)));
    kv.range(get(0)).await.expect("a read that waits for the state moves to the upstream");
    // The stalled member never applies these.
    add_root_user(&mut auth, "root").await;
    auth.auth_enable(AuthEnableRequest {}).await.expect("root exists");
    let denied = kv.range(get(0)).await.expect_err("no token");
    assert_eq!(denied.message(), "etcdserver: user name is empty");
    let token = log_in(&mut auth, "root").await;
    kv.put(with_token(put(0), &token)).await.expect("root may write");
    let mut leases = LeaseClient::new(connect(&cluster));
    leases.lease_grant(with_token(LeaseGrantRequest { id: 7, ttl: 600 }, &token)).await.expect("a lease");
    let renewals = with_token(futures::stream::iter([LeaseKeepAliveRequest { id: 7 }]), &token);
    let mut renewed = leases.lease_keep_alive(renewals).await.expect("a stream").into_inner();
    assert_eq!(renewed.message().await.expect("a renewal").map(|renewed| renewed.ttl), Some(600));
}

/// It cannot save its vote for the next leader, so its Raft learns nothing more.
#[tokio::test(flavor = "multi_thread")]
async fn former_leader_with_a_hung_log_disk_serves_its_clients() {
    let Some((disk, cluster)) = cluster_with_disk(OnDisk::StateAndLog).await else { return };
    let mut disk = disk;
    if cluster.wait_leader(None).await != 0 {
        cluster.move_leader(0).await;
    }
    let (mut leases, mut watch) = (LeaseClient::new(connect(&cluster)), Watch::open(&cluster).await);
    leases.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("a lease");
    let (renewals, sent) = mpsc::unbounded();
    let mut renewed = leases.lease_keep_alive(sent).await.expect("a stream").into_inner();
    disk.freeze().expect("ext4 can");
    let other = cluster.client_of(1, WAIT_TIMEOUT);
    other.put(key(0), value(0)).await.expect("the others are a quorum");
    cluster.wait_for_log(0, "proxying client requests").await;
    KvClient::new(connect(&cluster)).put(put(1)).await.expect("a write through the stalled member");
    watch.expect_keys(0..2).await;
    renewals.unbounded_send(LeaseKeepAliveRequest { id: 7 }).expect("an open stream");
    assert_eq!(renewed.message().await.expect("a renewal").map(|renewed| renewed.ttl), Some(600));
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_member_does_not_trust_an_outdated_root_role() {
    let Some((disk, cluster)) = cluster_with_disk(OnDisk::StateAndLog).await else { return };
    let (mut auth, mut maintenance) = (AuthClient::new(connect(&cluster)), MaintenanceClient::new(connect(&cluster)));
    add_root_user(&mut auth, "root").await;
    add_root_user(&mut auth, "ann").await;
    auth.auth_enable(AuthEnableRequest {}).await.expect("root exists");
    let token = log_in(&mut auth, "ann").await;
    maintenance.hash_kv(with_token(HashKvRequest::default(), &token)).await.expect("she is root");
    disk.fill(100 << 20);
    cluster.wait_for_log(0, "replication paused").await;
    let revoke = AuthUserRevokeRoleRequest { name: "ann".to_owned(), role: "root".to_owned() };
    auth.user_revoke_role(with_token(revoke, &token)).await.expect("she is still root");
    maintenance.hash_kv(with_token(HashKvRequest::default(), &token)).await.expect_err("she is no longer root");
}

/// The password is the name.
async fn add_root_user(auth: &mut AuthClient<Channel>, name: &str) {
    let user = AuthUserAddRequest { name: name.to_owned(), password: name.to_owned(), ..Default::default() };
    auth.user_add(user).await.expect("a new user");
    let grant = AuthUserGrantRoleRequest { user: name.to_owned(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.expect("a role");
}

async fn log_in(auth: &mut AuthClient<Channel>, name: &str) -> String {
    let request = AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
    auth.authenticate(request).await.expect("a login").into_inner().token
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    request
}
