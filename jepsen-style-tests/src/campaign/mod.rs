//! One run: a cluster, a fault plan and a workload.
//!
//! ```text
//!   safety    clients work while the planned faults start and end; members are sampled
//!   liveness  all faults end except on a minority, which now fails permanently;
//!             within a minute the other nodes have a leader, accept writes, and are equal; agents reach them
//!   the end   everything is healed: members become equal, acknowledged writes are there, histories are checked
//! ```
//!
//! Phases and limits are in the clients' time. `regions/` runs these phases on several clusters at once.

mod content;
mod injector;
mod liveness;
#[cfg(madsim)]
pub mod regions;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_base::rt;
use parking_lot::Mutex;

use crate::checker::log_matching::{self, Applied};
use crate::checker::monotonic::{self, StatusSample};
use crate::nemesis::FaultPlan;
use crate::report::{Report, Timeline, Violation};
use crate::testbed::{NodeIndex, Testbed, run_as_client};
use crate::workload::{Workload, WorkloadContext, WorkloadKind};
use injector::{FaultInjector, NodeHalt};

const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Faults go on meanwhile, so a client of the lease workload may have ten more calls that time out after 3 s.
const CLIENT_STOP_TIMEOUT: Duration = Duration::from_secs(60);
const FINAL_READS_TIMEOUT: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const VIOLATIONS_SHOWN: usize = 10;

struct Run {
    testbed: Arc<dyn Testbed>,
    context: WorkloadContext,
    violations: Vec<Violation>,
    notes: Vec<String>,
    samples: Arc<Mutex<Samples>>,
}

/// In polling order.
#[derive(Default)]
struct Samples {
    status_samples: Vec<StatusSample>,
    applied: Vec<Applied>,
}

/// The cluster must be running, and is left healed.
pub async fn run(testbed: Arc<dyn Testbed>, plan: &FaultPlan, kind: WorkloadKind) -> Report {
    let timeline = Timeline::begin();
    let context = WorkloadContext::new(testbed, plan, timeline.clone());
    timeline.record("campaign", format!("{}; {plan}", kind.name()));
    let workload = kind.build(&context);
    let mut run = Run::new(context);
    let mut injector = FaultInjector::new(Arc::clone(&run.testbed), timeline.clone());
    if run.wait_first_leader().await {
        run.check_safety(plan, &mut injector, workload.clients(&run.context)).await;
        if let Some(core) = run.fail_minority(plan, &mut injector).await {
            run.check_liveness(&mut injector, core).await;
        }
        run.run_final_checks(&mut injector, &*workload).await;
    }
    run.check_stopped_nodes(&mut injector);
    let Run { mut violations, notes, context, .. } = run;
    violations.extend(context.bad_responses().iter().map(|what| Violation::of("answers", what)));
    for violation in &violations {
        timeline.record("VIOLATION", violation.to_string());
    }
    Report {
        seed: plan.seed,
        workload: kind.name().to_owned(),
        plan: plan.to_string(),
        operation_counts: workload.operation_counts(),
        fault_counts: injector.into_fault_counts(),
        counts: workload.counts(),
        notes,
        violations,
        timeline,
    }
}

impl Run {
    fn new(context: WorkloadContext) -> Self {
        let testbed = Arc::clone(&context.testbed);
        Self { testbed, context, violations: Vec::new(), notes: Vec::new(), samples: Arc::default() }
    }

    fn log(&self, what: impl Into<String>) {
        let what = what.into();
        self.testbed.log(&what);
        self.context.timeline.record("campaign", what);
    }

    fn add_violation(&mut self, violation: Violation) {
        self.log(format!("VIOLATION {violation}"));
        self.violations.push(violation);
    }

    async fn wait_first_leader(&mut self) -> bool {
        let begun = rt::now();
        while rt::elapsed_since(begun) < FIRST_LEADER_TIMEOUT {
            if self.testbed.leader().await.is_some() {
                return true;
            }
            rt::sleep(Duration::from_millis(50)).await;
        }
        self.add_violation(Violation::of(
            "liveness",
            format!("no leader within {FIRST_LEADER_TIMEOUT:?} of the start"),
        ));
        false
    }

    async fn check_safety(
        &mut self,
        plan: &FaultPlan,
        injector: &mut FaultInjector,
        clients: Vec<BoxFuture<'static, ()>>,
    ) {
        let mut tasks: Vec<rt::JoinHandle<()>> = clients.into_iter().map(|client| self.testbed.spawn(client)).collect();
        tasks.push(self.testbed.spawn(collect_samples(
            Arc::clone(&self.testbed),
            Arc::clone(&self.samples),
            self.context.clone(),
        )));
        injector.run_plan(plan).await;
        self.check_stopped_nodes(injector);
        self.context.end();
        self.log("the time of faults is over");
        let ends = rt::timeout(CLIENT_STOP_TIMEOUT, futures::future::join_all(tasks)).await;
        match ends {
            Err(_) => self.add_violation(Violation::of(
                "clients",
                format!("client still running {CLIENT_STOP_TIMEOUT:?} after the end"),
            )),
            Ok(ends) => {
                for error in ends.into_iter().filter_map(Result::err) {
                    self.add_violation(Violation::of("clients", format!("client panicked: {error}")));
                }
            }
        }
    }

    /// A node may only stop by itself for an injected cause. Returns those that have, since the last call.
    fn check_stopped_nodes(&mut self, injector: &mut FaultInjector) -> Vec<NodeIndex> {
        let mut expected = Vec::new();
        for NodeHalt { node, reason, is_expected } in injector.take_halts() {
            let what = format!("n{} halted: {reason}", node + 1);
            if is_expected {
                self.log(what);
                expected.push(node);
            } else {
                self.add_violation(Violation::of("stopped", what));
            }
        }
        expected
    }

    /// Restarts nodes that halt meanwhile: a background write that failed before the healing stops a node only at its
    /// next write.
    async fn wait_equal(
        &mut self,
        injector: &mut FaultInjector,
        nodes: Vec<NodeIndex>,
    ) -> Result<Duration, crate::checker::liveness::Violation> {
        let agreed = liveness::wait_equal(&self.testbed, nodes.clone()).await;
        let halted: Vec<_> =
            self.check_stopped_nodes(injector).into_iter().filter(|node| nodes.contains(node)).collect();
        if agreed.is_ok() || halted.is_empty() {
            return agreed;
        }
        injector.restart(&halted).await;
        liveness::wait_equal(&self.testbed, nodes).await
    }

    /// Heals all nodes but a minority, which fails permanently. Returns the others.
    async fn fail_minority(&mut self, plan: &FaultPlan, injector: &mut FaultInjector) -> Option<Vec<NodeIndex>> {
        injector.heal().await;
        if let Err(what) = liveness::wait_all_voting(&self.testbed).await {
            self.add_violation(Violation::of("liveness", what));
            return None;
        }
        let core = injector.keep_healthy_core(plan.core_seed).await;
        let names: Vec<String> = core.iter().map(|node| format!("n{}", node + 1)).collect();
        self.log(format!("the core is {}", names.join(" ")));
        Some(core)
    }

    async fn check_liveness(&mut self, injector: &mut FaultInjector, core: Vec<NodeIndex>) {
        match self.wait_equal(injector, core).await {
            Ok(took) => self.notes.push(format!("core alive after {:.1} s", took.as_secs_f64())),
            Err(what) => self.add_violation(Violation::of("liveness", what)),
        }
        if let Err(what) = liveness::wait_agents(&self.testbed).await {
            self.add_violation(Violation::of("liveness", what));
        }
        self.check_stopped_nodes(injector);
    }

    async fn run_final_checks(&mut self, injector: &mut FaultInjector, workload: &dyn Workload) {
        injector.heal().await;
        self.log("everything is healed");
        let members = self.testbed.data_members();
        match self.wait_equal(injector, members.clone()).await {
            Ok(took) => self.log(format!("all are equal after {took:?}")),
            Err(what) => self.add_violation(Violation::of("convergence", what)),
        }
        let last_reads: BoxFuture<'static, ()> = workload.final_reads(&self.context);
        if rt::timeout(FINAL_READS_TIMEOUT, run_as_client(&self.testbed, last_reads)).await.is_err() {
            self.add_violation(Violation::of(
                "clients",
                format!("final check timed out after {FINAL_READS_TIMEOUT:?}"),
            ));
        }
        self.check_content(members).await;
        workload.check().into_iter().for_each(|violation| self.add_violation(violation));
    }

    /// The members and the archive have the acknowledged writes, and the members' samples were consistent.
    async fn check_content(&mut self, members: Vec<NodeIndex>) {
        let acknowledged = self.context.acknowledged_writes.lock().clone();
        let not_restored = self.testbed.check_archive(&acknowledged).await;
        let (kept, lost) = content::check(&self.testbed, members, acknowledged).await;
        self.notes.push(format!("{kept} acknowledged writes present"));
        let mut found: Vec<Violation> = lost.into_iter().map(|what| Violation::of("durability", what)).collect();
        found.extend(not_restored.into_iter().map(|what| Violation::of("restore", what)));
        found.truncate(VIOLATIONS_SHOWN);
        found.extend(self.samples.lock().check());
        found.into_iter().for_each(|violation| self.add_violation(violation));
    }
}

impl Samples {
    fn check(&self) -> Vec<Violation> {
        let odd = monotonic::check(&self.status_samples).into_iter().take(VIOLATIONS_SHOWN);
        let odd = odd.map(|violation| Violation::of("monotonic", describe_violation(&violation, &self.status_samples)));
        let parted = log_matching::check(&self.applied).into_iter().take(VIOLATIONS_SHOWN);
        odd.chain(parted.map(|violation| Violation::of("log_matching", violation))).collect()
    }
}

fn describe_violation(violation: &monotonic::Violation, seen: &[StatusSample]) -> String {
    let [one, other] = match violation {
        monotonic::Violation::TermWentBack { samples }
        | monotonic::Violation::RevisionWentBack { samples }
        | monotonic::Violation::TwoLeaders { samples, .. } => *samples,
    };
    format!("{violation:?}: {:?}, then {:?}", seen[one], seen[other])
}

fn collect_samples(
    testbed: Arc<dyn Testbed>,
    into: Arc<Mutex<Samples>>,
    context: WorkloadContext,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        while !context.is_over() {
            let seen = testbed.status_samples().await;
            {
                let mut samples = into.lock();
                samples.status_samples.extend(seen);
                samples.applied.extend(testbed.applied());
            }
            rt::sleep(SAMPLE_INTERVAL).await;
        }
    })
}
