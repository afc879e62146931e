//! A cluster of processes with its active faults.

pub(super) mod cgroup;
pub(super) mod corruption;
pub(super) mod disk;
pub(super) mod node_disk;

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use node_disk::{DiskCondition, NodeDisk};

use super::cluster::ProcessCluster;
use super::cluster_spec::Server;
use super::links::{End, Rule};
use super::node_process::SIGTERM;
use crate::nemesis::{ActiveFaults, CorruptionTarget, Fault, ServerSettings, Stop};
use crate::testbed::{FaultResult, NodeIndex};

/// After this time the node is killed: it may wait for nodes that cannot be reached.
const STOP_MAX: Duration = Duration::from_secs(15);
/// Time for a restarted node to find a leader, before the next one is restarted.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// Limits for a membership change under faults, and after healing.
const CHANGE_MAX: Duration = Duration::from_secs(3);
const HEALED_CHANGE_MAX: Duration = Duration::from_secs(60);
/// Limit for alarms to end after their cause has ended.
const ALARMS_MAX: Duration = Duration::from_secs(30);
/// Interval for restarting exited nodes meanwhile.
const SUPERVISION_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Settings that differ from the other members'.
const MIXED: [(&str, &str); 3] =
    [("--heartbeat-interval", "150"), ("--election-timeout", "1500"), ("--snapshot-count", "250")];

/// Their values are corrupted.
const CORRUPTED_KEY_PREFIX: &[u8] = b"register/";

pub(super) struct NodeSlot {
    pub zone: String,
    pub is_member: bool,
    /// `None` if its data is in the common folder, where no disk faults are possible.
    pub disk: Option<NodeDisk>,
    /// Counts the starts of its process.
    pub run: u32,
}

pub(super) struct FaultableCluster {
    pub cluster: ProcessCluster,
    pub active_faults: ActiveFaults,
    pub slots: Vec<NodeSlot>,
    /// With the fault that added them.
    joined: Vec<(Fault, NodeIndex)>,
    /// A disk was full: its alarm may outlast that.
    may_be_alarmed: bool,
    /// With their reasons. Includes panics that did not end the process.
    pub stopped: Vec<(NodeIndex, String)>,
}

impl Drop for FaultableCluster {
    fn drop(&mut self) {
        // A process blocked on a frozen disk cannot be killed.
        for disk in self.slots.iter_mut().filter_map(|slot| slot.disk.as_mut()) {
            // Otherwise the child process that holds the mount does it at its end.
            let _thawed = disk.unblock();
        }
    }
}

impl FaultableCluster {
    pub(super) fn new(cluster: ProcessCluster, node_slots: Vec<NodeSlot>) -> Self {
        Self {
            cluster,
            active_faults: ActiveFaults::default(),
            slots: node_slots,
            joined: Vec::new(),
            may_be_alarmed: false,
            stopped: Vec::new(),
        }
    }

    pub(super) async fn begin(&mut self, fault: &Fault) -> FaultResult {
        let is_done = match fault {
            Fault::Partition(_) | Fault::Loss { .. } | Fault::Delay { .. } | Fault::Pause { .. } => true,
            Fault::Kill { nodes } => {
                nodes.iter().for_each(|node| self.kill(*node));
                true
            }
            Fault::PowerLoss { nodes, .. } => self.lose_power(nodes),
            Fault::SlowDisk { node, .. }
            | Fault::HungDisk { node }
            | Fault::FailWrites { node }
            | Fault::FullDisk { node } => self.slots[*node].disk.is_some(),
            Fault::MemberAdd { zone } => self.join_new_node(fault, zone, JoinAs::Voter).await,
            Fault::LearnerAdd { zone } => self.join_new_node(fault, zone, JoinAs::Learner).await,
            Fault::MemberRemove { node } => self.remove_or_kill(*node).await,
            Fault::Restart { node, stop } => {
                self.stop(*node, *stop).await;
                return FaultResult::Injected;
            }
            Fault::MoveLeader { to } => match self.cluster.try_move_leader(*to, CHANGE_MAX).await {
                Ok(()) => return FaultResult::Injected,
                Err(_) => false,
            },
            Fault::Corruption { node, target: CorruptionTarget::State } if self.cluster.server() == Server::Etcd => {
                self.stop(*node, Stop::Graceful).await;
                let db = self.cluster.data_dir(*node).join("member/snap/db");
                match corruption::flip_values(&db, CORRUPTED_KEY_PREFIX) {
                    Ok(values) if values > 0 => return FaultResult::Injected,
                    Ok(_) | Err(_) => false,
                }
            }
            Fault::RollingRestart { settings } => {
                self.restart_all(*settings).await;
                return FaultResult::Injected;
            }
            // TCP delivers each byte once and in order; the other faults here exist only in the simulator.
            Fault::Duplicate { .. }
            | Fault::Reorder { .. }
            | Fault::ClockRate { .. }
            | Fault::ClockJump { .. }
            | Fault::FailSync { .. }
            | Fault::HungApply { .. }
            | Fault::DiskLoss { .. }
            | Fault::Corruption { .. } => false,
        };
        if is_done {
            self.may_be_alarmed |= matches!(fault, Fault::FullDisk { .. });
            self.active_faults.begin(fault);
            FaultResult::Injected
        } else {
            FaultResult::Unsupported
        }
    }

    pub(super) async fn end(&mut self, fault: &Fault, healed: bool) {
        self.active_faults.end(fault);
        let limit = if healed { HEALED_CHANGE_MAX } else { CHANGE_MAX };
        match fault {
            Fault::MemberAdd { .. } | Fault::LearnerAdd { .. } => {
                if let Some(at) = self.joined.iter().position(|(how, _)| how == fault) {
                    let (how, node) = self.joined.remove(at);
                    if !self.remove_member(node, limit).await {
                        // Retried when everything is healed.
                        self.active_faults.begin(&how);
                        self.joined.push((how, node));
                    }
                }
            }
            Fault::MemberRemove { node } => {
                let role = JoinAs::Voter;
                match self.cluster.try_join(*node, role, limit).await {
                    Ok(()) => self.slots[*node].is_member = true,
                    Err(_) => self.active_faults.begin(fault),
                }
            }
            Fault::FailWrites { node } => self.kill(*node),
            _ => {}
        }
    }

    /// Waits for the alarms of full disks to end. etcd's must be disarmed; a member that is disconnected before that
    /// would keep its alarm.
    pub(super) async fn wait_alarms_cleared(&mut self) {
        if std::mem::take(&mut self.may_be_alarmed) {
            let begun = Instant::now();
            // The final checks report what is left.
            while begun.elapsed() < ALARMS_MAX && self.cluster.clear_alarms(SUPERVISION_INTERVAL).await.is_err() {
                // A node may have exited a moment before space was freed.
                self.apply_faults();
            }
        }
    }

    /// Applies all active faults to links, disks and processes.
    pub(super) fn apply_faults(&mut self) {
        self.detect_stopped_nodes();
        self.apply_link_faults();
        for node in 0..self.slots.len() {
            let is_wanted = self.slots[node].is_member && !self.active_faults.is_down(node);
            let wanted = self.wanted_disk_state(node, is_wanted);
            if let Some(disk) = &mut self.slots[node].disk {
                if disk.fails() && !wanted.fails && !self.cluster.is_running(node) {
                    disk.replace().expect("a disk whose node does not run can be mounted again");
                }
                disk.apply(wanted).expect("a disk does what it did before");
            }
            if !is_wanted {
                continue;
            }
            if !self.cluster.is_running(node) {
                self.cluster.spawn(node);
                self.slots[node].run += 1;
            }
            match (self.active_faults.is_paused(node), self.cluster.nodes[node].is_paused()) {
                (true, false) => self.cluster.pause(node),
                (false, true) => self.cluster.resume(node),
                (true, true) | (false, false) => {}
            }
        }
    }

    fn apply_link_faults(&self) {
        let (links, wanted) = (self.cluster.links(), self.active_faults.links());
        let (least, most) = wanted.delay.unwrap_or_default();
        let faults = Rule::delayed(least, most.saturating_sub(least)).losing(wanted.loss_per_mille.into());
        for from in 0..self.slots.len() {
            for to in (0..self.slots.len()).filter(|to| *to != from) {
                let rule = if wanted.cut.contains(&(from, to)) { Rule::held() } else { faults };
                links.set(End::Node(from), End::Node(to), rule);
            }
            let is_cut = wanted.clients_cut.contains(&from);
            let rule = if is_cut { Rule::held() } else { Rule::default() };
            links.set_both(End::Clients, End::Node(from), rule);
        }
    }

    /// A disk hangs only while its node runs; otherwise removing its data would block too.
    fn wanted_disk_state(&self, node: NodeIndex, runs: bool) -> DiskCondition {
        let is_active = |wanted: &dyn Fn(&Fault) -> bool| self.active_faults.faults().iter().any(wanted);
        DiskCondition {
            hangs: runs && is_active(&|fault| matches!(fault, Fault::HungDisk { node: hit } if *hit == node)),
            slow: self.active_faults.slow_disk(node).filter(|_| runs),
            is_full: is_active(&|fault| matches!(fault, Fault::FullDisk { node: hit } if *hit == node)),
            fails: is_active(&|fault| matches!(fault, Fault::FailWrites { node: hit } if *hit == node)),
        }
    }

    pub(super) fn detect_stopped_nodes(&mut self) {
        for node in 0..self.slots.len() {
            if let Some(status) = self.cluster.nodes[node].ended() {
                // Other threads may log after the reason.
                let log = self.cluster.log_text(node);
                let reason = log.lines().rfind(|line| line.contains("node halted") || line.contains("startup failed"));
                let reason = reason.or(log.lines().last()).unwrap_or("no output");
                self.cluster.kill9(node);
                self.stopped.push((node, format!("{status}: {reason}")));
            }
            self.stopped.extend(self.cluster.nodes[node].take_crash().map(|crash| (node, crash)));
        }
    }

    fn kill(&mut self, node: NodeIndex) {
        if let Some(disk) = &mut self.slots[node].disk {
            disk.unblock().expect("a frozen disk can be thawed");
        }
        self.cluster.kill9(node);
    }

    /// Fails if one of the nodes has no separate disk.
    fn lose_power(&mut self, nodes: &[NodeIndex]) -> bool {
        if nodes.iter().any(|node| self.slots[*node].disk.is_none()) {
            return false;
        }
        for node in nodes {
            let disk = self.slots[*node].disk.as_mut().filter(|disk| !disk.fails());
            let lost = disk.is_none_or(|disk| disk.lose_power().is_ok());
            self.kill(*node);
            if !lost {
                return false;
            }
        }
        true
    }

    async fn stop(&mut self, node: NodeIndex, how: Stop) {
        let is_awake = self.cluster.is_running(node) && !self.cluster.nodes[node].is_paused();
        if how == Stop::Graceful && is_awake {
            self.cluster.nodes[node].signal("TERM");
            let begun = Instant::now();
            while self.cluster.is_running(node) && begun.elapsed() < STOP_MAX {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        // The signal ends a process that has no handler for it yet.
        if self.cluster.nodes[node].ended().is_some_and(|end| !end.success() && end.signal() != Some(SIGTERM)) {
            self.detect_stopped_nodes();
        }
        self.kill(node);
    }

    async fn restart_all(&mut self, settings: ServerSettings) {
        for node in 0..self.slots.len() {
            if !self.slots[node].is_member || self.active_faults.is_down(node) || self.active_faults.is_paused(node) {
                continue;
            }
            self.stop(node, Stop::Graceful).await;
            self.cluster.nodes[node].restore_flags();
            if settings == ServerSettings::Mixed && node % 2 == 0 {
                MIXED.iter().for_each(|(name, value)| self.cluster.nodes[node].set_flag(name, value));
            }
            self.apply_faults();
            let begun = Instant::now();
            while begun.elapsed() < CATCH_UP_MAX {
                if self.cluster.status(node).await.is_ok_and(|status| status.leader != 0) {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn join_new_node(&mut self, fault: &Fault, zone: &str, role: JoinAs) -> bool {
        let free = self.slots.iter().position(|slot| !slot.is_member && slot.zone == zone && slot.disk.is_none());
        let node = free.unwrap_or_else(|| {
            self.slots.push(NodeSlot { zone: zone.to_owned(), is_member: false, disk: None, run: 0 });
            self.cluster.add_machine(zone)
        });
        if self.cluster.try_join(node, role, CHANGE_MAX).await.is_err() {
            return false;
        }
        self.slots[node].is_member = true;
        self.joined.push((fault.clone(), node));
        true
    }

    /// The response may be lost with the leader, which may be the removed node. The end of the fault resolves that.
    async fn remove_or_kill(&mut self, node: NodeIndex) -> bool {
        if !self.remove_member(node, CHANGE_MAX).await {
            self.slots[node].is_member = false;
            self.kill(node);
        }
        true
    }

    /// Returns whether it was removed. Then its process is killed too.
    async fn remove_member(&mut self, node: NodeIndex, limit: Duration) -> bool {
        if self.cluster.try_leave(node, limit).await.is_err() {
            return false;
        }
        self.slots[node].is_member = false;
        self.kill(node);
        true
    }
}
