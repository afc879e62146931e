//! What clients see of limits, switches, alarms and bounds of staleness.

use std::time::Duration;

use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Switch, Tenant};
use holdfast_client::{Client, Watch};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace, archive, eventually};
use holdfast_node::member::AutoCompaction;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{AlarmType, WatchCreateRequest, WatchRequest};
use madsim::time::{Instant, sleep, timeout};

use super::{as_client, assert_rejected, client_at, client_of};
use crate::scenarios::basic::one_member;
use crate::scenarios::overload::{start, start_changed, start_with};
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(60);
/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(20);

async fn limit_rate(client: &Client, requests_per_s: u64) {
    let limit = Limit { requests_per_s, ..Limit::default() };
    client.set_limit(Tenant::Prefix("app/".into()), limit).await.expect("a limit");
}

/// After a restart, watches and a waiter for a lock continue, although a limit rejects some of their calls and watches
/// of old revisions are switched off.
async fn reconnection_under_policy(trace: Trace) {
    as_client(start_with(&one_member(), &trace).await, async |cluster| {
        let client = client_of(cluster, TIMEOUT);
        let holder = client.lock("lock", 60).await.expect("a lock");
        let waiter = client.lock("lock", 60);
        let disturb = async {
            let watches = try_join_all((0..12).map(|_| client.watch("app/key").into_future())).await;
            let mut watches = watches.expect("watches");
            for _ in 0..24 {
                try_join_all((0..50).map(|_| client.put("other", "").into_future())).await.expect("writes");
            }
            expect_events(&client, &mut watches).await;
            client.switch_off(Switch::WatchHistory, "eve", "incident").await.expect("a switch");
            limit_rate(&client, 5).await;
            cluster.kill(0);
            cluster.restart(0);
            expect_events(&client, &mut watches).await;
            holder.unlock().await.expect("a release");
        };
        drop(futures::join!(waiter, disturb).0.expect("the waiter has kept its place"));
    })
    .await;
}

async fn expect_events(client: &Client, watches: &mut [Watch]) {
    client.put("app/key", "").await.expect("a write");
    let updates = timeout(TIMEOUT, join_all(watches.iter_mut().map(StreamExt::next))).await.expect("updates");
    assert!(updates.iter().all(|update| matches!(update, Some(Ok(_)))), "{updates:?}");
}

/// A limit delays the new watchers of a stream, and cancels none. etcd's Go client resumes its watchers on one stream,
/// and never repeats one that was canceled.
async fn watchers_under_limit(trace: Trace) {
    const RATE: u64 = 20;
    as_client(start_with(&one_member(), &trace).await, async |_| {
        let client = client_at(0, TIMEOUT);
        limit_rate(&client, RATE).await;
        let create = |key: &'static str| {
            let create = WatchCreateRequest { key: key.into(), ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let requests: Vec<_> = ["free"].into_iter().chain(["app/key"; 3 * RATE as usize]).map(create).collect();
        let begun = Instant::now();
        let responses = WatchClient::new(SimCluster::channel(0)).watch(futures::stream::iter(requests)).await;
        let mut responses = responses.expect("a stream").into_inner();
        let (mut created, mut events) = (0, 0);
        while created <= 3 * RATE {
            let response = responses.message().await.expect("a response").expect("an open stream");
            assert!(!response.canceled, "{response:?}");
            created += u64::from(response.created);
            events += response.events.len();
            if response.created && created == RATE {
                client.put("free", "").await.expect("a write");
            }
        }
        assert!(begun.elapsed() > Duration::from_millis(1500), "the limit had no effect");
        assert_eq!(events, 1, "delayed watchers held up the events of another");
    })
    .await;
}

/// Compactions and uploads wait while they are switched off, and then catch up.
async fn background_work_switched_off(trace: Trace) {
    const SWITCHES: [Switch; 2] = [Switch::AutoCompaction, Switch::ArchiveUploads];
    let options = ClusterOptions { archive: Some(archive::settings()), ..one_member() };
    let cluster = start_changed(&options, &trace, |it| it.auto_compaction = AutoCompaction::Periodic { keep_ms: 500 });
    as_client(cluster.await, async |_| {
        let client = client_at(0, TIMEOUT);
        for switch in SWITCHES {
            client.switch_off(switch, "eve", "incident 7").await.expect("a switch");
        }
        // An upload may be under way.
        sleep(Duration::from_secs(1)).await;
        let old = client.put("key", "1").await.expect("a write").header.expect("a header").revision;
        client.put("key", "2").await.expect("a write");
        sleep(A_WHILE).await;
        client.get("key").revision(old).await.expect("history is kept");
        let status = client.backup_status().await.expect("a status");
        assert!(status.revision < old, "{status:?}");
        assert!(status.warnings.iter().any(|text| text.contains("incident 7")), "{status:?}");

        for switch in SWITCHES {
            client.switch_on(switch).await.expect("a switch");
        }
        let is_uploaded = async || {
            let status = client.backup_status().await.expect("a status");
            if status.revision > old { Ok(()) } else { Err(format!("{status:?}")) }
        };
        eventually(is_uploaded).await.expect("an upload");
        sleep(A_WHILE).await;
        assert_rejected(client.get("key").revision(old).await, "compacted");
    })
    .await;
}

/// An alarm that an operator has raised ends only when it is disarmed, however much space is free.
async fn manual_alarm(trace: Trace) {
    as_client(start_with(&one_member(), &trace).await, async |cluster| {
        let client = client_at(0, TIMEOUT);
        let member = cluster.server(0).expect("it runs").member().member_id().0;
        for id in [0, member] {
            client.alarm_raise(id, AlarmType::Nospace).await.expect("an alarm");
        }
        sleep(A_WHILE).await;
        assert_eq!(client.alarms().await.expect("a list").alarms.len(), 2);
        for id in [member, 0] {
            assert_rejected(client.put("key", "").await, "database space exceeded");
            client.alarm_disarm(id, AlarmType::Nospace).await.expect("the end of an alarm");
        }
        client.put("key", "").await.expect("no alarm is left");
    })
    .await;
}

/// The last member answers the reads that accept its age, and rejects the others.
async fn stale_reads_without_quorum(trace: Trace) {
    as_client(start(&trace).await, async |cluster| {
        let client = client_at(0, Duration::from_secs(2));
        client.put("key", "value").await.expect("a write");
        let within = |seconds| client.get("key").max_staleness(Duration::from_secs(seconds));
        within(3600).await.expect("a read");
        [1, 2].into_iter().for_each(|node| cluster.kill(node));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(within(3600).await.expect("the member was current a moment ago").kvs[0].value, "value");
        assert_rejected(within(1).await, "not accepted");
        let read = client.get("key").or_stale().await.expect("any member answers");
        assert!(read.is_possibly_stale && read.response.count == 1);
    })
    .await;
}

#[test]
fn reconnection_under_policy_under_many_seeds() {
    under_many_seeds(reconnection_under_policy);
}

#[test]
fn watchers_under_limit_under_many_seeds() {
    under_many_seeds(watchers_under_limit);
}

#[test]
fn background_work_switched_off_under_many_seeds() {
    under_many_seeds(background_work_switched_off);
}

#[test]
fn manual_alarm_under_many_seeds() {
    under_many_seeds(manual_alarm);
}

#[test]
fn stale_reads_without_quorum_under_many_seeds() {
    under_many_seeds(stale_reads_without_quorum);
}
