//! Hedged reads, reads in the own zone, and reads without a quorum.

use holdfast_proto::metadata::MAX_STALENESS_MS;
use tonic::Status;

use super::cluster::{Cluster, Fault, Link, WithoutLeader};
use super::{for_seeds, ms, secs, timed};
use crate::{Client, Error, Get, Options, Priority};

/// Reads until the client knows the usual latency and has earned tokens. Returns the member that it reads from.
async fn warm_up(cluster: &Cluster, client: &Client) -> usize {
    for _ in 0..200 {
        client.get("k").await.expect("healthy");
    }
    cluster.take_arrivals();
    client.get("k").serializable().await.expect("healthy");
    cluster.take_arrivals()[0].member
}

#[test]
fn hedges_hide_a_slow_member_until_the_client_leaves_it() {
    for_seeds(20, || async {
        let cluster = Cluster::new();
        let client = cluster.client();
        let slow = warm_up(&cluster, &client).await;
        let hedges_before = client.stats().hedges;
        assert!(hedges_before <= 20, "{hedges_before} hedges in a healthy cluster");
        cluster.state().members[slow].latency = ms(400);
        for _ in 0..100 {
            let (result, took) = timed(client.get("k")).await;
            assert!(result.is_ok() && took < ms(30), "{result:?} after {took:?}");
        }
        assert!((3..=15).contains(&(client.stats().hedges - hedges_before)), "{:?}", client.stats());
    });
}

#[tokio::test(start_paused = true)]
async fn only_linearizable_point_reads_above_p2_are_hedged() {
    let cluster = Cluster::new();
    let (client, unhedged) =
        (cluster.client(), cluster.client_with(Options { hedge_reads: false, ..Options::default() }));
    warm_up(&cluster, &client).await;
    warm_up(&cluster, &unhedged).await;
    cluster.state().members.iter_mut().for_each(|member| member.latency = ms(100));
    let low = client.with_priority(Priority::P2);
    for read in [client.get("k").prefix(), client.get("k").serializable(), low.get("k"), unhedged.get("k")] {
        read.await.expect("slow");
    }
    assert_eq!(cluster.take_arrivals().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn hedges_stop_at_a_tenth_of_the_requests() {
    let cluster = Cluster::new();
    let client = cluster.client();
    warm_up(&cluster, &client).await;
    cluster.state().members.iter_mut().for_each(|member| member.latency = ms(100));
    futures::future::join_all((0..1000).map(|_| client.get("k").into_future())).await;
    let stats = client.stats();
    assert_eq!(stats.hedges, stats.requests / 10 + 10, "and ten tokens of the reserve");
}

#[test]
fn read_with_staleness_prefers_the_own_zone_while_it_is_up() {
    for_seeds(20, || async {
        let cluster = Cluster::new();
        let client = cluster.client_with(Options { zone: Some("c".into()), ..Options::default() });
        client.get("k").max_staleness(ms(1500)).await.expect("healthy");
        let arrival = &cluster.take_arrivals()[0];
        assert_eq!((arrival.member, arrival.header(MAX_STALENESS_MS).as_deref()), (2, Some("1500")));
        cluster.set_link(2, Link::Silent);
        client.get("k").max_staleness(ms(1500)).await.expect("in another zone");
    });
}

#[test]
fn read_without_a_quorum_is_served_by_the_last_member_and_marked() {
    for without_leader in [WithoutLeader::Reject, WithoutLeader::Wait] {
        for link in [Link::Down, Link::Silent] {
            for_seeds(20, || async {
                let cluster = Cluster::new();
                let client = cluster.client().with_timeout(secs(1));
                assert!(!client.get("k").or_stale().await.expect("healthy").is_possibly_stale);
                (0..2).for_each(|member| cluster.set_link(member, link));
                cluster.state().leader = None;
                cluster.state().without_leader = without_leader;
                for _ in 0..5 {
                    let (result, took) = timed(client.get("k").or_stale()).await;
                    assert!(result.expect("one member is up").is_possibly_stale && took <= secs(1));
                }
                assert!(matches!(client.get("k").await, Err(Error::Unavailable { .. })));
            });
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fallback_keeps_the_deadline_and_does_not_hide_a_rejection() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.inject([Fault::Fail(Status::permission_denied("etcdserver: permission denied"))]);
    assert!(matches!(Get::new("k").with(&client).or_stale().await, Err(Error::Rejected { .. })));
    assert_eq!(cluster.take_arrivals().len(), 1);

    (0..3).for_each(|member| cluster.set_link(member, Link::Silent));
    let (result, took) = timed(tokio::spawn(client.get("k").or_stale())).await;
    assert!(matches!(result, Ok(Err(Error::Unavailable { .. }))) && took <= secs(5), "{result:?} after {took:?}");
}
