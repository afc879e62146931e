//! Counters: the server adds to a value, so concurrent additions never conflict.

use std::future::IntoFuture;

use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::{PutRequest, TxnResponse};

use crate::keys::kv::bytes;
use crate::{Client, Error, GuardedClient, Op, Put, Txn};

/// Adds to a value that is a 64-bit integer in decimal. A missing key counts as 0, and a key keeps its lease.
///
/// Awaiting it returns the sum. In a transaction, that is the field `sum` of the put's response.
///
/// It needs the permissions to read and to write the key. Another value and an overflow are rejected with
/// [`ErrorKind::InvalidValue`](crate::ErrorKind::InvalidValue), and so is their whole transaction. etcd, and Holdfast
/// below feature level 6, reject it with [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported).
#[derive(Clone, Debug)]
#[must_use = "an addition does nothing until it is awaited or added to a transaction"]
pub struct Add<C = ()>(Put<C>);

impl Add {
    /// An operation of a transaction.
    pub fn new(key: impl Into<Vec<u8>>, amount: i64) -> Self {
        Self::with_client(key, amount, ())
    }
}

impl<C> Add<C> {
    fn with_client(key: impl Into<Vec<u8>>, amount: i64, client: C) -> Self {
        Self(Put { request: PutRequest { key: bytes(key), add: Some(amount), ..PutRequest::default() }, client })
    }
}

impl<C> From<Add<C>> for Op {
    fn from(add: Add<C>) -> Self {
        add.0.into()
    }
}

impl<C> IntoFuture for Add<C>
where
    Txn<C>: IntoFuture<IntoFuture = BoxFuture<'static, Result<TxnResponse, Error>>>,
{
    type Output = Result<i64, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let response = self.0.into_txn().into_future();
        Box::pin(async move { Ok(response.await?.first_put().sum()) })
    }
}

impl Client {
    /// Adds `amount`, which may be negative, to the counter `key`.
    pub fn add(&self, key: impl Into<Vec<u8>>, amount: i64) -> Add<Self> {
        Add::with_client(key, amount, self.clone())
    }
}

impl GuardedClient {
    /// Like [`Client::add`].
    pub fn add(&self, key: impl Into<Vec<u8>>, amount: i64) -> Add<Self> {
        Add::with_client(key, amount, self.clone())
    }
}
