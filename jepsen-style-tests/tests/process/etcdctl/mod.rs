//! Runs the same commands of an unmodified etcdctl on a Holdfast cluster and an etcd cluster, and compares the output.
//!
//! ```text
//!   script.txt ---> session.rs with Holdfast ---> normal.rs --\
//!              \--> session.rs with etcd     ---> normal.rs ---> equal, or in the table of differences.rs
//! ```
//!
//! Two pairs of etcdctl and etcd are tested: the installed one (PATH, or HOLDFAST_ETCDCTL_BIN and HOLDFAST_ETCD_BIN),
//! and another version (HOLDFAST_ETCDCTL and HOLDFAST_ETCD). A missing pair is skipped.
//! HOLDFAST_JEPSEN_SERVER=etcd compares etcd with itself, which must find no difference.

mod differences;
mod history;
mod normal;
mod restored;
mod script;
mod session;
mod snapshot;

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find_or_skip, named_by, run, skip,
};

use script::Step;
use session::Session;

/// Of the same version.
#[derive(Clone)]
struct Pair {
    etcdctl: PathBuf,
    etcd: PathBuf,
}

impl Pair {
    /// From 3.6 on, etcdctl neither restores nor inspects snapshots, which these tests need.
    fn unless_too_new(self) -> Option<Self> {
        let version = run(&self.etcdctl, &["version".to_owned()], "", WAIT_TIMEOUT).out();
        if ["version: 3.4.", "version: 3.5."].iter().any(|known| version.contains(known)) {
            return Some(self);
        }
        skip(format!("{} is not of version 3.4 or 3.5", self.etcdctl.display()));
        None
    }
}

fn installed() -> Option<Pair> {
    Pair { etcdctl: find_or_skip(Program::Etcdctl)?, etcd: find_or_skip(Program::Etcd)? }.unless_too_new()
}

fn second() -> Option<Pair> {
    let pair = || Some(Pair { etcdctl: named_by("HOLDFAST_ETCDCTL")?, etcd: named_by("HOLDFAST_ETCD")? });
    let Some(pair) = pair() else {
        skip("no second version in HOLDFAST_ETCDCTL and HOLDFAST_ETCD");
        return None;
    };
    pair.unless_too_new()
}

/// `None` if there is no difference, or it is accepted.
fn compare(step: &Step, ours: &str, theirs: &str) -> Option<String> {
    if ours == theirs {
        return None;
    }
    if let Some(known) = differences::known(step) {
        println!("known difference at `{}`: {}", step.text(), known.reason);
        return None;
    }
    Some(format!("$ etcdctl {}\n-- holdfast:\n{ours}\n-- etcd:\n{theirs}\n", step.text()))
}

async fn same_answers(pair: Option<Pair>) {
    let Some(Pair { etcdctl, etcd }) = pair else { return };
    let steps = Arc::new(script::steps(include_str!("script.txt")));
    let ours = tokio::spawn(answers(ProcessClusterSpec::from_env(3), etcdctl.clone(), Arc::clone(&steps)));
    let theirs = tokio::spawn(answers(ProcessClusterSpec::etcd(3).program(etcd), etcdctl, Arc::clone(&steps)));
    let ours = ours.await.expect("the Holdfast side gets through the script");
    let theirs = theirs.await.expect("the etcd side gets through the script");
    let both = steps.iter().zip(ours.iter().zip(&theirs));
    let found: Vec<String> = both.filter_map(|(step, (ours, theirs))| compare(step, ours, theirs)).collect();
    println!("{} commands compared, {} differ", steps.len(), found.len());
    assert!(found.is_empty(), "{} of {} commands differ:\n\n{}", found.len(), steps.len(), found.join("\n"));
}

/// On a new cluster.
async fn answers(spec: ProcessClusterSpec, etcdctl: PathBuf, steps: Arc<Vec<Step>>) -> Vec<String> {
    let mut session = Session::begin(ProcessCluster::start(&spec).await, &etcdctl).await;
    let mut answers = Vec::with_capacity(steps.len());
    for step in steps.iter() {
        answers.push(session.run_step(step).await);
    }
    answers
}

/// Throughput depends on the machine, but etcd's load checks must complete without errors.
async fn checks(pair: Option<Pair>) {
    let Some(Pair { etcdctl, .. }) = pair else { return };
    let mut session = Session::begin(ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await, &etcdctl).await;
    let perf = session.check("perf").await;
    println!("check perf:\n{}", results(&perf));
    assert!(perf.code.is_some() && !perf.out().contains("FAIL: too many errors"), "{}", perf.combined_output());
    assert!(perf.out().contains("Throughput"), "{}", perf.combined_output());
    let scale = session.check("datascale").await;
    println!("check datascale:\n{}", results(&scale));
    // The result compares the server's memory before and after, from the metrics.
    assert!(scale.out().contains("Approximate system memory used"), "{}", scale.combined_output());
}

/// Without the progress bars.
fn results(ran: &CommandOutput) -> String {
    let out = ran.out();
    let lines = out.lines().filter(|line| line.starts_with("PASS") || line.starts_with("FAIL"));
    lines.map(|line| format!("  {line}\n")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_gets_the_same_answers() {
    same_answers(installed()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_etcdctl_gets_the_same_answers() {
    same_answers(second()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_snapshot_restores_into_holdfast() {
    restored::from_etcd_snapshot(installed()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_etcd_snapshot_restores_into_holdfast() {
    restored::from_etcd_snapshot(second()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_restores_into_etcd() {
    snapshot::becomes_an_etcd(installed()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_restores_into_other_etcd() {
    snapshot::becomes_an_etcd(second()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of a minute"]
async fn etcdctl_checks_complete() {
    checks(installed()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of a minute"]
async fn other_etcdctl_checks_complete() {
    checks(second()).await;
}
