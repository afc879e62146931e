//! The members that a command addresses one by one: the given endpoints, or with `--cluster` all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::{Member, MemberListResponse};
use holdfast_client::proto::v1::MemberRole;
use holdfast_client::{Client, Error};

use crate::failure::{Failure, warn};
use crate::session::Session;

/// Why a member cannot be queried.
pub(crate) const NO_CLIENT_URL: &str = "no client URL: the member has not started, or has not found a leader yet";

/// Timeout of the linearizable member list, including a login, before a serializable one is requested.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for a member in another region. One that is down must not delay a promotion.
const IDENTIFY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// All members of the cluster, not only the given endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

/// The endpoints of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoints {
    pub(crate) urls: Vec<String>,
    /// Members that have published no client URL.
    pub(crate) silent: Vec<SilentMember>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SilentMember {
    pub(crate) id: u64,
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

/// The members. Without a quorum, the list of one member: an operator needs the addresses then most.
pub(crate) async fn known_members(session: &Session) -> Result<MemberListResponse, Failure> {
    let client = &session.client;
    let why = match tokio::time::timeout(QUORUM_TIMEOUT, client.member_list()).await {
        Ok(Ok(list)) => return Ok(list),
        Ok(Err(error @ Error::Rejected { .. })) => return Err(error.into()),
        Ok(Err(error)) => error.message(),
        Err(_) => format!("no answer within {} s", QUORUM_TIMEOUT.as_secs()),
    };
    let list = client.member_list_serializable().await?;
    warn(&format!("WARNING: member list not confirmed by a quorum, may be outdated: {why} (see `topology`)"));
    Ok(list)
}

/// Fails if the endpoints belong to several clusters, as those of an application with a secondary do.
pub(crate) async fn require_one_cluster(client: &Client) -> Result<(), Failure> {
    let (client, endpoints) = (client.with_timeout(IDENTIFY_TIMEOUT), client.endpoints());
    if endpoints.len() == 1 {
        return Ok(());
    }
    let statuses = join_all(endpoints.iter().map(|endpoint| client.status(endpoint))).await;
    let mut clusters = BTreeMap::<u64, Vec<&str>>::new();
    for (endpoint, status) in endpoints.iter().zip(statuses) {
        if let Some(header) = status.ok().and_then(|status| status.header) {
            clusters.entry(header.cluster_id).or_default().push(endpoint);
        }
    }
    if clusters.len() <= 1 {
        return Ok(());
    }
    let lists: Vec<_> = clusters.iter().map(|(id, endpoints)| format!("{id:x} at {}", endpoints.join(","))).collect();
    let lists = lists.join(", and ");
    Err(Failure::args(format!("endpoints of several clusters: {lists}; this command needs those of only one")))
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
