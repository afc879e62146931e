//! Clients whose machine disappears without closing connections, and a client that is alive but does not read.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Child;
use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, skip, until,
};

use super::metric;
use super::network::ClientMachine;

/// With, and without events after the machine has disappeared.
const WATCHERS: usize = 5;
const VALUE_BYTES: usize = 100_000;
/// 30 s at most, with a margin for a busy machine.
const NOTICED_WITHIN: Duration = Duration::from_secs(45);

/// `busy/` to `busy0`.
const WATCH_BUSY: &str = r#"{"create_request":{"key":"YnVzeS8=","range_end":"YnVzeTA="}}"#;
/// `busy/last`.
const LAST_KEY: &[u8] = b"YnVzeS9sYXN0";

struct Watchers(Vec<Child>);

impl Drop for Watchers {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // It may have exited by itself.
            let _already_gone = child.kill();
            let _status = child.wait();
        }
    }
}

async fn wait_watchers(endpoint: &str, expected: usize) {
    until(WAIT_TIMEOUT, "expected number of watchers", || async {
        let watchers = metric(endpoint, "etcd_debugging_mvcc_watcher_total")?;
        if watchers == expected as f64 { Ok(()) } else { Err(format!("{watchers} watchers, not {expected}")) }
    })
    .await;
}

/// Reads nothing until [`Self::read_up_to_last_key`].
struct SlowReader(TcpStream);

impl SlowReader {
    fn watch_busy(endpoint: &str) -> Self {
        let address = endpoint.trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).expect("the port takes connections");
        let length = WATCH_BUSY.len();
        write!(stream, "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{WATCH_BUSY}")
            .expect("a request is sent");
        Self(stream)
    }

    fn read_up_to_last_key(mut self) {
        self.0.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout can be set");
        let (mut piece, mut tail) = (vec![0; 1024 * 1024], Vec::new());
        while !tail.windows(LAST_KEY.len()).any(|window| window == LAST_KEY) {
            let length = self.0.read(&mut piece).expect("the connection was kept");
            assert!(length > 0, "the member ended the connection of a client that is there");
            // The key may be split over two reads.
            tail.drain(..tail.len().saturating_sub(LAST_KEY.len()));
            tail.extend_from_slice(&piece[..length]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_vanished_are_noticed_and_slow_ones_are_kept() {
    let machine = match ClientMachine::new() {
        Ok(machine) => machine,
        Err(why) => return skip(format!("no network namespace can be made here: {why}")),
    };
    // No other test uses this address, so the port is free.
    let far = format!("http://{}:2379", machine.server_side);
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--listen-client-http-urls", &far)).await;
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));

    let program = holdfastctl_bin();
    let program = program.to_str().expect("a path in UTF-8");
    let watch = |prefix| machine.spawn(program, &["--endpoints", &far, "watch", "--prefix", prefix]);
    let watchers = (0..WATCHERS).flat_map(|_| [watch("quiet/"), watch("busy/")]);
    let watchers = Watchers(watchers.collect());
    let slow = SlowReader::watch_busy(&endpoint);
    wait_watchers(&endpoint, 2 * WATCHERS + 1).await;

    machine.vanish();
    let vanished = Instant::now();
    // The member receives nothing of that.
    drop(watchers);
    let mut left = usize::MAX;
    while left > 1 {
        client.put("busy/key", vec![b'v'; VALUE_BYTES]).await.expect("writes go on");
        tokio::time::sleep(Duration::from_millis(200)).await;
        left = metric(&endpoint, "etcd_debugging_mvcc_watcher_total").expect("metrics are shown") as usize;
        assert!(vanished.elapsed() < NOTICED_WITHIN, "{left} watchers are left after {NOTICED_WITHIN:?}");
    }
    println!("the watchers were gone after {:?}", vanished.elapsed());
    let closed = metric(&endpoint, "holdfast_connections_closed_total{port=\"client\",reason=\"unreachable\"}");
    assert!(closed.is_ok_and(|closed| closed >= 1.0), "those with bytes under way are not the kernel's to find");

    client.put("busy/last", "x").await.expect("a write");
    slow.read_up_to_last_key();
}
