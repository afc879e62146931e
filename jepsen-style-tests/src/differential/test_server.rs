//! One of the two servers: a single-member cluster and a connection to it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::generate::CallerIdentity;
use super::normal::Names;
use super::request::{Clients, DiffAnswer, Request};
use super::watching::DiffStream;
use crate::testbed::process::{ProcessCluster, ProcessClusterSpec};

/// More than either server needs, even on a busy machine.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

pub struct TestServer {
    cluster: ProcessCluster,
    channel: Channel,
    clients: Clients,
    pub names: Names,
    pub streams: BTreeMap<usize, DiffStream>,
}

impl TestServer {
    /// # Panics
    /// If the server does not start.
    pub async fn start(spec: &ProcessClusterSpec) -> Self {
        let cluster = ProcessCluster::start(spec).await;
        let url = cluster.endpoint(0);
        let channel = Endpoint::from_shared(url.clone()).expect("a URL of ours").connect_lazy();
        let status = cluster.status(0).await.expect("a server that has started answers");
        let names = Names {
            own: status.header.map_or(0, |header| header.member_id),
            client_url: url,
            peer_url: cluster.peer_url(0),
            ..Names::default()
        };
        let clients = Clients::new(&channel);
        Self { cluster, channel, clients, names, streams: BTreeMap::new() }
    }

    pub fn is_running(&mut self) -> bool {
        self.cluster.is_running(0)
    }

    pub fn log(&self) -> String {
        self.cluster.logs(0)
    }

    /// The last one issued to `who`.
    fn token(&self, who: &CallerIdentity) -> Option<String> {
        match who {
            CallerIdentity::Anonymous => None,
            CallerIdentity::User(name) => self.names.tokens.get(*name).cloned(),
            CallerIdentity::InvalidToken => Some("nonsense.1".to_owned()),
        }
    }

    pub async fn send(&mut self, who: &CallerIdentity, mut request: Request) -> DiffAnswer {
        let token = self.token(who);
        let requested = request.clone();
        self.names.fill(&mut request);
        let Ok(answer) = timeout(RESPONSE_TIMEOUT, self.clients.execute(request, token.as_deref())).await else {
            return DiffAnswer::Timeout;
        };
        let mut answer = DiffAnswer::from(answer);
        if let DiffAnswer::Reply(reply) = &mut answer {
            self.names.record_response(&requested, reply);
            self.names.normal(reply);
        }
        answer
    }

    pub fn open(&mut self, stream: usize, who: &CallerIdentity) {
        let token = self.token(who);
        self.streams.insert(stream, DiffStream::open(&self.channel, token.as_deref()));
    }

    pub fn drain(&mut self) {
        self.streams.values_mut().for_each(DiffStream::drain);
    }
}
