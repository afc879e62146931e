//! For each failure, starts a cluster for each contender, then runs the rounds on them in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::FailoverError;
use super::args::FailoverArgs;
use super::ballast::{self, BALLAST_BYTES};
use super::failure::MemberFailure;
use super::record::{FailoverRecord, FailoverRound};
use super::setup::{Contender, FailoverSetup};
use super::stream::WriteStream;
use crate::bench::{circumstances, load_average};
use crate::testbed::NodeIndex;

/// Acknowledged writes before a failure. New clients measure the usual latency meanwhile.
const WARM_UP_WRITES: u64 = 200;
/// After a failure has ended. The member's return still belongs to the round.
const COOL_DOWN_WRITES: u64 = 60;
const ROUND_GRACE_TIME: Duration = Duration::from_millis(300);

pub(super) async fn run(args: &FailoverArgs, contenders: &[Contender]) -> Result<FailoverRecord, FailoverError> {
    let fresh = FailoverRecord {
        contenders: contenders.iter().map(|contender| contender.target.clone()).collect(),
        every_ms: args.every_ms,
        fault_ms: args.fault_ms,
        rounds: BTreeMap::new(),
        circumstances: Vec::new(),
    };
    let mut record = FailoverRecord::open(args.record.as_deref(), fresh)?;
    let wanted = usize::try_from(args.rounds).unwrap_or(usize::MAX);
    for &event in &args.events {
        if (0..contenders.len()).all(|side| record.of(event, side).len() >= wanted) {
            continue;
        }
        match start_all(event, contenders).await {
            Ok(sides) => {
                record.note(&circumstances(&args.servers.holdfasts()[0]));
                rounds(event, sides, args, &mut record).await?;
            }
            Err(why) => println!("{}: left out: {why}", event.title()),
        }
    }
    Ok(record)
}

/// Calls of the last round may still be in flight.
struct ServerRun {
    setup: FailoverSetup,
    last_round: Option<JoinHandle<FailoverRound>>,
}

async fn start_all(event: MemberFailure, contenders: &[Contender]) -> Result<Vec<ServerRun>, String> {
    if event == MemberFailure::KillLarge {
        ballast::allow().map_err(|error| format!("stack limit not raised: {error}"))?;
    }
    let mut sides = Vec::new();
    for contender in contenders {
        sides.push(ServerRun { setup: FailoverSetup::start(contender, event.equipment()).await?, last_round: None });
    }
    Ok(sides)
}

async fn rounds(
    event: MemberFailure,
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
            side.end_round(event, index, record).await;
            side.last_round = Some(one_round(event, &mut side.setup, args).await);
        }
        record.save(args.record.as_deref())?;
    }
    for (index, side) in sides.iter_mut().enumerate() {
        side.end_round(event, index, record).await;
        side.setup.cluster.wait_equal_hashes().await;
    }
    record.save(args.record.as_deref())
}

impl ServerRun {
    async fn end_round(&mut self, event: MemberFailure, index: usize, record: &mut FailoverRecord) {
        let Some(ending) = self.last_round.take() else { return };
        let round = ending.await.expect("a round does not panic");
        let (label, number) = (&record.contenders[index].label, record.of(event, index).len() + 1);
        println!("{}, {label}, round {number}: {round:?}", event.title());
        record.push(event, index, round);
        let cluster = &mut self.setup.cluster;
        if event == MemberFailure::PauseFollower {
            (0..cluster.len()).for_each(|member| cluster.resume(member));
        }
        for member in 0..cluster.len() {
            cluster.wait_caught_up(member).await;
        }
    }
}

/// The round is complete when its last call has ended.
async fn one_round(event: MemberFailure, setup: &mut FailoverSetup, args: &FailoverArgs) -> JoinHandle<FailoverRound> {
    setup.cluster.wait_formed().await;
    let stream = WriteStream::start(setup.callers(), args.every(), event.call_mix());
    let (leader, term) = warm_up(event, setup, &stream).await;
    stream.begin();
    event.inject(setup, leader, &stream, args.fault()).await;
    stream.wait_writes(COOL_DOWN_WRITES).await;
    tokio::time::sleep(ROUND_GRACE_TIME).await;
    let outage_us = u64::try_from(stream.write_gaps().longest.as_micros()).unwrap_or(u64::MAX);
    let calls = tokio::spawn(stream.drain());
    // A member that still starts would disturb the next contender's round.
    setup.cluster.wait_caught_up(leader).await;
    let elections = setup.leadership().await.1 - term;
    tokio::spawn(async move {
        let calls = calls.await.expect("a stream does not panic");
        FailoverRound { outage_us, elections, calls, load: load_average() }
    })
}

/// Returns the leader and its term. They are queried last, or a follower might fail in the leader's place.
async fn warm_up(event: MemberFailure, setup: &FailoverSetup, stream: &WriteStream) -> (NodeIndex, u64) {
    loop {
        stream.wait_writes(WARM_UP_WRITES).await;
        let (leader, term) = setup.leadership().await;
        if event != MemberFailure::KillLarge || setup.cluster.resident_bytes(leader) >= BALLAST_BYTES {
            return (leader, term);
        }
        ballast::add(setup.pid(leader)).expect("the memory of a child process can be written");
    }
}
