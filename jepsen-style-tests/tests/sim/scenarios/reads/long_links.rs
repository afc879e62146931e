//! Concurrent requests on long links do not wait for each other's round trips.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_node::net;
use madsim::time::sleep;

use crate::scenarios::basic::read;
use crate::scenarios::overload::{put, start};
use crate::under_many_seeds;

/// Of the leader's messages.
const DELAY: Duration = Duration::from_millis(60);
/// The simulator lets only so many writes run at once.
const CLIENTS: u32 = 4;
const REQUESTS: u32 = 20;

/// The clients pause for random times, so that they do not fall into step.
async fn mean_latency(cluster: &SimCluster, node: NodeIndex, is_put: bool, clients: u32) -> Duration {
    let client = async |_| {
        let mut total = Duration::ZERO;
        for _ in 0..REQUESTS {
            sleep(Duration::from_millis(rt::random_u64() % 60)).await;
            let start = rt::now();
            if is_put {
                put(cluster, node, "key", &[], Duration::from_secs(5)).await.expect("a put");
            } else {
                read(cluster, node, "key".into()).await.expect("a read");
            }
            total += rt::elapsed_since(start);
        }
        total / REQUESTS
    };
    join_all((0..clients).map(client)).await.into_iter().sum::<Duration>() / clients
}

async fn concurrent_requests(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let faults = net::LinkFaults { delay: Some((DELAY, DELAY)), ..Default::default() };
    net::set_link_faults(faults, [cluster.machine_id(leader)].into());
    for node in [leader, (leader + 1) % cluster.len()] {
        for is_put in [true, false] {
            let alone = mean_latency(&cluster, node, is_put, 1).await;
            let together = mean_latency(&cluster, node, is_put, CLIENTS).await;
            // A request that waits for the batch before it loses half of a delay on average.
            assert!(together < alone + DELAY / 4, "node {node}, put: {is_put}: {together:?} against {alone:?}");
        }
    }
}

#[test]
fn concurrent_requests_under_many_seeds() {
    under_many_seeds(concurrent_requests);
}
