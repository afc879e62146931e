//! Completes the response of a transaction whose large ranges apply has left to the pool for reads.

use holdfast_proto::etcdserverpb::TxnResponse;
use holdfast_proto::log::DeferredTxn;
use prost::Message as _;
use tonic::Status;

use super::grpc_status;
use super::response_memory::check_memory;
use super::rpc::{CallContext, RpcContext};
use crate::admission::Tenants;
use crate::rt::{self, ResponseKind};
use crate::state::read_deferred;
use crate::storage::CountedView;
use crate::types::RequestClass;

/// Any failure is an unknown outcome: the write is executed, and clients and `proxy/` repeat one that was rejected.
pub async fn complete_txn(
    context: &RpcContext,
    txn: DeferredTxn,
    tenants: Tenants,
    call: &CallContext,
) -> Result<TxnResponse, Status> {
    read(context, txn, tenants, call).await.map_err(|status| {
        context.record_damage(&status);
        tracing::debug!(error = status.message(), "deferred range failed");
        grpc_status::outcome_unknown()
    })
}

/// Apply has checked the permissions.
async fn read(
    context: &RpcContext,
    txn: DeferredTxn,
    tenants: Tenants,
    call: &CallContext,
) -> Result<TxnResponse, Status> {
    let (ops, deadline) = (context.ops(), call.outcome_by.unwrap_or(call.deadline));
    check_memory(ResponseKind::Write)?;
    let held = rt::response_memory(ResponseKind::Write).hold(txn.encoded_len());
    // The outcome may be the leader's.
    let revision = txn.response.as_ref().and_then(|response| response.header).unwrap_or_default().revision;
    if ops.revision()?.0 < revision {
        ops.read_barrier(deadline).await?;
    }
    let class = if call.class == RequestClass::Essential { call.class } else { RequestClass::Continuation };
    let read = move |view: &CountedView<'_>| {
        let _until_read = &held;
        tenants.count_response_if_ok(read_deferred(view, &txn)?, Ok)
    };
    ops.read(None, class, deadline, read).await
}
