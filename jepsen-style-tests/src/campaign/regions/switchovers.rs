//! Planned switches under faults. To its clients the clusters must be one store, so the usual checkers apply.
//!
//! ```text
//!   safety    clients call all clusters, mostly the primary, while operators switch it
//!   liveness  a minority of each cluster fails permanently; a switchover succeeds, and the new primary accepts writes
//!   the end   everything is healed: all clusters become equal, and have the acknowledged writes
//! ```

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join_all, join4};
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, Limit, PermittedKeys, Tenant};
use holdfast_base::rt;
use madsim::rand::{Rng as _, thread_rng};

use super::operator::Operator;
use super::{FIRST, RegionRun, RegionsRun, draw_plans, run_campaign};
use crate::nemesis::Scope;
use crate::report::{Count, Report};
use crate::testbed::sim::{ActiveMutant, CampaignResult, ClusterOptions, Region, Regions, archive, eventually};
use crate::workload::{Workload, WorkloadContext, WorkloadKind};

const FAULTS: Duration = Duration::from_secs(25);
/// Not `membership`, as each cluster has its own members. Their number has no common divisor with the other choices.
const WORKLOADS: [WorkloadKind; 7] = [
    WorkloadKind::Register,
    WorkloadKind::Mixed,
    WorkloadKind::Lease,
    WorkloadKind::Watch,
    WorkloadKind::Lock,
    WorkloadKind::Compaction,
    WorkloadKind::ListAppend,
];
/// Of the clients' belief which cluster is the primary.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
const ADMINISTERED: &str = "administered/";

/// With even seeds the archives keep so little that a secondary which falls behind needs a new base.
pub fn switchovers(seed: u64, mutant: ActiveMutant) -> CampaignResult {
    let kind = WORKLOADS[usize::try_from(seed).expect("small") % WORKLOADS.len()];
    let adjust = move |region, options| ClusterOptions {
        archive: seed.is_multiple_of(2).then(|| archive::busy_settings_in(region)),
        ..options
    };
    let plans = draw_plans(seed, &Scope { faults: FAULTS, ..Scope::default() });
    run_campaign(plans, mutant, adjust, async move |run| run_phases(run, kind).await)
}

async fn run_phases(mut run: RegionsRun<'_>, kind: WorkloadKind) -> Report {
    let (regions, context) = (run.regions, run.context.clone());
    regions.start_agents(&regions.all(), &run.runs[FIRST.0].plan);
    let (workload, operator) = (kind.build(&context), Operator::new(regions, &context, None));
    let operators = async {
        match thread_rng().gen_range(0..4) {
            0 => drop(futures::join!(operator.keep_switching(), operator.keep_switching())),
            1 => drop(futures::join!(operator.keep_switching(), operator.keep_sending_steps())),
            _ => operator.keep_switching().await,
        }
    };
    let faults = run.inject_faults(workload.clients(&context));
    join4(faults, operators, administer(regions, &context), discover_primary(regions, &context)).await;
    let epochs = operator.statuses().await.into_iter().flatten().map(|status| status.epoch).max().unwrap_or_default();

    run.heal_stores();
    let cores = join_all(run.runs.iter_mut().map(|it| it.run.fail_minority(&it.plan, &mut it.injector))).await;
    // One more epoch begins, so no step that is still on its way can take effect afterwards.
    let primary = Region((regions.primary().0 + 1) % regions.all().len());
    if run.expect("liveness", eventually(async || operator.switch_to(primary).await)).await.is_some() {
        context.primary.store(primary.0, Ordering::Relaxed);
        let RegionRun { run: of_primary, injector, .. } = &mut run.runs[primary.0];
        if let Some(core) = cores[primary.0].clone() {
            of_primary.check_liveness(injector, core).await;
        }
        run_final_checks(&mut run, primary, &*workload).await;
    }
    let mut counts = workload.counts();
    counts.push(Count::of("promotions under faults", usize::try_from(epochs).expect("small")));
    run.into_report(kind.name(), workload.operation_counts(), counts)
}

async fn run_final_checks(run: &mut RegionsRun<'_>, primary: Region, workload: &dyn Workload) {
    let (regions, all) = (run.regions, run.regions.all());
    run.heal_clusters().await;
    if run.expect("convergence", regions.wait_equal(&all)).await.is_none() {
        return;
    }
    let RegionRun { run: of_primary, injector, .. } = &mut run.runs[primary.0];
    of_primary.run_final_checks(injector, workload).await;
    run.expect("convergence", regions.wait_equal(&all)).await;
    for region in all.into_iter().filter(|region| *region != primary) {
        run.runs[region.0].run.check_content(regions.testbed(region).members()).await;
    }
}

async fn discover_primary(regions: &Regions, context: &WorkloadContext) {
    while !context.is_over() {
        context.primary.store(regions.primary().0, Ordering::Relaxed);
        rt::sleep(DISCOVERY_INTERVAL).await;
    }
}

/// Changes the shared rows that no workload does: users, roles, limits and the outcomes of idempotency keys. Its client
/// has the endpoints of all clusters, and must execute each write once, also if it repeats it across a switch.
async fn administer(regions: &Regions, context: &WorkloadContext) {
    let client = regions.client(&regions.all(), None);
    for number in (0..).take_while(|_| !context.is_over()) {
        let name = format!("name-{}", thread_rng().gen_range(0..3));
        let limit = Limit { keys: thread_rng().gen_range(0..40), ..Limit::default() };
        let choice = thread_rng().gen_range(0..20);
        let _any_outcome = match choice {
            0 => client.user_add(&name, None).await.map(drop),
            1 => client.user_delete(&name).await.map(drop),
            2 => client.role_add(&name).await.map(drop),
            3 => client.role_grant_permission(&name, Access::Read, PermittedKeys::prefix(ADMINISTERED)).await.map(drop),
            4 => client.user_grant_role(&name, &name).await.map(drop),
            5 => client.set_limit(Tenant::Prefix(ADMINISTERED.into()), limit).await.map(drop),
            6 => client.delete(ADMINISTERED).prefix().await.map(drop),
            _ => client.put(format!("{ADMINISTERED}{number}"), "once").prev_kv().await.map(|response| {
                if let Some(first) = response.prev_kv {
                    context.report_bad_response(&format!("a write with an idempotency key ran twice: {first:?}"));
                }
            }),
        };
        rt::sleep(Duration::from_millis(thread_rng().gen_range(0..300))).await;
    }
}
