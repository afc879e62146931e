//! Members that are frozen or cut off: calls and streams leave them soon, and nothing leaves a member that is busy.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{join, join_all};
use tonic::Status;

use super::cluster::{Cluster, Fault, Link, WithoutLeader, overloaded};
use super::{for_seeds, ms, secs, timed};
use crate::{Client, Error, Priority, Put, Watch, rt};

const SEEDS: u64 = 20;

/// A client that knows the usual latencies. Member 0 leads.
async fn warm_client(cluster: &Cluster) -> Client {
    let client = cluster.client();
    for number in 0..30 {
        client.put("warm", number.to_string()).await.expect("healthy");
    }
    cluster.state().executions.clear();
    cluster.take_arrivals();
    client
}

/// The member that has received the last request.
fn last_member(cluster: &Cluster) -> usize {
    cluster.take_arrivals().last().expect("a request").member
}

async fn read_for(watch: &mut Watch, time: Duration) {
    assert!(rt::timeout(time, watch.next()).await.is_err(), "the cluster sends no events");
}

#[test]
fn write_follows_the_election_after_a_lost_leader() {
    for link in [Link::Down, Link::Silent] {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.state().without_leader = WithoutLeader::Wait;
            let client = warm_client(&cluster).await;
            cluster.set_link(0, link);
            let ((result, took), ()) = join(timed(client.put("k", "v")), cluster.elect(2, ms(40))).await;
            assert!(result.is_ok() && took < ms(65), "{link:?}: {result:?} after {took:?}");
            assert_eq!((client.leader_endpoint().as_deref(), cluster.executions()), (Some("c"), 1));
        });
    }
}

#[test]
fn many_writes_leave_a_frozen_or_cut_off_leader_together() {
    for is_frozen in [true, false] {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.state().without_leader = WithoutLeader::Wait;
            let client = warm_client(&cluster).await;
            if is_frozen {
                cluster.set_link(0, Link::Silent);
            } else {
                cluster.cut_off(0);
            }
            let writes = join_all((0..150).map(|number| client.put("k", number.to_string()).into_future()));
            let ((results, took), ()) = join(timed(writes), cluster.elect(1, ms(60))).await;
            assert!(results.iter().all(Result::is_ok) && took < ms(110), "frozen: {is_frozen}, {took:?}");
            assert_eq!(cluster.executions(), 150);
        });
    }
}

#[test]
fn first_call_of_a_client_does_not_wait_for_a_frozen_member() {
    for frozen in 0..3 {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.set_link(frozen, Link::Silent);
            let (result, took) = timed(cluster.client().put("k", "v")).await;
            assert!(result.is_ok() && took < ms(30), "{result:?} after {took:?}");
            let (result, took) = timed(cluster.client().check_endpoints()).await;
            assert!(result.is_ok() && took < ms(70), "{result:?} after {took:?}");
        });
    }
}

#[test]
fn every_read_leaves_a_frozen_member_also_of_etcd() {
    for (kind, level) in (0..3).flat_map(|kind| [(kind, Some(5)), (kind, None)]) {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.set_level(level);
            let client = cluster.client();
            let read = || match kind {
                0 => client.get("k").serializable(),
                1 => client.get("k").prefix(),
                _ => client.with_priority(Priority::P2).get("k"),
            };
            read().await.expect("healthy");
            cluster.set_link(last_member(&cluster), Link::Silent);
            let (result, took) = timed(read()).await;
            assert!(result.is_ok() && took < ms(80), "{kind}, {level:?}: {result:?} after {took:?}");
        });
    }
}

#[test]
fn write_without_a_key_is_sent_once_and_the_next_avoids_the_silent_member_until_it_is_back() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        cluster.set_level(None);
        let client = warm_client(&cluster).await;
        cluster.set_link(0, Link::Silent);
        let later = async {
            for pause in [ms(80), secs(20)] {
                rt::sleep(pause).await;
                client.put("k", "later").await.expect("at another member");
            }
        };
        let (first, ()) = join(client.put("k", "first").into_future(), later).await;
        assert!(matches!(first, Err(Error::OutcomeUnknown { .. })), "{first:?}");
        assert_eq!(cluster.take_arrivals().len(), 2);

        cluster.set_link(0, Link::Up);
        rt::sleep(secs(3)).await;
        client.put("k", "v").await.expect("healthy");
        assert_eq!(last_member(&cluster), 0);
    });
}

#[tokio::test(start_paused = true)]
async fn large_requests_are_not_copied_from_a_member_that_is_only_busy() {
    let cluster = Cluster::new();
    let client = warm_client(&cluster).await;
    cluster.state().service_time = ms(600);
    client.put("k", vec![0; 100_000]).await.expect("slow");
    client.get("k").prefix().await.expect("slow");
    assert_eq!(cluster.take_arrivals().len(), 2);
}

#[test]
fn writes_to_a_far_cluster_are_not_hedged_once_their_latency_is_known() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        cluster.state().members.iter_mut().for_each(|member| member.latency = ms(80));
        cluster.state().service_time = ms(200);
        let stats = warm_client(&cluster).await.stats();
        assert!(stats.hedges <= 1 && stats.retries == 0, "{stats:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn rejection_of_a_hedged_write_counts_only_if_both_copies_are_rejected() {
    let cluster = Cluster::new();
    let client = warm_client(&cluster).await;
    let rejection = || Status::not_found("etcdserver: requested lease not found");
    cluster.inject([Fault::FailAfter(ms(100), rejection()), Fault::Fail(rejection())]);
    assert!(matches!(client.put("k", "1").await, Err(Error::Rejected { .. })));
    assert_eq!(cluster.take_arrivals().len(), 2);

    cluster.inject([Fault::Hang, Fault::Fail(rejection())]);
    assert!(matches!(client.put("k", "2").await, Err(Error::OutcomeUnknown { .. })));

    cluster.inject([Fault::RespondAfter(ms(100)), Fault::Fail(rejection())]);
    client.put("k", "3").await.expect("the first copy was executed");
}

#[tokio::test(start_paused = true)]
async fn whole_response_wins_against_an_earlier_replay_of_its_header() {
    let cluster = Cluster::new();
    let client = warm_client(&cluster).await;
    cluster.state().kept = holdfast_proto::metadata::REPLAYED_HEADER;
    cluster.inject([Fault::RespondAfter(ms(100))]);
    client.txn().then(Put::new("k", "v").prev_kv()).await.expect("not lost");
    assert_eq!((cluster.take_arrivals().len(), cluster.executions()), (2, 1));
}

#[test]
fn idle_watch_leaves_a_frozen_or_cut_off_member() {
    for (is_frozen, level) in [(true, Some(5)), (true, None), (false, Some(5))] {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.set_level(level);
            let mut watch = cluster.client().watch("k").await.expect("created");
            read_for(&mut watch, secs(1).mul_f64(rt::random_fraction())).await;
            let member = last_member(&cluster);
            if is_frozen {
                cluster.set_link(member, Link::Silent);
            } else {
                cluster.cut_off(member);
            }
            read_for(&mut watch, ms(700)).await;
            let [moved] = &cluster.take_arrivals()[..] else { panic!("frozen: {is_frozen}, {level:?}") };
            assert!(moved.member != member && moved.watch_start() == watch.start_revision());
        });
    }
}

#[test]
fn watch_that_cannot_resume_elsewhere_ends_only_if_its_member_stays_silent() {
    for is_pause in [true, false] {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            let client = cluster.client();
            let mut watch = client.watch("k").await.expect("created");
            let member = last_member(&cluster);
            cluster.state().role.fork_revision = 1000;
            cluster.state().members[member].latency = if is_pause { ms(600) } else { secs(60) };
            let pause = async {
                client.get("k").prefix().await.expect("moved");
                if is_pause {
                    cluster.state().members[member].latency = ms(4);
                }
            };
            let (update, ()) = join(rt::timeout(secs(10), watch.next()), pause).await;
            assert!(cluster.take_arrivals().iter().any(|arrival| arrival.method == "Watch"));
            assert_eq!(matches!(update, Ok(Some(Err(Error::Compacted { .. })))), !is_pause, "{update:?}");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn hedge_that_meets_overload_is_not_retried() {
    let cluster = Cluster::new();
    let client = warm_client(&cluster).await;
    cluster.inject([Fault::RespondAfter(ms(500)), overloaded(0)]);
    client.put("k", "v").await.expect("the first copy");
    assert_eq!((cluster.take_arrivals().len(), client.stats().retries), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn write_with_a_short_lived_key_is_not_hedged() {
    let cluster = Cluster::new();
    let client = warm_client(&cluster).await;
    cluster.inject([Fault::RespondAfter(ms(500))]);
    client.with_idempotency_key("job", secs(1)).put("k", "v").await.expect("slow");
    assert_eq!(cluster.take_arrivals().len(), 1);
}

#[test]
fn watch_moves_with_a_late_call() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        let client = cluster.client();
        let mut watch = client.watch("k").await.expect("created");
        cluster.set_link(last_member(&cluster), Link::Silent);
        join(client.get("k").prefix().into_future(), read_for(&mut watch, ms(80))).await.0.expect("moved");
        assert!(cluster.take_arrivals().iter().any(|arrival| arrival.method == "Watch"));
    });
}

#[test]
fn renewal_leaves_a_frozen_leader() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        let client = warm_client(&cluster).await;
        cluster.set_link(0, Link::Silent);
        let (result, took) = timed(client.lease_keep_alive_once(7)).await;
        assert!(result.is_ok() && took < ms(80), "{result:?} after {took:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn watches_share_their_pings_and_stay_if_no_member_does_better() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let mut watches = Vec::new();
    for _ in 0..50 {
        watches.push(client.watch("k").await.expect("created"));
    }
    cluster.take_arrivals();
    cluster.state().describes = 0;
    join_all(watches.iter_mut().map(|watch| read_for(watch, secs(10)))).await;
    assert!((35..=40).contains(&cluster.state().describes));

    cluster.state().leader = None;
    join_all(watches.iter_mut().map(|watch| read_for(watch, secs(5)))).await;
    (0..3).for_each(|member| cluster.set_link(member, Link::Silent));
    join_all(watches.iter_mut().map(|watch| read_for(watch, secs(5)))).await;
    assert!(cluster.take_arrivals().is_empty());

    (0..3).for_each(|member| cluster.set_link(member, Link::Up));
    drop(watches);
    rt::sleep(secs(5)).await;
    cluster.state().describes = 0;
    rt::sleep(secs(10)).await;
    assert_eq!(cluster.state().describes, 0, "a client that waits for nothing sends nothing");
}
