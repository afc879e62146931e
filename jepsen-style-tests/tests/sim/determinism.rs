//! A seed must give the same trace in every process, or a failure could not be replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use holdfast_jepsen::campaign::regions;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant};

use crate::campaign::{kind_of, plan_of};
use crate::scenarios::basic::failover;
use crate::{SCENARIO_TIMEOUT, number};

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
        |seed| match seed % 8 {
            0 | 4 => regions::switchovers(seed, ActiveMutant::default()),
            3 => regions::migration(seed, ActiveMutant::default()),
            _ => sim::campaign(&plan_of(seed), kind_of(seed), ActiveMutant::default()),
        },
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

/// Run by the test below, in separate processes.
#[test]
#[ignore = "a part of one_seed_gives_one_trace_in_two_processes"]
fn print_trace() {
    let seed = number("HOLDFAST_SIM_SEED", 1);
    // State left over in the process must have no effect.
    for _ in 0..number("HOLDFAST_SIM_RUNS_BEFORE", 0) {
        sim::run(seed + 1, SCENARIO_TIMEOUT, failover);
    }
    println!("TRACE-BEGIN\n{}TRACE-END", sim::run(seed, SCENARIO_TIMEOUT, failover).text());
}

/// Runs one of these tests, and returns its output.
fn output_of_another_process(test: &str, settings: &[(&str, u64)]) -> String {
    let this_test = std::env::current_exe().expect("a running test has a file");
    let output = Command::new(this_test)
        .args(["--exact", &format!("determinism::{test}"), "--ignored", "--nocapture", "--test-threads=1"])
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
