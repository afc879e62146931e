//! Priorities, deadlines, limits for requests in flight, and circuit breakers.

use futures::future::join_all;
use holdfast_proto::metadata::{IDEMPOTENCY_TTL, PRIORITY};

use super::cluster::{Cluster, Fault, Link, overloaded};
use super::{ms, secs, timed};
use crate::{BreakerState, Concurrency, Error, Options, Priority, rt};

#[tokio::test(start_paused = true)]
async fn priority_and_deadline_travel_with_the_request() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.get("k").await.expect("healthy");
    client.with_priority(Priority::P2).put("k", "v").await.expect("healthy");
    assert_eq!(cluster.take_headers(PRIORITY), [None, Some("p2".into())]);

    let hurried = client.with_timeout(secs(1)).with_deadline((rt::Instant::now() + ms(1300)).into_std());
    cluster.state().random_fault = Some((1.0, Fault::Hang));
    for expected in [secs(1), ms(300), ms(0)] {
        assert_eq!(timed(hurried.compact(1)).await.1, expected);
    }
    let arrivals = cluster.take_arrivals();
    assert_eq!(arrivals.len(), 2, "nothing is sent after the deadline");
    assert_eq!(arrivals[0].header("grpc-timeout").as_deref(), Some("1000000u"));
    cluster.state().random_fault = None;
    client.with_timeout(std::time::Duration::MAX).compact(1).await.expect("no overflow");
}

#[tokio::test(start_paused = true)]
async fn session_uses_p0_and_outlives_the_deadline_and_key_of_its_client() {
    let cluster = Cluster::new();
    let client = cluster.client().with_priority(Priority::P2).with_idempotency_key("job", secs(60));
    let session = client.with_deadline((rt::Instant::now() + secs(1)).into_std()).session(600).await.expect("healthy");
    rt::sleep(secs(2)).await;
    session.guarded(crate::Guard::key("lock", 1)).put("k", "v").await.expect("no deadline");
    session.close().await.expect("no deadline");
    let arrivals = cluster.take_arrivals();
    let sent: Vec<_> = arrivals.iter().map(|it| format!("{} {}", it.method, it.header(PRIORITY).unwrap())).collect();
    assert_eq!(sent, ["LeaseGrant p0", "LeaseKeepAlive p0", "Put p2", "LeaseRevoke p0"]);
    assert!(arrivals.iter().all(|arrival| arrival.header(IDEMPOTENCY_TTL).is_none()));
}

#[tokio::test(start_paused = true)]
async fn full_priority_delays_only_itself_until_a_request_is_canceled() {
    let cluster = Cluster::new();
    let client =
        cluster.client_with(Options { concurrency: Concurrency { p0: 1, p1: 1, p2: 1 }, ..Options::default() });
    let scans = client.with_priority(Priority::P2);
    cluster.inject([Fault::Hang]);
    let mut hanging = scans.get("k").prefix().into_future();
    assert!(rt::timeout(ms(50), &mut hanging).await.is_err());

    let (result, took) = timed(scans.with_timeout(ms(200)).put("k", "v")).await;
    assert!(matches!(&result, Err(Error::Unavailable { message, .. }) if message.contains("concurrency.p2")));
    assert!(took <= ms(200) && cluster.executions() == 0);
    assert!(timed(client.get("k")).await.1 < ms(20));
    assert!(timed(client.with_priority(Priority::P0).get("k")).await.1 < ms(20));
    drop(hanging);
    assert!(timed(scans.get("k")).await.1 < ms(20));
}

#[tokio::test(start_paused = true)]
async fn retry_waits_as_long_as_the_server_requests_without_holding_a_permit() {
    let cluster = Cluster::new();
    let client =
        cluster.client_with(Options { concurrency: Concurrency { p0: 1, p1: 1, p2: 1 }, ..Options::default() });
    cluster.inject([overloaded(700)]);
    let writes = join_all(["rejected", "accepted"].map(|value| timed(client.put("k", value)))).await;
    assert!(writes.iter().all(|(result, _)| result.is_ok()) && writes[1].1 < ms(50), "{writes:?}");
    let arrivals = cluster.take_arrivals();
    assert!(arrivals[2].at - arrivals[0].at >= ms(700));
}

#[tokio::test(start_paused = true)]
async fn breaker_opens_allows_one_probe_and_closes() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { zone: Some("b".into()), hedge_reads: false, ..Options::default() });
    let read = || client.get("k").max_staleness(secs(1)).into_future();
    let breaker = || client.stats().endpoints[1].breaker;
    let reads_at_b = || cluster.take_arrivals().iter().filter(|arrival| arrival.member == 1).count();
    read().await.expect("healthy");
    rt::sleep(secs(1)).await;
    assert_eq!((reads_at_b(), breaker()), (1, BreakerState::Closed));

    cluster.set_link(1, Link::Down);
    read().await.expect("in another zone");
    cluster.set_link(1, Link::Up);
    join_all((0..10).map(|_| read())).await;
    assert_eq!((reads_at_b(), breaker()), (0, BreakerState::Open));

    rt::sleep(ms(200)).await;
    assert_eq!(breaker(), BreakerState::HalfOpen);
    join_all((0..10).map(|_| read())).await;
    assert_eq!((reads_at_b(), breaker()), (1, BreakerState::Closed));
    join_all((0..10).map(|_| read())).await;
    assert_eq!(reads_at_b(), 10);
}

#[tokio::test(start_paused = true)]
async fn waiting_callers_resume_soon_after_a_long_outage() {
    let cluster = Cluster::new();
    let client = cluster.client().with_timeout(secs(60));
    let writes = join_all((0..50).map(|number| client.put("k", format!("{number}")).into_future()));
    let (((), results), took) = timed(futures::future::join(cluster.elect(1, secs(30)), writes)).await;
    assert!(results.iter().all(Result::is_ok) && took < secs(31), "{took:?}");
}
