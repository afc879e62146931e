//! The disk of a member's state hangs, but not that of its log.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT};

/// Two log segments are on another disk.
const DISK_MB: u64 = 900;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Twice what the memtables take, then RocksDB stops writes.
const WRITES: usize = 250;

/// The status line of the answer.
fn probe(endpoint: &str, path: &str) -> std::io::Result<String> {
    let address = endpoint.strip_prefix("http://").expect("a plain endpoint");
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.lines().next().unwrap_or_default().to_owned())
}

pub async fn probes_answer() {
    // Dropped after the disk: a process that waits for a frozen disk cannot be killed.
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    let mut disk = match SmallDisk::mount(DISK_MB) {
        Ok(disk) => disk,
        Err(why) => return println!("SKIPPED: no loop device can be mounted here: {why}"),
    };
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
            let answer = probe(&cluster.endpoint(0), path);
            assert!(answer.as_ref().is_ok_and(|answer| answer.contains("200")), "write {number}, {path}: {answer:?}");
        }
    }
    disk.thaw().expect("it is frozen");
    cluster.wait_caught_up(0).await;
}
