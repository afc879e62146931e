//! Disks that fill up: a shortage on one member only affects that member, a shortage on a quorum the whole cluster.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, expect_first_alert, expect_status, holdfastctl_bin,
    http_get, run, until,
};

/// Two log segments, the state, and the 384 MiB that a member keeps free.
const DISK_MB: u64 = 800;
/// A leader needs 256 MiB.
const SHORT: u64 = 200 * 1024 * 1024;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The first members have separate small disks.
struct SmallDiskCluster {
    cluster: ProcessCluster,
    client: Client,
    disks: Vec<SmallDisk>,
    written: usize,
}

impl SmallDiskCluster {
    async fn set(small_disks: usize) -> Option<Self> {
        let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
        let mut disks = Vec::new();
        for node in 0..small_disks {
            let disk = SmallDisk::mount_or_skip(DISK_MB)?;
            cluster.set_data_dir(node, disk.root().join("data"));
            disks.push(disk);
        }
        (0..3).for_each(|node| cluster.spawn(node));
        cluster.wait_formed().await;
        let client = cluster.client();
        let mut fixture = Self { cluster, client, disks, written: 0 };
        fixture.put(50).await;
        Some(fixture)
    }

    /// No write may fail.
    async fn put(&mut self, count: usize) {
        for _ in 0..count {
            let (key, value) = (format!("key/{:05}", self.written), format!("{:<5000}", self.written));
            if let Err(error) = self.client.put(key, value).await {
                let logs: Vec<String> = (0..3).map(|node| self.cluster.log_text(node)).collect();
                panic!("write {} failed: {error}\n{}", self.written, logs.join("\n----\n"));
            }
            self.written += 1;
        }
    }

    /// No write may fail.
    async fn put_until<F: Future<Output = bool>>(&mut self, what: &str, is_done: impl Fn(Client) -> F) {
        let begun = std::time::Instant::now();
        while !is_done(self.client.clone()).await {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "{what} does not come: {}", self.cluster.log_text(0));
            self.put(5).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// The number of log lines of the other members with this text.
    fn log_count_of_others(&self, words: &str) -> usize {
        let logged = (1..3).map(|node| self.cluster.log_text(node)).collect::<String>();
        logged.lines().filter(|line| line.contains(words)).count()
    }

    async fn expect_all(&self) {
        let count = self.client.get("key/").prefix().count_only().await.expect("a read").count;
        assert_eq!(usize::try_from(count), Ok(self.written));
    }

    async fn expect_no_alarm(&self) {
        let alarms = self.client.alarms().await.expect("alarms are listed").alarms;
        assert!(alarms.is_empty(), "{alarms:?}");
    }
}

/// As reported by the others.
async fn health(client: &Client, name: &str) -> Option<String> {
    let topology = client.topology().await.ok()?;
    topology.members.into_iter().find(|member| member.name == name).map(|member| member.health)
}

/// The disk runs low, then full; then the member is killed; then the disk has free space again.
#[tokio::test(flavor = "multi_thread")]
async fn one_member_without_space_stops_no_write() {
    let Some(mut fixture) = SmallDiskCluster::set(1).await else { return };
    let name = fixture.cluster.name(0).to_owned();
    if fixture.cluster.wait_leader(None).await != 0 {
        fixture.cluster.move_leader(0).await;
    }

    fixture.disks[0].fill(SHORT);
    let id = fixture.cluster.member_id(0).await;
    fixture
        .put_until("another leader", |client| async move {
            client
                .topology()
                .await
                .is_ok_and(|topology| topology.members.iter().any(|one| one.role == 1 && one.id != id))
        })
        .await;
    let warnings = fixture.client.topology().await.expect("the topology").warnings;
    let data_path = fixture.disks[0].root().join("data").display().to_string();
    let has_details =
        |warning: &String| [&name, "zone a", &data_path, "MB more needed"].iter().all(|word| warning.contains(*word));
    assert!(warnings.iter().any(has_details), "{warnings:?}");
    let texts =
        ["disk space low: member n1", "df -h <data directory>; df -i <data directory>      # on n1", "disk-full.md"];
    let status =
        expect_status(&crate::operator::observe::status::endpoints(&fixture.cluster, &[0, 1, 2]), 10, &texts).await;
    expect_first_alert(&fixture.cluster.endpoints(), "HoldfastDiskShort", &status).await;
    fixture.put(50).await;
    fixture.cluster.wait_caught_up(0).await;

    let unreachable = fixture.log_count_of_others("peer unreachable");
    fixture.disks[0].fill(0);
    let paused = |client: Client| {
        let name = name.clone();
        async move { health(&client, &name).await.as_deref() == Some("space-paused") }
    };
    fixture.put_until("the pause", paused).await;
    let (status, readiness) = http_get(&fixture.cluster.endpoint(0), "/readyz");
    assert!(status == 503 && readiness.contains("[-]disk failed: disk almost full"), "{status} {readiness}");
    fixture.put(100).await;
    fixture.expect_no_alarm().await;
    assert!(fixture.cluster.is_running(0), "{}", fixture.cluster.log_text(0));
    // Longer than the timeout of an append.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(fixture.log_count_of_others("peer rejects entries"), 1);
    assert_eq!(fixture.log_count_of_others("peer unreachable"), unreachable);

    fixture.disks[0].clear();
    fixture.cluster.wait_caught_up(0).await;

    fixture.disks[0].fill(0);
    fixture.put_until("the pause", paused).await;
    fixture.cluster.kill9(0);
    fixture.put(100).await;
    fixture.expect_no_alarm().await;
    fixture.disks[0].clear();
    fixture.cluster.restart(0).await;
    fixture.cluster.wait_caught_up(0).await;
    fixture.expect_all().await;
}

/// The full member lacks more than its log can store, and the quorum needs it. Clients and operators must learn at once
/// which disk to free.
#[tokio::test(flavor = "multi_thread")]
async fn full_disk_that_the_quorum_needs_is_named_at_once() {
    let Some(mut fixture) = SmallDiskCluster::set(1).await else { return };
    let name = fixture.cluster.name(0).to_owned();
    fixture.disks[0].fill(0);
    let paused = |client: Client| {
        let name = name.clone();
        async move { health(&client, &name).await.as_deref() == Some("space-paused") }
    };
    fixture.put_until("the pause", paused).await;
    for _ in 0..150 {
        fixture.client.put("large", vec![b'x'; 1_000_000]).await.expect("two members are enough");
    }
    fixture.cluster.kill9(1);
    let full_disk = format!("{NO_SPACE}: disk full: {name}");
    until(WAIT_TIMEOUT, "rejection of writes", || async {
        match fixture.client.put("other", "x").await {
            Err(error) if error.to_string().contains(&full_disk) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let begun = std::time::Instant::now();
    fixture.client.delete("large").await.expect_err("a delete cannot be stored either");
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    let topology = fixture.client.topology().await.expect("the topology");
    assert!(topology.summary.starts_with("NO SPACE") && topology.summary.contains(&name), "{}", topology.summary);

    fixture.disks[0].clear();
    until(WAIT_TIMEOUT, "a write", || async {
        fixture.client.put("other", "x").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    fixture.expect_all().await;
}

/// Growing writes are rejected until one of the two members has free space again.
#[tokio::test(flavor = "multi_thread")]
async fn quorum_without_space_rejects_growth_until_one_has_space() {
    let Some(mut fixture) = SmallDiskCluster::set(2).await else { return };
    fixture.disks.iter().for_each(|disk| disk.fill(SHORT));
    let rejected = until(WAIT_TIMEOUT, "the alarm", || async {
        match fixture.client.put("other", "x").await {
            Ok(_) => Err("the write was taken".to_owned()),
            Err(error) => Ok(error.to_string()),
        }
    })
    .await;
    assert!(rejected.contains(NO_SPACE), "{rejected}");
    let alarms = fixture.client.alarms().await.expect("alarms are listed").alarms;
    assert!(!alarms.is_empty());
    let args = [format!("--endpoints={}", fixture.cluster.endpoint(2)), "endpoint".to_owned(), "health".to_owned()];
    until(WAIT_TIMEOUT, "unhealthy endpoint", || async {
        let output = run(&holdfastctl_bin(), &args, "", WAIT_TIMEOUT).combined_output();
        if output.contains("Active Alarm(s): NOSPACE") { Ok(()) } else { Err(output) }
    })
    .await;
    assert_eq!(fixture.client.delete("key/00000").await.expect("deletes go on").deleted, 1);

    // The cluster must not wait for a dead member with a full disk.
    fixture.cluster.kill9(0);
    fixture.disks[1].clear();
    until(WAIT_TIMEOUT, "end of the alarm", || async {
        fixture.client.put("key/00000", "x").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    fixture.put(20).await;
    until(WAIT_TIMEOUT, "end of every alarm", || async {
        let alarms = fixture.client.alarms().await.map_err(|error| error.to_string())?.alarms;
        if alarms.is_empty() { Ok(()) } else { Err(format!("{alarms:?}")) }
    })
    .await;
    fixture.expect_all().await;
}

/// Few entries, on a member that cannot transfer leadership. The values compress, so only the log needs space.
#[tokio::test(flavor = "multi_thread")]
async fn disk_filled_by_the_raft_log_is_freed() {
    let Some(disk) = SmallDisk::mount_or_skip(DISK_MB) else { return };
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    cluster.set_data_dir(0, disk.root().join("data"));
    cluster.spawn(0);
    cluster.wait_formed().await;
    let client = cluster.client();
    for _ in 0..DISK_MB {
        until(WAIT_TIMEOUT, "space for a write", || async {
            client.put("large", vec![b'x'; 1_000_000]).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_leader_transfers_leadership_to_low_space_member() {
    let Some(fixture) = SmallDiskCluster::set(3).await else { return };
    fixture.disks.iter().for_each(|disk| disk.fill(SHORT));
    for node in 0..3 {
        fixture.cluster.wait_for_log(node, "disk space low").await;
    }
    let full = fixture.cluster.wait_leader(None).await;
    fixture.disks[full].fill(0);
    fixture.cluster.wait_leader(Some(full)).await;
}
