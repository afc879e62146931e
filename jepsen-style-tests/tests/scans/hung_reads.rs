//! Clients read values that are not cached, while reads of the disk hang.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_client::{Access, Client, Error, Login, Options, PermittedKeys, Update, Watch};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, server_behind, until};
use tempfile::TempDir;

/// More than the async threads of the members, and as many watch streams as may read values at once.
const READERS: u64 = 4;
const LIMIT: Duration = Duration::from_secs(30);

struct HungDisk {
    cluster: ProcessCluster,
    leader: usize,
    marker: PathBuf,
    _folder: TempDir,
}

impl HungDisk {
    /// The leader has the keys `other` and `0` to `READERS - 1` only in a file.
    async fn start() -> Self {
        let folder = TempDir::new().unwrap();
        let (library, marker) = (folder.path().join("hung_reads.so"), folder.path().join("marker"));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scans/hung_reads.c");
        let compiled = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
        assert!(compiled.expect("cc is installed").success());
        let command = format!("exec env TOKIO_WORKER_THREADS=2 LD_PRELOAD={library:?} HANG_MARKER={marker:?}");
        let spec = ProcessClusterSpec::holdfast(3).flag("--audit-interval", 0);
        let program = Some(server_behind(folder.path(), &command));
        let cluster = ProcessCluster::start(&ProcessClusterSpec { program, ..spec }).await;
        let leader = cluster.wait_leader(None).await;
        let client = cluster.client_of(leader, LIMIT);
        for key in (0..READERS).map(|key| key.to_string()).chain(["other".to_owned()]) {
            client.put(key, "old").await.unwrap();
        }
        client.defragment(&cluster.endpoint(leader)).await.unwrap();
        fs::write(&marker, "").unwrap();
        Self { cluster, leader, marker, _folder: folder }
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
        until(LIMIT, "a hung read for each reader", || async {
            let hung = fs::metadata(&self.marker).unwrap().len();
            if hung >= READERS { Ok(()) } else { Err(format!("{hung} reads hang")) }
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

#[tokio::test(flavor = "multi_thread")]
async fn gets_that_wait_for_the_disk_do_not_stop_the_leader() {
    let disk = HungDisk::start().await;
    let gets: Vec<_> =
        (0..READERS).map(|key| tokio::spawn(disk.connect().get(key.to_string()).into_future())).collect();
    disk.check_leader_and_recover().await;
    for get in gets {
        assert_eq!(get.await.unwrap().unwrap().kvs[0].value, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_wait_for_previous_values_do_not_stop_the_leader() {
    let disk = HungDisk::start().await;
    let watches = disk.start_watchers().await;
    disk.check_leader_and_recover().await;
    for mut watch in watches {
        let item = tokio::time::timeout(LIMIT, watch.next()).await.unwrap();
        let Some(Ok(Update::Events { events, .. })) = &item else { panic!("no events: {item:?}") };
        assert_eq!(events[0].prev_kv.as_ref().unwrap().value, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_that_waits_for_a_thread_gets_no_event_after_its_permission_is_revoked() {
    let disk = HungDisk::start().await;
    let (_watches, admin) = (disk.start_watchers().await, disk.connect());
    disk.wait_for_hung_readers().await;
    for name in ["root", "ann"] {
        admin.role_add(name).await.unwrap();
        admin.user_add(name, Some(name)).await.unwrap();
        admin.user_grant_role(name, name).await.unwrap();
    }
    admin.role_grant_permission("ann", Access::Read, PermittedKeys::key("other")).await.unwrap();
    admin.auth_enable().await.unwrap();

    let (root, mut watch) = (disk.login("root"), disk.login("ann").watch("other").prev_kv().await.unwrap());
    root.put("other", "new").await.unwrap();
    root.role_revoke_permission("ann", PermittedKeys::key("other")).await.unwrap();
    root.put("other", "secret").await.unwrap();
    fs::remove_file(&disk.marker).unwrap();
    let item = tokio::time::timeout(LIMIT, watch.next()).await.unwrap();
    assert!(matches!(item, Some(Err(Error::WatchCanceled { .. }))), "{item:?}");
}
