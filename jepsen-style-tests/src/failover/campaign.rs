//! For each failure, starts a cluster of each server, then runs the rounds on them in turn.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::FailoverError;
use super::args::FailoverArgs;
use super::failure::{FailoverSetup, LeaderFailure};
use super::record::{FailoverRecord, FailoverRound};
use super::stream::WriteStream;
use crate::bench::{circumstances, load_average};
use crate::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, holdfast_bin};

/// Sparse: takes only the space that is written.
const DISK_MB: u64 = 1024;
/// Acknowledged writes before a failure, and after it.
const WARM_UP_WRITES: u64 = 60;
/// Still belongs to the round.
const ROUND_GRACE_TIME: Duration = Duration::from_millis(300);

pub(super) async fn run(args: &FailoverArgs) -> Result<FailoverRecord, FailoverError> {
    let (contenders, shapes): (Vec<_>, Vec<_>) = args.contenders()?.into_iter().unzip();
    let program = args.holdfast.clone().unwrap_or_else(holdfast_bin);
    let fresh = FailoverRecord {
        contenders,
        every_ms: args.every_ms,
        fault_ms: args.fault_ms,
        rounds: BTreeMap::new(),
        circumstances: Vec::new(),
    };
    let mut record = FailoverRecord::open(args.record.as_deref(), fresh)?;
    let events = if args.events.is_empty() { LeaderFailure::ALL.to_vec() } else { args.events.clone() };
    let sides = 0..record.contenders.len();
    let wanted = usize::try_from(args.rounds).unwrap_or(usize::MAX);
    let is_done = |record: &FailoverRecord, event| sides.clone().all(|side| record.of(event, side).len() >= wanted);
    for event in events {
        if is_done(&record, event) {
            continue;
        }
        match start_all(event, &shapes).await {
            Ok(sides) => {
                record.note(&circumstances(&program));
                rounds(event, sides, args, &mut record).await?;
            }
            Err(why) => println!("{}: left out: {why}", event.title()),
        }
    }
    Ok(record)
}

/// Requests of the last round may still be in flight.
struct ServerRun {
    setup: FailoverSetup,
    last_round: Option<JoinHandle<FailoverRound>>,
}

async fn start_all(event: LeaderFailure, shapes: &[ProcessClusterSpec]) -> Result<Vec<ServerRun>, String> {
    let mut sides = Vec::new();
    for spec in shapes {
        sides.push(ServerRun { setup: start(event, spec).await?, last_round: None });
    }
    Ok(sides)
}

async fn start(event: LeaderFailure, spec: &ProcessClusterSpec) -> Result<FailoverSetup, String> {
    if !event.needs_disks() {
        return Ok(FailoverSetup { cluster: ProcessCluster::start(spec).await, disks: Vec::new() });
    }
    let disks = spec.zones.iter().map(|_| SmallDisk::mount(DISK_MB)).collect::<Result<Vec<_>, _>>()?;
    let mut cluster = ProcessCluster::prepare(spec);
    for (index, disk) in disks.iter().enumerate() {
        cluster.set_data_dir(index, disk.root().join("data"));
    }
    (0..cluster.len()).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    Ok(FailoverSetup { cluster, disks })
}

async fn rounds(
    event: LeaderFailure,
    mut sides: Vec<ServerRun>,
    args: &FailoverArgs,
    record: &mut FailoverRecord,
) -> Result<(), FailoverError> {
    let count = usize::try_from(args.rounds).unwrap_or(usize::MAX);
    let done: Vec<usize> = (0..sides.len()).map(|index| record.of(event, index).len()).collect();
    let all: Vec<usize> = (0..sides.len()).collect();
    for number in done.iter().copied().min().unwrap_or(count)..count {
        // Reversed in every other round, so that no server always runs after the same one.
        let order: Vec<usize> = if number % 2 == 0 { all.clone() } else { all.iter().rev().copied().collect() };
        for index in order.into_iter().filter(|index| done[*index] <= number) {
            let side = &mut sides[index];
            side.ended(event, index, record).await;
            let begun = Instant::now();
            side.last_round = Some(one_round(event, &mut side.setup, args).await);
            println!("{}, {}: {:.1} s", event.title(), record.contenders[index].label, begun.elapsed().as_secs_f64());
        }
        record.save(args.record.as_deref())?;
    }
    for (index, side) in sides.iter_mut().enumerate() {
        side.ended(event, index, record).await;
        side.setup.cluster.wait_equal_hashes().await;
    }
    record.save(args.record.as_deref())
}

impl ServerRun {
    async fn ended(&mut self, event: LeaderFailure, index: usize, record: &mut FailoverRecord) {
        let Some(ending) = self.last_round.take() else { return };
        let round = ending.await.expect("a round does not panic");
        let (label, number) = (&record.contenders[index].label, record.of(event, index).len() + 1);
        println!("{}, {label}, round {number}: {round:?}", event.title());
        record.push(event, index, round);
    }
}

/// Returns when the cluster is healthy again; the round is complete when its last request has ended.
async fn one_round(event: LeaderFailure, setup: &mut FailoverSetup, args: &FailoverArgs) -> JoinHandle<FailoverRound> {
    setup.cluster.wait_formed().await;
    let leader = setup.cluster.wait_leader(None).await;
    let stream = WriteStream::start(&setup.cluster, args.every());
    stream.wait_writes(WARM_UP_WRITES).await;
    let round = stream.begin();
    event.inject(setup, leader, &stream, args.fault()).await;
    stream.wait_writes(WARM_UP_WRITES).await;
    tokio::time::sleep(ROUND_GRACE_TIME).await;
    let outage = stream.longest_write_gap();
    stream.stop();
    let ending = tokio::spawn(async move {
        stream.drain().await;
        let counted = round.lock().clone();
        let outage_us = u64::try_from(outage.as_micros()).unwrap_or(u64::MAX);
        FailoverRound { outage_us, load: load_average(), ..counted }
    });
    setup.cluster.wait_caught_up(leader).await;
    ending
}
