//! The members that a command addresses one by one: the given endpoints, or with `--cluster` all of them.

use std::time::Duration;

use clap::Args;
use holdfast_client::Error;
use holdfast_client::proto::etcdserverpb::{Member, MemberListResponse};
use holdfast_client::proto::v1::MemberRole;

use crate::failure::{Failure, warn};
use crate::session::Session;

/// Why a member cannot be queried.
pub(crate) const NO_CLIENT_URL: &str = "no client URL: the member has not started, or has not found a leader yet";

/// Timeout of the linearizable member list, including a login, before a serializable one is requested.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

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
