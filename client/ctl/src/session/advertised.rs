//! The members' advertised client URLs, for commands that outlast the given endpoints.
//!
//! Behind a tunnel such a URL may lead to another cluster. So it becomes an endpoint only after it has answered with
//! the right cluster ID.

use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::TopologyResponse;
use holdfast_client::{Client, Options};

use crate::failure::Failure;
use crate::session::Session;

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// URLs that did not answer are in neither list.
#[derive(Default)]
struct CheckedUrls {
    confirmed: Vec<String>,
    foreign: Vec<String>,
}

impl Session {
    /// A client of the members that answer too. Fails if a URL leads to another cluster.
    pub(crate) async fn client_of_members(&self, topology: &TopologyResponse) -> Result<Client, Failure> {
        let CheckedUrls { confirmed, foreign } = self.check_urls(topology, &[]).await;
        if !foreign.is_empty() {
            return Err(Failure::error(format!(
                "cluster ID mismatch: another cluster answers at {}; run this command where the URLs of \
                 `member list` reach these members",
                foreign.join(", ")
            )));
        }
        self.client_with(confirmed)
    }

    /// Replaces `client` if further members answer.
    pub(crate) async fn add_members(&self, client: Client, topology: &TopologyResponse) -> Result<Client, Failure> {
        let known = client.endpoints();
        let CheckedUrls { confirmed, .. } = self.check_urls(topology, &known).await;
        if confirmed.iter().all(|url| known.contains(url)) { Ok(client) } else { self.client_with(confirmed) }
    }

    /// A client that has the leader among its endpoints, if there is one and it answers at its client URL.
    pub(crate) async fn client_of_leader(&self) -> Result<Client, Failure> {
        let client = self.client.clone();
        if client.find_leader().await.is_some() && client.leader_endpoint().is_some() {
            return Ok(client);
        }
        match client.topology().await {
            Ok(topology) => self.add_members(client, &topology).await,
            // etcd has no topology. The request itself reports that the leader is missing.
            Err(_) => Ok(client),
        }
    }

    fn client_with(&self, urls: Vec<String>) -> Result<Client, Failure> {
        Ok(Client::connect(urls.into_iter().chain(self.endpoints.clone()), self.options.clone())?)
    }

    /// `known` URLs count as confirmed.
    async fn check_urls(&self, topology: &TopologyResponse, known: &[String]) -> CheckedUrls {
        let is_own = async |url: &String| {
            if known.contains(url) {
                return Some(true);
            }
            let options = Options { login: None, request_timeout: CHECK_TIMEOUT, ..self.options.clone() };
            let status = Client::connect([url], options).ok()?.status(url).await.ok()?;
            Some(status.header?.cluster_id == topology.header?.cluster_id)
        };
        let urls: Vec<_> = topology.members.iter().filter_map(|member| member.client_urls.first().cloned()).collect();
        let (answers, mut checked) = (join_all(urls.iter().map(is_own)).await, CheckedUrls::default());
        for (url, answer) in urls.into_iter().zip(answers) {
            match answer {
                Some(true) => checked.confirmed.push(url),
                Some(false) => checked.foreign.push(url),
                None => {}
            }
        }
        checked
    }
}
