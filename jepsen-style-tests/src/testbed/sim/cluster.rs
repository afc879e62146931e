//! Simulated nodes: machines with an address, a persistent disk, and a server.

use std::collections::VecDeque;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::env::{CrashPolicy, FaultyDisk, Halt};
use holdfast_base::rt;
use holdfast_base::types::{MemberRole, Revision};
use holdfast_client::Login;
use holdfast_node::net;
use holdfast_node::node::io::Io;
use holdfast_node::node::settings::{ClusterState, Settings};
use holdfast_node::node::{Node, StartError};
use holdfast_node::raft::MemberList;
use holdfast_proto::etcdserverpb::MoveLeaderRequest;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_store::mvcc;
use holdfast_store::storage::{BufferedEngineFactory, MemoryEngineFactory};
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use parking_lot::Mutex;

use super::channels::Session;
use super::cluster_options::ClusterOptions;
use super::object_store::{FaultyObjectStore, ObjectStores};
use super::settings::{Role, settings};
use super::{Region, Trace, limits};
use crate::checker::stopped::is_join_failure;
use crate::testbed::{NodeIndex, StateHash};

const STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay before a node that could not join retries.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Machine {
    pub handle: NodeHandle,
    pub state: Arc<MachineState>,
}

/// Survives restarts of the server.
pub(super) struct MachineState {
    settings: Mutex<Settings>,
    pub disk: Mutex<FaultyDisk>,
    /// `None` while it does not run.
    pub server: Mutex<Option<Arc<Node>>>,
    /// It will happen in one of the next disk operations; see `power_loss.rs`.
    pub power_loss: Mutex<Option<CrashPolicy>>,
    /// Why the server stopped by itself, each time, until it is read.
    halted: Mutex<VecDeque<String>>,
    /// Stopped by itself, and not restarted.
    is_stopped: AtomicBool,
}

impl MachineState {
    /// As if the process had exited, or the whole machine if its power has failed.
    fn halt(&self, reason: &str) {
        let disk = self.disk.lock().clone();
        if disk.has_power() {
            self.halted.lock().push_back(reason.to_owned());
            self.is_stopped.store(true, Ordering::Relaxed);
            disk.kill();
        }
        *self.server.lock() = None;
        Handle::current().kill(madsim::plugin::node());
    }

    /// As if the process had replaced itself by a new run.
    fn restart(&self) {
        self.disk.lock().kill();
        *self.server.lock() = None;
        restart_process(madsim::plugin::node());
    }
}

/// Kills the process first, because madsim's restart alone leaves its ports bound.
pub(super) fn restart_process(machine: NodeId) {
    Handle::current().kill(machine);
    Handle::current().restart(machine);
}

pub struct SimCluster {
    machines: Mutex<Vec<Machine>>,
    client: NodeHandle,
    region: Region,
    options: Mutex<ClusterOptions>,
    session: Mutex<Option<Arc<Session>>>,
    pub(super) trace: Trace,
}

/// Also starts its server.
fn build_machine(options: &ClusterOptions, index: NodeIndex, role: Role) -> Machine {
    let handle = Handle::current();
    let region = options.region;
    let disk = FaultyDisk::new(handle.seed().wrapping_mul(31).wrapping_add((region.0 * 1000 + index) as u64));
    let state = Arc::new(MachineState {
        settings: Mutex::new(settings(options, index, role)),
        disk: Mutex::new(disk),
        server: Mutex::default(),
        power_loss: Mutex::default(),
        halted: Mutex::default(),
        is_stopped: AtomicBool::default(),
    });
    let init = {
        let (state, object_stores) = (Arc::clone(&state), options.object_stores.clone());
        move || serve(Arc::clone(&state), object_stores.clone())
    };
    let handle = handle.create_node().name(region.node_name(index)).ip(region.address(index)).init(init).build();
    rt::nemesis::bump_wall(handle.id(), options.wall_offset_ms);
    Machine { handle, state }
}

pub(super) fn build_client_machine() -> NodeHandle {
    Handle::current().create_node().name("client").ip(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100))).build()
}

impl SimCluster {
    pub fn start(options: &ClusterOptions, trace: Trace) -> Self {
        Self::start_with(options, trace, build_client_machine)
    }

    /// `client` returns the machine on which clients run.
    pub(super) fn start_with(options: &ClusterOptions, trace: Trace, client: impl FnOnce() -> NodeHandle) -> Self {
        let machines =
            (0..options.zones.len()).map(|index| build_machine(options, index, Role::InitialMember)).collect();
        let (machines, region) = (Mutex::new(machines), options.region);
        Self {
            machines,
            client: client(),
            region,
            options: Mutex::new(options.clone()),
            session: Mutex::default(),
            trace,
        }
    }

    pub fn region(&self) -> Region {
        self.region
    }

    /// The one with its archive.
    pub fn object_store(&self) -> FaultyObjectStore {
        self.object_store_of(self.region)
    }

    /// Faults that are set on it affect only this cluster.
    pub fn object_store_of(&self, region: Region) -> FaultyObjectStore {
        self.options.lock().object_stores.at(&region.archive_url())
    }

    pub fn next_peer_url(&self) -> String {
        self.region.peer_url(self.len())
    }

    /// Whether the nodes have `--join`.
    pub fn joins(&self) -> bool {
        self.options.lock().joins
    }

    /// The server joins the cluster. Without `--join`, it must have been added before.
    pub fn join(&self, zone: &str) -> NodeIndex {
        let index = self.len();
        self.trace.log(format!("{} starts, to join", self.region.node_name(index)));
        let mut options = self.options.lock();
        options.zones.push(zone.to_owned());
        let machine = build_machine(&options, index, Role::Joiner);
        self.machines.lock().push(machine);
        index
    }

    /// In the default region, for use on the client's machine.
    pub fn admin(index: NodeIndex) -> ClusterClient<net::Channel> {
        ClusterClient::new(Self::channel(index))
    }

    /// Includes uncommitted changes. `None` if the node does not run.
    pub fn members(&self, index: NodeIndex) -> Option<MemberList> {
        self.server(index).map(|node| node.member().members())
    }

    /// Last applied membership; `None` if a change is in progress.
    pub fn stable_members(&self, index: NodeIndex) -> Option<MemberList> {
        let node = self.server(index)?;
        let agreed = node.member().applied_members().ok()?;
        (agreed == node.member().members()).then_some(agreed)
    }

    /// At its next start the node joins the existing cluster.
    pub fn wipe(&self, index: NodeIndex) {
        self.trace.log(format!("{} is emptied", self.region.node_name(index)));
        let state = self.machine_state(index);
        *state.disk.lock() = FaultyDisk::new(rt::random_u64());
        state.settings.lock().initial_cluster_state = ClusterState::Existing;
    }

    /// The node must be down.
    pub fn replace_disk(&self, index: NodeIndex, disk: FaultyDisk) {
        self.trace.log(format!("{} gets another disk", self.region.node_name(index)));
        *self.machine_state(index).disk.lock() = disk;
    }

    /// From the next start on.
    pub fn change_settings(&self, index: NodeIndex, change: impl FnOnce(&mut Settings)) {
        change(&mut self.machine_state(index).settings.lock());
    }

    /// In the default region.
    pub fn peer_url(index: NodeIndex) -> String {
        Region::default().peer_url(index)
    }

    pub fn len(&self) -> usize {
        self.machines.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.machines.lock().is_empty()
    }

    pub(super) fn machine(&self, index: NodeIndex) -> Machine {
        self.machines.lock()[index].clone()
    }

    fn machine_state(&self, index: NodeIndex) -> Arc<MachineState> {
        self.machine(index).state
    }

    /// The machine on which clients run.
    pub fn client(&self) -> &NodeHandle {
        &self.client
    }

    /// In the default region, for use on the client's machine.
    pub fn channel(index: NodeIndex) -> net::Channel {
        Region::default().channel(index)
    }

    /// For use on the client's machine. Has the login of [`Self::set_login`].
    pub fn channel_to(&self, index: NodeIndex) -> net::Channel {
        self.with_login(self.region.channel(index))
    }

    pub(super) fn with_login(&self, channel: net::Channel) -> net::Channel {
        match self.session.lock().clone() {
            Some(session) => session.wrap(channel),
            None => channel,
        }
    }

    pub fn set_login(&self, login: Login) {
        *self.session.lock() = Some(Session::new(login));
    }

    /// In the default region, for use on the client's machine.
    pub fn kv(index: NodeIndex) -> KvClient<net::Channel> {
        KvClient::new(Self::channel(index))
    }

    /// Calls MoveLeader from the client's machine.
    pub async fn move_leader(&self, leader: NodeIndex, target: NodeIndex) -> Result<(), tonic::Status> {
        let request = MoveLeaderRequest { target_id: self.server(target).expect("it runs").member().member_id().0 };
        let region = self.region;
        let moving = async move { MaintenanceClient::new(region.channel(leader)).move_leader(request).await };
        self.client().spawn(moving).await.expect("the client runs").map(drop)
    }

    pub fn server(&self, index: NodeIndex) -> Option<Arc<Node>> {
        self.machine_state(index).server.lock().clone()
    }

    /// Considers itself leader in the highest term.
    pub fn leader(&self) -> Option<NodeIndex> {
        let status = |index| self.server(index).map(|node| (index, node.member().status()));
        let leaders = (0..self.len()).filter_map(status).filter(|(_, status)| status.is_leader);
        leaders.max_by_key(|(_, status)| status.term).map(|(index, _)| index)
    }

    /// Other than `not`.
    pub async fn wait_leader(&self, not: Option<NodeIndex>) -> NodeIndex {
        loop {
            if let Some(leader) = self.leader() {
                if Some(leader) != not {
                    return leader;
                }
            }
            madsim::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Cuts the links to all other nodes. Clients can still reach the node.
    pub fn isolate(&self, index: NodeIndex) {
        self.trace.log(format!("{} is cut off from its peers", self.region.node_name(index)));
        self.each_link(index, |net, a, b| net.clog_link(a, b));
    }

    /// Ends [`SimCluster::isolate`].
    pub fn reconnect(&self, index: NodeIndex) {
        self.trace.log(format!("{} is connected again", self.region.node_name(index)));
        self.each_link(index, |net, a, b| net.unclog_link(a, b));
    }

    fn each_link(&self, index: NodeIndex, act: impl Fn(&NetSim, madsim::task::NodeId, madsim::task::NodeId)) {
        let net = NetSim::current();
        let own_machine = self.machine_id(index);
        for other in (0..self.len()).map(|other| self.machine_id(other)).filter(|id| *id != own_machine) {
            act(&net, own_machine, other);
            act(&net, other, own_machine);
        }
    }

    /// Power loss: `policy` determines which unsynced data survives.
    pub fn crash(&self, index: NodeIndex, policy: CrashPolicy) {
        self.trace.log(format!("{} loses power", self.region.node_name(index)));
        self.machine(index).lose_power(policy);
    }

    /// The disk keeps all data.
    pub fn kill(&self, index: NodeIndex) {
        self.trace.log(format!("{} is killed", self.region.node_name(index)));
        let machine = self.machine(index);
        Handle::current().kill(machine.handle.id());
        *machine.state.server.lock() = None;
        machine.state.disk.lock().kill();
    }

    /// Kills all servers: the executor does not free the memory of waiting tasks when it is dropped.
    pub async fn end(&self) {
        for machine in self.machines.lock().iter() {
            Handle::current().kill(machine.handle.id());
            *machine.state.server.lock() = None;
            machine.state.disk.lock().kill();
        }
        Handle::current().kill(self.client.id());
        // Killed tasks are dropped when they are scheduled next.
        madsim::time::sleep(Duration::from_millis(1)).await;
    }

    /// Why the server stopped by itself. Returns each halt once, the oldest first.
    pub fn take_halted(&self, index: NodeIndex) -> Option<String> {
        self.machine_state(index).halted.lock().pop_front()
    }

    /// With the data on its disk.
    pub fn restart(&self, index: NodeIndex) {
        self.finish_power_loss(index);
        self.trace.log(format!("{} starts again", self.region.node_name(index)));
        self.machine_state(index).is_stopped.store(false, Ordering::Relaxed);
        restart_process(self.machine_id(index));
    }

    /// Connections stay open, and time passes.
    pub fn pause(&self, index: NodeIndex) {
        self.trace.log(format!("{} is paused", self.region.node_name(index)));
        Handle::current().pause(self.machine_id(index));
    }

    /// Ends [`SimCluster::pause`].
    pub fn resume(&self, index: NodeIndex) {
        self.trace.log(format!("{} goes on", self.region.node_name(index)));
        Handle::current().resume(self.machine_id(index));
    }

    pub fn disk(&self, index: NodeIndex) -> FaultyDisk {
        self.machine_state(index).disk.lock().clone()
    }

    /// False again after a restart.
    pub fn is_stopped(&self, index: NodeIndex) -> bool {
        self.machine_state(index).is_stopped.load(Ordering::Relaxed)
    }

    /// Waits for the graceful stop.
    pub async fn stop_gracefully(&self, index: NodeIndex) {
        let Some(server) = self.server(index) else { return };
        self.trace.log(format!("{} begins to shut down", self.region.node_name(index)));
        let stopping = self.current_run(index).spawn(async move { server.stop().await });
        // A disconnected node, or one with a hung disk, is killed later.
        let _in_time = madsim::time::timeout(STOP_TIMEOUT, stopping).await;
    }

    /// Runs `work` on the node's machine. `None` without a server, or after `limit`.
    pub async fn on_node<T, F>(&self, index: NodeIndex, limit: Duration, work: impl FnOnce(Arc<Node>) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let work = work(self.server(index)?);
        madsim::time::timeout(limit, self.current_run(index).spawn(work)).await.ok()?.ok()
    }

    /// The handle from before a restart belongs to the killed process, whose tasks never run.
    fn current_run(&self, index: NodeIndex) -> NodeHandle {
        Handle::current().get_node(self.machine_id(index)).expect("machines are never removed")
    }

    pub fn machine_id(&self, index: NodeIndex) -> NodeId {
        self.machine(index).handle.id()
    }

    /// All but the witnesses.
    pub fn data_nodes(&self) -> Vec<NodeIndex> {
        (0..self.len()).filter(|index| self.machine_state(*index).settings.lock().role != MemberRole::Witness).collect()
    }

    /// Of the data nodes.
    pub fn client_urls(&self) -> Vec<String> {
        self.data_nodes().into_iter().map(|node| self.region.client_url(node)).collect()
    }

    /// Waits until all data nodes run with the same history. Panics if a node stopped by itself.
    pub async fn converge(&self) -> (Revision, u32) {
        loop {
            if let Some(reason) = (0..self.len()).find_map(|index| self.take_halted(index)) {
                panic!("node halted: {reason}");
            }
            let hash_of = |index| self.server(index).map(|node| hash(&node));
            let hashes: Vec<_> = self.data_nodes().into_iter().map(hash_of).collect();
            if let [Some(first), rest @ ..] = hashes.as_slice() {
                if rest.iter().all(|other| *other == Some(*first)) {
                    return *first;
                }
            }
            madsim::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn hash(node: &Node) -> (Revision, u32) {
    let hashed = state_hash(node);
    (Revision(hashed.revision), hashed.hash)
}

pub(super) fn state_hash(node: &Node) -> StateHash {
    let engine = node.member().store().engine();
    let view = engine.view();
    let hashed = mvcc::hash_kv(view.as_ref(), Revision(0)).expect("a sound state can be hashed");
    let (revision, compact_revision) = (hashed.hash_revision.0, hashed.compact_revision.0);
    StateHash { revision, compact_revision, hash: hashed.hash }
}

/// The main task of a machine; runs until it is killed.
async fn serve(state: Arc<MachineState>, object_stores: ObjectStores) {
    // Weak, as the server holds this and the state holds the server.
    let (halting, restarting) = (Arc::downgrade(&state), Arc::downgrade(&state));
    let settings = state.settings.lock().clone();
    let disk = state.disk.lock().clone();
    let engines = MemoryEngineFactory::new(Arc::new(disk.clone()));
    let io = Io {
        disk: Arc::new(disk),
        engines: Arc::new(BufferedEngineFactory::new(Arc::new(engines), limits::MEMTABLE_BYTES_MAX)),
        object_stores: Arc::new(object_stores),
        journal: None,
        tracer: None,
        halt: Halt::with_restart(
            move |reason| {
                if let Some(state) = halting.upgrade() {
                    state.halt(reason);
                }
            },
            move |_reason| {
                if let Some(state) = restarting.upgrade() {
                    state.restart();
                }
            },
        ),
    };
    let joins = settings.initial_cluster_state == ClusterState::Existing;
    match Node::start(settings, io).await {
        Ok(node) => {
            *state.server.lock() = Some(Arc::new(node));
            futures::future::pending().await
        }
        // It found no cluster, or is not a member yet: restart it, as a supervisor would. That frees its ports.
        Err(StartError::Bootstrap(error)) if joins && is_join_failure(&error.to_string()) => {
            tracing::warn!(%error, "node join failed, retrying");
            madsim::time::sleep(REJOIN_INTERVAL).await;
            state.restart();
        }
        Err(error) => {
            tracing::error!(%error, "node start failed");
            state.halt(&format!("startup failed: {error}"));
        }
    }
}
