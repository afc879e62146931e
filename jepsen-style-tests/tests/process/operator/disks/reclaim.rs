//! The space of compacted history comes back on a disk that is short, and a member names what keeps it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_client::Client;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, SmallDisk, expect_status, http_get, metric_value, until,
};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

const MIB: u64 = 1024 * 1024;
const DISK_MB: u64 = 1600;
const VALUE_BYTES: u64 = MIB / 2;
const LIMIT: Duration = Duration::from_secs(90);

struct Fixture {
    cluster: ProcessCluster,
    client: Client,
    /// Has the state of member 0, but not its log, whose purges would free space too.
    disk: SmallDisk,
}

impl Fixture {
    async fn start(members: usize) -> Option<Self> {
        let disk = SmallDisk::mount_or_skip(DISK_MB)?;
        let spec = ProcessClusterSpec::holdfast(members).flag("--scrub-interval", 0).flag("--request-timeout", "60s");
        let spec = spec.flag("--snapshot-count", 50).flag("--snapshot-catchup-entries", 10);
        let mut cluster = ProcessCluster::prepare(&spec);
        cluster.set_data_dir(0, disk.root().join("data"));
        cluster.add_flag(0, &format!("--wal-dir={}", cluster.folder().join("log").display()));
        (0..members).for_each(|member| cluster.spawn(member));
        cluster.wait_formed().await;
        Some(Self { client: cluster.client_of(members - 1, LIMIT), cluster, disk })
    }

    /// The keys begin with `0/` and `1/` in turn.
    async fn fill(&self, mib: u64) {
        let mut value = vec![0; VALUE_BYTES as usize];
        rand::fill(&mut value[..]);
        for number in 0..mib * MIB / VALUE_BYTES {
            self.client.put(format!("{}/{number}", number % 2), &*value).await.unwrap();
        }
    }

    /// Returns a revision after the deletion.
    async fn delete_half(&self) -> i64 {
        self.client.delete("1/").prefix().await.unwrap();
        self.client.delete("0/0").await.unwrap().header.unwrap().revision
    }

    async fn stall_backup(&self) -> tonic::Streaming<SnapshotResponse> {
        let channel = net::connect(&self.cluster.endpoint(0), &Dialer::default()).unwrap();
        let mut blobs = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await.unwrap().into_inner();
        blobs.message().await.unwrap();
        blobs
    }

    /// The complete ones.
    fn checkpoints(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.data_dir(0).join("snapshots")).unwrap();
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension().is_none()).collect()
    }

    async fn wait_for_free(&self, mib: u64) {
        until(LIMIT, "free space", || async {
            let free = self.disk.free_bytes() / MIB;
            if free >= mib { Ok(()) } else { Err(format!("{free} MiB\n{}", self.cluster.log_text(0))) }
        })
        .await;
    }

    async fn expect_status(&self, code: i32, texts: &[&str]) {
        expect_status(&[format!("--endpoints={}", self.cluster.endpoints().join(","))], code, texts).await;
    }
}

/// The values that stay are more than the free space, so old files must go while new ones are written.
#[tokio::test(flavor = "multi_thread")]
async fn rewrite_waits_for_a_backup_and_then_needs_no_second_copy() {
    let Some(fixture) = Fixture::start(1).await else { return };
    fixture.fill(600).await;
    let backup = fixture.stall_backup().await;
    fixture.disk.fill(240 * MIB);
    fixture.cluster.wait_for_log(0, "gc paused").await;
    fixture.client.compact(fixture.delete_half().await).await.unwrap();
    fixture.cluster.wait_for_log(0, "history rewrite waiting").await;
    fixture.cluster.wait_for_log(0, "alarm raised").await;
    assert!(fixture.disk.free_bytes() > 220 * MIB);

    drop(backup);
    fixture.wait_for_free(480).await;
    fixture.cluster.wait_for_log(0, "alarm disarmed").await;
    assert!(!fixture.cluster.log_text(0).contains("No space left"), "{}", fixture.cluster.log_text(0));
    assert_eq!(fixture.client.get("0/").prefix().limit(1).await.unwrap().count, 599);
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_that_keeps_the_disk_full_is_removed_and_made_again() {
    let Some(mut fixture) = Fixture::start(1).await else { return };
    fixture.fill(300).await;
    // With a backup of the same files, a renewal would free nothing, so the checkpoint stays as it is.
    let backup = fixture.stall_backup().await;
    fixture.client.compact(fixture.delete_half().await).physical().await.unwrap();
    // Flushes the deletions. A checkpoint of Raft could come after the rewrite.
    drop(fixture.stall_backup().await);
    until(LIMIT, "a rewrite", || async {
        let bytes = fixture.cluster.status(0).await?.db_size as u64;
        if bytes < 160 * MIB { Ok(()) } else { Err(format!("{bytes} bytes")) }
    })
    .await;
    fixture.disk.fill(2 * MIB);
    fixture.expect_status(11, &["running backups and snapshot transfers keep"]).await;

    let old = fixture.checkpoints();
    drop(backup);
    fixture.wait_for_free(250).await;
    fixture.cluster.wait_for_log(0, "checkpoint removed to free space").await;
    until(LIMIT, "a new checkpoint", || async {
        fixture.checkpoints().into_iter().find(|path| !old.contains(path)).ok_or_else(|| format!("only {old:?}"))
    })
    .await;
    fixture.cluster.kill9(0);
    fixture.cluster.restart(0).await;
    assert_eq!(fixture.client.get("0/").prefix().limit(1).await.unwrap().count, 299);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_snapshot_that_does_not_fit() {
    let Some(mut fixture) = Fixture::start(3).await else { return };
    fixture.cluster.terminate(0).await;
    fixture.fill(200).await;
    fixture.disk.fill(280 * MIB);
    fixture.cluster.spawn(0);
    fixture.expect_status(10, &["the snapshot needs", "df -h"]).await;
    until(LIMIT, "the amount for the snapshot", || async {
        let (_, metrics) = http_get(&fixture.cluster.endpoint(0), "/metrics");
        let missing = metric_value(&metrics, "holdfast_disk_missing_bytes");
        if missing > Some(0.0) { Ok(()) } else { Err(format!("{missing:?}")) }
    })
    .await;

    let follower = 3 - fixture.cluster.wait_leader(None).await;
    fixture.cluster.kill9(follower);
    fixture.expect_status(11, &["NO SPACE: 1 of 3", "the snapshot needs"]).await;
    fixture.disk.clear();
    fixture.cluster.wait_caught_up_within(0, LIMIT).await;
}
