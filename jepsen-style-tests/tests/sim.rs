//! The simulator: `make sim SEEDS=50`, or `make sim SEED=1234` to replay one seed with its trace.
//!
//! HOLDFAST_SIM_SEED sets the first seed, HOLDFAST_SIM_SEEDS their number.

#![cfg(madsim)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_jepsen::nemesis::{FaultClass, FaultPlan, Scope};
use holdfast_jepsen::report::Report;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant};
use holdfast_jepsen::workload::WorkloadKind;

const SCENARIO_TIMEOUT: Duration = Duration::from_secs(600);
/// Of fault injection in a campaign.
const FAULTS: Duration = Duration::from_secs(20);
/// From the end of a timeline, when one of several seeds fails.
const SHOWN_LINES: usize = 60;

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")),
        Err(_) => default,
    }
}

fn under_many_seeds<F, Fut>(scenario: F)
where
    F: Fn(sim::Trace) -> Fut + Copy + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let first = number("HOLDFAST_SIM_SEED", 1);
    let seeds = number("HOLDFAST_SIM_SEEDS", 5);
    for seed in first..first + seeds {
        let trace = sim::run(seed, SCENARIO_TIMEOUT, scenario);
        println!("seed {seed}: {}", trace.tail(1).trim());
        if seeds == 1 {
            println!("{}", trace.text());
        }
    }
}

#[test]
fn failover_under_many_seeds() {
    under_many_seeds(sim::failover);
}

#[test]
fn delayed_acks_under_many_seeds() {
    under_many_seeds(sim::delayed_acks);
}

#[test]
fn steady_status_under_many_seeds() {
    under_many_seeds(sim::steady_status);
}

#[test]
fn checkpoint_across_repair_under_many_seeds() {
    under_many_seeds(sim::checkpoint_across_repair);
}

#[test]
fn slow_snapshot_install_under_many_seeds() {
    under_many_seeds(sim::slow_snapshot_install);
}

#[test]
fn stop_during_snapshot_install_under_many_seeds() {
    under_many_seeds(sim::stop_during_snapshot_install);
}

#[test]
fn snapshot_install_on_full_disk_under_many_seeds() {
    under_many_seeds(sim::snapshot_install_on_full_disk);
}

#[test]
fn snapshot_install_without_space_under_many_seeds() {
    for step in [sim::InstallStep::ReplaceState, sim::InstallStep::Checkpoint] {
        under_many_seeds(move |trace| sim::snapshot_install_without_space(trace, step));
    }
}

#[test]
fn postponed_checkpoint_under_many_seeds() {
    for receiver in [sim::LostReceiver::StaysDown, sim::LostReceiver::IsRemoved] {
        under_many_seeds(move |trace| sim::postponed_checkpoint(trace, receiver));
    }
}

#[test]
fn failed_rebuild_under_many_seeds() {
    under_many_seeds(sim::failed_rebuild);
}

#[test]
fn state_recovery_on_full_disk_under_many_seeds() {
    under_many_seeds(sim::state_recovery_on_full_disk);
}

#[test]
fn log_for_absent_member_under_many_seeds() {
    under_many_seeds(sim::log_for_absent_member);
}

#[test]
fn log_for_slow_member_under_many_seeds() {
    under_many_seeds(sim::log_for_slow_member);
}

#[test]
fn log_of_witness_under_many_seeds() {
    under_many_seeds(sim::log_of_witness);
}

#[test]
fn log_on_short_disk_under_many_seeds() {
    under_many_seeds(sim::log_on_short_disk);
}

#[test]
fn snapshot_without_quorum_under_many_seeds() {
    under_many_seeds(sim::snapshot_without_quorum);
}

#[test]
fn rejected_snapshot_under_many_seeds() {
    under_many_seeds(sim::rejected_snapshot);
}

#[test]
fn deaf_leader_under_many_seeds() {
    under_many_seeds(sim::deaf_leader);
    under_many_seeds(sim::deaf_leader_with_shorter_timeout);
}

#[test]
fn damaged_leader_without_quorum_under_many_seeds() {
    under_many_seeds(sim::damaged_leader_without_quorum);
}

#[test]
fn lease_across_quorum_loss_under_many_seeds() {
    under_many_seeds(sim::lease_across_quorum_loss);
}

#[test]
fn renewal_on_isolated_leader_under_many_seeds() {
    under_many_seeds(sim::renewal_on_isolated_leader);
}

#[test]
fn replay_before_ready_under_many_seeds() {
    under_many_seeds(sim::replay_before_ready);
}

#[test]
fn lease_across_repair_under_many_seeds() {
    under_many_seeds(sim::lease_across_repair);
}

#[test]
fn failed_transfer_on_hung_disk_under_many_seeds() {
    under_many_seeds(sim::failed_transfer_on_hung_disk);
}

#[test]
fn blocked_leader_under_many_seeds() {
    under_many_seeds(sim::blocked_leader_with_lagging_follower);
}

#[test]
fn returning_leader_under_many_seeds() {
    under_many_seeds(sim::returning_leader);
    under_many_seeds(sim::leader_that_outlasts_its_successor);
}

#[test]
fn hung_followers_under_many_seeds() {
    under_many_seeds(sim::hung_followers);
}

#[test]
fn automatic_transfers_under_many_seeds() {
    under_many_seeds(sim::automatic_transfers);
}

#[test]
fn commit_piggyback_under_many_seeds() {
    under_many_seeds(sim::commit_piggyback);
}

#[test]
fn follower_reads_under_many_seeds() {
    under_many_seeds(sim::follower_reads_of_three);
    under_many_seeds(sim::follower_reads_of_five);
}

#[test]
fn late_reader_under_many_seeds() {
    under_many_seeds(sim::late_reader);
}

#[test]
fn lost_transfer_under_many_seeds() {
    under_many_seeds(sim::lost_transfer);
}

#[test]
fn returning_follower_under_many_seeds() {
    under_many_seeds(sim::returning_follower);
}

#[test]
fn slow_transfer_target_under_many_seeds() {
    under_many_seeds(sim::slow_transfer_target);
}

#[test]
fn elections_with_slow_disks_under_many_seeds() {
    under_many_seeds(sim::slow_disk_election);
}

#[test]
fn followers_with_slow_disks_under_many_seeds() {
    under_many_seeds(sim::slow_followers);
}

#[test]
fn catching_up_under_many_seeds() {
    under_many_seeds(sim::catch_up);
}

/// HOLDFAST_SIM_OUTAGE_S=3600 takes the store away for an hour.
#[test]
fn archive_outages_under_many_seeds() {
    let (first, outage) = (number("HOLDFAST_SIM_SEED", 1), Duration::from_secs(number("HOLDFAST_SIM_OUTAGE_S", 20)));
    for seed in first..first + number("HOLDFAST_SIM_SEEDS", 5) {
        let trace = sim::run(seed, SCENARIO_TIMEOUT + outage, move |trace| sim::archive_outage(trace, outage));
        println!("seed {seed}: {}", trace.tail(1).trim());
    }
}

#[test]
fn archive_gaps_under_many_seeds() {
    under_many_seeds(sim::archive_gap);
}

#[test]
fn rolling_upgrades_under_many_seeds() {
    under_many_seeds(sim::rolling_upgrade);
}

#[test]
fn new_clusters_of_mixed_versions_under_many_seeds() {
    under_many_seeds(sim::initial_feature_level);
}

#[test]
fn increments_with_keys_count_once_under_many_seeds() {
    under_many_seeds(|trace| sim::exactly_once(trace, sim::Keys::With));
}

/// Proves that the test above can fail.
#[test]
fn increments_without_keys_count_twice() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let scenario = |trace| sim::exactly_once(trace, sim::Keys::Without);
    let panics =
        (first..first + 20).map(|seed| sim::try_run(seed, SCENARIO_TIMEOUT, ActiveMutant::default(), scenario));
    assert!(panics.filter_map(|run| run.panic).any(|message| message.contains("counted twice")));
}

#[test]
fn client_copes_under_many_seeds() {
    under_many_seeds(sim::client_copes);
}

#[test]
fn retry_storm_under_many_seeds() {
    under_many_seeds(|trace| sim::retry_storm(trace, sim::Budget::Kept));
}

/// Proves that the test above can fail.
#[test]
fn ignored_retry_budget_is_found() {
    let scenario = |trace| sim::retry_storm(trace, sim::Budget::Ignored);
    let run = sim::try_run(number("HOLDFAST_SIM_SEED", 1), SCENARIO_TIMEOUT, ActiveMutant::default(), scenario);
    assert!(run.panic.as_ref().is_some_and(|message| message.contains("exceed the budget")), "{:?}", run.panic);
}

#[test]
fn outcomes_in_snapshots_under_many_seeds() {
    under_many_seeds(sim::outcome_in_snapshot);
}

#[test]
fn late_writes_under_many_seeds() {
    under_many_seeds(sim::late_write);
}

#[test]
fn lock_with_short_deadline_under_many_seeds() {
    under_many_seeds(sim::lock_with_short_deadline);
}

#[test]
fn late_proxied_write_under_many_seeds() {
    under_many_seeds(sim::late_proxied_write);
}

#[test]
fn policy_in_snapshot_under_many_seeds() {
    under_many_seeds(sim::policy_in_snapshot);
}

#[test]
fn deletion_on_slow_member_under_many_seeds() {
    under_many_seeds(sim::deletion_on_slow_member);
}

#[test]
fn bounded_staleness_under_many_seeds() {
    under_many_seeds(sim::bounded_staleness);
}

#[test]
fn renewals_beside_slow_apply_under_many_seeds() {
    under_many_seeds(sim::renewal_beside_slow_apply);
}

#[test]
fn witnesses_under_many_seeds() {
    under_many_seeds(sim::witness);
    under_many_seeds(sim::witness_under_faults);
    under_many_seeds(sim::witness_with_corrupt_log);
}

#[test]
fn standbys_under_many_seeds() {
    under_many_seeds(sim::standby);
}

#[test]
fn preferred_zones_under_many_seeds() {
    under_many_seeds(sim::preferred_zones);
}

#[test]
fn overload_under_many_seeds() {
    under_many_seeds(sim::overload);
}

#[test]
fn scan_flood_under_many_seeds() {
    under_many_seeds(sim::scan_flood);
}

#[test]
fn canceled_calls_under_many_seeds() {
    under_many_seeds(sim::canceled_calls);
}

#[test]
fn unread_responses_under_many_seeds() {
    under_many_seeds(sim::unread_responses);
}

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
    let first = number("HOLDFAST_SIM_SEED", 1);
    let seeds = number("HOLDFAST_SIM_SEEDS", 5);
    let (mut updates, mut fenced) = (0, 0);
    for seed in first..first + seeds {
        let report = lock_campaign(seed, WorkloadKind::Lock);
        println!("{report}");
        assert_eq!(report.count("lost updates"), 0, "seed {seed}");
        updates += report.count("updates under the lock");
        fenced += report.count("fenced updates");
    }
    println!("{seeds} seeds: {updates} updates, {fenced} fenced, none lost");
    // A single seed may have no conflict.
    assert!(updates > 0 && (fenced > 0 || seeds < 5), "no write was fenced, so nothing was tested");
}

/// Proves that the test above can fail.
#[test]
fn plain_writes_under_a_lock_lose_updates() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let loses = |seed: &u64| lock_campaign(*seed, WorkloadKind::PlainLock).count("lost updates") > 0;
    assert!((first..first + 20).any(|seed| loses(&seed)), "20 seeds without fencing tokens lost no update");
}

fn kind_of(seed: u64) -> WorkloadKind {
    WorkloadKind::ALL[usize::try_from(seed).expect("small") % WorkloadKind::ALL.len()]
}

fn plan_of(seed: u64) -> FaultPlan {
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

/// `test` selects the caller in `make sim`.
fn run_campaigns(test: &str, plan_of: fn(u64) -> FaultPlan) {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let seeds: Vec<u64> = (first..first + number("HOLDFAST_SIM_SEEDS", 5)).collect();
    let alone = seeds.len() == 1;
    let summary = sim::sweep_seeds(
        &seeds,
        |seed| sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default()),
        |seed, outcome| {
            match &outcome.report {
                Some(report) => println!("{report}"),
                None => println!("seed {seed}, {}: it did not come to its end", kind_of(seed).name()),
            }
            if alone || !outcome.violations.is_empty() {
                show(seed, outcome, alone);
            }
            true
        },
    );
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

/// Any log line, time or operation changes the hashes.
#[test]
#[ignore = "a part of seeds_give_the_same_trace_again"]
fn print_digests() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let mut seeds: Vec<u64> = (first..first + number("HOLDFAST_SIM_SEEDS", 1)).collect();
    if number("HOLDFAST_SIM_BACKWARDS", 0) == 1 {
        seeds.reverse();
    }
    let summary = sim::sweep_seeds(
        &seeds,
        |seed| sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default()),
        |seed, outcome| {
            let reported = outcome.report.as_ref().map(|report| report.timeline.text()).unwrap_or_default();
            let timeline = sim::Trace::default();
            timeline.note(reported);
            println!("\nDIGEST {seed} {:016x} {:016x}", outcome.run.trace.digest(), timeline.digest());
            true
        },
    );
    println!("\nSURVEY\n{summary}");
    println!("wrong: {:?}", summary.failed_seeds);
}

fn digests_of_another_process(first: u64, seeds: u64, backwards: bool) -> BTreeMap<u64, String> {
    let text = output_of_another_process(
        "print_digests",
        &[
            ("HOLDFAST_SIM_SEED", first),
            ("HOLDFAST_SIM_SEEDS", seeds),
            ("HOLDFAST_SIM_BACKWARDS", u64::from(backwards)),
        ],
    );
    let parse = |line: &str| {
        let (seed, digest) = line.strip_prefix("DIGEST ")?.split_once(' ')?;
        Some((seed.parse().expect("a seed"), digest.to_owned()))
    };
    if let Some((_, summary)) = text.split_once("SUMMARY") {
        println!("{summary}");
    }
    text.lines().filter_map(parse).collect()
}

/// Runs every seed in two processes, in one of them in reverse order, each in parallel with others: traces must be
/// byte-identical.
#[test]
fn seeds_give_the_same_trace_again() {
    let (first, seeds) = (number("HOLDFAST_SIM_SEED", 1), number("HOLDFAST_SIM_TWICE", 4));
    let [one, two] = [false, true].map(|backwards| digests_of_another_process(first, seeds, backwards));
    assert_eq!((one.len() as u64, two.len() as u64), (seeds, seeds), "not every seed came to its end");
    let differ: Vec<u64> = one.iter().filter(|(seed, digest)| two[seed] != **digest).map(|(seed, _)| *seed).collect();
    println!("{seeds} seeds ran in two processes, {} differ", differ.len());
    assert!(differ.is_empty(), "these seeds gave two traces: {differ:?}");
    let all: BTreeSet<&String> = one.values().collect();
    assert_eq!(all.len(), one.len(), "two seeds gave one trace: the seed is not used");
}

#[test]
fn torn_writes_under_many_seeds() {
    under_many_seeds(sim::torn_writes);
}

#[test]
fn progress_behind_queued_events_under_many_seeds() {
    under_many_seeds(sim::progress_behind_queued_events);
}

#[test]
fn watch_on_lagging_member_under_many_seeds() {
    under_many_seeds(sim::watch_on_lagging_member);
}

#[test]
fn gc_on_short_disk_under_many_seeds() {
    under_many_seeds(sim::gc_on_short_disk);
}

#[test]
fn proxied_reads_change_upstream_in_order_under_many_seeds() {
    under_many_seeds(sim::proxied_reads_change_upstream_in_order);
}

#[test]
fn proxied_reads_outlast_their_upstreams_under_many_seeds() {
    under_many_seeds(sim::proxied_reads_outlast_their_upstreams);
}

#[test]
fn proxied_reads_return_in_order_under_many_seeds() {
    under_many_seeds(sim::proxied_reads_return_in_order);
}

#[test]
fn hung_disks_under_many_seeds() {
    under_many_seeds(sim::hung_disk);
}

#[test]
fn applied_entry_corrupt_at_start_under_many_seeds() {
    under_many_seeds(sim::applied_entry_corrupt_at_start);
}

#[test]
fn all_members_replay_under_many_seeds() {
    under_many_seeds(sim::all_members_replay);
}

#[test]
fn late_audit_report_under_many_seeds() {
    under_many_seeds(sim::late_audit_report);
}

#[test]
fn leader_with_corrupt_log_under_many_seeds() {
    for when in [sim::CorruptionTime::AtStart, sim::CorruptionTime::AfterStart, sim::CorruptionTime::WhileLeading] {
        under_many_seeds(move |trace| sim::leader_with_corrupt_log(trace, when));
    }
}

#[test]
fn all_states_damaged_under_many_seeds() {
    under_many_seeds(sim::all_states_damaged);
}

#[test]
fn only_whole_copy_is_down_under_many_seeds() {
    under_many_seeds(sim::only_whole_copy_is_down);
}

#[test]
fn interrupted_bootstrap_under_many_seeds() {
    under_many_seeds(sim::interrupted_bootstrap);
}

#[test]
fn interrupted_self_replacement_under_many_seeds() {
    under_many_seeds(sim::interrupted_self_replacement);
}

#[test]
fn lost_initial_member_under_many_seeds() {
    under_many_seeds(sim::lost_initial_member);
}

#[test]
fn interrupted_membership_change_under_many_seeds() {
    under_many_seeds(sim::interrupted_membership_change);
}

/// Run by the test below, in separate processes.
#[test]
#[ignore = "a part of one_seed_gives_one_trace_in_two_processes"]
fn print_trace() {
    let seed = number("HOLDFAST_SIM_SEED", 1);
    // State left over in the process must have no effect.
    for _ in 0..number("HOLDFAST_SIM_RUNS_BEFORE", 0) {
        sim::run(seed + 1, SCENARIO_TIMEOUT, sim::failover);
    }
    println!("TRACE-BEGIN\n{}TRACE-END", sim::run(seed, SCENARIO_TIMEOUT, sim::failover).text());
}

/// Runs one of these tests, and returns its output.
fn output_of_another_process(test: &str, settings: &[(&str, u64)]) -> String {
    let this_test = std::env::current_exe().expect("a running test has a file");
    let output = Command::new(this_test)
        .args(["--exact", test, "--ignored", "--nocapture", "--test-threads=1"])
        .envs(settings.iter().map(|(name, value)| (name, value.to_string())))
        .output()
        .expect("the test can start itself");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("what tests print is text")
}

fn trace_of_another_process(seed: u64, runs_before: u64) -> String {
    let text = output_of_another_process(
        "print_trace",
        &[("HOLDFAST_SIM_SEED", seed), ("HOLDFAST_SIM_RUNS_BEFORE", runs_before)],
    );
    let begin = text.find("TRACE-BEGIN").expect("a trace begins");
    let end = text.find("TRACE-END").expect("a trace ends");
    text[begin..end].to_owned()
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    let seed = number("HOLDFAST_SIM_SEED", 1);
    let one = trace_of_another_process(seed, 0);
    let two = trace_of_another_process(seed, 1);
    assert!(one.lines().count() > 50, "the trace is suspiciously short:\n{one}");
    if one != two {
        let at = one.lines().zip(two.lines()).position(|(a, b)| a != b);
        panic!("seed {seed} gave two traces; they part at line {at:?}");
    }
    assert_ne!(one, trace_of_another_process(seed + 1, 0), "two seeds gave one trace: the seed is not used");
}
