//! One contender's cluster, with its disks and its agent.

use super::record::FailoverTarget;
use super::writer::{Caller, Writer};
use crate::testbed::process::{
    AgentProcess, Cgroup, NodeIndex, ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, until,
};

/// Sparse: takes only the space that is written.
const DISK_MB: u64 = 1024;
const RUST_CLIENTS: usize = 8;

#[derive(Clone)]
pub(super) struct Contender {
    pub target: FailoverTarget,
    pub spec: ProcessClusterSpec,
}

/// What a fault needs of a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Equipment {
    None,
    /// Proxies between the members. They delay new connections, so other faults run without them.
    Links,
    Disks,
}

pub(super) struct FailoverSetup {
    writer: Writer,
    pub agent: Option<AgentProcess>,
    pub cluster: ProcessCluster,
    /// These are empty if not needed, and dropped after the members, which use them.
    pub disks: Vec<SmallDisk>,
    pub cgroups: Vec<Cgroup>,
}

impl FailoverSetup {
    /// `Err` describes why this machine does not support it.
    pub async fn start(contender: &Contender, equipment: Equipment) -> Result<Self, String> {
        let mut spec = contender.spec.clone();
        let mut disks: Vec<SmallDisk> = Vec::new();
        match equipment {
            Equipment::None => {}
            Equipment::Links => spec = spec.proxied_peers(1),
            Equipment::Disks => {
                disks = spec.zones.iter().map(|_| SmallDisk::mount(DISK_MB)).collect::<Result<_, _>>()?;
            }
        }
        let use_disks = |cluster: &mut ProcessCluster| {
            disks.iter().enumerate().for_each(|(index, disk)| cluster.set_data_dir(index, disk.root().join("data")));
        };
        let cluster = ProcessCluster::start_with(&spec, use_disks).await;
        let writer = contender.target.writer;
        let agent = spec.program.filter(|_| writer == Writer::Agent).map(|program| {
            let mut agent = AgentProcess::start(&program, &cluster.endpoints(), &[]);
            agent.wait_ready();
            agent
        });
        Ok(Self { writer, agent, cluster, disks, cgroups: Vec::new() })
    }

    /// With new connections.
    pub fn callers(&self) -> Vec<Caller> {
        match self.writer {
            Writer::Plain => self.cluster.endpoints().into_iter().map(Caller::plain).collect(),
            Writer::Client => (0..RUST_CLIENTS).map(|_| Caller::Client(self.cluster.client())).collect(),
            Writer::Agent => self.agent.iter().map(|agent| Caller::plain(agent.url())).collect(),
        }
    }

    pub fn pid(&self, index: NodeIndex) -> u32 {
        self.cluster.pid(index).expect("the member runs")
    }

    /// The leader and its term. Each election raises the term by one.
    pub async fn leadership(&self) -> (NodeIndex, u64) {
        until(WAIT_TIMEOUT, "leader", || async {
            let leader = self.cluster.leader().await.ok_or("no leader")?;
            Ok((leader, self.cluster.status(leader).await?.raft_term))
        })
        .await
    }
}
