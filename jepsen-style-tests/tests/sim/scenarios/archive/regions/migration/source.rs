//! Sources whose history the target cannot simply follow. None may cause a silent difference.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::StreamExt as _;
use holdfast_base::metrics::ConnectionMetrics;
use holdfast_client::{Client, Delete, Put, Update};
use holdfast_jepsen::testbed::sim::migration::{SOURCE, TARGET};
use holdfast_jepsen::testbed::sim::{Trace, channels};
use holdfast_node::net;
use holdfast_proto::etcdserverpb::WatchResponse;
use holdfast_proto::v1::MigrationPhase as Phase;
use madsim::rand::{Rng as _, thread_rng};
use madsim::runtime::Handle;
use madsim::time::sleep;
use parking_lot::Mutex;
use prost::Message as _;
use tower::ServiceExt as _;

use super::super::{PREFIX, count_keys, key, put_keys};
use super::{A_WHILE, Fixture, any_prefix, run};
use crate::under_many_seeds;

/// The value of the events that the proxy loses.
const LOST: &str = "lost";

/// The source is restored to the state of five keys while the target has ten. When the two meet again, the source is
/// behind, at the same revision, or ahead with other keys.
pub async fn restored_source(trace: Trace, new_keys: usize) {
    run(trace, 2, any_prefix(), async move |it| {
        it.follow().await;
        it.migration.set_links(|_, _| true);
        it.migration.recreate_source(&SOURCE.to_string()).await;
        put_keys(&it.source, 0..5).await;
        put_keys(&it.source, 100..100 + new_keys).await;
        it.migration.set_links(|_, _| false);
        let read = it.target.get(key(7)).await;
        assert!(!read.as_ref().is_ok_and(|read| read.count > 0), "a linearizable read of a lost write: {read:?}");
        it.wait_failure().await;
    })
    .await;
}

/// Another cluster has the addresses of the source. The target neither follows it, nor writes to it.
pub async fn other_cluster(trace: Trace) {
    run(trace, 2, any_prefix(), async |it| {
        it.follow().await;
        it.migration.recreate_source("other").await;
        put_keys(&it.source, 0..20).await;
        it.migration.put(TARGET, key(20).into()).await.expect_err("a write to another cluster");
        it.wait_problem("cluster").await;
        it.migration.put(TARGET, key(21).into()).await.expect_err("a write to another cluster");
        it.target.get(key(0)).await.expect_err("a linearizable read");
        it.migration.cut_over().await.expect_err("a cut-over from another cluster");
        it.migration.start().await.expect_err("a start with another cluster");
        sleep(A_WHILE).await;
        assert_eq!((it.migration.phase(), it.migration.fences()), (Phase::Following, Some(Vec::new())));
        assert_eq!(count_keys(&it.target).await.expect("a serializable read"), 10);
        assert_eq!(count_keys(&it.source).await.expect("a read"), 20);
    })
    .await;
}

/// The source is compacted past the target, with deletions in the gap, and again during the new copy.
pub async fn compacted_source(trace: Trace) {
    run(trace, 2, any_prefix(), async |mut it| {
        it.migration.source.bytes_per_s_max = 20_000;
        let lease = it.source.lease_grant(600).await.expect("a lease").id;
        it.source.put(key(9), "leased").lease(lease).await.expect("a put");
        it.follow().await;
        it.migration.set_links(|_, _| true);
        it.source.lease_revoke(lease).await.expect("a revocation");
        for round in 0..2 {
            it.source.delete(key(round * 4)).range(key(round * 4 + 3)).await.expect("a deletion");
            it.source.put(key(round * 4 + 1), "again").await.expect("a put");
            it.source.put(key(20 + round), vec![b'x'; 40_000]).await.expect("a put");
            put_keys(&it.source, 30..40).await;
            let last = it.source.delete(key(30 + round)).await.expect("a deletion").header.expect("a header").revision;
            it.source.compact(last - thread_rng().gen_range(0..3)).await.expect("a compaction");
            if round == 0 {
                reconnect_until_copy(&it).await;
                sleep(Duration::from_millis(thread_rng().gen_range(0..2_000))).await;
            }
        }
        it.wait_equal().await;
        it.complete().await;
        assert_eq!(it.target.leases().await.expect("a list").leases, []);
    })
    .await;
}

/// The source is compacted at the first revision that the target lacks. A watch from there has exactly its events.
pub async fn compacted_at_next_revision(trace: Trace) {
    run(trace, 2, any_prefix(), async |mut it| {
        it.migration.source.bytes_per_s_max = 20_000;
        it.source.put(key(20), vec![b'x'; 40_000]).await.expect("a put");
        it.follow().await;
        it.migration.set_links(|_, _| true);
        let txn = it.source.txn().then(Delete::new(key(1))).then(Put::new(key(0), "new")).await.expect("two writes");
        let revision = txn.header.expect("a header").revision;
        it.source.compact(revision).await.expect("a compaction");
        reconnect_until_copy(&it).await;
        let first_events = async |client: &Client| {
            let mut watch = client.watch(PREFIX).prefix().start_revision(revision).await.expect("a watch");
            let Some(Ok(Update::Events { mut events, .. })) = watch.next().await else { panic!("no events") };
            events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == revision));
            events
        };
        // After a split, the source rejects watches of the prefix.
        let expected = first_events(&it.source).await;
        it.complete().await;
        assert_eq!(first_events(&it.target).await, expected);
    })
    .await;
}

async fn reconnect_until_copy(it: &Fixture<'_>) {
    // The target's watch ends, and with it the events that were on their way.
    (0..3).for_each(|node| it.regions.cluster(TARGET).kill(node));
    (0..3).for_each(|node| it.regions.cluster(TARGET).restart(node));
    it.migration.set_links(|_, _| false);
    // Not by a call, which may take longer than the copy while the members start.
    while it.migration.phase() != Phase::Copying {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(it.migration.row().reason.contains("compacted"));
}

/// The source's watch skips a revision, once or each time. The target gets it from a new watch, or from a new copy.
pub async fn lost_revision(trace: Trace, losses: usize) {
    run(trace, 2, "", async move |mut it| {
        follow_lossy_source(&mut it, losses).await;
        it.source.put(key(10), LOST).await.expect("a put");
        if thread_rng().gen_bool(0.5) {
            put_keys(&it.source, 11..15).await;
        }
        it.wait_equal().await;
        it.complete().await;
    })
    .await;
}

/// The source's watch works on a response for longer than three watches wait for a lost revision.
pub async fn busy_watch(trace: Trace) {
    run(trace, 2, "", async |mut it| {
        let is_busy = Arc::new(AtomicBool::new(false));
        let (holds_back, held) = (Arc::clone(&is_busy), Arc::new(Mutex::new(Vec::new())));
        // The answer to a later request for progress releases what was held.
        let watches = follow_through_proxy(&mut it, move |data| {
            let mut held = held.lock();
            held.extend_from_slice(&data);
            if holds_back.load(Ordering::Relaxed) { Bytes::new() } else { Bytes::from(std::mem::take(&mut *held)) }
        })
        .await;
        // The watch is open once it has delivered a revision.
        put_keys(&it.source, 10..11).await;
        it.wait_equal().await;
        let watches_before = watches.load(Ordering::Relaxed);
        is_busy.store(true, Ordering::Relaxed);
        put_keys(&it.source, 11..12).await;
        sleep(A_WHILE * 2).await;
        is_busy.store(false, Ordering::Relaxed);
        it.wait_equal().await;
        assert_eq!(watches.load(Ordering::Relaxed), watches_before);
        it.complete().await;
    })
    .await;
}

/// What shows that an event is missing.
#[derive(Clone, Copy)]
pub enum Evidence {
    NextVersion,
    Comparison,
    /// The leader makes it after the promotion, so it can only report a problem.
    LastComparison,
}

/// The source's watch loses one of the events of a revision.
pub async fn lost_event(trace: Trace, shown_by: Evidence) {
    run(trace, 2, any_prefix(), async move |mut it| {
        follow_lossy_source(&mut it, 1).await;
        let lost = key(if matches!(shown_by, Evidence::LastComparison) { 10 } else { 1 });
        it.source.txn().then(Put::new(key(0), "kept")).then(Put::new(lost.clone(), LOST)).await.expect("two puts");
        match shown_by {
            Evidence::NextVersion => drop(it.source.put(lost, "next").await.expect("a put")),
            Evidence::Comparison => {
                it.target.get(key(0)).await.expect("a read that waits for the revision");
                let _any_outcome = it.migration.verify().await;
            }
            Evidence::LastComparison => {
                it.migration.cut_over().await.expect("a cut-over after the first comparison");
                return it.wait_problem("differs").await;
            }
        }
        it.wait_failure().await;
    })
    .await;
}

/// Follows through a proxy, which removes the first `losses` events with the value [`LOST`].
async fn follow_lossy_source(it: &mut Fixture<'_>, losses: usize) {
    let losses = Arc::new(AtomicUsize::new(losses));
    follow_through_proxy(it, move |data| lose_events(data, &losses)).await;
}

/// `change` gets the responses of watches. Returns the count of the watches.
async fn follow_through_proxy(
    it: &mut Fixture<'_>,
    change: impl Fn(Bytes) -> Bytes + Clone + Send + Sync + 'static,
) -> Arc<AtomicUsize> {
    let address = SocketAddr::from(([10, 0, 9, 1], 2379));
    let channel = channels::change_responses(SOURCE.channel(0), move |path, data| {
        Ok(if path.ends_with("/Watch") { change(data) } else { data })
    });
    let watches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&watches);
    let handler = net::Handler::new(move |request| {
        counted.fetch_add(usize::from(request.uri().path().ends_with("/Watch")), Ordering::Relaxed);
        let response = channel.clone().oneshot(request);
        Box::pin(async move { Ok(response.await.unwrap_or_else(tonic::Status::into_http)) })
    });
    let options = net::ServerOptions {
        connections: net::Connections::new(0, None, ConnectionMetrics::new().of_port("client")),
        streams_max: None,
        ping_interval: None,
        ping_timeout: Duration::MAX,
        windows: net::Windows::CLIENTS,
        is_peer_port: false,
    };
    let proxy = Handle::current().create_node().name("proxy").ip(address.ip()).build();
    let listener = proxy.spawn(net::bind(address, None)).await.expect("it runs").expect("a free port");
    proxy.spawn(net::serve(listener, handler, options, std::future::pending()));
    it.migration.source.endpoints = vec![format!("http://{address}")];
    it.follow().await;
    watches
}

/// Each of gRPC's messages has a flag and its length before it.
fn lose_events(mut messages: Bytes, losses: &AtomicUsize) -> Bytes {
    let mut changed = Vec::new();
    while messages.has_remaining() {
        let (flag, length) = (messages.get_u8(), messages.get_u32());
        let mut response = WatchResponse::decode(messages.split_to(length as usize)).expect("a whole message");
        let had_events = !response.events.is_empty();
        let takes_loss = || losses.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1)).is_ok();
        response.events.retain(|event| !(event.kv.as_ref().is_some_and(|kv| kv.value == LOST) && takes_loss()));
        if !had_events || !response.events.is_empty() {
            changed.put_u8(flag);
            changed.put_u32(u32::try_from(response.encoded_len()).expect("no longer than before"));
            changed.extend(response.encode_to_vec());
        }
    }
    changed.into()
}

#[test]
fn restored_source_under_many_seeds() {
    for new_keys in [0, 5, 20] {
        under_many_seeds(move |trace| restored_source(trace, new_keys));
    }
}

#[test]
fn other_cluster_under_many_seeds() {
    under_many_seeds(other_cluster);
}

#[test]
fn compacted_source_under_many_seeds() {
    under_many_seeds(compacted_source);
    under_many_seeds(compacted_at_next_revision);
}

#[test]
fn lost_revision_under_many_seeds() {
    for losses in [1, usize::MAX] {
        under_many_seeds(move |trace| lost_revision(trace, losses));
    }
}

#[test]
fn busy_watch_under_many_seeds() {
    under_many_seeds(busy_watch);
}

#[test]
fn lost_event_under_many_seeds() {
    for shown_by in [Evidence::NextVersion, Evidence::Comparison, Evidence::LastComparison] {
        under_many_seeds(move |trace| lost_event(trace, shown_by));
    }
}
