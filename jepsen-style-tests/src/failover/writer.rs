//! The ways in which an application can reach a cluster.

use std::time::Duration;

use clap::ValueEnum;
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::etcdserverpb::{PutRequest, RangeRequest};
use holdfast_client::{Client, Options};
use serde::{Deserialize, Serialize};
use tonic::transport::{Channel, Endpoint};

const VALUE: [u8; 100] = [b'v'; 100];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Writer {
    /// gRPC calls to each member in turn, never repeated; the only writer for etcd
    Plain,
    /// Holdfast's Rust client with its defaults
    Client,
    /// The same calls as plain, to a `holdfast agent` with its defaults
    Agent,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) enum Caller {
    Plain(KvClient<Channel>),
    Client(Client),
}

impl Caller {
    /// Connects with the first call, and again with the next call after a failure.
    pub fn plain(url: String) -> Self {
        let endpoint = Endpoint::from_shared(url).expect("endpoints are well-formed");
        Self::Plain(KvClient::new(endpoint.connect_lazy()))
    }

    /// Returns whether the call succeeded.
    pub async fn put(self, key: String) -> bool {
        match self {
            Self::Plain(mut kv) => {
                let put = PutRequest { key: key.into(), value: VALUE.to_vec().into(), ..PutRequest::default() };
                succeeds(kv.put(request(put))).await
            }
            Self::Client(client) => client.put(key, VALUE.to_vec()).await.is_ok(),
        }
    }

    /// Returns whether the linearizable read succeeded.
    pub async fn get(self, key: String) -> bool {
        match self {
            Self::Plain(mut kv) => {
                succeeds(kv.range(request(RangeRequest { key: key.into(), ..RangeRequest::default() }))).await
            }
            Self::Client(client) => client.get(key).await.is_ok(),
        }
    }
}

/// The Rust client's, so that all writers have the same.
fn call_timeout() -> Duration {
    Options::default().request_timeout
}

fn request<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(call_timeout());
    request
}

/// The timeout of a request does not cover its wait for a connection.
async fn succeeds<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> bool {
    matches!(tokio::time::timeout(call_timeout(), call).await, Ok(Ok(_)))
}
