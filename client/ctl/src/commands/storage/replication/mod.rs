//! `replication`: secondary clusters, and switches of the primary.
//!
//! Exit codes of `status`: 0 all is well; 10 the output names a problem; 11 this cluster knows of no primary that it
//! can follow. Of `lost-writes`: 10 if the list may be incomplete.

mod force;
mod output;

use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Switchover, SwitchoverError};
use holdfast_client::proto::cluster_text;
use holdfast_client::proto::v1::ReplicationStatus;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{Client, Code, Error};

use self::force::ForceArgs;
use self::output::{Outcome, name};
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::session::Session;
use crate::session::endpoints::require_one_cluster;

const SWITCHOVER_HELP: &str = "\
--endpoints are those of the present primary. Both clusters get the same TLS files and login. If it is interrupted, run
it again: it completes the switch, or goes back. The exit code is 0 only if --to is the primary afterwards.";

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicationCommand {
    /// Shows the role, and its source or secondaries; exit code 10 with a problem, 11 if demoted or superseded
    Status,
    /// Makes a secondary the primary, without the loss of a write
    #[command(after_help = SWITCHOVER_HELP)]
    Switchover(SwitchArgs),
    /// The first step of a switchover: stops the writes of the primary, and names its successor
    Demote(SwitchArgs),
    /// The second step of a switchover, on the successor; or with --force, when the primary is lost
    Promote(PromoteArgs),
    /// Lists the writes that the last forced promotion has lost; exit code 10 if the list may be incomplete
    LostWrites,
    /// On the primary: stops listing a secondary that is gone for good
    Forget {
        /// Name or ID of its cluster
        secondary: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    /// Client addresses of the secondary that becomes the primary
    #[arg(long, required = true, value_delimiter = ',', value_name = "ENDPOINTS")]
    to: Vec<String>,
    /// How long to wait for the secondary to catch up, and for a cluster that does not answer
    #[arg(long, default_value = "30s", value_parser = positive_duration)]
    timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// On a demoted primary: make it the primary again. The client addresses of its successor, which must answer
    #[arg(long, value_delimiter = ',', value_name = "ENDPOINTS", conflicts_with = "force")]
    back_from: Vec<String>,
    #[command(flatten)]
    forced: ForceArgs,
}

pub(crate) async fn replication(session: &Session, command: ReplicationCommand) -> Result<(), Failure> {
    if !matches!(command, ReplicationCommand::Status | ReplicationCommand::LostWrites) {
        session.printer.reject_table()?;
    }
    match command {
        ReplicationCommand::Status => status(session).await,
        ReplicationCommand::Switchover(args) => switchover(session, &args).await,
        ReplicationCommand::Demote(args) => demote(session, &args).await,
        ReplicationCommand::Promote(args) if args.forced.force => force::promote(session, &args.forced).await,
        ReplicationCommand::Promote(args) if args.back_from.is_empty() => promote(session).await,
        ReplicationCommand::Promote(args) => go_back(session, &args.back_from).await,
        ReplicationCommand::LostWrites => {
            crate::output::lost_writes::list(session, async |print| session.client.lost_writes(print).await).await
        }
        ReplicationCommand::Forget { secondary } => {
            let status = session.client.forget_secondary(&secondary).await?;
            let lines = vec![format!("Secondary {secondary} is forgotten. If it still runs, it will be listed again.")];
            session.printer.show(&Outcome { status, write_outage: None, lines })
        }
    }
}

/// A client of the second cluster of a command.
async fn other_cluster(session: &Session, endpoints: &[String]) -> Result<Client, Failure> {
    let other = Client::connect(endpoints, session.options.clone())?;
    require_one_cluster(&other).await.map(|()| other)
}

async fn status(session: &Session) -> Result<(), Failure> {
    let status = match session.client.replication_status().await {
        Err(error @ Error::Unavailable { .. }) => {
            let status = session.client.replication_status_serializable().await?;
            warn(&format!("WARNING: not confirmed by a quorum, may be outdated: {} (see `status`)", error.message()));
            status
        }
        status => status?,
    };
    session.printer.show(&status)?;
    if status.role() == Role::Superseded || status.successor.is_some() {
        return Err(Failure::unavailable());
    }
    if status.warnings.is_empty() { Ok(()) } else { Err(Failure::at_risk()) }
}

async fn switchover(session: &Session, args: &SwitchArgs) -> Result<(), Failure> {
    let to = other_cluster(session, &args.to).await?;
    let switchover = Switchover { timeout: args.timeout, ..Switchover::new(&session.client, &to) };
    let switched = match switchover.run(warn).await {
        Ok(switched) => switched,
        Err(error) => return Err(explain(&switchover, &error).await),
    };
    let (new, old) = (name(&switched.primary), name(&switched.old_primary));
    if switched.old_primary.role() == Role::Primary {
        return Err(Failure::error(format!(
            "two primaries: cluster {new} was promoted by force, but cluster {old} still accepts writes, which are \
             lost; see docs/runbooks/region-lost.md#two-primaries"
        )));
    }
    let mut lines = vec![format!("Cluster {new} is the primary, and accepts writes.")];
    lines.extend(
        switched
            .write_outage
            .map(|outage| format!("Writes stopped for at most {:.1} s. None was lost.", outage.as_secs_f64())),
    );
    if switched.is_reversed() {
        lines.push(format!("Cluster {old} follows it."));
    } else {
        warn(&format!(
            "WARNING: cluster {old} does not follow it: it is {}. Check `holdfastctl --endpoints {} replication \
             status`",
            switched.old_primary.role_text(),
            session.endpoints.join(",")
        ));
    }
    session.printer.show(&Outcome { status: switched.primary, write_outage: switched.write_outage, lines })
}

async fn demote(session: &Session, args: &SwitchArgs) -> Result<(), Failure> {
    let to = other_cluster(session, &args.to).await?;
    let switchover = Switchover { timeout: args.timeout, ..Switchover::new(&session.client, &to) };
    let status = match switchover.demote(warn).await {
        Ok(status) => status,
        Err(error) => return Err(explain(&switchover, &error).await),
    };
    let mut lines = vec![format!("Cluster {} is {}.", name(&status), status.role_text())];
    if status.is_demoted() {
        let (from, to) = (session.endpoints.join(","), args.to.join(","));
        lines.extend([
            "No cluster accepts writes until one is promoted.".to_owned(),
            format!("Next:     holdfastctl --endpoints {to} replication promote"),
            format!("Go back:  holdfastctl --endpoints {from} replication promote --back-from {to}"),
        ]);
    }
    session.printer.show(&Outcome { status, write_outage: None, lines })
}

async fn promote(session: &Session) -> Result<(), Failure> {
    const PROMOTION_TIMEOUT: Duration = Duration::from_secs(15);
    let status = session.client.replication_status().await?;
    let (own, role) = (name(&status), status.role_text());
    if status.role() == Role::Primary {
        return session.printer.show(&Outcome::primary(status, "was the primary already"));
    }
    if status.is_demoted() {
        return Err(Failure::error(format!(
            "cluster {own} is {role}; run this on that cluster, or go back with --back-from and its endpoints"
        )));
    }
    // Without a demotion in sight, a long wait would only delay the advice.
    let client = if status.is_following() { &session.client } else { &session.client.with_timeout(PROMOTION_TIMEOUT) };
    match client.promote(status.epoch).await {
        Ok(status) => session.printer.show(&Outcome::primary(status, "is the primary")),
        Err(error)
            if error.code() != Some(Code::PermissionDenied)
                && session.client.replication_status().await.unwrap_or_else(|_| status.clone()).is_following() =>
        {
            Err(Failure::error(format!(
                "promotion not confirmed: {}\nHint: cluster {own} has seen no demotion of {}. Run `replication demote` \
                 there first, then repeat this; if that cluster is lost, see docs/runbooks/region-lost.md",
                error.message(),
                cluster_text(status.primary.as_ref())
            )))
        }
        Err(error) => Err(error.into()),
    }
}

async fn go_back(session: &Session, successor: &[String]) -> Result<(), Failure> {
    let to = other_cluster(session, successor).await?;
    let switchover = Switchover::new(&session.client, &to);
    match switchover.go_back().await {
        Ok(status) => session.printer.show(&Outcome::primary(status, "is the primary")),
        Err(error) => Err(explain(&switchover, &error).await),
    }
}

/// The error, the present role of both clusters, and what to do next.
async fn explain(switchover: &Switchover<'_>, error: &SwitchoverError) -> Failure {
    let clients = [switchover.from, switchover.to];
    let statuses = join_all(clients.map(Client::replication_status)).await;
    let mut lines = vec![error.to_string()];
    lines.extend(clients.iter().zip(&statuses).map(|(client, status)| match status {
        Ok(status) => {
            let writes = if status.role() == Role::Primary { "accepts writes" } else { "accepts no writes" };
            format!("Cluster {} {writes}: it is {}.", name(status), status.role_text())
        }
        Err(_) => format!("The role of the cluster at {} is unknown.", client.endpoints().join(",")),
    }));
    lines.dedup();
    let has = |test: fn(&ReplicationStatus) -> bool| statuses.iter().flatten().any(test);
    if has(|status| status.role() == Role::Primary) {
        if !matches!(error, SwitchoverError::Unchanged(_)) {
            lines.push("Hint: check `replication status` of the secondary, then repeat the command".to_owned());
        }
    } else if has(|status| status.successor.is_some()) || matches!(error, SwitchoverError::Incomplete(_)) {
        lines.push(
            "Hint: NO CLUSTER IS KNOWN TO ACCEPT WRITES. Repeat the command when both clusters answer. If one is \
             lost, run `replication promote --force` on the other; see docs/runbooks/region-lost.md#no-primary"
                .to_owned(),
        );
    } else if statuses[0].as_ref().is_err_and(|error| matches!(error, Error::Unavailable { .. })) {
        lines.push("Hint: a switchover needs both clusters. If one is lost, see docs/runbooks/region-lost.md".into());
    }
    Failure::error(lines.join("\n"))
}
