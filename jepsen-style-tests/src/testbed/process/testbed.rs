//! The cluster of processes as a [`Testbed`].

use std::path::PathBuf;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use holdfast_base::rt;
use holdfast_node::net::{self, Dialer};
use parking_lot::Mutex;

use super::cluster::ProcessCluster;
use super::cluster_spec::{ProcessClusterSpec, Server};
use super::faults::disk::SmallDisk;
use super::faults::node_disk::NodeDisk;
use super::faults::{FaultableCluster, NodeSlot};
use crate::checker::monotonic::{RaftRole, StatusSample};
use crate::nemesis::{Fault, FaultClass, FaultPlan};
use crate::testbed::{FaultResult, NodeIndex, StateHash, Testbed};

/// Timeout of a hash during a run.
const HASH_TIMEOUT: Duration = Duration::from_secs(5);
/// Sparse: takes only the space that is written.
const DISK_MB: u64 = 1024;

#[derive(Clone, Debug)]
pub struct ServerBinary {
    pub server: Server,
    /// Overrides the default program.
    pub program: Option<PathBuf>,
}

impl From<Server> for ServerBinary {
    fn from(server: Server) -> Self {
        Self { server, program: None }
    }
}

pub struct ProcessTestbed {
    server: Server,
    /// Locked during requests to nodes.
    state: tokio::sync::Mutex<FaultableCluster>,
    /// Readable without that lock.
    info: Mutex<ClusterInfo>,
    stopped: Mutex<Vec<(NodeIndex, String)>>,
}

#[derive(Clone, Debug, Default)]
struct ClusterInfo {
    zones: Vec<String>,
    endpoints: Vec<String>,
    members: Vec<NodeIndex>,
}

impl ProcessTestbed {
    /// Nodes get separate disks if the plan has disk faults; on a machine that does not support that, these faults are
    /// skipped.
    pub async fn start(subject: impl Into<ServerBinary>, plan: &FaultPlan) -> Self {
        let ServerBinary { server, program } = subject.into();
        let zones: Vec<&str> = plan.cluster.zones.iter().map(String::as_str).collect();
        let mut wanted = ProcessClusterSpec::of(server, zones.len()).zones(&zones).proxied(plan.seed);
        wanted = wanted.flag("--snapshot-count", plan.cluster.snapshot_entries);
        wanted.program = program;
        let mut disks = if plan.classes.iter().any(|class| is_of_disks(*class)) { mount(zones.len()) } else { None };
        // `state` owns both from here on, so that the processes are killed before their disks are removed.
        let mut state = FaultableCluster::new(ProcessCluster::prepare(&wanted), Vec::new());
        for (node, zone) in plan.cluster.zones.iter().enumerate() {
            let disk = disks.as_mut().and_then(Vec::pop).map(NodeDisk::new);
            if let Some(disk) = &disk {
                state.cluster.set_data_dir(node, disk.data_dir());
            }
            state.cluster.spawn(node);
            state.slots.push(NodeSlot { zone: zone.clone(), is_member: true, disk, run: 1 });
        }
        state.cluster.wait_formed().await;
        let facts = Mutex::new(cluster_info(&state));
        Self { server, state: tokio::sync::Mutex::new(state), info: facts, stopped: Mutex::default() }
    }

    /// Depends on the tools and permissions.
    #[must_use]
    pub fn classes() -> Vec<FaultClass> {
        let never = [
            FaultClass::Duplicate,
            FaultClass::Reorder,
            FaultClass::ClockRate,
            FaultClass::ClockJump,
            FaultClass::FailSync,
            FaultClass::HungApply,
        ];
        FaultClass::ALL.into_iter().filter(|class| !never.contains(class)).collect()
    }

    /// By name.
    pub async fn logs(&self) -> Vec<(String, String)> {
        let state = self.state.lock().await;
        state.cluster.nodes.iter().map(|node| (node.name.clone(), node.full_log())).collect()
    }

    fn publish(&self, state: &mut FaultableCluster) {
        self.stopped.lock().append(&mut state.stopped);
        *self.info.lock() = cluster_info(state);
    }
}

fn cluster_info(state: &FaultableCluster) -> ClusterInfo {
    let node_slots = state.slots.iter().enumerate();
    ClusterInfo {
        zones: state.slots.iter().map(|slot| slot.zone.clone()).collect(),
        endpoints: state.cluster.endpoints(),
        members: node_slots.filter(|(_, slot)| slot.is_member).map(|(node, _)| node).collect(),
    }
}

fn is_of_disks(class: FaultClass) -> bool {
    matches!(
        class,
        FaultClass::PowerLoss
            | FaultClass::PowerLossOfAll
            | FaultClass::SlowDisk
            | FaultClass::HungDisk
            | FaultClass::FailWrites
            | FaultClass::FullDisk
    )
}

/// `None` if the machine does not support it.
fn mount(count: usize) -> Option<Vec<SmallDisk>> {
    let mounted = (0..count).map(|_| SmallDisk::mount(DISK_MB)).collect::<Result<Vec<_>, _>>();
    mounted.inspect_err(|why| println!("no separate disks: {why}")).ok()
}

impl Testbed for ProcessTestbed {
    fn nodes(&self) -> usize {
        self.info.lock().zones.len()
    }

    fn members(&self) -> Vec<NodeIndex> {
        self.info.lock().members.clone()
    }

    fn is_membership_stable(&self) -> BoxFuture<'_, bool> {
        let members = self.members().len();
        Box::pin(async move { self.state.lock().await.cluster.all_vote(members).await })
    }

    fn zone(&self, node: NodeIndex) -> String {
        self.info.lock().zones[node].clone()
    }

    fn channel(&self, node: NodeIndex) -> net::Channel {
        net::connect(&self.info.lock().endpoints[node], &Dialer::default()).expect("a well-formed address")
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> rt::JoinHandle<()> {
        rt::spawn(task)
    }

    /// There is no common log, only one for each node.
    fn log(&self, _line: &str) {}

    fn inject_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, FaultResult> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            state.detect_stopped_nodes();
            let result = state.begin(fault).await;
            state.apply_faults();
            self.publish(&mut state);
            result
        })
    }

    fn end_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            state.detect_stopped_nodes();
            state.end(fault, false).await;
            state.apply_faults();
            self.publish(&mut state);
        })
    }

    fn heal(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            state.detect_stopped_nodes();
            let (members, others): (Vec<Fault>, Vec<Fault>) =
                state.active_faults.end_all().into_iter().partition(is_of_members);
            for fault in others {
                state.end(&fault, true).await;
            }
            // Membership changes come last, when everything else works.
            state.apply_faults();
            for fault in members {
                state.end(&fault, true).await;
                state.apply_faults();
            }
            state.wait_alarms_cleared().await;
            self.publish(&mut state);
        })
    }

    fn leader(&self) -> BoxFuture<'_, Option<NodeIndex>> {
        Box::pin(async move { self.state.lock().await.cluster.leader().await })
    }

    fn status_samples(&self) -> BoxFuture<'_, Vec<StatusSample>> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            state.detect_stopped_nodes();
            let awake: Vec<NodeIndex> = (0..state.slots.len())
                .filter(|node| state.cluster.is_running(*node) && !state.cluster.nodes[*node].is_paused())
                .collect();
            let seen = join_all(awake.into_iter().map(|node| status_sample(&state, node))).await;
            self.publish(&mut state);
            seen.into_iter().flatten().collect()
        })
    }

    fn hash(&self, node: NodeIndex) -> BoxFuture<'_, Result<StateHash, String>> {
        Box::pin(async move {
            let hash = self.state.lock().await.cluster.hash_kv_within(node, HASH_TIMEOUT).await?;
            Ok(StateHash { revision: hash.revision, compact_revision: hash.compact_revision, hash: hash.hash })
        })
    }

    fn halted_nodes(&self) -> Vec<(NodeIndex, String)> {
        // The sampler detects them itself when it has the lock.
        if let Ok(mut state) = self.state.try_lock() {
            state.detect_stopped_nodes();
            self.publish(&mut state);
        }
        std::mem::take(&mut self.stopped.lock())
    }

    fn runs_holdfast(&self) -> bool {
        self.server == Server::Holdfast
    }
}

fn is_of_members(fault: &Fault) -> bool {
    matches!(fault, Fault::MemberAdd { .. } | Fault::LearnerAdd { .. } | Fault::MemberRemove { .. })
}

async fn status_sample(state: &FaultableCluster, node: NodeIndex) -> Option<StatusSample> {
    let status = state.cluster.status(node).await.ok()?;
    let header = status.header?;
    let role = if status.leader == header.member_id { RaftRole::Leader } else { RaftRole::Follower };
    let revision = u64::try_from(header.revision).ok()?;
    let run = state.slots[node].run;
    Some(StatusSample { member: header.member_id, run, term: status.raft_term, revision, role })
}
