//! Executes the fault plan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt::{self, TestRng};

use crate::checker::stopped::StopCauses;
use crate::nemesis::{ActiveFaults, ClusterView, Fault, FaultClass, FaultPlan, Partition, PlannedFault, Stop};
use crate::report::{FaultCounts, Timeline};
use crate::testbed::{FaultResult, NodeIndex, Testbed};

/// The testbeds limit their own waits; this only protects the run.
const FAULT_TIMEOUT: Duration = Duration::from_secs(120);
const FLAP_MS_LEAST: u64 = 100;
const FLAP_MS_MOST: u64 = 1_500;

enum Step {
    Inject(PlannedFault),
    End(Fault),
    /// Cuts the link now, restores it after `half`, and so on until `until`.
    FlapDown {
        fault: Fault,
        half: Duration,
        until: Duration,
    },
    FlapUp {
        fault: Fault,
        half: Duration,
        until: Duration,
    },
}

pub struct FaultInjector {
    testbed: Arc<dyn Testbed>,
    timeline: Timeline,
    /// By time, then by order of planning.
    schedule: BTreeMap<(Duration, u64), Step>,
    planned: u64,
    active_faults: ActiveFaults,
    fault_counts: BTreeMap<FaultClass, FaultCounts>,
    stop_causes: StopCauses,
    halts: Vec<NodeHalt>,
}

/// A node has stopped by itself.
pub struct NodeHalt {
    pub node: NodeIndex,
    pub reason: String,
    /// An earlier fault explains it.
    pub is_expected: bool,
}

impl FaultInjector {
    pub fn new(testbed: Arc<dyn Testbed>, timeline: Timeline) -> Self {
        let stop_causes = StopCauses::new(testbed.nodes());
        Self {
            testbed,
            timeline,
            schedule: BTreeMap::new(),
            planned: 0,
            active_faults: ActiveFaults::default(),
            fault_counts: BTreeMap::new(),
            stop_causes,
            halts: Vec::new(),
        }
    }

    pub fn into_fault_counts(self) -> BTreeMap<FaultClass, FaultCounts> {
        self.fault_counts
    }

    /// Since the last call.
    pub fn take_halts(&mut self) -> Vec<NodeHalt> {
        self.collect_halts();
        std::mem::take(&mut self.halts)
    }

    /// Runs before each fault, so that a fault explains no earlier halt.
    fn collect_halts(&mut self) {
        for (node, reason) in self.testbed.halted_nodes() {
            let is_expected = self.stop_causes.explain(node, self.testbed.runs_holdfast().then_some(&reason));
            self.halts.push(NodeHalt { node, reason, is_expected });
        }
    }

    fn log(&self, what: impl Into<String>) {
        let what = what.into();
        self.testbed.log(&what);
        self.timeline.record("nemesis", what);
    }

    fn plan(&mut self, at: Duration, step: Step) {
        self.planned += 1;
        self.schedule.insert((at, self.planned), step);
    }

    /// Faults still active at the end stay active.
    pub async fn run_plan(&mut self, plan: &FaultPlan) {
        let begun = rt::now();
        for planned in &plan.planned_faults {
            self.plan(planned.at, Step::Inject(planned.clone()));
        }
        while let Some(entry) = self.schedule.first_entry() {
            let at = entry.key().0;
            // On real processes an injection takes time; late faults are left out.
            if at >= plan.faults || rt::elapsed_since(begun) >= plan.faults {
                break;
            }
            let step = entry.remove();
            rt::sleep(at.saturating_sub(rt::elapsed_since(begun))).await;
            match step {
                Step::Inject(planned) => self.inject(&planned).await,
                Step::End(fault) => self.end_fault(&fault).await,
                Step::FlapDown { fault, half, until } => {
                    self.begin(&fault).await;
                    self.plan(at + half, Step::FlapUp { fault, half, until });
                }
                Step::FlapUp { fault, half, until } => {
                    self.end_fault(&fault).await;
                    if at + half < until {
                        self.plan(at + half, Step::FlapDown { fault, half, until });
                    }
                }
            }
        }
        self.schedule.clear();
        rt::sleep(plan.faults.saturating_sub(rt::elapsed_since(begun))).await;
    }

    async fn cluster_view(&self) -> ClusterView {
        let membership = |fault: &Fault| {
            matches!(
                fault,
                Fault::MemberAdd { .. }
                    | Fault::LearnerAdd { .. }
                    | Fault::MemberRemove { .. }
                    | Fault::Corruption { .. }
            )
        };
        ClusterView {
            zones: (0..self.testbed.nodes()).map(|node| self.testbed.zone(node)).collect(),
            members: self.testbed.members(),
            leader: self.testbed.leader().await,
            is_membership_changing: self.active_faults.faults().iter().any(membership),
        }
    }

    async fn inject(&mut self, planned: &PlannedFault) {
        let Some(fault) = planned.resolve(&self.cluster_view().await) else {
            self.fault_counts.entry(planned.class).or_default().skipped += 1;
            return;
        };
        let result = self.begin(&fault).await;
        let hits = self.fault_counts.entry(planned.class).or_default();
        match result {
            FaultResult::Unsupported => hits.skipped += 1,
            FaultResult::Injected if planned.class == FaultClass::Flap => {
                hits.injected += 1;
                let half = TestRng::new(planned.seed).between_ms(FLAP_MS_LEAST, FLAP_MS_MOST);
                self.plan(planned.at + half, Step::FlapUp { fault, half, until: planned.at + planned.duration });
            }
            FaultResult::Injected => {
                hits.injected += 1;
                if !is_instantaneous(&fault) {
                    self.plan(planned.at + planned.duration, Step::End(fault));
                }
            }
        }
    }

    async fn begin(&mut self, fault: &Fault) -> FaultResult {
        self.collect_halts();
        self.log(format!("begins: {fault}"));
        match rt::timeout(FAULT_TIMEOUT, self.testbed.inject_fault(fault)).await {
            Ok(FaultResult::Injected) => {}
            Ok(FaultResult::Unsupported) => {
                self.log(format!("not supported: {fault}"));
                // A removal without a response may still take effect.
                if matches!(fault, Fault::MemberRemove { .. }) {
                    self.stop_causes.record(fault);
                }
                return FaultResult::Unsupported;
            }
            Err(_) => self.log(format!("fault timed out after {FAULT_TIMEOUT:?}: {fault}")),
        }
        if !is_instantaneous(fault) {
            self.active_faults.begin(fault);
        }
        self.stop_causes.record(fault);
        FaultResult::Injected
    }

    fn expect_removal_of_added(&mut self) {
        self.collect_halts();
        self.stop_causes.record_removal_of_added(self.testbed.nodes());
    }

    async fn end_fault(&mut self, fault: &Fault) {
        if matches!(fault, Fault::MemberAdd { .. } | Fault::LearnerAdd { .. }) {
            self.expect_removal_of_added();
        }
        self.active_faults.end(fault);
        if rt::timeout(FAULT_TIMEOUT, self.testbed.end_fault(fault)).await.is_err() {
            self.log(format!("fault not ended after {FAULT_TIMEOUT:?}: {fault}"));
        }
        self.log(format!("ends: {fault}"));
    }

    pub async fn heal(&mut self) {
        self.expect_removal_of_added();
        self.active_faults.end_all();
        if rt::timeout(FAULT_TIMEOUT, self.testbed.heal()).await.is_err() {
            self.log(format!("not healed after {FAULT_TIMEOUT:?}"));
        }
    }

    /// Starts nodes again, as a supervisor does.
    pub async fn restart(&mut self, nodes: &[NodeIndex]) {
        for node in nodes {
            self.begin(&Fault::Restart { node: *node, stop: Stop::Killed }).await;
        }
    }

    /// Makes a minority fail permanently, each node in its own way, and returns the others. Every member must vote:
    /// with fewer voters, half of the members is not a minority.
    pub async fn keep_healthy_core(&mut self, core_seed: u64) -> Vec<NodeIndex> {
        let mut rng = TestRng::new(core_seed);
        let members = self.testbed.members();
        let outside = rng.sample(&members, (members.len() - 1) / 2);
        for node in &outside {
            let fault = permanent_fault(*node, self.testbed.nodes(), &mut rng);
            if self.begin(&fault).await == FaultResult::Unsupported {
                self.begin(&Fault::Kill { nodes: vec![*node] }).await;
            }
        }
        members.into_iter().filter(|node| !outside.contains(node)).collect()
    }
}

fn is_instantaneous(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Restart { .. }
            | Fault::DiskLoss { .. }
            | Fault::ClockJump { .. }
            | Fault::MoveLeader { .. }
            | Fault::RollingRestart { .. }
    )
}

fn permanent_fault(node: NodeIndex, nodes: usize, rng: &mut TestRng) -> Fault {
    match rng.below(6) {
        0 => Fault::Kill { nodes: vec![node] },
        1 => Fault::Pause { nodes: vec![node] },
        2 => Fault::Partition(Partition::isolate(node, nodes)),
        3 => Fault::Partition(Partition::block_inbound(node, nodes)),
        4 => Fault::Partition(Partition::block_outbound(node, nodes)),
        _ => Fault::HungDisk { node },
    }
}
