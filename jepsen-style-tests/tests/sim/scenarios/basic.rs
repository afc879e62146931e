//! Scenarios of failover and catching up, and the writes and checks that all scenarios use.

use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use holdfast_proto::peer::{Acknowledged, HelloRequest};
use madsim::net::NetSim;
use madsim::runtime::Handle;

use crate::under_many_seeds;

/// Keys and values.
pub(super) type Acked = Vec<(Bytes, Bytes)>;

/// For behaviour that does not depend on other members.
pub(super) fn one_member() -> ClusterOptions {
    ClusterOptions { zones: vec!["a".to_owned()], scrub: ScrubLimits::default(), ..ClusterOptions::default() }
}

/// Waits until three members have written their own first entries. Returns the leader and a follower.
pub(super) async fn wait_calm(cluster: &SimCluster) -> (NodeIndex, NodeIndex) {
    madsim::time::sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    (leader, (leader + 1) % 3)
}

/// The log lines of one node, each from its message on.
pub(super) fn log_of(cluster: &SimCluster, trace: &Trace, node: NodeIndex) -> Vec<String> {
    let machine = cluster.machine_id(node).to_string();
    let message = |line: &String| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [_time, author, _level, message @ ..] if *author == machine.as_str() => Some(message.join(" ")),
        _ => None,
    };
    trace.lines().iter().filter_map(message).collect()
}

/// Tries the nodes in turn, except `not`.
pub(super) async fn put_until_acked(cluster: &SimCluster, not: Option<NodeIndex>, number: usize, acked: &mut Acked) {
    put_with_timeout(cluster, not, number, Duration::from_secs(1), acked).await;
}

/// [`put_until_acked`] with another `timeout` for each attempt.
pub(super) async fn put_with_timeout(
    cluster: &SimCluster,
    not: Option<NodeIndex>,
    number: usize,
    timeout: Duration,
    acked: &mut Acked,
) {
    let nodes: Vec<NodeIndex> = cluster.data_nodes().into_iter().filter(|index| Some(*index) != not).collect();
    for attempt in 0.. {
        // A separate key for each attempt, as one without response may still take effect later.
        let key = Bytes::from(format!("key-{number:04}-{attempt}"));
        let value = Bytes::from(format!("value-{number}-{attempt}"));
        let index = nodes[(number + attempt) % nodes.len()];
        let request = PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() };
        let put = cluster.client().spawn(async move {
            let mut client = SimCluster::kv(index);
            rt::timeout(timeout, client.put(request)).await
        });
        if let Ok(Ok(Ok(_))) = put.await {
            acked.push((key, value));
            return;
        }
    }
}

pub(super) async fn put_many(cluster: &SimCluster, numbers: std::ops::Range<usize>, acked: &mut Acked) {
    for number in numbers {
        put_until_acked(cluster, None, number, acked).await;
    }
}

/// Linearizable. `None` if the node did not respond in time.
pub(super) async fn read(cluster: &SimCluster, index: NodeIndex, key: Bytes) -> Option<Option<Bytes>> {
    try_read(cluster, index, key).await.ok()
}

async fn try_read(cluster: &SimCluster, index: NodeIndex, key: Bytes) -> Result<Option<Bytes>, String> {
    let read = cluster.client().spawn(async move {
        let mut client = SimCluster::kv(index);
        let request = RangeRequest { key, ..RangeRequest::default() };
        rt::timeout(Duration::from_secs(2), client.range(request)).await
    });
    let response = read.await.expect("the client runs").map_err(|_| "timeout")?.map_err(|status| status.to_string())?;
    Ok(response.into_inner().kvs.into_iter().next().map(|kv| kv.value))
}

/// The followers' responses to an entry reach the leader only after they have replaced it, and while a read waits
/// there. The responses must not confirm that read, nor that a member unknown to the old leader was removed.
pub async fn delayed_acks(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..30, &mut acked).await;
    // Until the members have written their own first entries.
    madsim::time::sleep(Duration::from_secs(2)).await;
    let old = cluster.wait_leader(None).await;
    let (followers, net) = ([(old + 1) % 3, (old + 2) % 3], NetSim::current());
    followers.iter().for_each(|node| net.clog_link(cluster.machine_id(*node), cluster.machine_id(old)));
    let request = PutRequest { key: Bytes::from("delayed"), ..PutRequest::default() };
    let _any_outcome = cluster.client().spawn(async move { SimCluster::kv(old).put(request).await });
    madsim::time::sleep(Duration::from_millis(60)).await;
    cluster.isolate(old);
    cluster.wait_leader(Some(old)).await;
    put_until_acked(&cluster, Some(old), 30, &mut acked).await;

    // Paused members send nothing new, so the old leader does not learn of their term.
    for node in followers {
        cluster.pause(node);
        net.unclog_link(cluster.machine_id(node), cluster.machine_id(old));
    }
    let (newest, _) = acked.last().cloned().expect("something was written");
    let on_disk = Some(Acknowledged { member: 1, ..Acknowledged::default() });
    let hello = cluster.on_node(old, Duration::from_secs(2), |node| async move {
        node.components().health.answer_hello(HelloRequest { on_disk, ..HelloRequest::default() }).await
    });
    let (value, hello) = futures::join!(read(&cluster, old, newest), hello);
    assert_eq!(value, None, "stale read from the old leader");
    assert!(!hello.expect("an answer in time").removed, "the old leader reports a removal");
    cluster.reconnect(old);
    followers.into_iter().for_each(|node| cluster.resume(node));
    put_many(&cluster, 31..40, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// Entries and heartbeats do not count as a change of leader or members, which would end the pauses between retries.
pub async fn steady_status(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    // Until the members have published themselves.
    madsim::time::sleep(Duration::from_secs(5)).await;
    let changed = cluster.on_node(follower, Duration::from_secs(2), |node| async move {
        let replica = node.member().replica();
        rt::timeout(Duration::from_secs(1), replica.changed(&mut replica.watch_status())).await.is_ok()
    });
    assert_eq!(futures::join!(changed, put_many(&cluster, 0..10, &mut acked)).0, Some(false));
    check_everything(&cluster, &trace, &acked).await;
}

/// The leader is isolated and replaced, then a node loses power. No acknowledged write is lost, and the isolated leader
/// returns no stale read.
pub async fn failover(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let first = cluster.wait_leader(None).await;
    trace.log(format!("the first leader is n{}", first + 1));
    put_many(&cluster, 0..30, &mut acked).await;

    cluster.isolate(first);
    let cut_off = madsim::time::Instant::now();
    put_until_acked(&cluster, Some(first), 30, &mut acked).await;
    trace.log(format!("writes are back after {:?}", cut_off.elapsed()));
    let second = cluster.wait_leader(Some(first)).await;
    trace.log(format!("the new leader is n{}", second + 1));
    let newest = acked.last().cloned().expect("something was written");
    match read(&cluster, first, newest.0.clone()).await {
        None => trace.log("the old leader answers no linearizable read"),
        Some(value) => assert_eq!(value, Some(newest.1), "stale read from the old leader"),
    }
    cluster.reconnect(first);
    put_many(&cluster, 31..60, &mut acked).await;

    let third = cluster.wait_leader(None).await;
    cluster.crash(third, CrashPolicy::KeepPrefix);
    put_until_acked(&cluster, Some(third), 60, &mut acked).await;
    cluster.restart(third);
    put_many(&cluster, 61..200, &mut acked).await;

    check_everything(&cluster, &trace, &acked).await;
}

/// A node misses more entries than the log keeps and receives a snapshot; then it leads, and sends one to another node.
/// There is a power loss at every step.
pub async fn catch_up(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let first = cluster.wait_leader(None).await;
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    put_many(&cluster, 0..20, &mut acked).await;

    cluster.crash(second, CrashPolicy::LoseUnsynced);
    put_without(&cluster, second, 20..320, &mut acked).await;
    cluster.restart(second);
    cluster.converge().await;
    trace.log(format!("n{} has caught up", second + 1));

    // The third node misses the next writes, so only the second can replace the leader.
    cluster.crash(third, CrashPolicy::KeepPrefix);
    put_without(&cluster, third, 320..620, &mut acked).await;
    cluster.crash(first, CrashPolicy::KeepSubset);
    cluster.restart(third);
    let leader = cluster.wait_leader(Some(first)).await;
    assert_eq!(leader, second, "leader elected without the newest entries");
    put_without(&cluster, first, 620..650, &mut acked).await;
    cluster.restart(first);
    put_many(&cluster, 650..700, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

pub(super) async fn put_without(
    cluster: &SimCluster,
    not: NodeIndex,
    numbers: std::ops::Range<usize>,
    acked: &mut Acked,
) {
    for number in numbers {
        put_until_acked(cluster, Some(not), number, acked).await;
    }
}

/// All nodes must converge, with every acknowledged write.
pub(super) async fn check_everything(cluster: &SimCluster, trace: &Trace, acked: &Acked) {
    let (revision, hash) = cluster.converge().await;
    trace.log(format!("all nodes are at revision {revision} with hash {hash:08x}"));
    let nodes = cluster.data_nodes();
    for (key, value) in acked {
        let index = nodes[key.iter().copied().map(usize::from).sum::<usize>() % nodes.len()];
        let found = try_read(cluster, index, key.clone()).await;
        assert_eq!(found, Ok(Some(value.clone())), "read of the acknowledged {key:?} on n{}", index + 1);
    }
    trace.log(format!("all {} acknowledged writes are there; {:?}", acked.len(), Handle::current().seed()));
}

#[test]
fn failover_under_many_seeds() {
    under_many_seeds(failover);
}

#[test]
fn delayed_acks_under_many_seeds() {
    under_many_seeds(delayed_acks);
}

#[test]
fn steady_status_under_many_seeds() {
    under_many_seeds(steady_status);
}

#[test]
fn catching_up_under_many_seeds() {
    under_many_seeds(catch_up);
}
