//! Keys and values: put, get, delete, compact.
//!
//! [`Put`], [`Get`] and [`Delete`] have two uses. `client.put(k, v)` returns a `Put<Client>`, which can be awaited;
//! `Put::new(k, v)` returns a `Put`, an operation for a [`Txn`](crate::Txn).

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest,
};

use crate::call::Route;
use crate::client_core::ClientCore;
use crate::connection::connect::Channel;
use crate::keys::range::range_setters;
use crate::{Client, Error, LeaseId, Revision, Txn};

pub(crate) fn stub(core: &ClientCore, channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(core.options.response_bytes_max)
}

pub(crate) fn bytes(from: impl Into<Vec<u8>>) -> Bytes {
    Bytes::from(from.into())
}

/// Implements `IntoFuture` for a builder: awaiting it calls a method of the KV service through `$call`.
macro_rules! awaitable {
    ($builder:ty, $method:ident, $call:ident($($route:expr)?) => $response:ty) => {
        impl IntoFuture for $builder {
            type Output = Result<$response, Error>;
            type IntoFuture = BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                let client = self.client;
                Box::pin(async move {
                    let send = |channel, request| {
                        let mut stub = stub(&client.core, channel);
                        async move { stub.$method(request).await }
                    };
                    client.$call($($route,)? self.request, send).await
                })
            }
        }
    };
}

// ---- put ----

/// Writes one key.
#[derive(Clone, Debug)]
#[must_use = "a put does nothing until it is awaited or added to a transaction"]
pub struct Put<C = ()> {
    pub(crate) request: PutRequest,
    pub(crate) client: C,
}

impl Put {
    /// An operation of a transaction.
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self { request: PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }, client: () }
    }
}

impl<C> Put<C> {
    /// Attaches the key to a lease, which deletes it when the lease ends. Without this, the key is detached from its
    /// present lease.
    pub fn lease(mut self, id: impl Into<LeaseId>) -> Self {
        self.request.lease = id.into().0;
        self
    }

    /// Returns the previous key-value pair.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Keeps the present value and changes only the lease. The key must exist; the given value must be empty.
    pub fn ignore_value(mut self) -> Self {
        self.request.ignore_value = true;
        self
    }

    /// Keeps the present lease. The key must exist.
    pub fn ignore_lease(mut self) -> Self {
        self.request.ignore_lease = true;
        self
    }

    /// A transaction with only this put.
    pub(crate) fn into_txn(self) -> Txn<C> {
        let request = Txn::new().then(Put { request: self.request, client: () }).request;
        Txn { request, client: self.client }
    }
}

awaitable!(Put<Client>, put, keyed_write() => PutResponse);

// ---- get ----

/// Sort key of a range read. The limit applies after sorting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// The key, byte by byte.
    Key,
    /// The number of writes since the key was created.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision of the last write.
    ModRevision,
    /// The value, byte by byte.
    Value,
}

/// Sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Smallest first.
    Ascending,
    /// Largest first.
    Descending,
}

/// Reads one key or a range.
#[derive(Clone, Debug)]
#[must_use = "a get does nothing until it is awaited or added to a transaction"]
pub struct Get<C = ()> {
    pub(crate) request: RangeRequest,
    pub(crate) max_staleness: Option<Duration>,
    pub(crate) client: C,
}

impl Get {
    /// An operation of a transaction.
    pub fn new(key: impl Into<Vec<u8>>) -> Self {
        Self { request: RangeRequest { key: bytes(key), ..Default::default() }, max_staleness: None, client: () }
    }
}

impl<C> Get<C> {
    range_setters!();

    /// Maximum number of keys; 0 is no limit.
    pub fn limit(mut self, keys: i64) -> Self {
        self.request.limit = keys;
        self
    }

    /// The state as of a past revision.
    pub fn revision(mut self, revision: impl Into<Revision>) -> Self {
        self.request.revision = revision.into().0;
        self
    }

    /// Sorts the result.
    pub fn sort(mut self, by: SortBy, order: Order) -> Self {
        let target = match by {
            SortBy::Key => SortTarget::Key,
            SortBy::Version => SortTarget::Version,
            SortBy::CreateRevision => SortTarget::Create,
            SortBy::ModRevision => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
        };
        let order = match order {
            Order::Ascending => SortOrder::Ascend,
            Order::Descending => SortOrder::Descend,
        };
        self.request.set_sort_target(target);
        self.request.set_sort_order(order);
        self
    }

    /// Allows a serializable read: the member answers from its own state, which may be stale but needs no quorum.
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Allows the read to miss the writes of the last `staleness`. A member that was current within that time answers
    /// without its leader, and a member in [`Options::zone`](crate::Options::zone) is preferred. etcd, and every server
    /// within a transaction, reads linearizably instead.
    pub fn max_staleness(mut self, staleness: Duration) -> Self {
        self.max_staleness = Some(staleness);
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Only keys last written at or after this revision.
    pub fn min_mod_revision(mut self, revision: i64) -> Self {
        self.request.min_mod_revision = revision;
        self
    }

    /// Only keys last written at or before this revision.
    pub fn max_mod_revision(mut self, revision: i64) -> Self {
        self.request.max_mod_revision = revision;
        self
    }

    /// Only keys created at or after this revision.
    pub fn min_create_revision(mut self, revision: i64) -> Self {
        self.request.min_create_revision = revision;
        self
    }

    /// Only keys created at or before this revision.
    pub fn max_create_revision(mut self, revision: i64) -> Self {
        self.request.max_create_revision = revision;
        self
    }
}

// ---- delete ----

/// Deletes one key or a range, at one revision.
#[derive(Clone, Debug)]
#[must_use = "a delete does nothing until it is awaited or added to a transaction"]
pub struct Delete<C = ()> {
    pub(crate) request: DeleteRangeRequest,
    pub(crate) client: C,
}

impl Delete {
    /// An operation of a transaction.
    pub fn new(key: impl Into<Vec<u8>>) -> Self {
        Self { request: DeleteRangeRequest { key: bytes(key), ..Default::default() }, client: () }
    }
}

impl<C> Delete<C> {
    range_setters!();

    /// Returns the deleted key-value pairs.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }
}

awaitable!(Delete<Client>, delete_range, keyed_write() => DeleteRangeResponse);

// ---- compact ----

/// Compacts the history before a revision.
#[derive(Clone, Debug)]
#[must_use = "a compaction does nothing until it is awaited"]
pub struct Compact {
    request: CompactionRequest,
    client: Client,
}

impl Compact {
    /// Waits until the compacted history is deleted from disk.
    pub fn physical(mut self) -> Self {
        self.request.physical = true;
        self
    }
}

awaitable!(Compact, compact, unary(Route::write()) => CompactionResponse);

impl Client {
    /// Writes `key`. Await it, or add options first.
    pub fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Put<Self> {
        Put { request: Put::new(key, value).request, client: self.clone() }
    }

    /// Reads `key`, or a range that begins there. Linearizable by default.
    pub fn get(&self, key: impl Into<Vec<u8>>) -> Get<Self> {
        Get::new(key).with(self)
    }

    /// Deletes `key`, or a range that begins there.
    pub fn delete(&self, key: impl Into<Vec<u8>>) -> Delete<Self> {
        Delete { request: Delete::new(key).request, client: self.clone() }
    }

    /// Compacts the history before `revision`.
    pub fn compact(&self, revision: impl Into<Revision>) -> Compact {
        Compact { request: CompactionRequest { revision: revision.into().0, physical: false }, client: self.clone() }
    }
}

impl<C> Put<C> {
    /// Executes the same put through `client`.
    pub fn with(self, client: &Client) -> Put<Client> {
        Put { request: self.request, client: client.clone() }
    }
}

impl<C> Get<C> {
    /// Executes the same read through `client`.
    pub fn with(self, client: &Client) -> Get<Client> {
        Get { request: self.request, max_staleness: self.max_staleness, client: client.clone() }
    }
}

impl<C> Delete<C> {
    /// Executes the same deletion through `client`.
    pub fn with(self, client: &Client) -> Delete<Client> {
        Delete { request: self.request, client: client.clone() }
    }
}
