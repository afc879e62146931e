//! `jepsen run`: runs a workload with a fault plan for each seed over real processes, and writes the reports.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{ValueEnum, value_parser};
use holdfast_jepsen::campaign;
use holdfast_jepsen::nemesis::{FaultClass, FaultPlan, Scope};
use holdfast_jepsen::report::Report;
use holdfast_jepsen::testbed::process::{ProcessTestbed, Server, ServerBinary, block_on_until_signal};
use holdfast_jepsen::workload::WorkloadKind;

const VIOLATED: u8 = 1;
const NOT_RUN: u8 = 2;
/// Time for starting, healing and checking.
const RUN_OVERHEAD: Duration = Duration::from_secs(30);

/// Runs a workload over real processes while faults are injected, and checks what clients saw
#[derive(clap::Args)]
#[command(
    after_help = "Leaves in --out, for each seed: report.txt, timeline.txt (every operation and every fault, with its
time), the log of each node, and a picture of each history that is wrong.

The seed decides what strikes when, and not which process is faster: the same seed strikes the same way, and may end in
another way.

Exit code: 0 nothing was violated, 1 something was (or a check was undecided), 2 it could not run"
)]
pub struct Run {
    /// First seed [default: drawn, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Instead of --runs: as many seeds as fit into this many minutes
    #[arg(long, conflicts_with = "runs", value_parser = value_parser!(u64).range(1..=100_000))]
    minutes: Option<u64>,
    /// Seconds of fault injection in each run
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=36_000))]
    seconds: u64,
    /// Workload of the clients [default: drawn from each seed]
    #[arg(long, value_parser = workload)]
    workload: Option<WorkloadKind>,
    /// Fault classes to draw from, such as kill,one-way,slow-disk [default: all that work on processes; each seed draws
    /// some of them]
    #[arg(long, value_delimiter = ',', value_parser = class)]
    nemesis: Vec<FaultClass>,
    #[arg(long, value_enum, default_value_t = ServerKind::Holdfast)]
    server: ServerKind,
    /// Program of the server [default: the holdfast beside this program, or the etcd in PATH]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Folder for the reports
    #[arg(long, value_name = "FOLDER", default_value = "target/jepsen")]
    out: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ServerKind {
    Holdfast,
    Etcd,
}

fn workload(name: &str) -> Result<WorkloadKind, String> {
    let names = || WorkloadKind::ALL.map(WorkloadKind::name).join(", ");
    WorkloadKind::by_name(name).ok_or_else(|| format!("there are: {}", names()))
}

fn class(name: &str) -> Result<FaultClass, String> {
    let names = || FaultClass::ALL.map(FaultClass::name).join(", ");
    FaultClass::by_name(name).ok_or_else(|| format!("there are: {}", names()))
}

#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("{path}: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("interrupted")]
    Interrupted,
}

impl Run {
    pub fn run(&self) -> ExitCode {
        match block_on_until_signal(self.all()).unwrap_or(Err(RunError::Interrupted)) {
            Ok(0) => ExitCode::SUCCESS,
            Ok(_) => ExitCode::from(VIOLATED),
            Err(error) => {
                eprintln!("jepsen run: {error}");
                ExitCode::from(NOT_RUN)
            }
        }
    }

    /// Returns the number of runs with violations.
    async fn all(&self) -> Result<usize, RunError> {
        let begun = std::time::Instant::now();
        let first = self.seed.unwrap_or_else(drawn);
        let (mut wrong, mut done) = (0, 0);
        loop {
            let seed = first.wrapping_add(done);
            wrong += usize::from(!self.one(seed).await?.has_passed());
            done += 1;
            let is_enough = match self.minutes {
                Some(minutes) => {
                    let next = Duration::from_secs(self.seconds) + RUN_OVERHEAD;
                    begun.elapsed() + next > Duration::from_secs(minutes * 60)
                }
                None => done >= self.runs,
            };
            if is_enough {
                println!("{done} runs of {} s, seeds {first} to {seed}: {wrong} wrong", self.seconds);
                return Ok(wrong);
            }
        }
    }

    async fn one(&self, seed: u64) -> Result<Report, RunError> {
        let classes = if self.nemesis.is_empty() { ProcessTestbed::classes() } else { self.nemesis.clone() };
        let plan = FaultPlan::draw(seed, &Scope { classes, faults: Duration::from_secs(self.seconds), zones: None });
        let count = WorkloadKind::ALL.len() as u64;
        let drawn = WorkloadKind::ALL[usize::try_from(seed % count).expect("fewer workloads than that")];
        let kind = self.workload.unwrap_or(drawn);
        println!("{plan}");
        let server = if self.server == ServerKind::Etcd { Server::Etcd } else { Server::Holdfast };
        let testbed =
            Arc::new(ProcessTestbed::start(ServerBinary { server, program: self.program.clone() }, &plan).await);
        let report = campaign::run(Arc::clone(&testbed) as _, &plan, kind).await;
        println!("{report}");
        let folder = self.out.join(format!("{}-{seed}", kind.name()));
        leave(&folder, &report, &testbed.logs().await)?;
        if !report.has_passed() {
            println!("  {}\n  again: {}", folder.display(), self.command(seed, kind));
        }
        Ok(report)
    }

    fn command(&self, seed: u64, kind: WorkloadKind) -> String {
        let mut command = format!("jepsen run --seed {seed} --seconds {} --workload {}", self.seconds, kind.name());
        if !self.nemesis.is_empty() {
            let names: Vec<&str> = self.nemesis.iter().map(|class| class.name()).collect();
            command.push_str(&format!(" --nemesis {}", names.join(",")));
        }
        if self.server == ServerKind::Etcd {
            command.push_str(" --server etcd");
        }
        if let Some(program) = &self.program {
            command.push_str(&format!(" --program {}", program.display()));
        }
        command
    }
}

fn drawn() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_secs()
}

fn leave(folder: &Path, report: &Report, logs: &[(String, String)]) -> Result<(), RunError> {
    fs::create_dir_all(folder).map_err(|source| RunError::File { path: folder.to_owned(), source })?;
    let write = |name: &str, text: &str| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|source| RunError::File { path, source })
    };
    write("report.txt", &format!("{}\n{report}\n", report.plan))?;
    write("timeline.txt", &report.timeline.text())?;
    for (name, text) in logs {
        write(&format!("{name}.log"), text)?;
    }
    let pictures = report.violations.iter().filter_map(|violation| violation.picture.as_ref());
    for (number, picture) in pictures.enumerate() {
        write(&format!("history-{}.svg", number + 1), picture)?;
    }
    Ok(())
}
