//! The agent with two clusters: in a switch of regions, and in a migration.

use std::cell::Cell;
use std::time::Duration;

use holdfast_client::retry::{FailureKind, classify};
use holdfast_jepsen::testbed::sim::migration::TARGET;
use holdfast_jepsen::testbed::sim::{SimAgent, Trace};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use madsim::time::{sleep, timeout};

use super::calls::write_and_delete;
use super::leases::{grant, with_renewals};
use super::outages::{Outage, Outages};
use super::watches::{Watcher, write};
use super::{CALL_TIMEOUT, pause_randomly, put, with_metadata};
use crate::scenarios::archive::regions::{self, EAST, WEST, migration};
use crate::under_many_seeds;

const PUT: &str = "/etcdserverpb.KV/Put";

/// The primary goes there and back while an application writes, watches and renews a lease. In the end the secondary is
/// killed, so nothing may depend on it.
async fn primary_is_followed(trace: Trace) {
    regions::run(trace.clone(), regions::single_members::<2>(), async move |regions| {
        let (east, west) = regions::follow(regions).await;
        let endpoints = [WEST, EAST].map(|region| region.client_url(0));
        let agent = SimAgent::start(0, endpoints.to_vec(), trace);
        sleep(Duration::from_millis(100)).await;
        let mut watcher = Watcher::open(&agent).await;
        watcher.create(0, write(&agent).await).await;
        let work = async {
            for (from, to) in [(&east, &west), (&west, &east), (&east, &west)] {
                let is_switched = Cell::new(false);
                let application = async {
                    while !is_switched.get() {
                        write(&agent).await;
                        pause_randomly(100).await;
                    }
                };
                futures::join!(application, async {
                    regions::switch(from, to).await;
                    is_switched.set(true);
                });
                watcher.catch_up(write(&agent).await).await;
            }
            regions::wait_equal(regions, &[EAST, WEST]).await;
            regions.cluster(EAST).kill(0);
            watcher.catch_up(write(&agent).await).await;
            write_and_delete(agent.channel(), "after").await;
            sleep(CALL_TIMEOUT).await;
        };
        with_renewals(&agent, vec![grant(&agent, Duration::from_secs(10)).await], work).await;
        agent.kill();
    })
    .await;
}

/// Before its cut-over a migration takes no idempotency keys. A write whose response is lost must not be repeated, and
/// the application must learn that its outcome is unknown.
async fn writes_without_keys(trace: Trace) {
    migration::run(trace.clone(), 2, "", async move |fixture| {
        fixture.follow().await;
        let cluster = fixture.regions.cluster(TARGET);
        let agent = SimAgent::start(0, cluster.client_urls(), trace);
        sleep(Duration::from_millis(100)).await;
        let mut kv = KvClient::new(with_metadata(agent.channel(), "grpc-timeout", "1S"));
        let (outages, mut outcomes) = (Outages::new(cluster, &agent), Vec::new());
        let application = async {
            while !outages.is_over() {
                let key = format!("once/{}", outcomes.len());
                let result = timeout(CALL_TIMEOUT, kv.put(put(&key))).await.expect("the agent keeps the deadline");
                outcomes.push((key, result.map(drop)));
                pause_randomly(200).await;
            }
        };
        futures::join!(application, outages.run(&[Outage::ResponsesLost, Outage::Frozen], PUT));

        let mut unknown = 0;
        for (key, outcome) in outcomes {
            let executions = fixture.source.get(key.clone()).await.expect("a read").kvs.first().map(|kv| kv.version);
            let allowed = match outcome.as_ref().map_err(classify) {
                Ok(()) => 1..=1,
                Err(FailureKind::MaybeExecuted) => 0..=1,
                Err(FailureKind::NotExecuted | FailureKind::Rejected) => 0..=0,
            };
            assert!(allowed.contains(&executions.unwrap_or(0)), "{key} has {executions:?} executions: {outcome:?}");
            unknown += usize::from(outcome.is_err());
        }
        assert!(unknown > 0, "no response was lost, so nothing was tested");
        agent.kill();
    })
    .await;
}

#[test]
fn primary_is_followed_under_many_seeds() {
    under_many_seeds(primary_is_followed);
}

#[test]
fn writes_without_keys_under_many_seeds() {
    under_many_seeds(writes_without_keys);
}
