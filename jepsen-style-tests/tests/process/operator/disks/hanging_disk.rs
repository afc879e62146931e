//! The disk of a member's state hangs, but not that of its log.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, try_http_get};

/// Two log segments are on another disk.
const DISK_MB: u64 = 900;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Twice what the memtables take, then RocksDB stops writes.
const WRITES: usize = 250;

#[tokio::test(flavor = "multi_thread")]
async fn probes_answer_while_the_disk_of_the_state_hangs() {
    // Dropped after the disk: a process that waits for a frozen disk cannot be killed.
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    let Some(mut disk) = SmallDisk::mount_or_skip(DISK_MB) else { return };
    cluster.set_data_dir(0, disk.root().join("data"));
    let log_dir = cluster.folder().join("log-of-the-first");
    cluster.add_flag(0, &format!("--wal-dir={}", log_dir.display()));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    if cluster.wait_leader(None).await == 0 {
        cluster.move_leader(1).await;
    }
    disk.freeze().expect("ext4 can");
    let client = cluster.client_of(1, WAIT_TIMEOUT);
    for number in 0..WRITES {
        client.put("large", vec![b'x'; 1_000_000]).await.expect("the others are a quorum");
        for path in ["/livez", "/metrics"] {
            let answer = try_http_get(&cluster.endpoint(0), path, PROBE_TIMEOUT);
            assert!(matches!(answer, Ok((200, _))), "write {number}, {path}: {answer:?}");
        }
    }
    disk.thaw().expect("it is frozen");
    cluster.wait_caught_up(0).await;
}
