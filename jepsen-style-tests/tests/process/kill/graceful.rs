//! Planned changes of the leader: a graceful stop, and a leadership transfer.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{
    Findings, Load, ProcessCluster, ProcessClusterSpec, WriteAvailability, WriterEndpoints,
};

use super::{BREATH, PREFIX, VALUE_BYTES, WRITERS, stop_load_and_verify};

fn ms(duration: Duration) -> u128 {
    duration.as_millis()
}

/// The default election timeout: a change with an election takes longer.
const ELECTION: Duration = Duration::from_millis(400);

/// With fewer than a hundred values, p99 is the maximum.
fn spread(mut all: Vec<Duration>) -> String {
    all.sort();
    let at = |percent: usize| ms(all[(all.len() * percent).div_ceil(100).saturating_sub(1)]);
    format!("p50 {} ms, p99 {} ms, max {} ms", at(50), at(99), ms(all[all.len() - 1]))
}

/// Most changes must need no election. Their duration depends on the machine.
fn expect_transferred(what: &str, seen: &[WriteAvailability]) {
    let waited = seen.iter().filter(|seen| seen.longest_gap > ELECTION).count();
    assert!(waited * 2 < seen.len(), "{what}: in {waited} of {} rounds there was an election", seen.len());
}

fn report(what: &str, seen: &[WriteAvailability], findings: Findings) {
    let of = |part: fn(&WriteAvailability) -> Duration| seen.iter().map(part).collect::<Vec<_>>();
    println!("{what}: {} rounds; {findings}", seen.len());
    println!("  no write acknowledged to any client for: {}", spread(of(|seen| seen.longest_gap)));
    println!("  the slowest write of each round:      {}", spread(of(|seen| seen.latency_max)));
    println!("  silences in ms: {:?}", of(|seen| seen.longest_gap).into_iter().map(ms).collect::<Vec<_>>());
}

fn expect_none_failed(what: &str, findings: Findings, last_failure: &str) {
    let failed = findings.failed + u64::try_from(findings.unknown).unwrap_or(u64::MAX);
    assert_eq!(failed, 0, "{what}: {failed} requests failed; the last: {last_failure}");
}

/// SIGTERM to the leader, repeatedly.
pub async fn stopped(rounds: usize) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    let mut seen = Vec::with_capacity(rounds);
    for _ in 0..rounds {
        load.wait_writes(BREATH).await;
        let leader = cluster.wait_leader(None).await;
        load.reset_availability();
        cluster.terminate(leader).await;
        load.wait_writes(BREATH).await;
        seen.push(load.availability());
        cluster.restart(leader).await;
    }
    let last_failure = load.last_failure();
    let findings = stop_load_and_verify(&mut cluster, load).await;
    report("leader stopped", &seen, findings);
    expect_transferred("leader stopped", &seen);
    expect_none_failed("leader stopped", findings, &last_failure);
}

/// Half of the writers use all nodes, the others a fixed one each.
pub async fn moved(rounds: usize) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS / 2, VALUE_BYTES);
    let fixed = Load::start_with_endpoints(&cluster, WriterEndpoints::One, "fixed/", WRITERS / 2, VALUE_BYTES);
    let mut seen = Vec::with_capacity(rounds);
    for round in 0..rounds {
        load.wait_writes(BREATH).await;
        let leader = cluster.wait_leader(None).await;
        load.reset_availability();
        fixed.reset_availability();
        cluster.move_leader((leader + 1 + round % 2) % 3).await;
        load.wait_writes(BREATH).await;
        fixed.wait_writes(BREATH).await;
        seen.extend([load.availability(), fixed.availability()]);
    }
    let failures = [load.last_failure(), fixed.last_failure()].join(", ");
    let theirs = fixed.stop().await.check(&cluster.client(), "fixed/").await;
    let findings = stop_load_and_verify(&mut cluster, load).await;
    report("leadership moved", &seen, findings);
    expect_transferred("leadership moved", &seen);
    expect_none_failed("leadership moved", findings, &failures);
    expect_none_failed("leadership moved, clients of one node", theirs, &failures);
}
