//! `endpoint`: status, health and hash of single members.

use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_client::proto::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use holdfast_client::proto::v1::MemberRole;
use holdfast_client::{Client, Code, Error};

use crate::Session;
use crate::args::{ClusterArgs, EndpointArgs, EndpointCommand};
use crate::failure::{Failure, warn};
use crate::member::known_members;
use crate::output::{EndpointHash, EndpointHealth, EndpointStatus, go};

/// The error for requests without login if authentication is on.
const USER_EMPTY: &str = "etcdserver: user name is empty";

/// Why a member cannot be queried.
pub(crate) const NO_CLIENT_URL: &str = "no client URL: the member has not started, or has not found a leader yet";

/// The endpoints of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoints {
    pub(crate) urls: Vec<String>,
    /// Members that have published no client URL.
    pub(crate) silent: Vec<SilentMember>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SilentMember {
    id: u64,
    /// Shown in place of an endpoint.
    pub(crate) label: String,
}

impl Endpoints {
    /// The given endpoints, or with `--cluster` all client URLs of all members.
    pub(crate) async fn select(session: &Session, args: &ClusterArgs) -> Result<Self, Failure> {
        if args.cluster {
            let mut endpoints = Self::of(known_members(session).await?.members);
            if !endpoints.silent.is_empty() {
                endpoints.skip_witnesses(session).await;
            }
            return Ok(endpoints);
        }
        Ok(Self { urls: session.endpoints.clone(), silent: Vec::new() })
    }

    /// A witness has no client URL on purpose. etcd has no topology, and no witnesses.
    async fn skip_witnesses(&mut self, session: &Session) {
        let members = session.client.topology().await.map(|topology| topology.members).unwrap_or_default();
        for witness in members.iter().filter(|member| member.member_role() == MemberRole::Witness) {
            warn(&format!("Note: witness {} is skipped; `status` has its health", witness.name));
            self.silent.retain(|member| member.id != witness.id);
        }
    }

    fn of(members: Vec<Member>) -> Self {
        let mut endpoints = Self::default();
        for member in members {
            if member.client_ur_ls.is_empty() {
                let name = if member.name.is_empty() { String::new() } else { format!(" ({})", member.name) };
                let label = format!("member {:x}{name}", member.id);
                endpoints.silent.push(SilentMember { id: member.id, label });
            }
            endpoints.urls.extend(member.client_ur_ls);
        }
        endpoints
    }
}

pub(crate) async fn endpoint(session: &Session, args: EndpointArgs) -> Result<(), Failure> {
    let endpoints = Endpoints::select(session, &args.cluster).await?;
    match args.command {
        EndpointCommand::Status => status(session, &endpoints).await,
        EndpointCommand::Health => health(session, &endpoints).await,
        EndpointCommand::Hashkv { rev } => hash_kv(session, &endpoints, rev).await,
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
            client.get("health").await
        };
        let error = match proven.await {
            Ok(_) => None,
            Err(Error::Rejected { code: Code::PermissionDenied, .. }) => None,
            Err(Error::Rejected { message, .. }) if message == USER_EMPTY => no_leader_error(&client, endpoint).await,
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
        Ok(_) => Some("etcdserver: no leader".to_owned()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_without_client_url_are_kept() {
        let member = |id, name: &str, urls: &[&str]| {
            let client_ur_ls = urls.iter().map(|url| (*url).to_owned()).collect();
            Member { id, name: name.to_owned(), client_ur_ls, ..Member::default() }
        };
        let found =
            Endpoints::of(vec![member(1, "n1", &["http://a", "http://b"]), member(10, "", &[]), member(11, "n3", &[])]);
        assert_eq!(found.urls, ["http://a", "http://b"]);
        let labels: Vec<&str> = found.silent.iter().map(|member| member.label.as_str()).collect();
        assert_eq!(labels, ["member a", "member b (n3)"]);
    }
}
