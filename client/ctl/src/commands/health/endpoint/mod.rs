//! `endpoint`: status, health and hash of single members.

mod output;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::{ResponseHeader, StatusResponse};
use holdfast_client::{Client, Code, Error, Reason};

use self::output::{EndpointHash, EndpointHealth, EndpointStatus};
use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::output::go;
use crate::session::Session;
use crate::session::endpoints::{ClusterArgs, Endpoints, NO_CLIENT_URL};

#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    #[command(subcommand)]
    command: EndpointCommand,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Shows version, size, role and log position
    Status,
    /// Checks whether each endpoint can commit
    Health,
    /// Shows the hash of the history; equal revisions must have equal hashes
    Hashkv {
        /// Hash up to this revision or time (14:31, 5m); 0 is the current one
        #[arg(long, default_value = "0")]
        rev: RevisionOrTime,
    },
}

pub(crate) async fn endpoint(session: &Session, args: EndpointArgs) -> Result<(), Failure> {
    let endpoints = Endpoints::select(session, &args.cluster).await?;
    match args.command {
        EndpointCommand::Status => status(session, &endpoints).await,
        EndpointCommand::Health => health(session, &endpoints).await,
        EndpointCommand::Hashkv { rev } => hash_kv(session, &endpoints, rev.revision(&session.client).await?).await,
    }
}

async fn status(session: &Session, endpoints: &Endpoints) -> Result<(), Failure> {
    let answers = join_all(endpoints.urls.iter().map(|endpoint| session.client.status(endpoint))).await;
    let mut known = Vec::new();
    let incomplete = || Err(Failure::error("status incomplete: some endpoints failed"));
    let mut failed = if endpoints.silent.is_empty() { Ok(()) } else { incomplete() };
    for (endpoint, answer) in endpoints.urls.iter().zip(answers) {
        match answer {
            Ok(status) => known.push(EndpointStatus { endpoint: endpoint.clone(), status }),
            Err(error) => {
                warn(&format!("Failed to get the status of endpoint {endpoint} ({error})"));
                failed = incomplete();
            }
        }
    }
    known.extend(endpoints.silent.iter().map(|member| {
        let header = Some(ResponseHeader { member_id: member.id, ..ResponseHeader::default() });
        let status = StatusResponse { header, errors: vec![NO_CLIENT_URL.to_owned()], ..StatusResponse::default() };
        EndpointStatus { endpoint: member.label.clone(), status }
    }));
    session.printer.show(&known)?;
    failed
}

async fn health(session: &Session, endpoints: &Endpoints) -> Result<(), Failure> {
    let clients: Result<Vec<Client>, Failure> = endpoints.urls.iter().map(|one| session.client_of(one)).collect();
    let mut results = join_all(clients?.into_iter().zip(&endpoints.urls).map(|(client, endpoint)| async move {
        let begun = Instant::now();
        // Any linearizable read proves a quorum, whether or not the key exists or is readable for this user. `status`
        // first: it fails sooner for an unreachable member.
        let mut alarms = None;
        let proven = async {
            alarms = active_alarms(&client.status(endpoint).await?);
            // A gateway may allow only etcd's methods.
            if client.is_secondary(endpoint).await.unwrap_or(false) {
                warn(&format!("Note: the cluster of {endpoint} is not a primary, and accepts no writes"));
                return client.member_list().await.map(drop);
            }
            client.get("health").await.map(drop)
        };
        let error = match proven.await {
            Ok(()) => None,
            Err(Error::Rejected { code: Code::PermissionDenied, .. }) => None,
            // Authentication is on, and the request has no login.
            Err(error @ Error::Rejected { .. }) if error.reason() == Some(Reason::UserEmpty) => {
                no_leader_error(&client, endpoint).await
            }
            Err(error) => Some(error.to_string()),
        };
        EndpointHealth { endpoint: endpoint.clone(), took: go::duration(begun.elapsed()), error: error.or(alarms) }
    }))
    .await;
    results.extend(endpoints.silent.iter().map(|member| EndpointHealth {
        endpoint: member.label.clone(),
        took: go::duration(Duration::ZERO),
        error: Some(NO_CLIENT_URL.to_owned()),
    }));
    let unhealthy = results.iter().any(|result| result.error.is_some());
    session.printer.show(&results)?;
    if unhealthy { Err(Failure::error("unhealthy cluster")) } else { Ok(()) }
}

/// The alarms that reject writes, in the words of etcdctl.
fn active_alarms(status: &StatusResponse) -> Option<String> {
    let is_active = |alarm: &&str| status.errors.iter().any(|error| error.contains(&format!("alarm:{alarm}")));
    let active: Vec<&str> = ["NOSPACE", "CORRUPT"].into_iter().filter(is_active).collect();
    (!active.is_empty()).then(|| format!("Active Alarm(s): {}", active.join(" ")))
}

/// Checks the health of a member that rejects this client's reads. `status` needs no login, and shows only a leader
/// that has a quorum.
async fn no_leader_error(client: &Client, endpoint: &str) -> Option<String> {
    match client.status(endpoint).await {
        Ok(status) if status.leader != 0 => None,
        Ok(_) => Some(Reason::NoLeader.text().to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

async fn hash_kv(session: &Session, endpoints: &Endpoints, revision: i64) -> Result<(), Failure> {
    let answers = join_all(endpoints.urls.iter().map(|endpoint| session.client.hash_kv(endpoint, revision))).await;
    let mut known = Vec::new();
    let mut failed = Ok(());
    for member in &endpoints.silent {
        warn(&format!("Failed to get the hash of {} ({NO_CLIENT_URL})", member.label));
        failed = Err(Failure::error("hashes incomplete: some endpoints failed"));
    }
    for (endpoint, answer) in endpoints.urls.iter().zip(answers) {
        match answer {
            Ok(hash) => known.push(EndpointHash { endpoint: endpoint.clone(), hash }),
            Err(error) => {
                warn(&format!("Failed to get the hash of endpoint {endpoint} ({error})"));
                failed = Err(Failure::error("hashes incomplete: some endpoints failed"));
            }
        }
    }
    session.printer.show(&known)?;
    failed
}
