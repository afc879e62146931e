//! Workloads over real processes with random faults.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_jepsen::campaign;
use holdfast_jepsen::nemesis::{CorruptionTarget, Fault, FaultClass, FaultPlan, Scope};
use holdfast_jepsen::testbed::Testbed;
use holdfast_jepsen::testbed::process::{ProcessTestbed, Program, Server, find_or_skip};
use holdfast_jepsen::workload::WorkloadKind;

/// etcd returns corrupt values, so this shows that these tests can fail.
#[tokio::test(flavor = "multi_thread")]
async fn bit_flip_on_etcd_disk_is_detected() {
    if find_or_skip(Program::Etcd).is_none() {
        return;
    }
    let scope = Scope { classes: Vec::new(), faults: FAULTS, zones: Some(vec!["a".to_owned()]) };
    let plan = FaultPlan::draw(SEED, &scope);
    let testbed = Arc::new(ProcessTestbed::start(Server::Etcd, &plan).await);
    let corrupted = Arc::clone(&testbed);
    let corruption = tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(2)).await;
            corrupted.inject_fault(&Fault::Corruption { node: 0, target: CorruptionTarget::State }).await;
        }
    });
    let report = campaign::run(testbed, &plan, WorkloadKind::Register).await;
    corruption.abort();
    println!("{report}");
    let wrong_reads = report.violations.iter().filter(|violation| violation.property == "linearizable").count();
    assert!(wrong_reads > 0, "values were wrong, and no checker noticed: {report}\n{}", report.timeline.text());
}

/// Long enough for a fault of each class.
const FAULTS: Duration = Duration::from_secs(10);
const SEED: u64 = 4;

async fn under(kind: WorkloadKind, seed: u64, classes: &[FaultClass]) {
    let zones = Some(["a", "b", "c"].map(str::to_owned).to_vec());
    let plan = FaultPlan::draw(seed, &Scope { classes: classes.to_vec(), faults: FAULTS, zones });
    let testbed = Arc::new(ProcessTestbed::start(Server::Holdfast, &plan).await);
    let report = campaign::run(testbed, &plan, kind).await;
    println!("{report}");
    let injected: u64 = report.fault_counts.values().map(|hits| hits.injected).sum();
    assert!(
        report.operation_counts.ok > 20 && injected > 0,
        "hardly anything was done, so hardly anything was tested: {report}"
    );
    report.assert_passed(Path::new(env!("CARGO_TARGET_TMPDIR")), "make test TEST=jepsen::");
}

const ENDS_AND_PAUSES: [FaultClass; 3] = [FaultClass::Kill, FaultClass::Pause, FaultClass::Restart];

#[tokio::test(flavor = "multi_thread")]
async fn registers_under_kills_and_pauses() {
    under(WorkloadKind::Register, SEED, &ENDS_AND_PAUSES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn most_workloads_at_once_under_kills_and_pauses() {
    under(WorkloadKind::Mixed, SEED, &ENDS_AND_PAUSES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_the_past_under_kills_and_pauses() {
    under(WorkloadKind::Compaction, SEED, &ENDS_AND_PAUSES).await;
}

/// Without root only link faults are injected.
#[tokio::test(flavor = "multi_thread")]
async fn registers_over_bad_links_and_disks() {
    let classes =
        [FaultClass::OneWay, FaultClass::Flap, FaultClass::Delay, FaultClass::PowerLoss, FaultClass::HungDisk];
    under(WorkloadKind::Register, 20, &classes).await;
}
