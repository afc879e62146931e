//! Damages the files of real members, and checks whether the cluster repairs itself.
//!
//! ```text
//!   args        command line
//!   scenario    the kinds of damage
//!   damage      what is damaged, from a seed
//!   disk_fault  disks that fail, fill up or lose power
//!   round       members stop, files are damaged, members start: what happens?
//!   record      the results, in a file to which later runs add
//! ```
//!
//! Every round begins with a healthy cluster, whose content is known. It ends well if, within a minute, all members run
//! without complaint, have verified their whole state, and return every key and old revision as written. Only where an
//! item is lost on all members, the cluster must wait and log why. Any other end of a round fails the run.

mod args;
mod damage;
mod disk_fault;
mod record;
mod round;
mod scenario;

use std::process::ExitCode;
use std::time::Instant;

pub use args::CorruptionArgs;
use clap::ValueEnum as _;
pub use damage::damage_tables;
use record::CorruptionRecord;
use round::{ClusterShape, Outcome, Testbed};
use scenario::Scenario;
use thiserror::Error;

use crate::testbed::process::block_on_until_signal;

#[derive(Debug, Error)]
pub enum CorruptionError {
    #[error("{path}: {source}", path = .path.display())]
    File { path: std::path::PathBuf, source: std::io::Error },
    #[error("invalid record: {path}: {source}", path = .path.display())]
    Record { path: std::path::PathBuf, source: serde_json::Error },
    #[error("{0} rounds ended wrongly; repeat one with --seed, --damage, --rounds 1 and --keep")]
    Failed(usize),
    #[error("interrupted; run again with the same --record to continue")]
    Interrupted,
}

pub fn main(args: &CorruptionArgs) -> ExitCode {
    match block_on_until_signal(run(args)).unwrap_or(Err(CorruptionError::Interrupted)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("jepsen corruption: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &CorruptionArgs) -> Result<(), CorruptionError> {
    let mut record = CorruptionRecord::open(args.record.as_deref())?;
    let scenarios =
        if args.scenarios.is_empty() { Scenario::value_variants().to_vec() } else { args.scenarios.clone() };
    let shape = ClusterShape { members: args.members.into(), state_mib: args.state_mib };
    let begun = Instant::now();
    let mut testbed: Option<Testbed> = None;
    for seed in args.seed.. {
        let number = usize::try_from(seed - args.seed).unwrap_or(usize::MAX);
        let is_over = args.rounds.is_some_and(|rounds| number >= rounds * scenarios.len())
            || args.minutes.is_some_and(|minutes| begun.elapsed().as_secs() >= minutes * 60);
        if is_over {
            break;
        }
        let scenario = scenarios[number % scenarios.len()];
        // A cluster that did not recover is replaced.
        let mut bed = match testbed.take().filter(|bed| bed.suits(scenario)) {
            Some(bed) => bed,
            None => match Testbed::start(args.holdfast.as_deref(), shape, scenario).await {
                Ok(bed) => bed,
                Err(why) => {
                    println!("seed {seed}, {}: SKIPPED: no loop device can be mounted: {why}", scenario.title());
                    continue;
                }
            },
        };
        let round = bed.round(scenario, seed).await;
        println!("seed {seed}, {}: {round}", scenario.title());
        if matches!(round.outcome, Outcome::Recovered { .. }) {
            testbed = Some(bed);
        } else if args.keep && !round.outcome.is_right_for(scenario) {
            bed.keep();
        }
        record.push(round)?;
    }
    record.reload()?;
    println!("\n{}", record.render());
    match record.failed_rounds() {
        0 => Ok(()),
        failed => Err(CorruptionError::Failed(failed)),
    }
}
