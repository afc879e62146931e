//! Membership of the simulated cluster: nodes join, leave, join again with an empty disk, or are replaced.

use holdfast_base::types::Condition;

use super::{DiskFaults, Machine, NODES_MAX, SimTestbed};
use crate::nemesis::{CorruptionTarget, Fault};
use crate::testbed::sim::{corruption, members};
use crate::testbed::{FaultResult, NodeIndex, Testbed as _};

impl SimTestbed {
    pub(super) async fn add_member(&self, fault: &Fault, zone: &str) -> FaultResult {
        let node_index = self.cluster.len();
        let learner = matches!(fault, Fault::LearnerAdd { .. });
        let adds_itself = self.cluster.joins() && !learner;
        if node_index >= NODES_MAX
            || !(adds_itself || members::add(&self.cluster, self.member_indexes(), node_index, learner).await)
        {
            return FaultResult::Unsupported;
        }
        let state = &mut *self.state.lock();
        assert_eq!(self.cluster.join(zone), node_index, "one change of members at a time");
        state.machines.push(Machine::new(zone));
        if learner {
            state.learners.insert(node_index)
        } else {
            state.members.insert(node_index)
        };
        state.joined.push((fault.clone(), node_index));
        state.active_faults.begin(fault);
        self.apply_faults(state);
        FaultResult::Injected
    }

    /// If the removal fails, the node stays.
    pub(super) async fn remove_joined(&self, fault: &Fault) {
        let node_index = {
            let state = &mut *self.state.lock();
            let Some(at) = state.joined.iter().position(|(joined, _)| joined == fault) else { return };
            state.joined.remove(at).1
        };
        if members::remove(&self.cluster, self.member_indexes(), node_index).await {
            let state = &mut *self.state.lock();
            state.members.remove(&node_index);
            state.learners.remove(&node_index);
            self.stop(node_index, state, |cluster, node| cluster.kill(node));
            state.active_faults.begin(&Fault::Kill { nodes: vec![node_index] });
        }
    }

    /// With an empty disk. If that fails, the node stays down.
    pub(super) async fn rejoin_member(&self, node: NodeIndex) {
        {
            let state = &mut *self.state.lock();
            self.stop(node, state, |cluster, node| cluster.kill(node));
            self.cluster.wipe(node);
            state.machines[node].disk = DiskFaults::default();
        }
        if members::add(&self.cluster, self.member_indexes(), node, false).await {
            self.state.lock().members.insert(node);
        } else {
            self.state.lock().active_faults.begin(&Fault::Kill { nodes: vec![node] });
        }
    }

    /// Restarts the node with a flipped bit in its log or state. Only one node at a time, and only if every member
    /// votes, so that the others have an intact copy.
    pub(super) async fn corrupt(&self, fault: &Fault, node: NodeIndex, target: CorruptionTarget) -> FaultResult {
        if !self.is_membership_stable().await {
            return FaultResult::Unsupported;
        }
        let state = &mut *self.state.lock();
        let may_corrupt = state.corrupt_nodes.is_empty() && state.machines[node].runs;
        let server = self.cluster.server(node).filter(|_| may_corrupt);
        let Some(member) = server.map(|server| server.member().member_id()) else { return FaultResult::Unsupported };
        self.stop(node, state, |cluster, node| cluster.kill(node));
        let flipped = corruption::flip_bit(&self.cluster.disk(node), target);
        if let Some(what) = &flipped {
            self.trace.log(format!("n{}: {what} flips", node + 1));
            self.safety_checker.lock().expect_corruption(member);
            state.corrupt_nodes.insert(node);
            state.active_faults.begin(fault);
        }
        self.apply_faults(state);
        if flipped.is_some() { FaultResult::Injected } else { FaultResult::Unsupported }
    }

    /// Restarts the node with an empty disk. Only if every member votes and has an intact copy.
    pub(super) async fn lose_disk(&self, node: NodeIndex) -> FaultResult {
        if !self.is_membership_stable().await || !self.are_members_repaired() {
            return FaultResult::Unsupported;
        }
        let Some(server) = self.cluster.server(node) else { return FaultResult::Unsupported };
        let state = &mut *self.state.lock();
        state.lost_member = Some(server.member().member_id());
        self.stop(node, state, |cluster, node| cluster.kill(node));
        self.cluster.wipe(node);
        state.machines[node].disk = DiskFaults::default();
        self.apply_faults(state);
        FaultResult::Injected
    }

    /// Whether all members with a corrupt disk have repaired themselves.
    pub(super) fn are_members_repaired(&self) -> bool {
        let corrupt_nodes = &mut self.state.lock().corrupt_nodes;
        corrupt_nodes.retain(|node| {
            let state = self.cluster.server(*node).map(|server| server.components().health.conditions());
            state.is_none_or(|state| state.has(Condition::LogCorrupt) || state.has(Condition::StateCorrupt))
        });
        corrupt_nodes.is_empty()
    }

    /// Corrects changes that took effect late or never: removes unwanted members, keeps nodes down that joined in vain,
    /// and adds missing initial members again. Returns whether nothing was wrong.
    pub(super) async fn reconcile_members(&self) -> bool {
        // A node may have stopped after its fault had ended.
        self.apply_faults(&mut self.state.lock());
        if !self.are_members_repaired() {
            return false;
        }
        let (wanted, learners, initial_members) = {
            let state = self.state.lock();
            (state.members.clone(), state.learners.clone(), state.initial_nodes)
        };
        let known: Vec<NodeIndex> = wanted.iter().copied().collect();
        let Some(listed) = members::member_indexes(&self.cluster, &known).await else { return false };
        let extras: Vec<NodeIndex> = listed
            .iter()
            .copied()
            .filter(|node_index| !wanted.contains(node_index) && !learners.contains(node_index))
            .collect();
        for extra in &extras {
            members::remove(&self.cluster, known.clone(), *extra).await;
        }
        let missing: Vec<NodeIndex> =
            wanted.union(&learners).copied().filter(|node_index| !listed.contains(node_index)).collect();
        for node_index in &missing {
            let state = &mut *self.state.lock();
            self.stop(*node_index, state, |cluster, node| cluster.kill(node));
            state.members.remove(node_index);
            state.learners.remove(node_index);
            state.active_faults.begin(&Fault::Kill { nodes: vec![*node_index] });
        }
        let gone: Vec<NodeIndex> =
            (0..initial_members).filter(|node_index| !self.state.lock().members.contains(node_index)).collect();
        for node_index in &gone {
            self.rejoin_member(*node_index).await;
            let state = &mut *self.state.lock();
            if state.members.contains(node_index) {
                while state.active_faults.end(&Fault::Kill { nodes: vec![*node_index] }) {}
            }
            self.apply_faults(state);
        }
        extras.is_empty() && missing.is_empty() && gone.is_empty()
    }
}
