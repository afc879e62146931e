//! Campaigns with several clusters, in the simulator. Each cluster has a fault plan of its own, and the object stores
//! fail too.
//!
//! ```text
//!   switchovers  the usual workloads, while operators switch the primary back and forth, and are interrupted
//!   forced       the primary is lost, a secondary is promoted by force, and the lost writes are listed
//!   migration    the usual workloads, while one cluster moves into another
//! ```

mod forced;
mod migration;
mod operator;
mod switchovers;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join, join_all};
use holdfast_base::rt::{self, TestRng};
use madsim::rand::{Rng as _, thread_rng};
use parking_lot::Mutex;

pub use forced::forced_promotion;
pub use migration::migration;
pub use switchovers::switchovers;

use super::Run;
use super::injector::FaultInjector;
use crate::history::OperationCounts;
use crate::nemesis::{FaultPlan, Scope};
use crate::report::{Count, FaultCounts, Report, Timeline, Violation};
use crate::testbed::sim::{self, ActiveMutant, CampaignResult, ClusterOptions, Region, Regions, StoreFaults};
use crate::workload::WorkloadContext;

/// The first primary.
const FIRST: Region = Region(0);
/// Between the seeds of the regions' plans.
const REGION_SEED_STEP: u64 = 1 << 40;
/// A plan keeps one in so many faults.
const FAULT_SPARSENESS: [u64; 4] = [1, 2, 4, 8];
const STORE_FAULT_MS_MAX: u64 = 6_000;

/// One cluster's part of a campaign.
struct RegionRun {
    run: Run,
    plan: FaultPlan,
    injector: FaultInjector,
}

struct RegionsRun<'a> {
    regions: &'a Regions,
    /// By region.
    runs: Vec<RegionRun>,
    context: WorkloadContext,
}

/// Every third seed has two secondaries. Most plans are thinned out, because a switch needs two clusters that work.
fn draw_plans(seed: u64, scope: &Scope) -> Vec<FaultPlan> {
    let (regions, mut rng) = (if seed.is_multiple_of(3) { 3 } else { 2 }, TestRng::new(seed));
    let draw = |region: u64| {
        let mut plan = FaultPlan::draw(seed.wrapping_add(region * REGION_SEED_STEP), scope);
        let sparseness = rng.pick(&FAULT_SPARSENESS);
        plan.planned_faults.retain(|_| rng.one_in(sparseness));
        plan
    };
    (0..regions).map(draw).collect()
}

/// Creates the primary and its secondaries, and runs `test`.
fn run_campaign(
    plans: Vec<FaultPlan>,
    mutant: ActiveMutant,
    adjust: impl Fn(Region, ClusterOptions) -> ClusterOptions + Send + 'static,
    test: impl AsyncFnOnce(RegionsRun<'_>) -> Report + Send + 'static,
) -> CampaignResult {
    let options_of = move |region, options| Regions::options(region, adjust(region, options));
    run_clusters(plans, mutant, options_of, async move |regions, plans| {
        regions.init_primary(FIRST).await;
        let secondaries = regions.all().into_iter().filter(|region| *region != FIRST);
        join_all(secondaries.map(|region| regions.init_secondary(region, FIRST, Duration::ZERO))).await;
        test(RegionsRun::new(regions, plans)).await
    })
}

/// Starts the nodes of a cluster for each plan, and runs `test`.
fn run_clusters(
    plans: Vec<FaultPlan>,
    mutant: ActiveMutant,
    options_of: impl Fn(Region, ClusterOptions) -> ClusterOptions + Send + 'static,
    test: impl AsyncFnOnce(&Regions, Vec<FaultPlan>) -> Report + Send + 'static,
) -> CampaignResult {
    let (seed, limit) = (plans[0].seed, plans[0].faults + sim::TIME_BESIDES_FAULTS * 2);
    let nodes = plans.iter().map(|plan| plan.cluster.zones.len()).sum();
    let report_slot = Arc::new(Mutex::new(None));
    let inside = Arc::clone(&report_slot);
    let run = sim::try_run(seed, limit, mutant, move |trace| async move {
        let cluster = |(index, plan): (usize, &FaultPlan)| {
            (plan.clone(), options_of(Region(index), ClusterOptions::from(&plan.cluster)))
        };
        let clusters = plans.iter().enumerate().map(cluster).collect();
        let (mut report, violations) =
            Regions::run(trace.clone(), clusters, async move |regions| test(regions, plans).await).await;
        trace.log("the end");
        report.violations.splice(0..0, violations);
        *inside.lock() = Some(report);
    });
    let report: Option<Report> = report_slot.lock().take();
    let mut violations: Vec<Violation> = report.iter().flat_map(|report| report.violations.clone()).collect();
    violations.extend(run.panic.iter().map(|message| Violation::of("panic", message)));
    CampaignResult { report, violations, run, nodes }
}

impl<'a> RegionsRun<'a> {
    fn new(regions: &'a Regions, plans: Vec<FaultPlan>) -> Self {
        let mut context = WorkloadContext::new(regions.testbed(FIRST), &plans[0], Timeline::begin());
        context.regions = regions.all().into_iter().map(|region| regions.testbed(region)).collect();
        context.clock_drift_ppm = plans.iter().map(|plan| plan.clock_drift_ppm).max().unwrap_or_default();
        let run = |(region, plan): (Region, FaultPlan)| {
            let mut own = context.clone();
            (own.testbed, own.timeline) = (regions.testbed(region), context.timeline.of_cluster(&region.to_string()));
            own.timeline.record("campaign", plan.to_string());
            let injector = FaultInjector::new(regions.testbed(region), own.timeline.clone());
            RegionRun { run: Run::new(own), plan, injector }
        };
        Self { regions, runs: regions.all().into_iter().zip(plans).map(run).collect(), context }
    }

    /// Runs the clients and all plans. Faults that are active at the end stay active.
    async fn inject_faults(&mut self, mut clients: Vec<BoxFuture<'static, ()>>) {
        let plans =
            self.runs.iter_mut().map(|it| it.run.check_safety(&it.plan, &mut it.injector, clients.split_off(0)));
        join(join_all(plans), disturb_stores(self.regions, &self.context)).await;
    }

    fn heal_stores(&self) {
        log(&self.context, "nemesis", "the stores are healed");
        self.regions.all().into_iter().for_each(|store| self.regions.set_store_faults(store, StoreFaults::default()));
    }

    async fn heal_clusters(&mut self) {
        join_all(self.runs.iter_mut().map(|it| it.injector.heal())).await;
    }

    /// Runs `wait`, and meanwhile restarts the nodes that halt: a background write that failed before the healing stops
    /// a node only at its next write. Records a violation if it fails.
    async fn expect<T>(&mut self, property: &str, wait: impl Future<Output = Result<T, String>>) -> Option<T> {
        let mut wait = std::pin::pin!(wait);
        loop {
            match rt::timeout(Duration::from_secs(1), wait.as_mut()).await {
                Ok(result) => return result.map_err(|what| self.add_violation(Violation::of(property, what))).ok(),
                Err(_) => {
                    for RegionRun { run, injector, .. } in &mut self.runs {
                        let halted = run.check_stopped_nodes(injector);
                        injector.restart(&halted).await;
                    }
                }
            }
        }
    }

    fn add_violation(&mut self, violation: Violation) {
        self.runs[FIRST.0].run.add_violation(violation);
    }

    fn into_report(self, workload: &str, operation_counts: OperationCounts, mut counts: Vec<Count>) -> Report {
        counts.push(Count::of("positions compared", self.regions.compared_positions()));
        let mut report = Report {
            seed: self.runs[0].plan.seed,
            workload: workload.to_owned(),
            plan: self.runs.iter().map(|it| it.plan.to_string()).collect::<Vec<_>>().join("; "),
            operation_counts,
            fault_counts: BTreeMap::new(),
            counts,
            notes: Vec::new(),
            violations: self.context.bad_responses().iter().map(|what| Violation::of("answers", what)).collect(),
            timeline: self.context.timeline,
        };
        for RegionRun { mut run, mut injector, .. } in self.runs {
            run.check_stopped_nodes(&mut injector);
            report.violations.append(&mut run.violations);
            for (class, counts) in injector.into_fault_counts() {
                let FaultCounts { injected, skipped } = report.fault_counts.entry(class).or_default();
                (*injected, *skipped) = (*injected + counts.injected, *skipped + counts.skipped);
            }
        }
        report
    }
}

fn log(context: &WorkloadContext, who: &str, what: impl AsRef<str>) {
    context.regions[FIRST.0].log(&format!("{who}: {}", what.as_ref()));
    context.timeline.record(who, what.as_ref());
}

fn random_region(regions: &Regions) -> Region {
    Region(thread_rng().gen_range(0..regions.all().len()))
}

/// From a millisecond to `ms_max`, with every order of magnitude equally likely.
fn random_duration(ms_max: u32) -> Duration {
    Duration::from_secs_f64(f64::from(ms_max).powf(thread_rng().r#gen()) / 1000.0)
}

/// In three of four seeds, one store after the other is faulty or away, for one cluster or for all.
async fn disturb_stores(regions: &Regions, context: &WorkloadContext) {
    let is_enabled = thread_rng().gen_ratio(3, 4);
    while is_enabled && !context.is_over() {
        let (store, caller) = (random_region(regions), random_region(regions));
        let faults = if thread_rng().gen_ratio(1, 4) { StoreFaults::AWAY } else { StoreFaults::draw() };
        let link = regions.cluster(caller).object_store_of(store);
        if thread_rng().gen_ratio(1, 2) {
            log(context, "nemesis", format!("the store of {store} has {faults:?}"));
            regions.set_store_faults(store, faults);
        } else {
            log(context, "nemesis", format!("the store of {store} has {faults:?} for {caller}"));
            link.set_faults(faults);
        }
        rt::sleep(Duration::from_millis(thread_rng().gen_range(0..STORE_FAULT_MS_MAX))).await;
        regions.set_store_faults(store, StoreFaults::default());
    }
}
