//! The simulated cluster as a [`Testbed`]. Supports every fault.

mod agents;
mod membership;
mod safety;
mod truncation_crash;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};
use holdfast_node::member::Deadline;
use holdfast_node::net::{self, LinkFaults};
use holdfast_node::node::Node;
use holdfast_node::node::settings::Settings;
use madsim::net::NetSim;
use parking_lot::Mutex;

use super::cluster::{SimCluster, state_hash};
use super::trace::Trace;
use super::{ClusterOptions, Region, SimAgent, archive, members};
use crate::checker::durability::AcknowledgedWrites;
use crate::checker::log_matching::Applied;
use crate::checker::monotonic::{RaftRole, StatusSample};
use crate::checker::raft_safety::RaftSafetyChecker;
use crate::nemesis::{ActiveFaults, Fault, FaultClass, FaultPlan, ServerSettings, Stop, SyncFailure, TruncationCrash};
use crate::testbed::{FaultResult, NodeIndex, StateHash, Testbed};

const TRUE_RATE_PPM: u64 = 1_000_000;
/// The runtime's default.
const DEFAULT_DISK_LATENCY: Duration = Duration::from_micros(1500);
/// EIO.
const INPUT_OUTPUT_ERROR: i32 = 5;
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Between the start of one node and the stop of the next.
const ROLLING_RESTART_INTERVAL: Duration = Duration::from_millis(1500);
/// Checks of members and free space after healing.
const HEALING_ATTEMPTS: usize = 60;
const HEALING_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Every node that joins gets a new index.
const NODES_MAX: usize = 12;

pub struct SimTestbed {
    cluster: SimCluster,
    trace: Trace,
    safety_checker: Arc<Mutex<RaftSafetyChecker>>,
    /// The members that have truncated their logs.
    truncations: mpsc::UnboundedSender<MemberId>,
    state: Mutex<State>,
}

struct State {
    active_faults: ActiveFaults,
    machines: Vec<Machine>,
    /// Nodes that should be voters: a change may take effect late or never.
    members: BTreeSet<NodeIndex>,
    learners: BTreeSet<NodeIndex>,
    /// With the fault that added them.
    joined: Vec<(Fault, NodeIndex)>,
    /// Until they have repaired themselves.
    corrupt_nodes: BTreeSet<NodeIndex>,
    /// The last member that has lost its disk.
    lost_member: Option<MemberId>,
    /// They have the first indexes.
    initial_nodes: NodeIndex,
    truncation_crash: TruncationCrash,
    agents: Vec<SimAgent>,
}

#[derive(Clone, Debug)]
struct Machine {
    zone: String,
    /// Counts the starts.
    run: u32,
    runs: bool,
    is_paused: bool,
    disk: DiskFaults,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DiskFaults {
    rejects_writes: bool,
    fails_a_sync: bool,
    fails_syncs: bool,
    is_full: bool,
}

impl Machine {
    fn new(zone: &str) -> Self {
        Self { zone: zone.to_owned(), run: 1, runs: true, is_paused: false, disk: DiskFaults::default() }
    }
}

impl DiskFaults {
    fn of(active: &ActiveFaults, node: NodeIndex) -> Self {
        let is_active = |wanted: &Fault| active.faults().contains(wanted);
        Self {
            rejects_writes: is_active(&Fault::FailWrites { node }),
            fails_a_sync: is_active(&Fault::FailSync { node, when: SyncFailure::Once }),
            fails_syncs: is_active(&Fault::FailSync { node, when: SyncFailure::Always }),
            is_full: is_active(&Fault::FullDisk { node }),
        }
    }
}

impl SimTestbed {
    /// The only cluster of a simulation. `safety_checker` gets the safety events of all nodes.
    pub fn start(plan: &FaultPlan, trace: Trace, safety_checker: Arc<Mutex<RaftSafetyChecker>>) -> Arc<Self> {
        // Only a node with `--join` recovers from the loss of its disk by itself.
        let joins = plan.classes.contains(&FaultClass::DiskLoss);
        let options = archive::for_some_campaigns(ClusterOptions { joins, ..ClusterOptions::from(&plan.cluster) });
        let cluster = SimCluster::start(&options, trace);
        if joins {
            members::keep_initializing(&cluster, &Default::default());
        }
        let testbed = Self::new(cluster, plan, safety_checker);
        Self::observe_safety_events(std::slice::from_ref(&testbed));
        Self::start_agents(&[&*testbed], plan);
        testbed
    }

    /// [`Self::observe_safety_events`] must follow before the nodes run.
    pub(super) fn new(
        cluster: SimCluster,
        plan: &FaultPlan,
        safety_checker: Arc<Mutex<RaftSafetyChecker>>,
    ) -> Arc<Self> {
        let (trace, (truncations, cuts)) = (cluster.trace.clone(), mpsc::unbounded());
        let state = State {
            active_faults: ActiveFaults::default(),
            machines: plan.cluster.zones.iter().map(|zone| Machine::new(zone)).collect(),
            members: (0..cluster.len()).collect(),
            learners: BTreeSet::new(),
            joined: Vec::new(),
            corrupt_nodes: BTreeSet::new(),
            lost_member: None,
            initial_nodes: cluster.len(),
            truncation_crash: plan.truncation_crash,
            agents: Vec::new(),
        };
        let testbed = Arc::new(Self { cluster, trace, safety_checker, truncations, state: Mutex::new(state) });
        madsim::task::spawn(truncation_crash::crash_on_truncation(Arc::downgrade(&testbed), cuts));
        testbed
    }

    pub fn cluster(&self) -> &SimCluster {
        &self.cluster
    }

    pub async fn end(&self) {
        self.state.lock().agents.drain(..).for_each(|agent| agent.kill());
        self.cluster.end().await;
    }

    /// Faults that take effect at once; [`Self::apply_faults`] handles the others.
    fn begin(&self, fault: &Fault, state: &mut State) {
        match fault {
            Fault::Kill { nodes } => {
                nodes.iter().for_each(|node| self.stop(*node, state, |cluster, node| cluster.kill(node)));
            }
            Fault::PowerLoss { nodes, left } => {
                let crash = |cluster: &SimCluster, node| cluster.crash_in_disk_call(node, *left);
                nodes.iter().for_each(|node| self.stop(*node, state, crash));
            }
            Fault::Restart { node, .. } => {
                self.stop(*node, state, |cluster, node| cluster.kill(node));
                return;
            }
            Fault::ClockJump { node, ms } => {
                rt::nemesis::bump_wall(self.cluster.machine_id(*node), *ms);
                return;
            }
            _ => {}
        }
        state.active_faults.begin(fault);
    }

    fn stop(&self, node: NodeIndex, state: &mut State, how: impl Fn(&SimCluster, NodeIndex)) {
        if state.machines[node].runs {
            how(&self.cluster, node);
            (state.machines[node].runs, state.machines[node].is_paused) = (false, false);
        } else {
            self.cluster.finish_power_loss(node);
        }
    }

    /// Applies all active faults to links, clocks, disks and processes.
    fn apply_faults(&self, state: &mut State) {
        self.apply_link_faults(state);
        for node in 0..self.cluster.len() {
            let id = self.cluster.machine_id(node);
            let State { active_faults: active, machines, .. } = state;
            rt::nemesis::set_clock_rate(id, active.clock_ppm(node).unwrap_or(TRUE_RATE_PPM));
            rt::nemesis::set_disk_latency(id, active.slow_disk(node).unwrap_or(DEFAULT_DISK_LATENCY));
            rt::nemesis::set_disk_stalled(id, active.faults().contains(&Fault::HungDisk { node }));
            let is_apply_hung = active.faults().contains(&Fault::HungApply { node });
            rt::nemesis::set_stalled_thread(id, is_apply_hung.then_some("apply"));
            let machine = &mut machines[node];
            let faults = DiskFaults::of(active, node);
            if machine.disk != faults {
                self.set_disk(node, faults);
                machine.disk = faults;
            }
            machine.runs &= !self.cluster.is_stopped(node);
            // A node that stopped because of its disk is restarted when the disk works again.
            let waits = self.cluster.is_stopped(node) && active.may_stop(node);
            if !machine.runs && !active.is_down(node) && !waits {
                self.cluster.restart(node);
                (machine.runs, machine.is_paused, machine.run) = (true, false, machine.run + 1);
            }
            let is_paused = active.is_paused(node);
            if machine.runs && machine.is_paused != is_paused {
                if is_paused {
                    self.cluster.pause(node)
                } else {
                    self.cluster.resume(node)
                }
                machine.is_paused = is_paused;
            }
        }
    }

    fn set_disk(&self, node: NodeIndex, faults: DiskFaults) {
        let disk = self.cluster.disk(node);
        disk.clear_faults();
        if faults.rejects_writes {
            disk.fail_writes(INPUT_OUTPUT_ERROR);
        }
        if faults.fails_a_sync {
            disk.fail_next_sync();
        }
        if faults.fails_syncs {
            disk.fail_all_syncs();
        }
        if faults.is_full {
            disk.set_capacity_bytes(disk.used_bytes());
        }
    }

    fn apply_link_faults(&self, state: &State) {
        let (links, net) = (state.active_faults.links(), NetSim::current());
        let agents = || state.agents.iter().map(SimAgent::machine_id);
        let ids: Vec<_> = (0..self.cluster.len()).map(|node| self.cluster.machine_id(node)).collect();
        for (from, id) in ids.iter().copied().enumerate() {
            for (to, other) in ids.iter().copied().enumerate().filter(|(to, _)| *to != from) {
                if links.cut.contains(&(from, to)) { net.clog_link(id, other) } else { net.unclog_link(id, other) }
            }
            let is_cut = links.clients_cut.contains(&from);
            let clients = agents().chain([self.cluster.client().id()]);
            for (one, other) in clients.flat_map(|client| [(id, client), (client, id)]) {
                if is_cut { net.clog_link(one, other) } else { net.unclog_link(one, other) }
            }
        }
        let link_faults = LinkFaults {
            loss_per_mille: links.loss_per_mille,
            delay: links.delay,
            duplicate_per_mille: links.duplicate_per_mille,
            reorder: links.reorder,
        };
        net::set_link_faults(link_faults, ids.into_iter().chain(agents()).collect());
    }

    fn status_sample(&self, node: NodeIndex, run: u32) -> Option<StatusSample> {
        let server = self.cluster.server(node)?;
        let active = server.member().status();
        let revision = u64::try_from(server.member().revision().ok()?.0).ok()?;
        let role = if active.is_leader { RaftRole::Leader } else { RaftRole::Follower };
        // Not the index: a node that joins again with an empty disk is another member.
        let member = server.member().member_id().0;
        Some(StatusSample { member, run, term: active.term, revision, role })
    }

    fn member_indexes(&self) -> Vec<NodeIndex> {
        self.state.lock().members.iter().copied().collect()
    }

    async fn inject_async(&self, fault: &Fault) -> FaultResult {
        match fault {
            Fault::Restart { node, stop: Stop::Graceful } => {
                self.cluster.stop_gracefully(*node).await;
                self.inject_now(fault)
            }
            Fault::MoveLeader { to } => self.move_leader(*to).await,
            Fault::RollingRestart { settings } => {
                for node in self.member_indexes() {
                    self.cluster.stop_gracefully(node).await;
                    if *settings == ServerSettings::Mixed {
                        self.cluster.change_settings(node, |settings| other_settings(settings, node));
                    }
                    self.inject_now(&Fault::Restart { node, stop: Stop::Killed });
                    madsim::time::sleep(ROLLING_RESTART_INTERVAL).await;
                }
                FaultResult::Injected
            }
            Fault::MemberAdd { zone } | Fault::LearnerAdd { zone } => self.add_member(fault, zone).await,
            Fault::MemberRemove { node } => {
                if !members::remove(&self.cluster, self.member_indexes(), *node).await {
                    return FaultResult::Unsupported;
                }
                self.state.lock().members.remove(node);
                self.stop(*node, &mut self.state.lock(), |cluster, node| cluster.kill(node));
                self.inject_now(fault)
            }
            Fault::Corruption { node, target } => self.corrupt(fault, *node, *target).await,
            Fault::DiskLoss { node } => self.lose_disk(*node).await,
            _ => self.inject_now(fault),
        }
    }

    fn inject_now(&self, fault: &Fault) -> FaultResult {
        let state = &mut *self.state.lock();
        self.begin(fault, state);
        self.apply_faults(state);
        FaultResult::Injected
    }

    async fn move_leader(&self, to: NodeIndex) -> FaultResult {
        let Some((leader, target)) = self.cluster.leader().zip(self.cluster.server(to)) else {
            return FaultResult::Unsupported;
        };
        let target = target.member().member_id();
        let moved = self.cluster.on_node(leader, LEADER_TRANSFER_TIMEOUT, |node| async move {
            // The cluster may reject the transfer, or it may time out.
            node.components().leadership.move_leader(target, Deadline::after(LEADER_TRANSFER_TIMEOUT)).await.is_ok()
        });
        if moved.await.is_some() { FaultResult::Injected } else { FaultResult::Unsupported }
    }

    async fn end_async(&self, fault: &Fault) {
        match fault {
            Fault::MemberAdd { .. } | Fault::LearnerAdd { .. } => self.remove_joined(fault).await,
            Fault::MemberRemove { node } => self.rejoin_member(*node).await,
            // So that another member may follow. Checked again after healing.
            Fault::Corruption { .. } => drop(self.are_members_repaired()),
            _ => {}
        }
        let state = &mut *self.state.lock();
        state.active_faults.end(fault);
        self.apply_faults(state);
    }

    fn is_short_of_space(&self) -> bool {
        let short = |server: Arc<Node>| {
            let state = server.components().health.conditions();
            let short = [Condition::SpacePaused, Condition::DiskFull, Condition::SpaceAlarm, Condition::LowSpace];
            short.into_iter().any(|condition| state.has(condition))
        };
        (0..self.cluster.len()).filter_map(|node| self.cluster.server(node)).any(short)
    }
}

/// Members of one cluster may mix these.
fn other_settings(settings: &mut Settings, node: NodeIndex) {
    if node % 2 == 0 {
        settings.log.data_bytes *= 2;
        // Rounded up, because repeated restarts would reach 0, which the flag does not allow.
        settings.timing.snapshot_entries = settings.timing.snapshot_entries.div_ceil(2);
        settings.timing.catch_up_entries += 30;
    } else {
        settings.timing.election_ms = 500;
        settings.limits.stream_watchers_max = settings.limits.stream_watchers_max.div_ceil(2);
        settings.limits.batch_commands_max = 8;
    }
}

impl Testbed for SimTestbed {
    fn nodes(&self) -> usize {
        self.cluster.len()
    }

    fn members(&self) -> Vec<NodeIndex> {
        self.member_indexes()
    }

    fn data_members(&self) -> Vec<NodeIndex> {
        let data_nodes = self.cluster.data_nodes();
        self.member_indexes().into_iter().filter(|node| data_nodes.contains(node)).collect()
    }

    fn is_membership_stable(&self) -> BoxFuture<'_, bool> {
        let known = self.cluster.leader().and_then(|leader| self.cluster.stable_members(leader));
        let lost_member = self.state.lock().lost_member;
        let votes = known.is_some_and(|known| {
            let has_lost_member = lost_member.is_some_and(|lost| known.get(lost).is_some());
            known.joint_voters.is_none() && known.voters().count() == self.member_indexes().len() && !has_lost_member
        });
        Box::pin(async move { votes })
    }

    fn zone(&self, node: NodeIndex) -> String {
        self.state.lock().machines[node].zone.clone()
    }

    fn channel(&self, node: NodeIndex) -> net::Channel {
        self.cluster.channel_to(node)
    }

    fn agents(&self) -> Vec<net::Channel> {
        self.state.lock().agents.iter().map(|agent| self.cluster.with_login(agent.channel())).collect()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> rt::JoinHandle<()> {
        self.cluster.client().spawn(task)
    }

    fn log(&self, line: &str) {
        match self.cluster.region() {
            Region(0) => self.trace.log(line),
            region => self.trace.log(format!("{region}: {line}")),
        }
    }

    fn inject_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, FaultResult> {
        Box::pin(self.inject_async(fault))
    }

    fn end_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, ()> {
        Box::pin(self.end_async(fault))
    }

    fn heal(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            {
                let state = &mut *self.state.lock();
                state.active_faults.end_all();
                state.truncation_crash = TruncationCrash::Never;
                // Nodes that are not members stay down.
                for node in 0..state.machines.len() {
                    if !state.members.contains(&node) && !state.learners.contains(&node) {
                        self.begin(&Fault::Kill { nodes: vec![node] }, state);
                    }
                }
                self.apply_faults(state);
            }
            for _ in 0..HEALING_ATTEMPTS {
                // The next leader may still execute an abandoned removal.
                if self.reconcile_members().await && !self.is_short_of_space() && self.is_membership_stable().await {
                    return;
                }
                madsim::time::sleep(HEALING_POLL_INTERVAL).await;
            }
            self.trace.log("healed, but for members or space");
        })
    }

    fn leader(&self) -> BoxFuture<'_, Option<NodeIndex>> {
        Box::pin(ready(self.cluster.leader()))
    }

    fn status_samples(&self) -> BoxFuture<'_, Vec<StatusSample>> {
        let state = self.state.lock();
        let runs: BTreeMap<NodeIndex, u32> =
            state.machines.iter().enumerate().filter(|(_, machine)| machine.runs).map(|(n, m)| (n, m.run)).collect();
        Box::pin(ready(runs.into_iter().filter_map(|(node, run)| self.status_sample(node, run)).collect()))
    }

    fn applied(&self) -> Vec<Applied> {
        let of = |node| {
            let entry = self.cluster.server(node)?.member().replica().applied();
            Some(Applied { member: node as u64, index: entry.index, term: entry.term })
        };
        (0..self.cluster.len()).filter_map(of).collect()
    }

    fn hash(&self, node: NodeIndex) -> BoxFuture<'_, Result<StateHash, String>> {
        let server = self.cluster.server(node);
        Box::pin(ready(server.map(|server| state_hash(&server)).ok_or_else(|| "not running".to_owned())))
    }

    fn check_archive<'a>(&'a self, writes: &'a AcknowledgedWrites) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            archive::check_campaign(&self.cluster, &self.members(), writes).await.err().into_iter().collect()
        })
    }

    fn halted_nodes(&self) -> Vec<(NodeIndex, String)> {
        let halts = |node| std::iter::from_fn(move || Some((node, self.cluster.take_halted(node)?)));
        (0..self.cluster.len()).flat_map(halts).collect()
    }
}
