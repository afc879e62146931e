//! Campaigns: random faults and a workload, both drawn from the seed.

use std::path::Path;
use std::time::Duration;

use holdfast_jepsen::campaign::regions;
use holdfast_jepsen::nemesis::{FaultClass, FaultPlan, Scope};
use holdfast_jepsen::report::Report;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant};
use holdfast_jepsen::workload::WorkloadKind;

use crate::seeds;

/// Of fault injection in a campaign.
pub const FAULTS: Duration = Duration::from_secs(20);
/// From the end of a timeline, when one of several seeds fails.
const SHOWN_LINES: usize = 60;
/// For finding a holder that writes after its lock has expired.
const LOCK_SEEDS_MAX: u64 = 40;

/// Locks expire while their holders still write: nodes, links and clocks fail, and some clients are slow.
fn lock_campaign(seed: u64, kind: WorkloadKind) -> Report {
    let classes = vec![
        FaultClass::PowerLoss,
        FaultClass::Isolate,
        FaultClass::Pause,
        FaultClass::ClockRate,
        FaultClass::ClockJump,
    ];
    let zones = Some(["a", "b", "c"].map(str::to_owned).to_vec());
    let plan = FaultPlan::draw(seed, &Scope { classes, faults: FAULTS, zones });
    let outcome = sim::campaign(&plan, kind, ActiveMutant::default());
    if !outcome.violations.is_empty() {
        show(seed, &outcome, false);
        panic!("seed {seed}, {}: {:?}", kind.name(), outcome.violations);
    }
    outcome.report.expect("a run without a violation has a report")
}

#[test]
fn guarded_writes_under_a_lock_lose_no_update() {
    let (mut updates, mut fenced) = (0, 0);
    let mut runs = 0;
    for seed in seeds().start..seeds().end + LOCK_SEEDS_MAX {
        // A seed may have no conflict.
        if seed >= seeds().end && fenced > 0 {
            break;
        }
        runs += 1;
        let report = lock_campaign(seed, WorkloadKind::Lock);
        println!("{report}");
        assert_eq!(report.count("lost updates"), 0, "seed {seed}");
        updates += report.count("updates under the lock");
        fenced += report.count("fenced updates");
    }
    println!("{runs} seeds: {updates} updates, {fenced} fenced, none lost");
    assert!(updates > 0 && fenced > 0, "no write was fenced, so nothing was tested");
}

/// Proves that the test above can fail.
#[test]
fn plain_writes_under_a_lock_lose_updates() {
    let first = seeds().start;
    let loses = |seed: &u64| lock_campaign(*seed, WorkloadKind::PlainLock).count("lost updates") > 0;
    assert!((first..first + LOCK_SEEDS_MAX).any(|seed| loses(&seed)), "no update was lost without fencing tokens");
}

pub fn kind_of(seed: u64) -> WorkloadKind {
    WorkloadKind::ALL[usize::try_from(seed).expect("small") % WorkloadKind::ALL.len()]
}

pub fn plan_of(seed: u64) -> FaultPlan {
    FaultPlan::draw(seed, &Scope { faults: FAULTS, ..Scope::default() })
}

#[test]
fn campaigns_under_many_seeds() {
    run_campaigns("campaigns", plan_of);
}

#[test]
fn catch_up_faults_under_many_seeds() {
    run_campaigns("catch_up_faults", |seed| FaultPlan::draw_for_catch_up(seed, FAULTS));
}

/// Members with `--join` lose their disks, come and go, under the other faults of the seed.
#[test]
fn joining_faults_under_many_seeds() {
    run_campaigns("joining_faults", |seed| {
        let changes = [FaultClass::DiskLoss, FaultClass::MemberAdd, FaultClass::MemberRemove];
        let mut plan = plan_of(seed);
        for class in changes.into_iter().filter(|class| !plan.classes.contains(class)).collect::<Vec<_>>() {
            let scope = Scope { classes: vec![class], faults: FAULTS, zones: None };
            plan.planned_faults.extend(FaultPlan::draw(seed, &scope).planned_faults);
            plan.classes.push(class);
        }
        plan.planned_faults.sort_by_key(|planned| planned.at);
        plan
    });
}

/// A primary and its secondaries change roles, each under its own faults.
#[test]
fn planned_region_faults_under_many_seeds() {
    sweep("planned_region_faults", |seed| regions::switchovers(seed, ActiveMutant::default()));
}

#[test]
fn forced_region_faults_under_many_seeds() {
    sweep("forced_region_faults", |seed| regions::forced_promotion(seed, ActiveMutant::default()));
}

/// A cluster moves into another, both under their own faults.
#[test]
fn migration_faults_under_many_seeds() {
    sweep("migration_faults", |seed| regions::migration(seed, ActiveMutant::default()));
}

fn run_campaigns(test: &str, plan_of: fn(u64) -> FaultPlan) {
    sweep(test, |seed| sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default()));
}

/// `test` selects the caller in `make sim`.
fn sweep(test: &str, campaign: impl Fn(u64) -> sim::CampaignResult + Sync) {
    let seeds: Vec<u64> = seeds().collect();
    let alone = seeds.len() == 1;
    let summary = sim::sweep_seeds(&seeds, campaign, |seed, outcome| {
        match &outcome.report {
            Some(report) => println!("{report}"),
            None => println!("seed {seed}: it did not come to its end"),
        }
        if alone || !outcome.violations.is_empty() {
            show(seed, outcome, alone);
        }
        true
    });
    println!("\n{summary}");
    assert!(summary.operations.ok > 0, "nothing was done, so nothing was tested");
    let replays: Vec<String> =
        summary.failed_seeds.iter().map(|seed| format!("make sim TEST={test} SEED={seed}")).collect();
    assert!(
        replays.is_empty(),
        "{} of {} seeds are wrong; replay:\n{}",
        replays.len(),
        seeds.len(),
        replays.join("\n")
    );
}

/// The end of the timeline, or everything for a replay.
fn show(seed: u64, outcome: &sim::CampaignResult, whole: bool) {
    let trace = &outcome.run.trace;
    if whole {
        println!("{}", trace.text());
    }
    if let Some(report) = &outcome.report {
        let timeline = report.timeline.text();
        let from = if whole { 0 } else { timeline.lines().count().saturating_sub(SHOWN_LINES) };
        timeline.lines().skip(from).for_each(|line| println!("{line}"));
    } else if !whole {
        println!("{}", trace.tail(SHOWN_LINES));
    }
    for trouble in &outcome.violations {
        println!("seed {seed}: {trouble}");
    }
    if let Some(report) = outcome.report.as_ref().filter(|report| !report.has_passed()) {
        let written = report.write_to(Path::new(env!("CARGO_TARGET_TMPDIR")), &format!("make sim SEED={seed}"));
        println!("report: {written:?}");
    }
    println!("replay: make sim SEED={seed}");
}
