//! Clients read values that are not cached, while reads of the disk hang.

mod hung_apply;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, Limit, PermittedKeys, Switch, Tenant};
use holdfast_base::rt;
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::etcdserverpb::watch_client::WatchClient;
use holdfast_client::proto::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use holdfast_client::proto::etcdserverpb::{AlarmType, RangeRequest, WatchCreateRequest, WatchRequest};
use holdfast_client::{Client, Compare, Error, Login, Options, Put, Update, Watch};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, http_get, metric_value, server_behind, until,
};
use holdfast_node::net::{self, Dialer};
use tempfile::TempDir;

/// More than the async threads of the members, and as many watch streams or releases as may read at once.
const READERS: u64 = 4;
const LIMIT: Duration = Duration::from_secs(30);
/// For calls that cannot succeed.
const SHORT_LIMIT: Duration = Duration::from_secs(1);

struct HungDisk {
    cluster: ProcessCluster,
    leader: usize,
    marker: PathBuf,
    _folder: TempDir,
}

impl HungDisk {
    /// The member detects no stall, because calls that it passed on would hide a fault.
    async fn start() -> Self {
        let disk = Self::start_working().await;
        disk.hang(&disk.connect()).await;
        disk
    }

    async fn start_with_detected_stall() -> Self {
        let disk = Self::start().await;
        fs::set_permissions(&disk.marker, fs::Permissions::from_mode(0o610)).unwrap();
        disk
    }

    /// With the keys `other` and `0` to `READERS - 1`.
    async fn start_working() -> Self {
        let folder = TempDir::new().unwrap();
        let (library, marker) = (folder.path().join("hung_reads.so"), folder.path().join("marker"));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/process/scans/hung_reads.c");
        let compiled = Command::new("cc").args(["-std=gnu23", "-shared", "-fPIC", source, "-o"]).arg(&library).status();
        assert!(compiled.expect("cc is installed").success());
        let command = format!("exec env TOKIO_WORKER_THREADS=2 LD_PRELOAD={library:?} HANG_MARKER={marker:?}");
        let spec = ProcessClusterSpec::holdfast(3).flag("--scrub-interval", 0);
        let program = Some(server_behind(folder.path(), &command));
        let cluster = ProcessCluster::start(&ProcessClusterSpec { program, ..spec }).await;
        let leader = cluster.wait_leader(None).await;
        let client = cluster.client_of(leader, LIMIT);
        for key in (0..READERS).map(|key| key.to_string()).chain(["other".to_owned()]) {
            client.put(key, "old").await.unwrap();
        }
        Self { cluster, leader, marker, _folder: folder }
    }

    /// First moves all rows of the leader into new files.
    async fn hang(&self, admin: &Client) {
        admin.defragment(&self.cluster.endpoint(self.leader)).await.unwrap();
        fs::write(&self.marker, "").unwrap();
    }

    /// Commits a write whose apply must read a table on the leader.
    async fn hang_apply(&self) {
        fs::set_permissions(&self.marker, fs::Permissions::from_mode(0o700)).unwrap();
        let follower = self.cluster.client_of((self.leader + 1) % 3, LIMIT);
        replace_other(follower).await;
    }

    fn hung_reads(&self) -> u64 {
        fs::metadata(&self.marker).unwrap().len()
    }

    /// With the users `root`, and `ann`, who may use the key `other`.
    async fn enable_auth(&self) {
        let admin = self.connect();
        for name in ["root", "ann"] {
            admin.role_add(name).await.unwrap();
            admin.user_add(name, Some(name)).await.unwrap();
            admin.user_grant_role(name, name).await.unwrap();
        }
        admin.role_grant_permission("ann", Access::Readwrite, PermittedKeys::key("other")).await.unwrap();
        admin.auth_enable().await.unwrap();
    }

    fn connect(&self) -> Client {
        self.cluster.client_of(self.leader, LIMIT)
    }

    /// The password is the name.
    fn login(&self, user: &str) -> Client {
        let login = Some(Login { user: user.to_owned(), password: user.to_owned() });
        let options = Options { login, request_timeout: LIMIT, ..Options::default() };
        Client::connect([self.cluster.endpoint(self.leader)], options).unwrap()
    }

    /// Each has a stream of its own, and needs the previous value of its key.
    async fn start_watchers(&self) -> Vec<Watch> {
        let mut watches = Vec::new();
        for key in (0..READERS).map(|key| key.to_string()) {
            let client = self.connect();
            watches.push(client.watch(&*key).prev_kv().await.unwrap());
            client.put(key, "new").await.unwrap();
        }
        watches
    }

    async fn wait_for_hung_readers(&self) {
        self.wait_for_hung_reads(READERS).await;
    }

    async fn wait_for_hung_reads(&self, count: u64) {
        until(LIMIT, "a hung read for each reader", || async {
            let hung = self.hung_reads();
            if hung >= count { Ok(()) } else { Err(format!("{hung} reads hang")) }
        })
        .await;
    }

    /// Writes and reads another key through the leader while all readers wait. Then the disk recovers.
    async fn check_leader_and_recover(&self) {
        self.wait_for_hung_readers().await;
        let client = self.connect();
        client.put("other", "new").await.unwrap();
        assert_eq!(client.get("other").await.unwrap().kvs[0].value, "new");
        fs::remove_file(&self.marker).unwrap();
    }
}

/// Its apply reads the old value.
async fn replace_other(client: Client) {
    client.txn().when(Compare::value("other").equal("old")).then(Put::new("other", "new")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_that_wait_for_the_disk_block_no_async_thread() {
    let disk = HungDisk::start().await;
    let gets: Vec<_> =
        (0..READERS).map(|key| tokio::spawn(disk.connect().get(key.to_string()).into_future())).collect();
    disk.check_leader_and_recover().await;
    for get in gets {
        assert_eq!(get.await.unwrap().unwrap().kvs[0].value, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_whose_get_hangs_passes_it_on_and_gives_up_leadership() {
    let disk = HungDisk::start_with_detected_stall().await;
    assert_eq!(disk.connect().get("other").await.unwrap().kvs[0].value, "old");
    disk.cluster.wait_leader(Some(disk.leader)).await;
    disk.cluster.wait_for_log(disk.leader, r#""read stall""#).await;
    until(LIMIT, "a problem that names the stall", || async {
        let problems = disk.connect().diagnose().await.unwrap().problems;
        if problems.iter().any(|it| it.doc.ends_with("bad-disk.md#stalls")) {
            Ok(())
        } else {
            Err(format!("{problems:?}"))
        }
    })
    .await;
    disk.connect().put("1", "newer").await.unwrap();
    assert_eq!(disk.connect().get("").prefix().await.unwrap().kvs[1].value, "newer");

    fs::remove_file(&disk.marker).unwrap();
    disk.cluster.wait_for_log(disk.leader, "read stall ended").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_whose_read_hangs_gets_its_event_from_another_member() {
    let disk = HungDisk::start_with_detected_stall().await;
    let watch = disk.connect().watch("0").prev_kv().await.unwrap();
    disk.connect().put("0", "new").await.unwrap();
    disk.wait_for_hung_reads(1).await;
    expect_previous_values(vec![watch]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn range_behind_a_hung_watch_of_the_history_is_passed_on() {
    let disk = HungDisk::start_with_detected_stall().await;
    let _watch = disk.connect().watch("other").start_revision(1).await.unwrap();
    disk.wait_for_hung_reads(1).await;
    assert_eq!(disk.connect().get("o").prefix().await.unwrap().kvs[0].value, "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn range_stream_whose_first_read_hangs_is_passed_on() {
    let disk = HungDisk::start_with_detected_stall().await;
    let channel = net::connect(&disk.cluster.endpoint(disk.leader), &Dialer::default()).unwrap();
    let request = RangeRequest { key: "o".into(), range_end: "p".into(), ..RangeRequest::default() };
    let first = async { KvClient::new(channel).range_stream(request).await?.into_inner().message().await };
    let chunk = tokio::time::timeout(LIMIT, first).await.unwrap().unwrap().unwrap();
    assert_eq!(chunk.range_response.unwrap().kvs[0].value, "old");
    assert!(disk.hung_reads() > 0);
}

/// After many misses in a row, most gets go to the pool without a look at the caches.
#[tokio::test(flavor = "multi_thread")]
async fn cached_key_is_read_after_many_misses_while_all_lookup_threads_hang() {
    const MISSES: usize = 1100;
    let disk = HungDisk::start_working().await;
    let (client, endpoint) = (disk.connect(), disk.cluster.endpoint(disk.leader));
    // Each value fills a block.
    let (key, value) = (|number| format!("large/{number}"), |number| vec![number as u8; 16 * 1024]);
    let put = async |number| drop(client.put(key(number), value(number)).await.unwrap());
    let get = async |number| assert_eq!(client.get(key(number)).await.unwrap().kvs[0].value, value(number));
    let uncached = MISSES..MISSES + 2 * rt::LOOKUP_THREADS;
    stream::iter(0..uncached.end).for_each_concurrent(32, &put).await;
    client.defragment(&endpoint).await.unwrap();
    stream::iter(0..MISSES).for_each_concurrent(4, &get).await;
    let (_, metrics) = tokio::task::block_in_place(|| http_get(&endpoint, "/metrics"));
    assert!(metric_value(&metrics, "holdfast_cache_bypasses_total") > Some(0.0));

    fs::write(&disk.marker, "").unwrap();
    let read_cached = async {
        // These may enter the pool before its threads hang.
        join_all((0..8).map(&get)).await;
        disk.wait_for_hung_reads(rt::LOOKUP_THREADS as u64).await;
        disk.check_leader_and_recover().await;
    };
    futures::join!(join_all(uncached.map(&get)), read_cached);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_wait_for_previous_values_block_no_async_thread() {
    let disk = HungDisk::start().await;
    let watches = disk.start_watchers().await;
    disk.check_leader_and_recover().await;
    expect_previous_values(watches).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_wait_for_the_disk_of_a_stalled_member_get_their_events_from_another() {
    let disk = HungDisk::start().await;
    let watches = disk.start_watchers().await;
    disk.wait_for_hung_readers().await;
    disk.hang_apply().await;
    expect_previous_values(watches).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_that_waits_for_the_disk_ends_without_a_leader() {
    let mut disk = HungDisk::start().await;
    let create = WatchCreateRequest { key: "other".into(), start_revision: 1, ..WatchCreateRequest::default() };
    let mut request = tonic::Request::new(stream::iter([WatchRequest { request_union: Some(CreateRequest(create)) }]));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let channel = net::connect(&disk.cluster.endpoint(disk.leader), &Dialer::default()).unwrap();
    let mut responses = WatchClient::new(channel).watch(request).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);

    (1..3).for_each(|offset| disk.cluster.kill9((disk.leader + offset) % 3));
    let ended = tokio::time::timeout(LIMIT, responses.message()).await.unwrap();
    assert_eq!(ended.unwrap_err().message(), "etcdserver: no leader");
}

async fn expect_previous_values(watches: Vec<Watch>) {
    for mut watch in watches {
        let item = tokio::time::timeout(LIMIT, watch.next()).await.unwrap();
        let Some(Ok(Update::Events { events, .. })) = &item else { panic!("no events: {item:?}") };
        assert_eq!(events[0].prev_kv.as_ref().unwrap().value, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_that_waits_for_a_thread_gets_no_event_after_its_permission_is_revoked() {
    let disk = HungDisk::start().await;
    let _watches = disk.start_watchers().await;
    disk.wait_for_hung_readers().await;
    disk.enable_auth().await;

    let (root, mut watch) = (disk.login("root"), disk.login("ann").watch("other").prev_kv().await.unwrap());
    root.put("other", "new").await.unwrap();
    root.role_revoke_permission("ann", PermittedKeys::key("other")).await.unwrap();
    root.put("other", "secret").await.unwrap();
    fs::remove_file(&disk.marker).unwrap();
    let item = tokio::time::timeout(LIMIT, watch.next()).await.unwrap();
    assert!(matches!(item, Some(Err(Error::WatchCanceled { .. }))), "{item:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_watch_streams_count_until_their_reads_end() {
    let disk = HungDisk::start().await;
    let watches = disk.start_watchers().await;
    disk.wait_for_hung_readers().await;
    drop(watches);
    let client = disk.connect();
    let mut watch = client.watch("other").prev_kv().await.unwrap();
    client.put("other", "new").await.unwrap();
    assert!(tokio::time::timeout(SHORT_LIMIT, watch.next()).await.is_err());
    assert_eq!(disk.hung_reads(), READERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_permissions_need_no_disk() {
    let disk = HungDisk::start_working().await;
    disk.enable_auth().await;
    let root = disk.login("root");
    let lease = root.lease_grant(600).await.unwrap().id;
    root.put("0", "leased").lease(lease).await.unwrap();
    root.set_limit(Tenant::User("ann".into()), Limit { keys: 100, ..Limit::default() }).await.unwrap();
    disk.hang(&root).await;

    let ann = disk.login("ann");
    let denied = ann.put("other", "new").lease(lease).await.unwrap_err();
    assert!(denied.to_string().contains("permission denied"), "{denied}");
    ann.put("other", "new").await.unwrap();
    assert_eq!(disk.hung_reads(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_of_a_tenant_that_is_off_leave_threads_for_gets() {
    let disk = HungDisk::start_working().await;
    let admin = disk.connect();
    admin.put("lock/1", "").await.unwrap();
    admin.switch_off(Switch::Tenant(Tenant::Prefix("lock/".into())), "test", "flood").await.unwrap();
    disk.hang(&admin).await;

    let tenant = disk.cluster.client_of(disk.leader, SHORT_LIMIT);
    for _ in 0..2 {
        join_all((0..32).map(|_| tenant.delete("lock/1").into_future())).await;
    }
    disk.wait_for_hung_readers().await;
    assert_eq!(disk.hung_reads(), READERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn repetitions_that_wait_for_the_disk_during_an_alarm_block_no_async_thread() {
    let disk = HungDisk::start_working().await;
    let put = |key: &str| disk.connect().with_idempotency_key(key, 10 * LIMIT).put("other", "new").into_future();
    let (admin, first) = (disk.connect(), put("first").await.unwrap().header.unwrap());
    admin.alarm_raise(first.member_id, AlarmType::Nospace).await.unwrap();
    until(LIMIT, "a rejection without a log entry", || async {
        let log_end = async || disk.cluster.status(disk.leader).await.unwrap().raft_index;
        let before = log_end().await;
        put("second").await.unwrap_err();
        if log_end().await == before { Ok(()) } else { Err("it was logged".to_owned()) }
    })
    .await;
    disk.hang(&admin).await;

    let repetitions: Vec<_> = (0..READERS).map(|_| tokio::spawn(put("first"))).collect();
    disk.wait_for_hung_readers().await;
    admin.delete("0").await.unwrap();
    fs::remove_file(&disk.marker).unwrap();
    for repetition in repetitions {
        assert_eq!(repetition.await.unwrap().unwrap().header.unwrap().revision, first.revision);
    }
}
