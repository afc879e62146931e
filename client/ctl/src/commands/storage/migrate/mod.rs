//! `migrate`: the move from a running etcd, or of one prefix out of another Holdfast.
//!
//! The members do the work, so every command may be interrupted and repeated. Each one ends with the state and the next
//! step, also when it fails.
//!
//! Exit codes of `status`: 10 the output names a problem; 11 the migration has failed. Of `verify`: 11 with a
//! difference.

mod check;
mod cutover;
mod output;
mod source;
mod start;
#[cfg(test)]
mod tests;

use std::time::Duration;

use clap::{Args, Subcommand};
use holdfast_admin::prelude::*;
use holdfast_backup::ProgressLine;
use holdfast_client::proto::reason::Cause;
use holdfast_client::proto::v1::{MigrationPhase, MigrationStatus};
use holdfast_client::{Client, Error, Reason};

use self::output::{Outcome, Report, next_steps};
use super::retry::{RETRY_INTERVAL, is_transient, repeat};
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::session::Session;

pub(crate) const HELP: &str = "\
--endpoints are those of the new cluster, and --from those of etcd. The steps are these.
  1. check, then start. The new cluster copies etcd, and then follows it.
  2. Move the clients to the new cluster's endpoints, one by one. etcd still decides, so they can move back.
  3. cutover. From then on the new cluster decides, and etcd accepts no writes.
  4. Stop etcd, then finish.
Every command may be interrupted and repeated. See docs/start/migrate.md.";

const ABORT_HELP: &str = "\
First move all clients back to etcd's endpoints: afterwards the new cluster rejects reads, writes and watches. etcd has
every write. `migrate start` continues an aborted migration.";

#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Only reads: shows etcd's size and load, and what would differ; exit code 1 if something prevents the move
    #[command(after_help = check::HELP)]
    Check(source::SourceArgs),
    /// Makes an empty cluster copy and then follow etcd; repeat it to change endpoints, login or rate
    #[command(after_help = start::HELP)]
    Start(start::StartArgs),
    /// Shows phase, lag, the last comparison and signs of clients at etcd; exit code 10 with a problem, 11 if failed
    Status,
    /// Compares all keys with etcd's, at one revision; exit code 11 if they differ
    Verify(RetryArgs),
    /// Verifies, stops etcd's writes, and lets the new cluster decide; exit code 0 only if it does
    #[command(after_help = cutover::HELP)]
    Cutover(cutover::CutoverArgs),
    /// Before the cut-over: ends the migration, and leaves etcd as it was
    #[command(after_help = ABORT_HELP)]
    Abort(RetryArgs),
    /// After the cut-over: confirms that no client uses etcd; leases that are renewed only there then expire
    Finish(cutover::StepArgs),
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RetryArgs {
    /// How long to repeat a step while the cluster or etcd does not answer
    #[arg(long, default_value = "1m", value_parser = positive_duration)]
    timeout: Duration,
}

pub(crate) async fn migrate(session: &Session, command: MigrateCommand) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let client = &session.client;
    let status = match command {
        MigrateCommand::Check(source) => return check::check(session, &source.load()?).await,
        MigrateCommand::Start(args) => return start::start(session, args).await,
        MigrateCommand::Status => return status(session).await,
        MigrateCommand::Verify(retry) => return verify(session, retry).await,
        MigrateCommand::Cutover(args) => return cutover::cutover(session, &args).await,
        MigrateCommand::Abort(retry) => {
            // Without a quorum this fails soon, while the abort would wait as long as for the source.
            retry.run(client, "abort", async || client.migration_status().await).await?;
            retry.run(client, "abort", async || client.abort_migration().await).await?
        }
        MigrateCommand::Finish(args) => cutover::finish(client, &args).await?,
    };
    session.printer.show(&Outcome::new(status))
}

async fn status(session: &Session) -> Result<(), Failure> {
    let client = &session.client;
    let (mut status, is_confirmed) = match client.migration_status().await {
        Err(error @ Error::Unavailable { .. }) => {
            let status = client.migration_status_serializable().await.inspect_err(|_| warn(output::UNKNOWN_PHASE))?;
            warn(&format!("WARNING: not confirmed by a quorum, may be outdated: {} (see `status`)", error.message()));
            (status, false)
        }
        status => (status?, true),
    };
    if matches!(status.phase(), MigrationPhase::Following | MigrationPhase::Moved) {
        match client.migration_source_clients().await {
            Ok(clients) => status.clients = clients,
            Err(error) => warn(&format!("WARNING: clients at the source unknown: {}", error.message())),
        }
    }
    let (phase, has_problem) = (status.phase(), output::problem(&status).is_some());
    session.printer.show(&Report { status, is_confirmed })?;
    match phase {
        MigrationPhase::Failed => Err(Failure::unavailable()),
        _ if has_problem || !is_confirmed => Err(Failure::at_risk()),
        _ => Ok(()),
    }
}

async fn verify(session: &Session, retry: RetryArgs) -> Result<(), Failure> {
    let status = compare(&session.client, retry).await?;
    let has_failed = status.phase() == MigrationPhase::Failed;
    session.printer.show(&Outcome::compared(status))?;
    if has_failed { Err(Failure::unavailable()) } else { Ok(()) }
}

async fn compare(client: &Client, retry: RetryArgs) -> Result<MigrationStatus, Failure> {
    let attempt = async || {
        let mut line = ProgressLine::new();
        client.verify_migration(|progress| line.show(progress)).await
    };
    retry.run(client, "comparison", attempt).await
}

impl RetryArgs {
    /// Like [`repeat`], with a failure that names the `step` and the present state.
    async fn run<T>(
        self,
        client: &Client,
        step: &str,
        call: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Failure> {
        match repeat(self.timeout, call).await {
            Ok(answer) => Ok(answer),
            Err(error) => Err(explain(client, step, error).await),
        }
    }
}

fn is_login_error(error: &Error) -> bool {
    let reasons = [Reason::UserEmpty, Reason::AuthFailed, Reason::PermissionDenied, Reason::UserNotFound];
    reasons.into_iter().any(|reason| Cause::Error(reason).is_in(&error.message()))
}

/// The error of a `step`, the present state, and what to do next.
async fn explain(client: &Client, step: &str, error: Error) -> Failure {
    let result = if is_transient(&error) { "not confirmed" } else { "rejected" };
    let headline = format!("{step} {result}: {}", error.message());
    match client.migration_status().await {
        Ok(status) => failure_in(&status, &headline),
        Err(_) if is_transient(&error) => {
            Failure::from(error).with_message(format!("{headline}\n{}", output::UNKNOWN_PHASE))
        }
        Err(_) => error.into(),
    }
}

fn failure_in(status: &MigrationStatus, headline: &str) -> Failure {
    Failure::error(format!("{headline}\n{}", next_steps(status).join("\n")))
}
