//! `migrate cutover`: checks for clients at the source, compares, and makes attempts until the new cluster decides.

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::{MigrationPhase, MigrationStatus, SourceClients};
use holdfast_client::{Client, Code, Error};

use super::output::{Outcome, client_lines, has_moved, has_signs};
use super::{RETRY_INTERVAL, RetryArgs, compare, explain, failure_in, is_transient};
use crate::failure::{Failure, warn};
use crate::input;
use crate::interruption::Interruptions;
use crate::output::replication::comparison_text;
use crate::session::Session;

pub(super) const HELP: &str = "\
First move all clients to the new cluster's endpoints. Their writes wait during the cut-over; watches, leases and locks
go on. A client that still uses etcd can no longer write, and reads old data without an error. If the command is
interrupted, the cluster completes or undoes the attempt by itself: run it again.";

const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug, Args)]
pub(crate) struct CutoverArgs {
    /// Confirm that only this cluster can reach etcd's client ports; needed before etcd 3.5.36, with authentication
    #[arg(long)]
    etcd_is_isolated: bool,
    #[command(flatten)]
    step: StepArgs,
}

#[derive(Debug, Args)]
pub(crate) struct StepArgs {
    /// Go on without a confirmation, even if other clients use etcd
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    retry: RetryArgs,
}

pub(super) async fn cutover(session: &Session, args: &CutoverArgs) -> Result<(), Failure> {
    let (client, retry) = (&session.client, args.step.retry);
    let mut status = retry.run(client, "cut-over", async || client.migration_status().await).await?;
    if status.phase() == MigrationPhase::Following {
        let clients = retry.run(client, "cut-over", async || client.migration_source_clients().await).await?;
        if !accept_clients(&clients, args.step.yes) {
            return Err(Failure::error(
                "cut-over not confirmed, nothing changed; move these clients to this cluster, or repeat with --yes",
            ));
        }
        status = compare(client, retry).await?;
        warn(&format!("Comparison: {}", comparison_text(status.comparison)));
    }
    if matches!(status.phase(), MigrationPhase::Following | MigrationPhase::CuttingOver) {
        let mut interruptions = Interruptions::listen()?;
        status = tokio::select! {
            biased;
            _ = interruptions.next() => return Err(Failure::interrupted(
                "interrupted. The cluster completes or undoes the cut-over by itself: `migrate status` shows which",
            )),
            status = make_attempts(client, args) => status?,
        };
    }
    if !has_moved(&status) {
        return Err(failure_in(&status, "no cut-over: this cluster does not follow a source"));
    }
    session.printer.show(&Outcome::new(status))
}

/// A client that still renews a lease at the source would lose it, and not notice.
pub(super) async fn finish(client: &Client, args: &StepArgs) -> Result<MigrationStatus, Failure> {
    let status = args.retry.run(client, "finish", async || client.migration_status().await).await?;
    if status.phase() == MigrationPhase::Moved && !args.yes {
        let clients = args.retry.run(client, "finish", async || client.migration_source_clients().await).await?;
        // The source of a prefix shows no clients.
        let is_held = clients.is_empty() && status.progress.is_some_and(|progress| progress.held_leases > 0);
        if is_held || clients.iter().any(|member| member.keep_alive_streams > 0) {
            warn("Clients still renew leases at the source. Their locks will be released here, without their notice.");
            if !input::confirm("Type yes to finish: ") {
                return Err(Failure::error("not finished, nothing changed; move these clients, or repeat with --yes"));
            }
        }
    }
    args.retry.run(client, "finish", async || client.finish_migration().await).await
}

/// Shows the signs of other clients. They need a confirmation, and so does a source that shows no metrics at all.
fn accept_clients(clients: &[SourceClients], is_confirmed: bool) -> bool {
    client_lines(clients).iter().for_each(|line| warn(&format!("Other clients at etcd: {line}")));
    if !needs_confirmation(clients) {
        return true;
    }
    warn("After the cut-over, a client of etcd cannot write, and reads old data without an error.");
    is_confirmed || input::confirm("Type yes to cut over: ")
}

pub(super) fn needs_confirmation(clients: &[SourceClients]) -> bool {
    clients.iter().any(has_signs) || !clients.is_empty() && clients.iter().all(|member| !member.error.is_empty())
}

/// Returns when the cluster decides.
async fn make_attempts(client: &Client, args: &CutoverArgs) -> Result<MigrationStatus, Failure> {
    let retry = args.step.retry;
    let mut attempt = 1;
    loop {
        let outcome = match args.etcd_is_isolated {
            true => client.cut_over_from_isolated_source().await,
            false => client.cut_over().await,
        };
        let error = match outcome {
            Ok(status) => return Ok(status),
            Err(error) => error,
        };
        let is_undone = matches!(error, Error::Rejected { code: Code::Aborted, .. });
        if !is_undone && !is_transient(&error) {
            return Err(explain(client, "cut-over", error).await);
        }
        let result = if is_undone { "was undone" } else { "has no result" };
        warn(&format!("Attempt {attempt} of {ATTEMPTS_MAX} {result}: {}", error.message()));
        let status = retry.run(client, "cut-over", async || settled_status(client).await).await?;
        if status.phase() != MigrationPhase::Following {
            return Ok(status);
        }
        if attempt == ATTEMPTS_MAX {
            return Err(failure_in(&status, &format!("no cut-over in {attempt} attempts: {}", error.message())));
        }
        tokio::time::sleep(RETRY_INTERVAL * attempt).await;
        attempt += 1;
    }
}

/// Fails like a cluster that does not answer while an attempt is neither completed nor undone.
async fn settled_status(client: &Client) -> Result<MigrationStatus, Error> {
    match client.migration_status().await? {
        status if status.phase() == MigrationPhase::CuttingOver => {
            Err(Error::Unavailable { code: Code::Unavailable, message: "the attempt has not ended".to_owned() })
        }
        status => Ok(status),
    }
}
