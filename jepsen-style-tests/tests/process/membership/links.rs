//! Slow links, and host names that no longer resolve.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_base::rt::TestRng;
use holdfast_jepsen::testbed::process::{
    End, ProcessCluster, ProcessClusterSpec, Rule, WAIT_TIMEOUT, run, server_behind, skip, until,
};
use tempfile::TempDir;

/// 12 Mbit/s.
const SLOW_BYTES_PER_S: u32 = 1_500_000;
const VALUES: usize = 25;
const VALUE_BYTES: usize = 1_000_000;

/// It was down while megabytes were written, and must catch up at the speed of the link.
#[tokio::test(flavor = "multi_thread")]
async fn follower_catches_up_over_a_slow_link() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    let leader = cluster.wait_leader(None).await;
    let slow = (leader + 1) % 3;
    cluster.kill9(slow);
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    for number in 0..VALUES {
        client.put(format!("big/{number}"), vec![b'x'; VALUE_BYTES]).await.expect("a write");
    }
    for other in (0..3).filter(|other| *other != slow) {
        cluster.links().set_both(End::Node(other), End::Node(slow), Rule::throttled(SLOW_BYTES_PER_S));
    }
    cluster.spawn(slow);
    let begun = Instant::now();
    let least = Duration::from_secs((VALUES * VALUE_BYTES) as u64 / u64::from(SLOW_BYTES_PER_S));
    cluster.wait_caught_up_within(slow, least * 4 + WAIT_TIMEOUT).await;
    println!("25 MB over 12 Mbit/s: {:?}, at least {least:?}", begun.elapsed());
    cluster.links().clear();
    cluster.wait_equal_hashes().await;
}

/// Snapshots are made often, and the transfer takes long. The leader must keep the entries that follow the snapshot, so
/// that the new member needs only one.
#[tokio::test(flavor = "multi_thread")]
async fn new_member_joins_over_a_slow_link_under_load() {
    let spec = ProcessClusterSpec::holdfast(3)
        .proxied_peers(1)
        .flag("--snapshot-count", 100)
        .flag("--snapshot-catchup-entries", 20);
    let mut cluster = ProcessCluster::start(&spec).await;
    let client = cluster.client();
    for number in 0..VALUES {
        client.put(format!("big/{number}"), incompressible(number)).await.expect("a write");
    }
    for number in 0..200 {
        client.put(format!("small/{number}"), "x").await.expect("a write");
    }
    let new = cluster.add_machine("d");
    for other in 0..3 {
        cluster.links().set_both(End::Node(other), End::Node(new), Rule::throttled(SLOW_BYTES_PER_S));
    }
    cluster.add_member(new, JoinAs::Learner).await;
    cluster.spawn(new);
    let writer = {
        let client = cluster.client();
        tokio::spawn(async move {
            for number in 0..u64::MAX {
                let _written = client.put(format!("small/{}", number % 200), format!("{number}")).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
    };
    let begun = Instant::now();
    cluster.wait_caught_up_within(new, Duration::from_secs(180)).await;
    println!("joined over 12 Mbit/s under load: {:?}", begun.elapsed());
    writer.abort();
    cluster.wait_for_log(new, "snapshot install started").await;
    let installed = cluster.log_text(new).matches("snapshot install started").count();
    assert_eq!(installed, 1, "the leader purged the entries that follow the first snapshot");
}

/// The first peer URL has no listener: replication, votes and forwarded writes must use the other one.
#[tokio::test(flavor = "multi_thread")]
async fn every_peer_url_of_a_member_is_tried() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    for index in 0..3 {
        let (id, client) = (cluster.member_id(index).await, cluster.client());
        // Sorted first; connections to its port are refused.
        let urls = [format!("http://127.0.0.1:{}", index + 1), cluster.peer_url(index)];
        until(WAIT_TIMEOUT, "second peer URL", || async {
            client.member_update(id, urls.clone()).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
    for round in 0..2 {
        let leader = cluster.wait_leader(None).await;
        for through in 0..3 {
            let client = cluster.client_of(through, WAIT_TIMEOUT);
            client.put(format!("through/{round}/{through}"), "x").await.expect("a write through every member");
        }
        cluster.kill9(leader);
        cluster.wait_leader(Some(leader)).await;
        cluster.restart(leader).await;
    }
    cluster.wait_equal_hashes().await;
}

fn incompressible(seed: usize) -> Vec<u8> {
    let mut rng = TestRng::new(seed as u64);
    (0..VALUE_BYTES).map(|_| rng.below(256) as u8).collect()
}

/// A mount namespace for each node replaces the system's files by those of this folder.
struct Names {
    folder: TempDir,
    program: PathBuf,
    /// Never responds.
    _name_server: UdpSocket,
}

impl Names {
    /// `None` if processes cannot have their own view of `/etc`.
    fn new() -> Option<Self> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let name_server = UdpSocket::bind("127.0.53.53:53").or_else(|_| UdpSocket::bind("127.0.53.54:53")).ok()?;
        let address = name_server.local_addr().expect("a bound socket has an address").ip();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("a file");
        write("hosts", "");
        write("resolv.conf", &format!("nameserver {address}\noptions timeout:5 attempts:2\n"));
        let at = folder.path().display();
        let command = format!(
            "exec unshare -m sh -c 'mount --bind {at}/hosts /etc/hosts && mount --bind {at}/resolv.conf \
             /etc/resolv.conf && exec \"$0\" \"$@\"'"
        );
        let program = server_behind(folder.path(), &command);
        let tried = run(&program, &["--version".to_owned()], "", WAIT_TIMEOUT);
        (tried.code == Some(0)).then_some(Self { folder, program, _name_server: name_server })
    }

    /// In place: the nodes would not see a new file.
    fn set(&self, hosts: &str) {
        std::fs::write(self.folder.path().join("hosts"), hosts).expect("the names can be written");
    }
}

/// The name server hangs, and the leader is killed: the others must elect a new one, and find each other again after a
/// restart.
#[tokio::test(flavor = "multi_thread")]
async fn leader_is_elected_during_dns_outage() {
    let Some(names) = Names::new() else {
        skip("it needs `unshare -m`, `mount --bind` and port 53 of a loopback address");
        return;
    };
    let mut cluster =
        ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3).program(names.program.clone()).named_peers());
    names.set(&cluster.peer_hosts());
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    let client = cluster.client();
    client.put("before", "x").await.expect("a write");

    names.set("");
    for round in 0..3 {
        let leader = cluster.wait_leader(None).await;
        cluster.kill9(leader);
        let begun = Instant::now();
        until(WAIT_TIMEOUT, "a write without a name server and the leader", || async {
            client.put(format!("after/{round}"), "x").await.map_err(|error| error.to_string())
        })
        .await;
        println!("names gone, leader killed: a write after {} ms", begun.elapsed().as_millis());
        // It resolves no name, so the others must reach it at its old address.
        cluster.restart(leader).await;
    }
    cluster.wait_equal_hashes().await;
}
