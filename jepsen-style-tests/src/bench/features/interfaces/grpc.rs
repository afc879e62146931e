//! Plain gRPC calls through tonic's channel, as the crate `etcd-client` makes them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use holdfast_client::{Channel, Connector as _, Options, TcpConnector, prefix_end};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{self as pb, RequestOp};
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use parking_lot::Mutex;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::{Failure, unsupported};
use crate::bench::features::Security;
use crate::bench::features::site::{PASSWORD, ROOT, USER};
use crate::bench::features::table::{Read, Step};

pub const LEASE_TTL: Duration = Duration::from_secs(60);

type Token = Option<AsciiMetadataValue>;

pub struct Stubs {
    channels: Vec<Channel>,
    security: Security,
    pub token: Token,
    root_token: Token,
    /// Of each client that has needed one.
    leases: Mutex<BTreeMap<usize, i64>>,
}

impl Stubs {
    pub async fn open(urls: &[String], security: Security) -> Result<Self, Failure> {
        let mut channels = Vec::new();
        for url in urls {
            let tls = security.tls().filter(|_| url.starts_with("https:"));
            // etcd closes a connection that sends pings too often.
            let options = Options { tls, keep_alive_interval: LEASE_TTL, ..Options::default() };
            channels.push(TcpConnector::new(options).connect(url).await?);
        }
        let token = log_in(&channels[0], security, USER).await?;
        let root_token = log_in(&channels[0], security, ROOT).await?;
        Ok(Self { channels, security, token, root_token, leases: Mutex::default() })
    }

    /// Returns the number of keys that were read or deleted.
    pub async fn execute(&self, client: usize, step: Step) -> Result<usize, Failure> {
        let channel = self.channels[client % self.channels.len()].clone();
        let kv = |channel| KvClient::new(channel).max_decoding_message_size(usize::MAX);
        Ok(match step {
            Step::Read(read) => kv(channel).range(self.request(range(read))).await?.get_ref().kvs.len(),
            Step::Put(key, value) => kv(channel).put(self.request(put(key, value))).await.map(|_| 0)?,
            Step::DeletePrefix(prefix, _) => {
                let range_end = prefix_end(prefix.as_bytes());
                let delete = pb::DeleteRangeRequest { key: prefix.into(), range_end, prev_kv: false };
                kv(channel).delete_range(self.request(delete)).await?.get_ref().deleted as usize
            }
            Step::Txn(steps) => {
                let success = steps.into_iter().map(operation).collect::<Result<_, _>>()?;
                let txn = pb::TxnRequest { success, ..pb::TxnRequest::default() };
                keys_read(kv(channel).txn(self.request(txn)).await?.get_ref())
            }
            Step::Lease => {
                let id = self.grant(&channel).await?;
                LeaseClient::new(channel).lease_revoke(self.request(pb::LeaseRevokeRequest { id })).await.map(|_| 0)?
            }
            Step::Lock(name) => {
                let lock = LockRequest { name: name.into(), lease: self.lease_of(client, &channel).await? };
                let key = LockClient::new(channel.clone()).lock(self.request(lock)).await?.into_inner().key;
                LockClient::new(channel).unlock(self.request(UnlockRequest { key })).await.map(|_| 0)?
            }
            Step::Watch(key) => self.watch(channel, key).await?,
            Step::Renewal => self.renew(client, channel).await.map(|()| 0)?,
            Step::Hash => {
                let request = with_token(pb::HashKvRequest { revision: 0 }, &self.root_token);
                MaintenanceClient::new(channel).hash_kv(request).await.map(|_| 0)?
            }
            Step::Snapshot => {
                let request = with_token(pb::SnapshotRequest {}, &self.root_token);
                let mut pieces = MaintenanceClient::new(channel).snapshot(request).await?.into_inner();
                while pieces.message().await?.is_some() {}
                0
            }
            Step::List(..) => return unsupported(),
        })
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        with_token(message, &self.token)
    }

    async fn grant(&self, channel: &Channel) -> Result<i64, Failure> {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 };
        Ok(LeaseClient::new(channel.clone()).lease_grant(self.request(grant)).await?.get_ref().id)
    }

    async fn lease_of(&self, client: usize, channel: &Channel) -> Result<i64, Failure> {
        if let Some(id) = self.leases.lock().get(&client) {
            return Ok(*id);
        }
        let id = self.grant(channel).await?;
        self.leases.lock().insert(client, id);
        Ok(id)
    }

    /// etcd's Go client logs in for each new stream.
    async fn renew(&self, client: usize, channel: Channel) -> Result<(), Failure> {
        let id = self.lease_of(client, &channel).await?;
        let token = log_in(&channel, self.security, USER).await?;
        let request = with_token(stream::iter([pb::LeaseKeepAliveRequest { id }]), &token);
        let mut answers = LeaseClient::new(channel).lease_keep_alive(request).await?.into_inner();
        answers.message().await?.filter(|answer| answer.ttl > 0).ok_or("lease not renewed")?;
        Ok(answers.message().await.map(drop)?)
    }

    async fn watch(&self, channel: Channel, key: String) -> Result<usize, Failure> {
        let create = pb::WatchCreateRequest { key: key.clone().into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (_is_open, closed) = tokio::sync::oneshot::channel::<()>();
        let requests = stream::iter([create]).chain(stream::pending()).take_until(closed);
        let mut responses = WatchClient::new(channel.clone()).watch(self.request(requests)).await?.into_inner();
        responses.message().await?.filter(|it| it.created && !it.canceled).ok_or("watch not created")?;
        KvClient::new(channel).put(self.request(put(key, "".into()))).await?;
        Ok(responses.message().await?.map_or(0, |response| response.events.len()))
    }
}

async fn log_in(channel: &Channel, security: Security, user: &str) -> Result<Token, Failure> {
    if security == Security::Plain {
        return Ok(None);
    }
    let login = pb::AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
    Ok(Some(AuthClient::new(channel.clone()).authenticate(login).await?.get_ref().token.parse()?))
}

fn with_token<Q>(message: Q, token: &Token) -> Request<Q> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.clone());
    }
    request
}

pub fn range(Read { key, is_prefix, limit, revision, keys_only, serializable, .. }: Read) -> pb::RangeRequest {
    let range_end = if is_prefix { prefix_end(key.as_bytes()) } else { Default::default() };
    pb::RangeRequest { key: key.into(), range_end, limit, revision, keys_only, serializable, ..Default::default() }
}

fn put(key: String, value: bytes::Bytes) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value, ..pb::PutRequest::default() }
}

fn operation(step: Step) -> Result<RequestOp, Failure> {
    let request = match step {
        Step::Read(read) => Operation::RequestRange(range(read)),
        Step::Put(key, value) => Operation::RequestPut(put(key, value)),
        _ => return unsupported(),
    };
    Ok(RequestOp { request: Some(request) })
}

fn keys_read(txn: &pb::TxnResponse) -> usize {
    let keys = |operation: &pb::ResponseOp| match &operation.response {
        Some(Response::ResponseRange(range)) => range.kvs.len(),
        _ => 0,
    };
    txn.responses.iter().map(keys).sum()
}
