//! Mutation tests: the simulator must detect each planted bug. `make mutants`, or `make mutants
//! MUTANT=vote-not-synced`.
//!
//! ```text
//!   every_mutant_is_caught      tests two mutants at a time, each in its own processes, and prints the table
//!     run_one_mutant             runs the campaigns of `make sim`, or a scenario, seed after seed, until one finds a
//!                                violation
//! ```
//!
//! A seed that also fails without the mutant does not count, and is listed. A seed that hangs detects nothing, and its
//! process is killed. Problems that the simulator itself detects, such as a cluster that spins while time is frozen,
//! count as detected, and so does a crash of the process.
//!
//! Variables: HOLDFAST_MUTANT (default: all), HOLDFAST_MUTANTS_SEEDS (for each mutant), HOLDFAST_SIM_SEED (the
//! first); for `run_one_mutant`, HOLDFAST_MUTANTS_SHOW=1 prints all log lines and the timeline, and
//! HOLDFAST_MUTANTS_CONTROL=1 runs one seed without the mutant.

use std::any::type_name_of_val;
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, exit};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use holdfast_base::env::mutants::{MUTANTS, MutantInfo};
use holdfast_jepsen::campaign::regions;
use holdfast_jepsen::report::Violation;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::campaign::{FAULTS, kind_of, plan_of};
use crate::scenarios::archive::regions::{following, migration, promotion};
use crate::scenarios::overload::{self, floods};
use crate::scenarios::reads::{counts, follower};
use crate::scenarios::{agent, archive, commits, corruption, disks, joining, leaders, watches};
use crate::{SCENARIO_TIMEOUT, number};

const SEEDS_MAX: u64 = 300;
/// In real time; most take half a second.
const SEED_MAX: Duration = Duration::from_secs(60);
const MUTANT_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const AT_A_TIME: usize = 2;
/// Prefix of lines for the parent process.
const REPORT_PREFIX: &str = "MUTANT-REPORT ";

fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

// ---- one mutant ----

/// What the child process reports to its parent, one line each.
#[derive(Debug, Serialize, Deserialize)]
enum Report {
    Started {
        seed: u64,
    },
    /// How often a node ran the mutated line.
    Reached {
        count: u64,
    },
    Detected {
        seed: u64,
        properties: Vec<String>,
        first: String,
    },
    /// The seed also fails without the mutant.
    FailsWithoutMutant {
        seed: u64,
    },
    Hung {
        seed: u64,
    },
    /// The last seed, or the time limit.
    NotDetected,
    /// The answer to HOLDFAST_MUTANTS_CONTROL.
    Control {
        passed: bool,
    },
}

impl Report {
    /// Starts a new line, because the test harness may have begun one.
    fn print(&self) {
        println!("\n{REPORT_PREFIX}{}", serde_json::to_string(self).expect("a report is JSON"));
    }

    fn parse(line: &str) -> Option<Self> {
        let json = line.strip_prefix(REPORT_PREFIX)?;
        Some(serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}")))
    }
}

struct SeedResult {
    violations: Vec<Violation>,
    mutant_reached: u64,
}

/// For a mutant that needs a situation which campaigns rarely reach.
fn run_scenario(mutant: ActiveMutant, seed: u64) -> Option<sim::ScenarioRun> {
    macro_rules! run {
        ($scenario:expr) => {
            sim::try_run(seed, SCENARIO_TIMEOUT, mutant, $scenario)
        };
    }
    Some(match setting("HOLDFAST_MUTANT")?.as_str() {
        "absent-counted-short" => run!(corruption::only_whole_copy_is_down),
        "unarchived-entries-purged" | "failed-upload-counted" | "restore-keeps-whole-entry" => {
            run!(|trace| archive::archive_outage(trace, FAULTS))
        }
        "snapshot-without-outcomes" | "reused-key-answered" => run!(overload::outcome_in_snapshot),
        "notice-before-sync" => run!(commits::early::unsynced_copy_does_not_count),
        "read-misses-early-commit" => run!(commits::early::read_index_covers_early_commits),
        "restart-disowns-notice" => run!(commits::early::read_sees_an_early_commit_that_its_follower_has_lost),
        "minority-confirms-read" => run!(follower::follower_reads_of_five),
        "late-readers-share-round" => run!(follower::late_reader),
        "earlier-round-confirms-read" => run!(follower::overlapping_rounds),
        "any-term-confirms-read" => run!(follower::replaced_leader_reads),
        "counts-outlive-snapshot" | "count-ignores-revision" => run!(counts::counts_across_states),
        "late-write-proposed" => run!(overload::late_write),
        "renewal-misses-revocation" => run!(overload::renewal_beside_slow_apply),
        "expiry-repeated-after-repair" => run!(leaders::lease_across_repair),
        "one-suspicion-deposes" => run!(leaders::suspicions::one_bad_link),
        "lease-renewed-unproved" => run!(leaders::renewal_on_isolated_leader),
        "priority-ignored" => run!(floods::overload),
        "unsent-response-not-counted" => run!(floods::unread_responses),
        "merge-unverified" => run!(corruption::all_states_damaged),
        "index-before-sync" => run!(disks::torn_writes),
        "watch-progress-too-far" => run!(watches::progress_behind_queued_events),
        "watch-gap-at-snapshot" | "watch-gap-at-move" => run!(watches::watch_on_lagging_member),
        "emptied-member-keeps-vote" => run!(joining::emptied_member),
        "init-with-member-away" => run!(joining::lost_cluster),
        "restore-leaves-no-mark" => run!(archive::replaced::replaced_through_archive),
        "successor-ignored" => run!(archive::replaced::replaced_at_peer_url),
        "worse-survivor-chosen" => run!(archive::recovery::from_survivor),
        "recovered-cluster-serves-at-once" => run!(archive::recovery::step_back),
        "first-member-serves-alone" => run!(joining::first_member_alone),
        "decommissioned-name-joins" => run!(joining::grow_and_shrink),
        "import-keeps-rows" => run!(following::gap),
        "deadlines-outlive-demotion" => run!(promotion::long_demotion),
        "cutover-without-drain" => run!(migration::cutover::lagging_target),
        "undone-fence-kept" => run!(migration::cutover::late_lifting),
        "copy-keeps-deleted-keys" => run!(migration::source::compacted_source),
        "source-not-probed" => run!(|trace| migration::source::restored_source(trace, 5)),
        "agent-repeats-without-key" => run!(agent::calls::calls_survive_outages),
        "agent-renews-for-dead-client" => run!(agent::leases::stopped_applications_lose_leases),
        "agent-progress-overtakes-event" => run!(agent::watches::watches_survive_outages),
        _ => return None,
    })
}

fn run_campaign(mutant: ActiveMutant, seed: u64) -> sim::CampaignResult {
    match setting("HOLDFAST_MUTANT").unwrap_or_default().as_str() {
        "followed-twice"
        | "expiry-by-own-term"
        | "demoted-cluster-writes"
        | "demoted-cluster-reads"
        | "promoted-after-decline" => regions::switchovers(seed, mutant),
        "promotion-without-jump" | "lost-deletions-unlisted" => regions::forced_promotion(seed, mutant),
        "read-ignores-source" | "any-fence-lifted" | "held-lease-expires" => regions::migration(seed, mutant),
        _ => sim::campaign(&plan_of(seed), kind_of(seed), mutant),
    }
}

/// `None` if the seed hangs.
fn run_seed(mutant: ActiveMutant, seed: u64) -> Option<SeedResult> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        if let Some(run) = run_scenario(mutant, seed) {
            let violations = run.panic.iter().map(|message| Violation::of("scenario", message)).collect();
            let _too_late = sender.send(SeedResult { violations, mutant_reached: run.mutant_reached });
            return;
        }
        let outcome = run_campaign(mutant, seed);
        if setting("HOLDFAST_MUTANTS_SHOW").is_some() {
            println!("{}", outcome.run.trace.text());
            outcome.report.iter().for_each(|report| println!("{}", report.timeline.text()));
            outcome.violations.iter().for_each(|violation| println!("{violation}"));
        }
        // The receiver may have timed out.
        let _too_late =
            sender.send(SeedResult { violations: outcome.violations, mutant_reached: outcome.run.mutant_reached });
    });
    receiver.recv_timeout(SEED_MAX).ok()
}

fn passes_without_mutant(seed: u64) -> bool {
    run_seed(ActiveMutant::default(), seed).is_some_and(|result| result.violations.is_empty())
}

/// Run by the test below. The environment selects mutant and seeds.
#[test]
#[ignore = "a part of every_mutant_is_caught"]
fn run_one_mutant() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    if number("HOLDFAST_MUTANTS_CONTROL", 0) == 1 {
        Report::Control { passed: passes_without_mutant(first) }.print();
        exit(0);
    }
    let name = setting("HOLDFAST_MUTANT").expect("HOLDFAST_MUTANT names a mutant");
    let info = MUTANTS.iter().find(|info| info.name == name).unwrap_or_else(|| panic!("no mutant is named {name}"));
    let started = Instant::now();
    for seed in first..number("HOLDFAST_MUTANTS_END", first + 1) {
        if started.elapsed() > MUTANT_TIMEOUT {
            break;
        }
        Report::Started { seed }.print();
        let Some(result) = run_seed(ActiveMutant(Some(info.mutant)), seed) else {
            Report::Hung { seed }.print();
            exit(0);
        };
        Report::Reached { count: result.mutant_reached }.print();
        let Some(first) = result.violations.first() else { continue };
        if !passes_without_mutant(seed) {
            Report::FailsWithoutMutant { seed }.print();
            continue;
        }
        let properties: BTreeSet<&str> = result.violations.iter().map(|violation| &*violation.property).collect();
        let properties = properties.into_iter().map(str::to_owned).collect();
        let first = first.to_string().lines().next().unwrap_or_default().chars().take(200).collect();
        Report::Detected { seed, properties, first }.print();
        return;
    }
    Report::NotDetected.print();
}

// ---- all mutants ----

#[derive(Clone, Debug)]
struct Detection {
    seed: u64,
    properties: Vec<String>,
    first: String,
}

/// The result of all seeds of a mutant.
#[derive(Clone, Debug, Default)]
struct Search {
    detection: Option<Detection>,
    hung: u64,
    /// Seeds in which a node ran the mutated line.
    reached: u64,
    fail_without_mutant: Vec<u64>,
}

/// Starts `run_one_mutant` in a process of its own. Returns its reports, and its stderr.
fn run_child(mutant: &str, seeds: std::ops::Range<u64>, control: u64) -> (Vec<Report>, String) {
    // The function's own name, so that a renamed test cannot be missed.
    let path = type_name_of_val(&run_one_mutant);
    let test = path.split_once("::").map_or(path, |(_, test)| test);
    let output = Command::new(std::env::current_exe().expect("a running test has a file"))
        .args(["--exact", test, "--ignored", "--nocapture", "--test-threads=1"])
        .env("HOLDFAST_MUTANT", mutant)
        .env("HOLDFAST_SIM_SEED", seeds.start.to_string())
        .env("HOLDFAST_MUTANTS_END", seeds.end.to_string())
        .env("HOLDFAST_MUTANTS_CONTROL", control.to_string())
        .output()
        .expect("the test can start itself");
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    (stdout.lines().filter_map(Report::parse).collect(), stderr)
}

impl Search {
    fn run(mutant: &str, first: u64, seeds: u64) -> Self {
        let (started, mut search) = (Instant::now(), Self::default());
        let (mut from, end) = (first, first + seeds);
        while from < end && search.detection.is_none() && started.elapsed() < MUTANT_TIMEOUT {
            let (reports, stderr) = run_child(mutant, from..end, 0);
            from = search.add(mutant, reports, &stderr, end);
        }
        search
    }

    /// Returns the seed to go on with: a child ends early if a seed hangs or crashes it.
    fn add(&mut self, mutant: &str, reports: Vec<Report>, stderr: &str, end: u64) -> u64 {
        let mut last_started = None;
        for report in reports {
            match report {
                Report::Started { seed } => last_started = Some(seed),
                Report::Reached { count } => self.reached += u64::from(count > 0),
                Report::FailsWithoutMutant { seed } => self.fail_without_mutant.push(seed),
                Report::Detected { seed, properties, first } => {
                    self.detection = Some(Detection { seed, properties, first });
                    return end;
                }
                Report::Hung { seed } => {
                    self.hung += 1;
                    return seed + 1;
                }
                Report::NotDetected | Report::Control { .. } => return end,
            }
        }
        let seed = last_started.unwrap_or_else(|| panic!("{mutant}: no seed was started:\n{stderr}"));
        let (control, _) = run_child(mutant, seed..seed + 1, 1);
        if control.iter().any(|report| matches!(report, Report::Control { passed: true })) {
            let panic = stderr.lines().find(|line| line.contains("panicked at")).unwrap_or("no panic message");
            let first = format!("the simulator's process crashed: {panic}");
            self.detection = Some(Detection { seed, properties: vec!["panic".to_owned()], first });
        } else {
            self.fail_without_mutant.push(seed);
        }
        seed + 1
    }

    fn row(&self, info: &MutantInfo, first: u64) -> String {
        let (seeds, by) = match &self.detection {
            Some(detection) => ((detection.seed - first + 1).to_string(), detection.properties.join(", ")),
            None => ("not detected".to_owned(), String::new()),
        };
        format!("| {} | {} | {by} | {seeds} |", info.name, info.description)
    }
}

#[test]
#[ignore = "takes minutes: make mutants"]
fn every_mutant_is_caught() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let seeds = number("HOLDFAST_MUTANTS_SEEDS", SEEDS_MAX);
    let wanted = setting("HOLDFAST_MUTANT");
    let is_wanted =
        |info: &&MutantInfo| wanted.as_ref().is_none_or(|names| names.split(',').any(|name| name == info.name));
    let mutants: Vec<&MutantInfo> = MUTANTS.iter().filter(is_wanted).collect();
    assert!(!mutants.is_empty(), "no mutant is named {wanted:?}");
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..AT_A_TIME {
            scope.spawn(|| {
                while let Some(info) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let search = Search::run(info.name, first, seeds);
                    let example = search.detection.as_ref().map_or("", |detection| &*detection.first);
                    println!("{}", search.row(info, first));
                    println!("    reached in {} seeds, {} hung; {example}", search.reached, search.hung);
                    if !search.fail_without_mutant.is_empty() {
                        println!("    fail without the mutant too: seeds {:?}", search.fail_without_mutant);
                    }
                    results.lock().insert(info.name, search);
                }
            });
        }
    });
    let results = results.into_inner();
    let detections = results.values().filter_map(|search| search.detection.as_ref());
    let mut needed: Vec<u64> = detections.map(|detection| detection.seed - first + 1).collect();
    needed.sort_unstable();
    let summary = match needed.get(needed.len() / 2) {
        Some(median) => format!("{} of {} are detected; median: {median} seeds.", needed.len(), mutants.len()),
        None => format!("None of {} is detected.", mutants.len()),
    };
    let rows: Vec<String> = mutants.iter().map(|info| results[info.name].row(info, first)).collect();
    let table = format!(
        "{summary} Seeds from {first} on, at most {seeds} for each.\n\n| mutant | bug | detected by | seeds |\n\
         |---|---|---|---|\n{}\n",
        rows.join("\n")
    );
    println!("\n{table}");
    let missed: Vec<&str> =
        mutants.iter().map(|info| info.name).filter(|name| results[name].detection.is_none()).collect();
    assert!(missed.is_empty(), "not detected: {missed:?}");
}
