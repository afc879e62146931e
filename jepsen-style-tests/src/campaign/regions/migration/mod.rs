//! A migration under faults. To its clients the two clusters must be one store, so the usual checkers apply.
//!
//! ```text
//!   safety    clients call both clusters, while an operator starts, aborts and cuts over, and the source is compacted
//!   liveness  a minority of each cluster fails permanently; without the operator, a cut-over is completed or undone,
//!             and no fence remains; then one succeeds
//!   the end   everything is healed: the target has the source's history, users and leases, and the source is fenced
//! ```

mod bystanders;
mod history;
mod operator;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use holdfast_base::rt::{self, TestRng};
use holdfast_base::types::MemberRole;
use holdfast_node::net::Channel;
use holdfast_proto::v1::MigrationPhase;
use madsim::rand::{Rng as _, thread_rng};
use tonic::Status;

use self::bystanders::Administrator;
use self::history::History;
use self::operator::Operator;
use super::{RegionRun, RegionsRun, draw_plans, run_clusters};
use crate::nemesis::{FaultClass, Scope};
use crate::report::{Count, Report, Violation};
use crate::testbed::sim::migration::{Migration, SOURCE, TARGET};
use crate::testbed::sim::{ActiveMutant, CampaignResult, ClusterOptions, Regions, channels, eventually};
use crate::workload::{Workload, WorkloadContext, WorkloadKind};

const FAULTS: Duration = Duration::from_secs(30);
/// Not `compaction`, whose checker expects a compaction to take effect at once, while the target repeats it later.
const WORKLOADS: [WorkloadKind; 7] = [
    WorkloadKind::Register,
    WorkloadKind::Mixed,
    WorkloadKind::Lease,
    WorkloadKind::Watch,
    WorkloadKind::Lock,
    WorkloadKind::ListAppend,
    WorkloadKind::Txn,
];
/// These could take the last complete copy from a cluster with a witness.
const NOT_WITH_WITNESS: [FaultClass; 5] = [
    FaultClass::MemberAdd,
    FaultClass::LearnerAdd,
    FaultClass::MemberRemove,
    FaultClass::Corruption,
    FaultClass::DiskLoss,
];
/// So slow that a copy takes seconds.
const SLOW_BYTES_PER_S: u64 = 20_000;
/// Clients choose the cluster that they prefer again after this time.
const PREFERENCE_INTERVAL: Duration = Duration::from_millis(500);

/// What a seed selects besides the faults.
#[derive(Clone, Copy, Debug)]
struct Setup {
    kind: WorkloadKind,
    /// The name of the workload, with which its keys begin, or empty.
    prefix: &'static str,
    has_witness: bool,
    has_auth: bool,
    is_slow: bool,
    compacts: bool,
}

impl Setup {
    fn draw(seed: u64) -> Self {
        let kind = WORKLOADS[usize::try_from(seed).expect("small") % WORKLOADS.len()];
        let mut rng = TestRng::new(seed ^ 0x6d6f_7665);
        Self {
            kind,
            prefix: if rng.one_in(3) && kind != WorkloadKind::Mixed { kind.name() } else { "" },
            has_witness: rng.one_in(5),
            has_auth: rng.one_in(3),
            is_slow: rng.one_in(3),
            // The checker of the workload `watch` needs the whole history.
            compacts: !matches!(kind, WorkloadKind::Watch | WorkloadKind::Mixed) && !rng.one_in(4),
        }
    }
}

pub fn migration(seed: u64, mutant: ActiveMutant) -> CampaignResult {
    let (setup, mut scope) = (Setup::draw(seed), Scope { faults: FAULTS, ..Scope::default() });
    if setup.has_witness {
        scope.classes.retain(|class| !NOT_WITH_WITNESS.contains(class));
        scope.zones = Some(ClusterOptions::default().zones);
    }
    let mut plans = draw_plans(seed, &scope);
    plans.truncate(2);
    let source_joins = plans[SOURCE.0].classes.contains(&FaultClass::DiskLoss);
    let options_of = move |region, mut options: ClusterOptions| {
        if region == SOURCE {
            return Migration::source_options(options, source_joins);
        }
        options.roles.extend(setup.has_witness.then_some((2, MemberRole::Witness)));
        Regions::options(region, options)
    };
    run_clusters(plans, mutant, options_of, async move |regions, plans| {
        let mut migration = Migration::prepare(regions, setup.prefix).await;
        if setup.has_auth {
            migration.enable_auth(regions).await.expect("the source has no faults yet");
        }
        migration.source.bytes_per_s_max = if setup.is_slow { SLOW_BYTES_PER_S } else { 0 };
        regions.start_agents(&[TARGET], &plans[SOURCE.0]);
        run_with_observers(RegionsRun::new(regions, plans), &migration, setup).await
    })
}

async fn run_with_observers(mut run: RegionsRun<'_>, migration: &Migration, setup: Setup) -> Report {
    let (of_clients, mut context) = (migration.clone(), run.context.clone());
    context.wrap_channel = Arc::new(move |region, channel| restrict(&of_clients, region, channel));
    super::log(&context, "campaign", format!("{setup:?}"));
    let (workload, history) = (setup.kind.build(&context), History::new(migration, &context));
    let observers = async {
        futures::join!(
            history.keep_recording(),
            history.keep_watching(),
            bystanders::renew_at_source(migration, &context)
        )
    };
    let phases = run_phases(&mut run, migration, &context, &history, &*workload, setup);
    let Either::Left((mut counts, _)) = select(Box::pin(phases), Box::pin(observers)).await else {
        unreachable!("the history is recorded for ever");
    };
    history.check().into_iter().for_each(|violation| run.add_violation(violation));
    counts.extend(workload.counts().into_iter().chain(history.counts()));
    let name = format!("{}{}", setup.kind.name(), if setup.prefix.is_empty() { "" } else { ", as a prefix" });
    run.into_report(&name, workload.operation_counts(), counts)
}

async fn run_phases(
    run: &mut RegionsRun<'_>,
    migration: &Migration,
    context: &WorkloadContext,
    history: &History<'_>,
    workload: &dyn Workload,
    setup: Setup,
) -> Vec<Count> {
    let (operator, mut administrator) = (Operator::new(run.regions, migration, context), Administrator::new(context));
    let ((), attempts, ..) = futures::join!(
        run.inject_faults(workload.clients(context)),
        operator.run(FAULTS),
        operator.cut_links(),
        administrator.run(migration),
        bystanders::write_at_source(migration, context),
        choose_clusters(migration, context),
        async {
            if setup.compacts {
                history.keep_compacting().await
            }
        },
    );
    let counts = vec![
        Count::of("cut-overs requested", attempts),
        Count::of("moved under faults", usize::from(migration.has_moved())),
    ];

    run.heal_stores();
    let cores = join_all(run.runs.iter_mut().map(|it| it.run.fail_minority(&it.plan, &mut it.injector))).await;
    if run.expect("cut-over", eventually(async || check_no_fence_remains(migration).await)).await.is_none()
        || run.expect("liveness", migration.complete()).await.is_none()
    {
        return counts;
    }
    let RegionRun { run: of_target, injector, .. } = &mut run.runs[TARGET.0];
    if let Some(mut core) = cores[TARGET.0].clone() {
        core.retain(|node| of_target.testbed.data_members().contains(node));
        of_target.check_liveness(injector, core).await;
    }
    run_final_checks(run, migration, workload).await;
    run.expect("users and leases", eventually(async || administrator.check(migration).await)).await;
    run.expect("liveness", eventually(async || migration.finish().await.map_err(|status| status.to_string()))).await;
    counts
}

/// Holds once no cut-over is half done, and the source accepts writes unless the target does.
async fn check_no_fence_remains(migration: &Migration) -> Result<(), String> {
    if migration.has_moved() {
        return Ok(());
    }
    migration.put(SOURCE, migration.key("probe")).await.map_err(|status| format!("{status}; {:?}", migration.row()))?;
    match migration.phase() {
        MigrationPhase::CuttingOver | MigrationPhase::Failed => Err(format!("{:?}", migration.row())),
        _ => Ok(()),
    }
}

async fn run_final_checks(run: &mut RegionsRun<'_>, migration: &Migration, workload: &dyn Workload) {
    run.heal_clusters().await;
    let RegionRun { run: of_target, injector, .. } = &mut run.runs[TARGET.0];
    of_target.context.regions = vec![Arc::clone(&of_target.testbed)];
    of_target.context.primary = Arc::default();
    of_target.run_final_checks(injector, workload).await;

    let row = migration.row();
    run.expect("migration", eventually(async || migration.compare_at(row.cutover_revision))).await;
    if !migration.fences().is_some_and(|fences| fences.contains(&row.fence_id)) {
        run.add_violation(Violation::of("fence", "the source has lost its fence after the cut-over"));
    }
    if !migration.source.prefix.is_empty() {
        // It must accept writes of its other keys.
        let RegionRun { run: of_source, injector, .. } = &mut run.runs[SOURCE.0];
        of_source.check_liveness(injector, of_source.testbed.members()).await;
    }
}

/// Keeps the clients of the workload to what they may rely on. They call the target from the start of the migration on,
/// and the source until the cut-over. They discard the source's answers from the beginning of an attempt on, because a
/// fenced source still serves its old state.
fn restrict(migration: &Migration, region: usize, channel: Channel) -> Channel {
    let (at_call, at_response) = (migration.clone(), migration.clone());
    let not_sent = || Status::failed_precondition("not sent");
    if region == TARGET.0 {
        let has_begun = move || (at_call.phase() != MigrationPhase::None).then_some(()).ok_or_else(not_sent);
        return channels::check_calls(channel, has_begun);
    }
    let channel = channels::check_calls(channel, move || if at_call.has_moved() { Err(not_sent()) } else { Ok(()) });
    channels::change_responses(channel, move |_, data| {
        if may_be_fenced(&at_response) { Err(Status::unavailable("answer discarded")) } else { Ok(data) }
    })
}

fn may_be_fenced(migration: &Migration) -> bool {
    migration.phase() == MigrationPhase::CuttingOver || migration.has_moved()
}

async fn choose_clusters(migration: &Migration, context: &WorkloadContext) {
    while !context.is_over() {
        let prefers_target = migration.has_moved() || migration.phase().is_following() && thread_rng().gen_ratio(2, 3);
        context.primary.store(if prefers_target { TARGET.0 } else { SOURCE.0 }, Ordering::Relaxed);
        rt::sleep(PREFERENCE_INTERVAL).await;
    }
}
