//! `holdfast verify`: checks data on disk while no member uses it.

use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};
use holdfast_backup::ProgressLine;
use holdfast_base::metrics::process_read_bytes;
use holdfast_base::rt;
use holdfast_node::node::{Finding, Integrity, bytes_to_verify, verify};
use holdfast_proto::v1::BackupProgress;
use tokio::sync::mpsc;

use super::{EXIT_OK, EXIT_START_FAILED, print};

/// Damaged, and the member repairs it. The same codes as those of `holdfastctl topology`.
const EXIT_REPAIRABLE: u8 = 10;
const EXIT_LOST: u8 = 11;

pub fn command() -> Command {
    let path = |name: &'static str| Arg::new(name).value_parser(value_parser!(PathBuf));
    Command::new("verify")
        .about("Check a data directory, a checkpoint or a snapshot file, without changing it")
        .after_help(
            "Exit codes: 0 whole; 10 damaged, and repaired when the member starts; 11 lost: replace the member, or \
             make the file again.",
        )
        .arg(path("path").value_name("DIR|FILE").required(true).help("Data directory of a member that is stopped"))
        .arg(path("wal-dir").long("wal-dir").value_name("DIR").help("Directory of the log [default: DIR/wal]"))
}

pub fn run(matches: &ArgMatches) -> u8 {
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let (mut worst, mut printed) = (Integrity::Whole, EXIT_OK);
    let verifying = verify_with_progress(path("path").unwrap_or_default(), path("wal-dir"), |finding| {
        worst = worst.max(finding.integrity);
        printed = printed.max(print::output(&line(&finding)));
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let verified =
        runtime.map_err(|error| format!("runtime start failed: {error}")).and_then(|it| it.block_on(verifying));
    if let Err(error) = verified {
        print::error(&format!("holdfast: {error}"));
        return EXIT_START_FAILED;
    }
    if worst == Integrity::Replaceable {
        print::error("holdfast: start the member: it replaces itself if it can (docs/runbooks/corruption.md#rejoin)");
    }
    let code = match worst {
        Integrity::Whole => EXIT_OK,
        Integrity::Repairable => EXIT_REPAIRABLE,
        Integrity::Replaceable | Integrity::Lost => EXIT_LOST,
    };
    if printed == EXIT_OK { code } else { printed }
}

/// The engine reports no progress, so this shows how much the process has read.
async fn verify_with_progress(
    path: PathBuf,
    wal_dir: Option<PathBuf>,
    mut report: impl FnMut(Finding),
) -> Result<(), String> {
    let (started, total_bytes, mut line) = (rt::now(), bytes_to_verify(&path, wal_dir.as_deref()), ProgressLine::new());
    let (sender, mut findings) = mpsc::channel(1);
    let verifying =
        rt::spawn_blocking(move || verify(&path, wal_dir.as_deref(), |finding| drop(sender.blocking_send(finding))));
    let showing = async {
        loop {
            match rt::timeout(ProgressLine::INTERVAL, Box::pin(findings.recv())).await {
                Ok(Some(finding)) => {
                    line.clear();
                    report(finding);
                }
                Ok(None) => return,
                Err(_elapsed) => line.show(&BackupProgress {
                    step: "verifying".to_owned(),
                    total_bytes,
                    done_bytes: process_read_bytes().unwrap_or(0).min(total_bytes),
                    step_elapsed_ms: rt::elapsed_since(started).as_millis() as u64,
                }),
            }
        }
    };
    futures::future::join(verifying, showing).await.0.map_err(|error| error.to_string())?
}

fn line(finding: &Finding) -> String {
    let integrity = match finding.integrity {
        Integrity::Whole => "ok",
        Integrity::Repairable => "DAMAGED",
        Integrity::Replaceable | Integrity::Lost => "LOST",
    };
    format!("{integrity:<8} {:<19} {}", finding.part, finding.detail).trim_end().to_owned()
}
