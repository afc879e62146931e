//! Load through faults, over many seeds: requests succeed in time, writes happen once, and the budget holds.

use std::time::Duration;

use futures::future::{join, join_all};

use super::cluster::{Cluster, Fault, Link, WithoutLeader, overloaded};
use super::{for_seeds, ms, run_seed, secs, timed};
use crate::{BreakerState, Client, ClientStats, Error, ExecutionStatus, Options, rt};

const SEEDS: u64 = 10;
const LOAD_TIME: Duration = secs(12);

fn random_member() -> usize {
    (rt::random_fraction() * 3.0) as usize
}

/// Open loop: 200 requests a second, reads and writes of different keys in turn. Returns the results and durations.
pub(super) async fn load(client: &Client) -> Vec<(Result<(), Error>, Duration)> {
    let mut requests = Vec::new();
    for number in 0..LOAD_TIME.as_millis() / 5 {
        let (client, key) = (client.clone(), number.to_string());
        requests.push(tokio::spawn(timed(async move {
            if number % 2 == 0 { client.get(key).await.map(drop) } else { client.put(key, "v").await.map(drop) }
        })));
        rt::sleep(ms(5)).await;
    }
    join_all(requests).await.into_iter().map(|result| result.expect("no panic")).collect()
}

/// Counts at the members, so that the check does not depend on the client's own counters. Time earns tokens only
/// after the load.
fn is_within_budget(cluster: &Cluster, requests: usize, elapsed: Duration) -> bool {
    let refilled = (elapsed.saturating_sub(LOAD_TIME).as_secs_f64() * 10.0) as usize;
    cluster.state().arrivals.len() <= requests + requests / 10 + 200 + refilled
}

/// Runs the load while `fault` begins after one second.
async fn assert_load_succeeds(cluster: &Cluster, timeout: Duration, fault: impl Future<Output = ()>) -> ClientStats {
    let client = cluster.client().with_timeout(timeout);
    let delayed_fault = async {
        rt::sleep(secs(1)).await;
        fault.await;
    };
    let ((results, ()), elapsed) = timed(join(load(&client), delayed_fault)).await;
    let failures: Vec<_> = results.iter().filter(|(result, took)| result.is_err() || *took > timeout).collect();
    assert!(failures.len() * 1000 <= results.len(), "{} failures, first {:?}", failures.len(), failures[0]);
    assert!(cluster.state().executions.values().all(|count| *count == 1));
    assert!(is_within_budget(cluster, results.len(), elapsed), "{:?}", client.stats());
    client.stats()
}

#[test]
fn requests_succeed_with_a_slow_member() {
    for_seeds(SEEDS, || async {
        let (cluster, latency) = (Cluster::new(), ms(200) + secs(3).mul_f64(rt::random_fraction()));
        let slow_down = async { cluster.state().members[random_member()].latency = latency };
        assert_load_succeeds(&cluster, secs(2), slow_down).await;
    });
}

async fn flap(cluster: &Cluster) {
    let member = random_member();
    for _ in 0..15 {
        cluster.set_link(member, if rt::random_fraction() < 0.5 { Link::Down } else { Link::Silent });
        rt::sleep(ms(600).mul_f64(rt::random_fraction())).await;
        cluster.set_link(member, Link::Up);
        rt::sleep(ms(600).mul_f64(rt::random_fraction())).await;
    }
}

#[test]
fn requests_succeed_with_a_flapping_link() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        assert_load_succeeds(&cluster, secs(5), flap(&cluster)).await;
    });
}

#[test]
fn requests_succeed_when_the_zone_of_the_leader_dies() {
    for without_leader in [WithoutLeader::Reject, WithoutLeader::Wait] {
        for_seeds(SEEDS, || async {
            let cluster = Cluster::new();
            cluster.state().without_leader = without_leader;
            let lose_zone = async {
                cluster.set_link(0, Link::Silent);
                cluster.elect(1, secs(1) + ms(500).mul_f64(rt::random_fraction())).await;
            };
            assert_load_succeeds(&cluster, secs(5), lose_zone).await;
        });
    }
}

#[test]
fn one_seed_gives_one_run() {
    let run = || async {
        let cluster = Cluster::new();
        assert_load_succeeds(&cluster, secs(5), flap(&cluster)).await
    };
    assert_eq!(run_seed(1, run()), run_seed(1, run()));
}

/// The callers send one write each, so they earn almost no tokens.
#[test]
fn one_caller_or_fifty_outlast_a_failover() {
    for callers in [1, 50] {
        for_seeds(50, || async {
            let cluster = Cluster::new();
            let client = cluster.client();
            client.put("first", "v").await.expect("healthy");
            let writes = join_all((0..callers).map(|caller| client.put(format!("{caller}"), "v").into_future()));
            let kill_leader = async {
                rt::sleep(ms(2)).await;
                cluster.set_link(0, Link::Down);
                cluster.elect(2, secs(3)).await;
            };
            let (results, ()) = join(writes, kill_leader).await;
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            assert_eq!(cluster.executions(), callers + 1);
        });
    }
}

/// Returns whether the members got no more requests than the budget allows.
async fn reject_everything(cluster: &Cluster, client: &Client) -> bool {
    cluster.state().random_fault = Some((1.0, overloaded(10)));
    let (results, elapsed) = timed(load(client)).await;
    for (result, took) in &results {
        assert!(matches!(result, Err(Error::Unavailable { .. })) && *took <= secs(5), "{result:?} after {took:?}");
    }
    is_within_budget(cluster, results.len(), elapsed)
}

#[test]
fn retries_stay_within_budget_when_everything_is_rejected() {
    for_seeds(SEEDS, || async {
        let cluster = Cluster::new();
        let client = cluster.client();
        assert!(reject_everything(&cluster, &client).await);
        let stats = client.stats();
        assert!(stats.retries >= stats.requests / 10 && stats.retries_denied > stats.requests / 2, "{stats:?}");
        assert_eq!(stats.attempts, cluster.take_arrivals().len() as u64);
        assert_eq!(stats.attempts, stats.requests + stats.retries + stats.hedges);
        assert!(stats.endpoints.iter().all(|endpoint| endpoint.breaker == BreakerState::Closed), "the members work");
    });
}

#[test]
fn budget_check_fails_if_the_budget_is_ignored() {
    for_seeds(1, || async {
        let cluster = Cluster::new();
        let client = cluster.client();
        client.ignore_retry_budget();
        assert!(!reject_everything(&cluster, &client).await);
    });
}

#[tokio::test(start_paused = true)]
async fn failed_connects_take_no_tokens() {
    let cluster = Cluster::new();
    (0..3).for_each(|member| cluster.set_link(member, Link::Down));
    let client = cluster.client();
    for result in join_all((0..200).map(|_| client.put("k", "v").into_future())).await {
        let text = result.expect_err("no member is up").to_string();
        assert!(text.contains("nothing changed") && text.contains("connection refused"), "{text}");
    }
    let stats = client.stats();
    assert_eq!((stats.requests, stats.attempts, stats.retries, stats.retries_denied), (200, 0, 0, 0));
}

/// 20 callers write 50 keys each, and 5 % of the responses are lost. Returns the number of unknown outcomes.
async fn write_with_lost_responses(cluster: &Cluster, options: Options) -> usize {
    cluster.state().random_fault = Some((0.05, Fault::LoseResponse));
    let client = &cluster.client_with(options);
    let callers = (0..20).map(|caller| async move {
        let mut unknown = 0;
        for number in 0..50 {
            if let Err(error) = client.put(format!("{caller}/{number}"), "v").await {
                assert_eq!(error.execution_status(), ExecutionStatus::Unknown, "{error}");
                unknown += 1;
            }
        }
        unknown
    });
    let unknown = join_all(callers).await.into_iter().sum();
    assert_eq!((cluster.executions(), cluster.state().executions.len()), (1000, 1000));
    unknown
}

#[test]
fn keyed_writes_with_lost_responses_are_executed_exactly_once() {
    for_seeds(SEEDS, || async {
        assert_eq!(write_with_lost_responses(&Cluster::new(), Options::default()).await, 0);
    });
}

#[test]
fn writes_without_keys_have_unknown_outcomes_and_are_not_repeated() {
    let off = Options { idempotency: crate::Idempotency::Off, ..Options::default() };
    for (level, options) in [(None, Options::default()), (Some(2), Options::default()), (Some(3), off)] {
        for_seeds(3, || async {
            let cluster = Cluster::new();
            cluster.set_level(level);
            assert!(write_with_lost_responses(&cluster, options.clone()).await > 0);
            assert_eq!(cluster.take_headers(holdfast_proto::metadata::IDEMPOTENCY_KEY), vec![None; 1000]);
        });
    }
}
