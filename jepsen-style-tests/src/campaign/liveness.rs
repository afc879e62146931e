//! Polls whether connected nodes reach agreement; evaluated by `checker/liveness.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;

use crate::checker::liveness::{self, ClusterSample, Violation};
use crate::testbed::{NodeIndex, Testbed, run_as_client};
use crate::workload::{CallResult, await_response};

/// In the clients' time.
pub const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Outside the prefix of every workload.
const PROBE_KEY: &[u8] = b"campaign/probe";

/// Waits until one of `nodes` leads, each has acknowledged a write, and all have the same history.
pub async fn wait_equal(testbed: &Arc<dyn Testbed>, nodes: Vec<NodeIndex>) -> Result<Duration, Violation> {
    let begun = rt::now();
    let unasked = |node: &NodeIndex| (*node, "not checked yet".to_owned());
    let mut without_write: Vec<(NodeIndex, String)> = nodes.iter().map(unasked).collect();
    let mut samples: Vec<ClusterSample> = Vec::new();
    loop {
        let mut sample = poll_cluster(testbed, &nodes, &mut without_write).await;
        sample.after = rt::elapsed_since(begun);
        let is_over = liveness::missing(&nodes, &sample).is_empty() || sample.after > AGREEMENT_TIMEOUT;
        samples.push(sample);
        if is_over {
            return liveness::check(&nodes, &samples, AGREEMENT_TIMEOUT);
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every member votes: interrupted membership changes must complete after healing.
pub async fn wait_all_voting(testbed: &Arc<dyn Testbed>) -> Result<(), String> {
    let begun = rt::now();
    while !testbed.is_membership_stable().await {
        if rt::elapsed_since(begun) > AGREEMENT_TIMEOUT {
            return Err(format!("not all members vote {AGREEMENT_TIMEOUT:?} after healing"));
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until each agent has acknowledged a write.
pub async fn wait_agents(testbed: &Arc<dyn Testbed>) -> Result<(), String> {
    let begun = rt::now();
    for (agent, channel) in testbed.agents().into_iter().enumerate() {
        while let Err(why) = write(testbed, channel.clone()).await {
            if rt::elapsed_since(begun) > AGREEMENT_TIMEOUT {
                return Err(format!("no write through agent{} within {AGREEMENT_TIMEOUT:?}: {why}", agent + 1));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn poll_cluster(
    testbed: &Arc<dyn Testbed>,
    nodes: &[NodeIndex],
    without_write: &mut Vec<(NodeIndex, String)>,
) -> ClusterSample {
    let leader = testbed.leader().await;
    let mut states = Vec::new();
    if leader.is_some_and(|leader| nodes.contains(&leader)) {
        // One after the other: if one write times out, the next would too.
        while let Some((node, last)) = without_write.first_mut() {
            match write(testbed, testbed.channel(*node)).await {
                Ok(()) => drop(without_write.remove(0)),
                Err(why) => {
                    *last = why;
                    break;
                }
            }
        }
        if without_write.is_empty() {
            for node in nodes {
                states.push((*node, testbed.hash(*node).await));
            }
        }
    } else if leader.is_some() {
        // A leader detects a hung disk only when it writes.
        let _requested = write(testbed, testbed.channel(nodes[0])).await;
    }
    ClusterSample { after: Duration::ZERO, leader, without_write: without_write.clone(), states }
}

async fn write(testbed: &Arc<dyn Testbed>, channel: net::Channel) -> Result<(), String> {
    run_as_client(testbed, async move {
        let put = PutRequest { key: Bytes::from_static(PROBE_KEY), ..PutRequest::default() };
        match await_response(KvClient::new(channel).put(put)).await {
            CallResult::Ok(_) => Ok(()),
            CallResult::Failed(why) | CallResult::Unknown(why) | CallResult::Unexpected(why) => Err(why),
        }
    })
    .await
}
