//! GuardedKv: KV writes with the fencing guard in the message, for Holdfast clients.
//!
//! Otherwise the same as KV. etcd clients can send the guard as metadata, see [`crate::api::call::guards`].

use std::sync::Arc;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, TxnResponse};
use holdfast_proto::v1::guarded_kv_server::GuardedKv;
use holdfast_proto::v1::{GuardedDeleteRangeRequest, GuardedPutRequest, GuardedTxnRequest};
use tonic::{Request, Response, Status};

use crate::api::call::{ApiContext, RpcMethod, guards};
use crate::api::etcd::kv::{self, KvService};

const SERVICE: &str = "holdfast.v1.GuardedKv";

pub struct GuardedKvService {
    kv: Arc<KvService>,
    put: RpcMethod,
    delete_range: RpcMethod,
    txn: RpcMethod,
    extended_txn: RpcMethod,
}

impl GuardedKvService {
    pub fn new(context: &ApiContext, kv: Arc<KvService>) -> Self {
        Self {
            kv,
            put: context.rpc(Unary, SERVICE, "Put").data_write(),
            delete_range: context.rpc(Unary, SERVICE, "DeleteRange").data_write(),
            txn: context.rpc(Unary, SERVICE, "Txn").data_write(),
            extended_txn: context.rpc(Unary, SERVICE, "ExtendedTxn").data_write(),
        }
    }
}

impl GuardedKv for GuardedKvService {
    async fn put(&self, request: Request<GuardedPutRequest>) -> Result<Response<PutResponse>, Status> {
        let work = |GuardedPutRequest { guard, put }, call| {
            self.kv.answer_put(put.unwrap_or_default(), guards::from_message(guard), call)
        };
        self.put.unary_about(request.get_ref().put.as_ref().map(|put| put.key.clone()), request, work).await
    }

    async fn delete_range(
        &self,
        request: Request<GuardedDeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let work = |GuardedDeleteRangeRequest { guard, delete_range }, call| {
            self.kv.reply_delete_range(delete_range.unwrap_or_default(), guards::from_message(guard), call)
        };
        let key = request.get_ref().delete_range.as_ref().map(|delete| delete.key.clone());
        self.delete_range.unary_about(key, request, work).await
    }

    async fn txn(&self, request: Request<GuardedTxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let work = |GuardedTxnRequest { guard, txn }, call| {
            self.kv.reply_txn(txn.unwrap_or_default(), guards::from_message(guard), call)
        };
        self.txn.unary_about(request.get_ref().txn.as_ref().and_then(kv::first_key), request, work).await
    }

    async fn extended_txn(&self, request: Request<GuardedTxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let guard = match request.get_ref().guard.clone() {
            Some(guard) => guards::from_message(Some(guard)),
            None => guards::from_metadata(request.metadata()),
        };
        let work = |GuardedTxnRequest { txn, .. }, call| self.kv.reply_txn(txn.unwrap_or_default(), guard, call);
        self.extended_txn.unary_about(request.get_ref().txn.as_ref().and_then(kv::first_key), request, work).await
    }
}
