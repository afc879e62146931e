//! `migrate start`: starts the copy, and shows its progress until the cluster follows.

use std::time::{Duration, Instant};

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_backup::ProgressLine;
use holdfast_client::proto::parse_size;
use holdfast_client::proto::v1::{MigrationPhase, MigrationSource, MigrationStatus};
use holdfast_client::{Client, Error, Login, Options};

use super::output::{Outcome, problem, source_name};
use super::source::SourceArgs;
use super::{failure_in, is_login_error, is_transient, repeat};
use crate::failure::{Failure, warn};
use crate::interruption::Interruptions;
use crate::session::Session;

pub(super) const HELP: &str = "\
The members connect to etcd themselves, and keep its login and TLS files until `migrate finish`, in a file that is in
no backup. The copy replaces the new cluster's users and roles by etcd's. If etcd has authentication on, all later
commands need --user with one of etcd's users. Ctrl-C does not stop the migration.";

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits for a copy that reports a problem, or for a cluster that does not answer.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Of the request that starts the migration. It is short, because a wrong endpoint is the usual cause.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const GOES_ON: &str = "The migration goes on: `migrate status` shows it, and `migrate abort` stops it.";

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Most bytes per second that the copy and comparisons read from etcd, fewer while it is slow; 0 is no limit
    #[arg(long, default_value = "100MiB", value_name = "SIZE", value_parser = parse_size)]
    rate: u64,
    /// Return when the copy has begun
    #[arg(long)]
    no_wait: bool,
}

/// A client of the new cluster, whose users the copy replaces by those of the source.
struct Target<'a> {
    session: &'a Session,
    client: Client,
    /// The source's login, until the session's own is rejected.
    spare_login: Option<Login>,
}

impl Target<'_> {
    async fn call<T>(&mut self, call: impl AsyncFn(&Client) -> Result<T, Error>) -> Result<T, Error> {
        let result = call(&self.client).await;
        let Some(login) = self.spare_login.take_if(|_| result.as_ref().is_err_and(is_login_error)) else {
            return result;
        };
        let options = Options { login: Some(login), ..self.session.options.clone() };
        self.client = Client::connect(&self.session.endpoints, options)?;
        call(&self.client).await
    }
}

pub(super) async fn start(session: &Session, args: StartArgs) -> Result<(), Failure> {
    let source = args.source.load()?;
    let mut target = Target { session, client: session.client.clone(), spare_login: source.login.clone() };
    // Settles the login first: an error of the start itself may be about the source's.
    target.call(async |client| client.migration_status().await).await?;
    let settings =
        MigrationSource { endpoints: source.endpoints, prefix: source.prefix.into(), bytes_per_s_max: args.rate };
    let request = async || target.client.start_migration(settings.clone(), source.credentials.clone()).await;
    let mut status = match repeat(START_TIMEOUT, request).await {
        Ok(status) => status,
        Err(error @ Error::OutcomeUnknown { .. }) => return Err(error.into()),
        Err(error) => return Err(Failure::error(format!("migration not started or changed: {}", error.message()))),
    };
    if !args.no_wait && status.phase() == MigrationPhase::Copying {
        let mut interruptions = Interruptions::listen()?;
        warn(&format!("Copying from {}. Ctrl-C ends only this command.", source_name(&status)));
        status = tokio::select! {
            biased;
            _ = interruptions.next() => return Err(Failure::interrupted(format!("interrupted. {GOES_ON}"))),
            status = await_copy(&mut target) => status?,
        };
    }
    if matches!(status.phase(), MigrationPhase::Failed | MigrationPhase::Aborted) {
        return Err(failure_in(&status, "the copy has ended early"));
    }
    if source.login.is_some() && target.spare_login.is_none() {
        let user = &source.credentials.user;
        warn(&format!("Note: this cluster has the source's users now; further commands need --user, such as {user}"));
    }
    session.printer.show(&Outcome::new(status))
}

/// The first status in another phase than `Copying`.
async fn await_copy(target: &mut Target<'_>) -> Result<MigrationStatus, Failure> {
    let (mut line, mut shown_problem, mut healthy_at) = (ProgressLine::new(), None, Instant::now());
    loop {
        let problem = match target.call(async |client| client.migration_status().await).await {
            Ok(status) if status.phase() != MigrationPhase::Copying => return Ok(status),
            Ok(status) => {
                let copy = status.progress.as_ref().and_then(|progress| progress.copy.as_ref());
                copy.into_iter().for_each(|copy| line.show(copy));
                problem(&status).map(str::to_owned)
            }
            Err(error) if is_transient(&error) => Some(format!("no status: {}", error.message())),
            Err(error) if is_login_error(&error) => {
                return Err(Failure::error(format!(
                    "progress unknown: {}\nThe migration goes on. This cluster has the source's users now: run \
                     `migrate status` with --user or --cert of one that has the role root.",
                    error.message()
                )));
            }
            Err(error) => return Err(error.into()),
        };
        if problem != shown_problem {
            line.clear();
            warn(&problem.as_ref().map_or("The problem is gone.".to_owned(), |text| format!("Problem: {text}")));
        }
        match &problem {
            None => healthy_at = Instant::now(),
            Some(text) if healthy_at.elapsed() >= STALL_TIMEOUT => {
                let minutes = STALL_TIMEOUT.as_secs() / 60;
                return Err(Failure::error(format!("no progress for {minutes} min: {text}\n{GOES_ON}")));
            }
            Some(_) => {}
        }
        shown_problem = problem;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
