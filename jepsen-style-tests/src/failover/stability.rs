//! Runs all contenders at the same time under one disturbance. No member fails, so no election is needed.
//!
//! The *time without writes* is the sum of the outages of [`super::gaps`] between acknowledged writes. On a busy
//! machine the writer is late too, so the same sum between its sent writes is shown beside it.

use std::time::{Duration, Instant};

use clap::ValueEnum as _;

use super::FailoverError;
use super::args::StabilityArgs;
use super::disturbance::Disturbance;
use super::gaps::LATENESS_MAX;
use super::report::with_notes;
use super::setup::{Contender, FailoverSetup};
use super::stream::{CallMix, WriteStream};
use super::writer::Writer;
use crate::bench::{Table, ThreadTimes, circumstances, load_average};

/// For connections, and for the work of members that have just started.
const WARM_UP_TIME: Duration = Duration::from_secs(5);
const COLUMNS: [&str; 9] = [
    "disturbance",
    "server",
    "elections",
    "CPU, cores",
    "without writes, s",
    "writer late, s",
    "longest outage, ms",
    "writes",
    "failed",
];

pub(super) async fn measure(args: &StabilityArgs) -> Result<(), FailoverError> {
    let contenders = args.servers.contenders(&[Writer::Plain])?;
    let mut notes = circumstances(&args.servers.holdfasts()[0]);
    let (minutes, every_ms) = (args.minutes, args.every_ms);
    notes.push(format!("{minutes} min each, a write every {every_ms} ms; an outage is over {LATENESS_MAX:?} more"));
    let mut table = Table::new(COLUMNS.map(str::to_owned).to_vec());
    for &disturbance in &args.disturbances {
        let name = disturbance.to_possible_value().expect("no variant is hidden").get_name().to_owned();
        println!("{name}: {minutes} min");
        match run(disturbance, &contenders, args).await {
            Ok(StabilityRun { rows, note }) => {
                notes.push(format!("{name}: load average {:.1} at the end", load_average()));
                notes.extend(note.map(|note| format!("{name}: {note}")));
                table.rows.extend(rows.into_iter().map(|row| [vec![name.clone()], row].concat()));
            }
            Err(why) => notes.push(format!("{name}: left out: {why}")),
        }
        // After each disturbance, so that an interrupted run leaves its results.
        println!("{}", with_notes(&notes, &table));
    }
    Ok(())
}

struct StabilityRun {
    /// For each contender, the columns after the first.
    rows: Vec<Vec<String>>,
    note: Option<String>,
}

/// What is observed of one cluster during a run.
struct Observer {
    stream: Option<WriteStream>,
    first_term: u64,
    pids: Vec<u32>,
    first_times: ThreadTimes,
}

async fn run(disturbance: Disturbance, contenders: &[Contender], args: &StabilityArgs) -> Result<StabilityRun, String> {
    let mut setups = Vec::new();
    for contender in contenders {
        setups.push(FailoverSetup::start(contender, disturbance.equipment()).await?);
    }
    let every = Duration::from_millis(args.every_ms);
    let start_stream = |setup: &FailoverSetup| {
        (disturbance != Disturbance::Idle).then(|| WriteStream::start(setup.callers(), every, CallMix::Writes))
    };
    let streams: Vec<_> = setups.iter().map(start_stream).collect();
    tokio::time::sleep(WARM_UP_TIME).await;
    let beginnings = setups.iter().zip(streams).map(|(setup, stream)| Observer::begin(setup, stream));
    let observers = futures::future::join_all(beginnings).await;
    let end = Instant::now() + Duration::from_mins(args.minutes);
    let note = disturbance.run(&mut setups, args.quota_ms, end).await?;
    let sides = observers.into_iter().zip(contenders).zip(&setups);
    let endings = sides.map(|((observer, contender), setup)| observer.end(&contender.target.label, setup));
    Ok(StabilityRun { rows: futures::future::join_all(endings).await, note })
}

impl Observer {
    async fn begin(setup: &FailoverSetup, stream: Option<WriteStream>) -> Self {
        let (_, first_term) = setup.leadership().await;
        let pids: Vec<u32> = (0..setup.cluster.len()).map(|member| setup.pid(member)).collect();
        stream.iter().for_each(WriteStream::begin);
        Self { stream, first_term, first_times: ThreadTimes::sample(&pids), pids }
    }

    async fn end(self, label: &str, setup: &FailoverSetup) -> Vec<String> {
        let times = ThreadTimes::sample(&self.pids);
        let cores = times.since(&self.first_times).div_duration_f64(times.at - self.first_times.at);
        let mut of_writes = [const { String::new() }; 5];
        if let Some(stream) = self.stream {
            let (write_gaps, send_gaps) = (stream.write_gaps(), stream.send_gaps());
            let calls = stream.drain().await;
            of_writes = [
                format!("{:.2}", write_gaps.outage_sum.as_secs_f64()),
                format!("{:.2}", send_gaps.outage_sum.as_secs_f64()),
                write_gaps.longest.as_millis().to_string(),
                calls.sent.to_string(),
                calls.failed.to_string(),
            ];
        }
        let (_, term) = setup.leadership().await;
        let row = [label.to_owned(), (term - self.first_term).to_string(), format!("{cores:.4}")];
        row.into_iter().chain(of_writes).collect()
    }
}
