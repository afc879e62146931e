//! `backup`: the archive.
//!
//! Exit codes: 0 all is well; 10 the output names a problem; 11 the newest state cannot be restored.

mod keys;
mod output;

use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueEnum};
use holdfast_admin::prelude::*;
use holdfast_backup::ProgressLine;
use holdfast_client::Client;
use holdfast_client::proto::text::parse_past_time;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::doctor_check::Result as CheckResult;
use holdfast_client::proto::v1::verify_archive_request::Level;
use holdfast_client::proto::v1::{BackupProgress, DrillReport};

use self::keys::KeysCommand;
pub(super) use self::keys::read_key_file;
use crate::failure::{Failure, warn};
use crate::output::{Format, Printer};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Shows lag, newest base, size and gaps; exit code 10 with warnings, 11 if the newest state cannot be restored
    Status,
    /// Lists the bases, and the times and revisions that can be restored
    List,
    /// Verifies the archive; exit code 10 with damage, 11 if that affects the newest state
    Verify {
        #[arg(long, value_enum, default_value = "checksum")]
        level: VerifyLevel,
    },
    /// Uploads a base now
    Now,
    /// Deletes what the retention settings no longer need; members do this every hour
    Prune {
        /// Only count it
        #[arg(long)]
        dry_run: bool,
    },
    /// Tests credentials, put-if-absent, protection, clock and lifecycle of the store; exit code 11 if it is unfit
    Doctor,
    /// Restores the newest and a random revision on a member, and compares them with the cluster
    Drill {
        /// Directory for the reports drill-TIME.json and drill-TIME.txt
        #[arg(long, value_name = "DIR", default_value = ".")]
        report_dir: PathBuf,
        /// Try `holdfast restore --as-of`: read an S3 bucket with versions as it was at this time, such as now or 1h
        #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
        as_of: Option<u64>,
    },
    /// Lists and changes the keys of an encrypted archive
    #[command(subcommand)]
    Keys(KeysCommand),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum VerifyLevel {
    /// No object is missing
    List,
    /// Downloads every object
    Checksum,
    /// Also replays the log from base to base, and compares the states
    Replay,
}

pub(crate) async fn backup(session: &Session, command: BackupCommand) -> Result<(), Failure> {
    let (client, printer) = (&session.client, session.printer);
    if !matches!(command, BackupCommand::List | BackupCommand::Keys(_)) {
        printer.reject_table()?;
    }
    let mut line = ProgressLine::new();
    // Dropped with the call, which clears the line.
    let on_progress = move |progress: &BackupProgress| line.show(progress);
    match command {
        BackupCommand::Status => {
            let status = client.backup_status().await?;
            printer.show(&status)?;
            unavailable_unless(status.is_restorable)?;
            at_risk_unless(status.warnings.is_empty())
        }
        BackupCommand::List => {
            let listing = client.list_archive(on_progress).await?;
            printer.show(&listing)?;
            unavailable_unless(!listing.ranges.is_empty())?;
            at_risk_unless(listing.inspection.is_none_or(|inspection| inspection.gaps == 0))
        }
        BackupCommand::Verify { level } => {
            let level = match level {
                VerifyLevel::List => Level::List,
                VerifyLevel::Checksum => Level::Checksum,
                VerifyLevel::Replay => Level::Replay,
            };
            let report = worker(session).await?.verify_archive(level, on_progress).await?;
            printer.show(&report)?;
            unavailable_unless(report.is_latest_restorable)?;
            at_risk_unless(report.problem_count == 0)
        }
        BackupCommand::Keys(command) => keys::keys(session, command).await,
        BackupCommand::Now => printer.show(&worker(session).await?.create_base(on_progress).await?),
        BackupCommand::Prune { dry_run } => {
            let report = worker(session).await?.prune_archive(dry_run, on_progress).await?;
            printer.show(&report)?;
            at_risk_unless(report.kept_because.is_empty())
        }
        BackupCommand::Doctor => {
            let report = client.check_object_store(on_progress).await?;
            printer.show(&report)?;
            unavailable_unless(report.checks.iter().all(|check| check.result() != CheckResult::Failed))
        }
        BackupCommand::Drill { report_dir, as_of } => {
            let creating = |error| Failure::file(&format!("cannot create {}", report_dir.display()), &error);
            std::fs::create_dir_all(&report_dir).map_err(creating)?;
            let worker = worker(session).await?;
            let report = match as_of {
                // 0 would request an ordinary drill.
                Some(unix_ms) => worker.restore_drill_as_of(unix_ms.max(1), on_progress).await?,
                None => worker.restore_drill(on_progress).await?,
            };
            if as_of.is_some() && report.as_of_unix_ms == 0 {
                return Err(Failure::error("--as-of not tried: the member has an earlier version; upgrade it"));
            }
            printer.show(&report)?;
            write_reports(&report, &report_dir)?;
            unavailable_unless(report.has_passed)?;
            at_risk_unless(report.problems.is_empty())
        }
    }
}

/// Exit code 11.
fn unavailable_unless(is_usable: bool) -> Result<(), Failure> {
    if is_usable { Ok(()) } else { Err(Failure::unavailable()) }
}

/// Exit code 10.
fn at_risk_unless(is_well: bool) -> Result<(), Failure> {
    if is_well { Ok(()) } else { Err(Failure::at_risk()) }
}

/// A client of the member that made the last base, if it is among the endpoints. That is usually a follower, and the
/// store has most of its files.
async fn worker(session: &Session) -> Result<Client, Failure> {
    let Some(base) = session.client.backup_status().await?.base.filter(|_| session.endpoints.len() > 1) else {
        return Ok(session.client.clone());
    };
    let is_maker = async |endpoint: &String| match session.client.status(endpoint).await {
        Ok(status) if status.header.is_some_and(|header| header.member_id == base.member_id) => Ok(endpoint.clone()),
        _ => Err(()),
    };
    match futures::future::select_ok(session.endpoints.iter().map(|endpoint| Box::pin(is_maker(endpoint)))).await {
        Ok((endpoint, _others)) => Ok(Client::connect([endpoint], session.options.clone())?),
        Err(()) => Ok(session.client.clone()),
    }
}

fn write_reports(report: &DrillReport, dir: &Path) -> Result<(), Failure> {
    let name = format!("drill-{}", utc_text(report.started_unix_ms).replace([':', '-'], ""));
    for (ending, format) in [("json", Format::Json), ("txt", Format::Simple)] {
        let path = dir.join(format!("{name}.{ending}"));
        let written = std::fs::write(&path, Printer::render(format, report));
        written.map_err(|error| Failure::file(&format!("cannot write {}", path.display()), &error))?;
        warn(&format!("report written to {}", path.display()));
    }
    Ok(())
}
