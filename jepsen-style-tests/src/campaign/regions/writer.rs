//! Clients that write to one cluster, whatever its role, and record each change for `checker/lost_writes.rs`.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_client::prefix_end;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, ResponseHeader,
    TxnRequest, request_op,
};
use parking_lot::Mutex;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::forced::PROMOTED;
use crate::checker::lost_writes::KeyChange;
use crate::history::{Completion, OperationCounts};
use crate::testbed::sim::Region;
use crate::workload::wire::{bytes_of, operation, revision};
use crate::workload::{CallResult, Client, Server, await_response};

pub(super) const PASSWORD: &str = "secret";
const LEASE_TTL_S: i64 = 2;

/// What was sent to one side of the fork.
#[derive(Default)]
pub(super) struct Sent {
    pub changes: Vec<KeyChange>,
    /// The revision and the clients' wall time of each acknowledgement.
    pub acknowledged: Vec<(i64, u64)>,
    pub counts: OperationCounts,
}

pub(super) struct Writer {
    client: Client,
    region: Region,
    /// Empty without authentication.
    user: String,
    token: Option<AsciiMetadataValue>,
    sent: Arc<Mutex<Sent>>,
    /// The keys of acknowledged puts without a lease, each with the prefix that only they have.
    deletable: Vec<(String, Vec<String>)>,
}

impl Writer {
    pub fn new(client: Client, region: Region, user: &str, sent: Arc<Mutex<Sent>>) -> Self {
        Self { client, region, user: user.to_owned(), token: None, sent, deletable: Vec::new() }
    }

    pub async fn run(mut self) {
        while !self.client.context().is_over() {
            self.write().await;
            self.client.context().pause_randomly().await;
        }
    }

    pub async fn write(&mut self) {
        if !self.user.is_empty() && self.token.is_none() {
            let login = AuthenticateRequest { name: self.user.clone(), password: PASSWORD.to_owned() };
            let answer = await_response(AuthClient::new(self.channel()).authenticate(login)).await;
            let Some(answer) = answer.ok() else { return };
            self.token = answer.token.parse().ok();
        }
        match self.client.below(40) {
            // The content of the promoted cluster is read at its first revision.
            0 if self.region != PROMOTED => self.compact().await,
            1..=4 => {
                let grant = self.request(LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 });
                if let Some(granted) = await_response(LeaseClient::new(self.channel()).lease_grant(grant)).await.ok() {
                    self.put(granted.id).await;
                }
            }
            5..=14 if !self.deletable.is_empty() => self.delete().await,
            _ => self.put(0).await,
        }
    }

    /// One or two new keys.
    async fn put(&mut self, lease: i64) {
        let value = self.client.unique();
        let prefix = format!("written/{value}/");
        let keys: Vec<String> = (0..=self.client.below(2)).map(|number| format!("{prefix}{number}")).collect();
        let put = |key: &String| {
            let put = PutRequest { key: key.clone().into(), value: bytes_of(value), lease, ..PutRequest::default() };
            operation(request_op::Request::RequestPut(put))
        };
        let txn = self.request(TxnRequest { success: keys.iter().map(put).collect(), ..TxnRequest::default() });
        let answer = await_response(KvClient::new(self.channel()).txn(txn)).await.map(|answer| answer.header);
        if self.record(&keys, Some(value), lease, answer) && lease == 0 {
            self.deletable.push((prefix, keys));
        }
    }

    async fn delete(&mut self) {
        let (prefix, keys) = self.deletable.swap_remove(self.client.index(self.deletable.len()));
        let range_end = prefix_end(prefix.as_bytes());
        let delete = self.request(DeleteRangeRequest { key: Bytes::from(prefix), range_end, prev_kv: false });
        let answer = await_response(KvClient::new(self.channel()).delete_range(delete)).await;
        self.record(&keys, None, 0, answer.map(|answer| answer.header));
    }

    async fn compact(&mut self) {
        let Some((revision, _)) = self.sent.lock().acknowledged.last().copied() else { return };
        let compact = self.request(CompactionRequest { revision, physical: false });
        let _any_outcome = await_response(KvClient::new(self.channel()).compact(compact)).await;
    }

    /// Returns whether the write was acknowledged.
    fn record(
        &mut self,
        keys: &[String],
        value: Option<u64>,
        lease: i64,
        answer: CallResult<Option<ResponseHeader>>,
    ) -> bool {
        let answer = answer.map(|header| revision(header.as_ref()));
        let what = format!("{}: {keys:?} = {value:?}: {answer:?}", self.region);
        self.client.context().timeline.record(&format!("writer {}", self.client.process.0), what);
        let (completion, revision) = match answer {
            CallResult::Ok(revision) => (Completion::Ok, Some(revision)),
            CallResult::Failed(why) => {
                self.token.take_if(|_| why.contains("auth"));
                (Completion::Failed, None)
            }
            CallResult::Unknown(_) | CallResult::Unexpected(_) => (Completion::Unknown, None),
        };
        let mut sent = self.sent.lock();
        sent.counts = sent.counts.and(OperationCounts::of([completion]));
        sent.acknowledged.extend(revision.map(|revision| (revision, rt::wall_unix_ms())));
        if completion != Completion::Failed {
            let change = |key: &String| KeyChange { key: key.clone(), value, lease, user: self.user.clone(), revision };
            sent.changes.extend(keys.iter().map(change));
        }
        revision.is_some()
    }

    fn channel(&mut self) -> holdfast_node::net::Channel {
        let node = self.client.index(self.client.context().regions[self.region.0].nodes());
        self.client.channel(self.region.0, Server::Node(node))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}
