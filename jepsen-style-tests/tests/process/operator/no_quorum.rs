//! Without a quorum, the probe, the log and the tools report what is missing.

use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::{
    CommandOutput, NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, http_get, run, until,
};

/// Less than a read waits for a leader.
const AT_ONCE: Duration = Duration::from_secs(4);

/// Leaves one member running. The others are paused, and so keep their connections.
fn pause_others(cluster: &mut ProcessCluster, left: NodeIndex) -> Vec<NodeIndex> {
    let others: Vec<NodeIndex> = (0..cluster.len()).filter(|node| *node != left).collect();
    others.iter().for_each(|node| cluster.pause(*node));
    others
}

/// On the former leader, and on a follower.
#[tokio::test(flavor = "multi_thread")]
async fn readiness_probe_reports_a_missing_leader_at_once() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    for distance in [0, 1] {
        let leader = cluster.wait_leader(None).await;
        let left = (leader + distance) % 3;
        let query = |cluster: &ProcessCluster| {
            let endpoint = cluster.endpoint(left);
            tokio::task::block_in_place(|| http_get(&endpoint, "/readyz/linearizable_read"))
        };
        // This member may have been paused a moment ago.
        until(WAIT_TIMEOUT, "readiness", || async {
            let answer = query(&cluster);
            if answer == (200, "ok\n".to_owned()) { Ok(()) } else { Err(answer.1) }
        })
        .await;
        let others = pause_others(&mut cluster, left);
        // The first request arrives before the member knows, the second after.
        for _ in 0..2 {
            let begun = Instant::now();
            let (status, body) = query(&cluster);
            assert_eq!((status, body.as_str()), (503, "[-]linearizable_read failed: no leader\n\n"));
            assert!(begun.elapsed() < AT_ONCE, "the answer took {:?}", begun.elapsed());
        }
        others.iter().for_each(|node| cluster.resume(*node));
        until(WAIT_TIMEOUT, "readiness", || async {
            let answer = query(&cluster);
            if answer.0 == 200 { Ok(()) } else { Err(answer.1) }
        })
        .await;
    }
}

fn count(cluster: &ProcessCluster, node: NodeIndex, words: &str) -> usize {
    let message = format!("\"{words}\"");
    cluster.log_text(node).lines().filter(|line| line.contains(&message)).count()
}

async fn wait_count(cluster: &ProcessCluster, node: NodeIndex, words: &str, number: usize) {
    until(WAIT_TIMEOUT, &format!("{words:?} in the log"), || async {
        let found = count(cluster, node, words);
        if found == number { Ok(()) } else { Err(format!("{found} lines, not {number}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_and_tools_report_a_lost_quorum() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.client().put("k", "v").await.expect("a write");
    let leader = cluster.wait_leader(None).await;
    let follower_id = cluster.member_id((leader + 1) % 3).await;
    let paused = quorum_loss_and_silent_peer_are_logged(&mut cluster, leader).await;
    tools_report_a_lost_quorum(&cluster, leader, follower_id);
    paused.iter().for_each(|node| cluster.resume(*node));
}

/// In an idle cluster, where no request fails. Returns the followers, which are still paused.
async fn quorum_loss_and_silent_peer_are_logged(cluster: &mut ProcessCluster, leader: NodeIndex) -> Vec<NodeIndex> {
    // Members that started late were unreachable.
    let before = ["peer unreachable", "peer reachable", "leader lost"].map(|words| count(cluster, leader, words));
    let frozen = (leader + 1) % 3;
    cluster.pause(frozen);
    wait_count(cluster, leader, "peer unreachable", before[0] + 1).await;
    assert_eq!(count(cluster, leader, "leader lost"), before[2], "one follower is left");
    cluster.resume(frozen);
    wait_count(cluster, leader, "peer reachable", before[1] + 1).await;
    assert_eq!(count(cluster, leader, "peer unreachable"), before[0] + 1);

    let others = pause_others(cluster, leader);
    wait_count(cluster, leader, "leader lost", before[2] + 1).await;
    others
}

/// With the default of `--command-timeout`.
fn ctl(cluster: &ProcessCluster, words: &str) -> CommandOutput {
    let mut args = vec![format!("--endpoints={}", cluster.endpoints().join(","))];
    args.extend(words.split(' ').map(str::to_owned));
    tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", Duration::from_secs(20)))
}

fn tools_report_a_lost_quorum(cluster: &ProcessCluster, leader: NodeIndex, follower_id: u64) {
    let read = ctl(cluster, "get k");
    let answered = format!("no leader known to {}", cluster.endpoint(leader));
    for words in [&answered, "--consistency=s", "docs/runbooks/quorum-loss.md"] {
        assert!(read.err().contains(words), "{words:?} is missing: {}", read.combined_output());
    }
    assert_eq!(ctl(cluster, "get k --consistency=s --print-value-only").out(), "v\n");
    let change = ctl(cluster, &format!("member remove {follower_id:x}"));
    assert!(!change.err().contains("the key"), "{}", change.combined_output());
}
