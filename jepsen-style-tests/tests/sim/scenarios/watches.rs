//! Scenarios of watches.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt::nemesis;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use tokio::sync::mpsc;

use super::basic::{Acked, check_everything, put_many, put_without};
use crate::under_many_seeds;

const EVENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Of the first write.
const FIRST_REVISION: i64 = 2;

/// The keys of all events. Each put has a revision of its own, so the watcher fails at any gap or duplicate.
pub(super) fn watch_all(cluster: &SimCluster, index: NodeIndex) -> mpsc::UnboundedReceiver<bytes::Bytes> {
    let (keys, received) = mpsc::unbounded_channel();
    cluster.client().spawn(async move {
        let (key, range_end) = ("\0".into(), "\0".into());
        let create = WatchCreateRequest { key, range_end, start_revision: FIRST_REVISION, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = futures::stream::iter([request]).chain(futures::stream::pending());
        let opened = WatchClient::new(SimCluster::channel(index)).watch(requests).await;
        let (mut responses, mut next) = (opened.expect("a stream").into_inner(), FIRST_REVISION);
        while let Ok(Some(response)) = responses.message().await {
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                assert_eq!(kv.mod_revision, next, "gap or duplicate in a watch");
                next += 1;
                let _scenario_over = keys.send(kv.key);
            }
        }
    });
    received
}

async fn expect_last_write(keys: &mut mpsc::UnboundedReceiver<bytes::Bytes>, acked: &Acked) {
    let (last, _) = acked.last().expect("something was written");
    let arrival = async { while keys.recv().await.expect("the watch has ended") != last {} };
    madsim::time::timeout(EVENT_TIMEOUT, arrival).await.expect("the watch is silent");
}

/// One watch stream gets every event: while its member is paused and gets a snapshot, while that member's disk hangs
/// and another one serves the stream, and afterwards.
pub async fn watch_on_lagging_member(trace: Trace) {
    let options = ClusterOptions { snapshot_entries: 10, ..ClusterOptions::default() };
    let cluster = SimCluster::start(&options, trace.clone());
    let mut acked = Acked::new();
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let mut keys = watch_all(&cluster, follower);
    expect_last_write(&mut keys, &acked).await;

    cluster.pause(follower);
    for round in 1..=8 {
        put_without(&cluster, follower, round * 5..(round + 1) * 5, &mut acked).await;
        // The leader purges no entry while it still tries to send it.
        madsim::time::sleep(Duration::from_millis(500)).await;
    }
    cluster.resume(follower);
    expect_last_write(&mut keys, &acked).await;

    nemesis::set_disk_stalled(cluster.machine_id(follower), true);
    put_without(&cluster, follower, 45..55, &mut acked).await;
    expect_last_write(&mut keys, &acked).await;
    nemesis::set_disk_stalled(cluster.machine_id(follower), false);
    put_many(&cluster, 55..75, &mut acked).await;
    expect_last_write(&mut keys, &acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// One write has events for more watchers than a step of their stream serves. The answer to a waiting progress request
/// must come after all of them.
pub async fn progress_behind_queued_events(trace: Trace) {
    const WATCHERS: usize = 20;
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    let (revision, _) = cluster.converge().await;
    let create = |start_revision| {
        let (key, range_end) = ("\0".into(), "\0".into());
        RequestUnion::CreateRequest(WatchCreateRequest { key, range_end, start_revision, ..Default::default() })
    };
    let mut requests = vec![create(0); WATCHERS];
    // A watcher that starts after the write delays the answer until that write.
    requests.extend([create(revision.0 + 2), RequestUnion::ProgressRequest(WatchProgressRequest {})]);
    let events_before_progress = cluster.client().spawn(async move {
        let requests = futures::stream::iter(requests).map(|request| WatchRequest { request_union: Some(request) });
        let opened = WatchClient::new(SimCluster::channel(0)).watch(requests.chain(futures::stream::pending())).await;
        let (mut responses, mut events) = (opened.expect("a stream").into_inner(), 0);
        loop {
            let response = responses.message().await.expect("a response").expect("the watch has ended");
            if !response.created && response.events.is_empty() {
                return events;
            }
            events += response.events.len();
        }
    });
    madsim::time::sleep(Duration::from_secs(2)).await;
    put_many(&cluster, 5..6, &mut acked).await;
    assert_eq!(events_before_progress.await.expect("no panic"), WATCHERS, "progress before its events");
    check_everything(&cluster, &trace, &acked).await;
}

/// A member applies more events at once than the queue of its watcher takes. The watcher gets them from the history,
/// and later ones from its queue again, each once and in order.
pub async fn watcher_with_full_queue(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    cluster.kill(follower);
    cluster.change_settings(follower, |settings| settings.limits.watcher_events_max = 2);
    cluster.restart(follower);
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    // Until the member is ready, and serves the stream itself.
    madsim::time::sleep(Duration::from_secs(3)).await;
    let mut keys = watch_all(&cluster, follower);
    expect_last_write(&mut keys, &acked).await;

    nemesis::set_stalled_thread(cluster.machine_id(follower), Some("apply"));
    put_without(&cluster, follower, 5..13, &mut acked).await;
    nemesis::set_stalled_thread(cluster.machine_id(follower), None);
    expect_last_write(&mut keys, &acked).await;
    assert!(probe::count(Probe::WatcherFellBehind) > 0);
    put_many(&cluster, 13..18, &mut acked).await;
    expect_last_write(&mut keys, &acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn watcher_with_full_queue_under_many_seeds() {
    under_many_seeds(watcher_with_full_queue);
}

#[test]
fn progress_behind_queued_events_under_many_seeds() {
    under_many_seeds(progress_behind_queued_events);
}

#[test]
fn watch_on_lagging_member_under_many_seeds() {
    under_many_seeds(watch_on_lagging_member);
}
