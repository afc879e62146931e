//! The ways in which one member fails while the others keep the quorum.

use std::cell::Cell;
use std::time::Duration;

use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimAgent, SimCluster, eventually};
use madsim::net::NetSim;
use madsim::time::sleep;

use super::pause_randomly;

/// Longer than the timeout of a call and the TTL of a lease, so that an agent cannot pass by waiting.
const OUTAGE: Duration = Duration::from_secs(4);
const RECOVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub enum Outage {
    Killed,
    Frozen,
    /// From the other members and from the agent.
    CutOff,
    /// From the other members only.
    Isolated,
    /// The member executes the agent's calls, and its responses do not arrive.
    ResponsesLost,
}

impl Outage {
    pub const ALL: [Self; 5] = [Self::Killed, Self::Frozen, Self::CutOff, Self::Isolated, Self::ResponsesLost];

    /// Returns when the member has caught up again.
    async fn strike(self, cluster: &SimCluster, agent: &SimAgent, node: NodeIndex) {
        let (net, machine) = (NetSim::current(), cluster.machine_id(node));
        tracing::info!(outage = ?self, member = cluster.region().node_name(node), "outage begins");
        match self {
            Self::Killed => cluster.kill(node),
            Self::Frozen => cluster.pause(node),
            Self::CutOff => net.clog_node(machine),
            Self::Isolated => cluster.isolate(node),
            Self::ResponsesLost => net.clog_link(machine, agent.machine_id()),
        }
        sleep(OUTAGE).await;
        tracing::info!("outage ends");
        match self {
            Self::Killed => cluster.restart(node),
            Self::Frozen => cluster.resume(node),
            Self::CutOff => net.unclog_node(machine),
            Self::Isolated => cluster.reconnect(node),
            Self::ResponsesLost => net.unclog_link(machine, agent.machine_id()),
        }
        let applied = |node| cluster.server(node).map(|server| server.member().replica().applied().index);
        let newest = (0..cluster.len()).map(applied).max().flatten();
        let has_caught_up = async || (applied(node) >= newest).then_some(()).ok_or(String::new());
        eventually(has_caught_up).await.expect("the member catches up");
        sleep(RECOVERY).await;
    }
}

/// A series of outages, beside which applications run until it is over.
pub struct Outages<'a> {
    cluster: &'a SimCluster,
    agent: &'a SimAgent,
    is_over: Cell<bool>,
}

impl<'a> Outages<'a> {
    pub fn new(cluster: &'a SimCluster, agent: &'a SimAgent) -> Self {
        Self { cluster, agent, is_over: Cell::new(false) }
    }

    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Each outage strikes a follower, and then the leader. Of the followers it prefers the one that serves the agent's
    /// calls of `path`.
    pub async fn run(&self, outages: &[Outage], path: &str) {
        let Self { cluster, agent, .. } = self;
        for outage in outages {
            sleep(RECOVERY).await;
            let leader = cluster.wait_leader(None).await;
            let endpoint = agent.last_endpoint(path).expect("the application has made such a call");
            let serving = cluster.client_urls().iter().position(|url| *url == endpoint);
            let follower = serving.filter(|node| *node != leader).unwrap_or((leader + 1) % cluster.len());
            outage.strike(cluster, agent, follower).await;
            pause_randomly(500).await;
            outage.strike(cluster, agent, cluster.wait_leader(None).await).await;
        }
        self.is_over.set(true);
    }
}
