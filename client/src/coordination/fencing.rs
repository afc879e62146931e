//! Guarded writes: executed only while a lock or a leadership is held.
//!
//! They use `holdfast.v1.GuardedKv`, not metadata on etcd's KV service: a server that does not support guards rejects
//! them instead of executing them unguarded.

use std::future::IntoFuture;

use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, TxnRequest, TxnResponse};
use holdfast_proto::v1::guard::Held;
use holdfast_proto::v1::guarded_kv_client::GuardedKvClient;
use holdfast_proto::v1::{self, GuardedDeleteRangeRequest, GuardedPutRequest, GuardedTxnRequest};

use crate::client_core::ClientCore;
use crate::connection::connect::Channel;
use crate::keys::kv::bytes;
use crate::{Client, Delete, Error, Put, Txn};

/// A condition that must hold at the log entry where the write is applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Guard(v1::Guard);

impl Guard {
    /// The holder's key exists, with the create revision `token`.
    #[must_use]
    pub fn key(key: impl Into<Vec<u8>>, token: i64) -> Self {
        Self(v1::Guard { held: Some(Held::Key(bytes(key))), token })
    }

    /// The current holder of the lock or election `name` has a key with the create revision `token`.
    #[must_use]
    pub fn name(name: impl Into<Vec<u8>>, token: i64) -> Self {
        Self(v1::Guard { held: Some(Held::Name(bytes(name))), token })
    }
}

/// A client whose writes all carry one guard. If the guard fails, the write is rejected with
/// [`ErrorKind::Lost`](crate::ErrorKind::Lost), and the message names the newer holder.
#[derive(Clone, Debug)]
pub struct GuardedClient {
    client: Client,
    guard: v1::Guard,
}

impl Client {
    /// A client whose writes are executed only while `guard` holds.
    #[must_use]
    pub fn guarded(&self, guard: Guard) -> GuardedClient {
        GuardedClient { client: self.clone(), guard: guard.0 }
    }
}

impl GuardedClient {
    /// Like [`Client::put`].
    pub fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Put<Self> {
        Put { request: Put::new(key, value).request, client: self.clone() }
    }

    /// Like [`Client::delete`].
    pub fn delete(&self, key: impl Into<Vec<u8>>) -> Delete<Self> {
        Delete { request: Delete::new(key).request, client: self.clone() }
    }

    /// Like [`Client::txn`]. The guard is checked before all conditions.
    pub fn txn(&self) -> Txn<Self> {
        Txn { request: Txn::new().request, client: self.clone() }
    }
}

fn stub(core: &ClientCore, channel: Channel) -> GuardedKvClient<Channel> {
    GuardedKvClient::new(channel).max_decoding_message_size(core.options.response_bytes_max)
}

/// Implements `IntoFuture` for a guarded builder: awaiting it calls a method of the service `GuardedKv`.
macro_rules! awaitable {
    ($builder:ident, $method:ident, $request:ident { $field:ident } => $response:ty) => {
        impl IntoFuture for $builder<GuardedClient> {
            type Output = Result<$response, Error>;
            type IntoFuture = BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                let GuardedClient { client, guard } = self.client;
                Box::pin(async move {
                    let send = |channel, request| {
                        let mut stub = stub(&client.core, channel);
                        async move { stub.$method(request).await }
                    };
                    let request = $request { guard: Some(guard), $field: Some(self.request) };
                    client.keyed_write(request, send).await
                })
            }
        }
    };
}

awaitable!(Put, put, GuardedPutRequest { put } => PutResponse);
awaitable!(Delete, delete_range, GuardedDeleteRangeRequest { delete_range } => DeleteRangeResponse);

impl IntoFuture for Txn<GuardedClient> {
    type Output = Result<TxnResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let GuardedClient { client, guard } = self.client;
        Box::pin(async move {
            if self.request.is_extended() {
                return send_extended(&client, Some(guard), self.request).await;
            }
            let send = |channel, request| {
                let mut stub = stub(&client.core, channel);
                async move { stub.txn(request).await }
            };
            client.keyed_write(GuardedTxnRequest { guard: Some(guard), txn: Some(self.request) }, send).await
        })
    }
}

/// Sends a transaction with an addition or a TTL by the method that a server without those lacks.
pub(crate) async fn send_extended(
    client: &Client,
    guard: Option<v1::Guard>,
    txn: TxnRequest,
) -> Result<TxnResponse, Error> {
    let send = |channel, request| {
        let mut stub = stub(&client.core, channel);
        async move { stub.extended_txn(request).await }
    };
    client.keyed_write(GuardedTxnRequest { guard, txn: Some(txn) }, send).await
}
