//! Prepares puts with `add` or `ttl` for the log.
//!
//! A member below their feature level would stop at these fields. The ID and the minimum TTL of a lease are chosen
//! here, because apply must give the same result on all members.

use holdfast_base::types::{FeatureLevel, LeaseId};
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{PutRequest, TxnRequest};
use holdfast_store::state::{command, validate};
use tonic::Status;

use super::lease::{generate_lease_id, ttl_min};
use crate::api::call::ApiContext;
use crate::api::grpc_status::{self, OrStatus as _};

pub(super) fn prepare_put(context: &ApiContext, put: &mut PutRequest) -> Result<(), Status> {
    if !put.is_extended() {
        return Ok(());
    }
    let member = context.member();
    if member.feature_level()? < FeatureLevel::EXTENDED_PUTS {
        return Err(grpc_status::put_needs_upgrade());
    }
    if put.ttl > 0 {
        validate::ttl(put.ttl, member.limits().lease_ttl_s_max).or_status()?;
        command::assign_lease(put, LeaseId(generate_lease_id()), ttl_min(member.timing()));
    }
    Ok(())
}

pub(super) fn prepare_txn(context: &ApiContext, txn: &mut TxnRequest) -> Result<(), Status> {
    txn.success.iter_mut().chain(&mut txn.failure).try_for_each(|operation| match &mut operation.request {
        Some(Operation::RequestPut(put)) => prepare_put(context, put),
        Some(Operation::RequestTxn(nested)) => prepare_txn(context, nested),
        Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => Ok(()),
    })
}
