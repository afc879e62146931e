//! A simulated cluster in one thread: every node runs the server's own `Node::start` over simulated links, clocks and
//! disks.
//!
//! ```text
//!   seed -> madsim's executor, timer, network, random numbers
//!             n1 10.0.0.1  FaultyDisk  memory engine  clock   \
//!             n2 10.0.0.2  FaultyDisk  memory engine  clock    }  real tonic, real protobuf, real openraft
//!             n3 10.0.0.3  FaultyDisk  memory engine  clock   /
//!             client 10.0.0.100, and in some runs agents 10.1.0.x
//!   every log line and every step of the scenario -> Trace, with the simulated time
//! ```
//!
//! The simulation is deterministic: equal seeds give byte-identical traces, in any process.

mod agent;
pub mod archive;
pub mod channels;
mod cluster;
mod cluster_options;
pub mod corruption;
mod limits;
pub mod members;
pub mod migration;
mod object_store;
mod power_loss;
pub mod reached_probes;
mod region;
mod regions;
mod seed_sweep;
mod settings;
mod testbed;
mod trace;

pub use agent::SimAgent;
pub use cluster::SimCluster;
pub use cluster_options::{ClusterOptions, LOG_SLOTS};
pub use object_store::{RequestCounts, StoreFaults};
pub use region::Region;
pub use regions::{Regions, eventually};
pub use seed_sweep::{SweepSummary, sweep_seeds};
pub use testbed::SimTestbed;
pub use trace::Trace;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "mutants")]
use holdfast_base::env::mutants;
use holdfast_base::env::mutants::Mutant;
use holdfast_base::env::probe::{self, Probe};
use parking_lot::Mutex;

use crate::campaign;
use crate::checker::raft_safety::RaftSafetyChecker;
use crate::nemesis::FaultPlan;
use crate::report::{Report, Violation};
use crate::testbed::Testbed;
use crate::workload::WorkloadKind;

/// Simulated time for healing, final checks and waiting clients. More than the sum of their own limits, which give
/// better errors.
pub(crate) const TIME_BESIDES_FAULTS: Duration = Duration::from_secs(1_500);

/// Runs a scenario in its own thread. Panics if the scenario or a node panics, with the seed in the message.
pub fn run<F, Fut>(seed: u64, limit: Duration, scenario: F) -> Trace
where
    F: FnOnce(Trace) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let ScenarioRun { trace, panic, .. } = try_run(seed, limit, ActiveMutant::default(), scenario);
    if let Some(message) = panic {
        // A replay shows all of it.
        if std::env::var("HOLDFAST_SIM_SEEDS").is_ok_and(|seeds| seeds == "1") {
            println!("{}", trace.text());
        }
        panic!(
            "seed {seed} failed: {message}\nthe end of its trace:\n{}\nreplay: make sim SEED={seed}",
            trace.tail(60)
        );
    }
    trace
}

pub struct ScenarioRun {
    pub trace: Trace,
    /// In the scenario or in a node.
    pub panic: Option<String>,
    /// How often each rare code path was taken.
    pub probes: BTreeMap<Probe, u64>,
    pub simulated: Duration,
    pub cpu: Duration,
    /// How often nodes reached the planted bug.
    pub mutant_reached: u64,
}

/// Like [`run`], but with an optional planted bug, and a panic is part of the result.
pub fn try_run<F, Fut>(seed: u64, limit: Duration, mutant: ActiveMutant, scenario: F) -> ScenarioRun
where
    F: FnOnce(Trace) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let trace = Trace::default();
    let inside = trace.clone();
    let gathered = Arc::new(Mutex::new(RunStats::default()));
    let gather = RunStatsCollector { into: Arc::clone(&gathered), trace: trace.clone() };
    // madsim seeds the standard library's hash maps once for each thread, so each seed needs a new one.
    let thread = std::thread::Builder::new().name(format!("seed-{seed}")).spawn(move || {
        let _gathers_at_the_end = gather;
        mutant.activate();
        let _logs = inside.capture();
        let mut runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.set_time_limit(limit);
        runtime.block_on(scenario(inside.clone()));
    });
    let joined = thread.expect("a thread for the seed").join();
    let panic = joined.err().map(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().map(|message| (*message).to_owned()).unwrap_or_default(),
    });
    let RunStats { probes, simulated, cpu, bug_reached } = gathered.lock().clone();
    if mutant.0.is_none() && panic.is_none() {
        reached_probes::append(&probes);
    }
    ScenarioRun { trace, panic, probes, simulated, cpu, mutant_reached: bug_reached }
}

#[derive(Clone, Default)]
struct RunStats {
    probes: BTreeMap<Probe, u64>,
    simulated: Duration,
    cpu: Duration,
    bug_reached: u64,
}

/// Collects the results when a thread ends, also after a panic.
struct RunStatsCollector {
    into: Arc<Mutex<RunStats>>,
    trace: Trace,
}

impl Drop for RunStatsCollector {
    fn drop(&mut self) {
        *self.into.lock() = RunStats {
            probes: probe::take(),
            simulated: self.trace.last_at(),
            cpu: cpu_of_this_thread(),
            bug_reached: ActiveMutant::reached(),
        };
    }
}

/// From Linux, in nanoseconds; zero on other systems.
fn cpu_of_this_thread() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let ns = text.split(' ').next().and_then(|first| first.parse().ok()).unwrap_or(0);
    Duration::from_nanos(ns)
}

/// A planted bug, or none.
#[derive(Clone, Copy, Debug, Default)]
pub struct ActiveMutant(pub Option<Mutant>);

impl ActiveMutant {
    /// For the clusters of this thread.
    #[cfg(feature = "mutants")]
    fn activate(self) {
        mutants::activate(self.0);
        agent::connect_mutants();
    }

    #[cfg(feature = "mutants")]
    fn reached() -> u64 {
        mutants::reached()
    }

    #[cfg(not(feature = "mutants"))]
    fn reached() -> u64 {
        0
    }

    #[cfg(not(feature = "mutants"))]
    fn activate(self) {
        assert!(self.0.is_none(), "bugs can be planted with the build feature `mutants` only");
    }
}

pub struct CampaignResult {
    /// `None` if the run panicked.
    pub report: Option<Report>,
    pub violations: Vec<Violation>,
    pub run: ScenarioRun,
    /// At the start.
    pub nodes: usize,
}

pub fn campaign(plan: &FaultPlan, kind: WorkloadKind, mutant: ActiveMutant) -> CampaignResult {
    let report_slot = Arc::new(Mutex::new(None));
    let safety_checker = Arc::new(Mutex::new(RaftSafetyChecker::default()));
    let (inside, heard, own) = (Arc::clone(&report_slot), Arc::clone(&safety_checker), plan.clone());
    let attempt = try_run(plan.seed, plan.faults + TIME_BESIDES_FAULTS, mutant, move |trace| async move {
        let testbed = SimTestbed::start(&own, trace.clone(), heard);
        let done = campaign::run(Arc::clone(&testbed) as Arc<dyn Testbed>, &own, kind).await;
        trace.log("the end");
        testbed.end().await;
        *inside.lock() = Some(done);
    });
    let report = report_slot.lock().take();
    // Includes violations found before a panic.
    let mut troubles: Vec<Violation> =
        safety_checker.lock().violations().iter().map(|what| Violation::of("raft-safety", what)).collect();
    troubles.extend(report.iter().flat_map(|report| report.violations.clone()));
    troubles.extend(attempt.panic.iter().map(|message| Violation::of("panic", message)));
    CampaignResult { report, violations: troubles, run: attempt, nodes: plan.cluster.zones.len() }
}
