//! `PUT`, `POST` and `DELETE`: each is one transaction.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};
use holdfast_proto::reason::Reason;
use holdfast_proto::v1::GuardedTxnRequest;
use http::{StatusCode, header};
use serde_json::json;

use super::caller::KeyCaller;
use super::read::range_of;
use super::request::{EntityTag, KeyRequest};
use super::{condition_failed, entity_tag, json_response, key_not_found};
use crate::gateway::error::HttpError;
use crate::gateway::request_body::{BodyLimits, read_whole};

pub(super) async fn put(
    caller: &KeyCaller,
    request: KeyRequest,
    ttl_s: i64,
    body: Body,
    limits: BodyLimits,
) -> Result<Response, HttpError> {
    let too_long = || {
        let text = format!("{}: see --max-request-bytes", Reason::RequestTooLarge.text());
        HttpError::from(tonic::Status::invalid_argument(text))
    };
    let value = read_whole(body, limits.message_bytes_max).await?.ok_or_else(too_long)?;
    let put = PutRequest { key: request.key.clone(), value, ttl: ttl_s, ..PutRequest::default() };
    let response = transact(caller, &request, Operation::RequestPut(put)).await?;
    Ok((StatusCode::NO_CONTENT, entity_tag(response.header.unwrap_or_default().revision)).into_response())
}

pub(super) async fn add(caller: &KeyCaller, request: KeyRequest, amount: i64) -> Result<Response, HttpError> {
    let put = PutRequest { key: request.key.clone(), add: Some(amount), ..PutRequest::default() };
    let put = transact(caller, &request, Operation::RequestPut(put)).await?.first_put();
    let tag = entity_tag(put.header.unwrap_or_default().revision);
    Ok((tag, [(header::CONTENT_TYPE, "application/octet-stream")], put.sum().to_string()).into_response())
}

pub(super) async fn delete(caller: &KeyCaller, request: KeyRequest, is_prefix: bool) -> Result<Response, HttpError> {
    let (key, range_end) = range_of(request.key.clone(), is_prefix);
    let deletion = Operation::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    let deleted = transact(caller, &request, deletion).await?.into_deletion().deleted;
    match (is_prefix, deleted) {
        (true, _) => Ok(json_response(json!({ "deleted": deleted }).to_string())),
        (false, 0) => Err(key_not_found()),
        (false, _) => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

async fn transact(caller: &KeyCaller, request: &KeyRequest, operation: Operation) -> Result<TxnResponse, HttpError> {
    // A missing key has the revision 0.
    let if_match = request.if_match.map(|tag| match tag {
        EntityTag::Any => (CompareResult::NotEqual, 0),
        EntityTag::Revision(revision) => (CompareResult::Equal, revision),
    });
    let if_none_match = request.if_none_match.map(|tag| match tag {
        EntityTag::Any => (CompareResult::Equal, 0),
        EntityTag::Revision(revision) => (CompareResult::NotEqual, revision),
    });
    let compare = if_match.into_iter().chain(if_none_match).map(|(result, revision)| Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: request.key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    });
    let success = vec![RequestOp { request: Some(operation) }];
    let txn = TxnRequest { compare: compare.collect(), success, failure: Vec::new() };
    // Behind an agent there may be etcd, which would skip an addition or a TTL.
    let response: TxnResponse = if txn.is_extended() {
        caller.call("/holdfast.v1.GuardedKv/ExtendedTxn", &GuardedTxnRequest { guard: None, txn: Some(txn) }).await?
    } else {
        caller.call("/etcdserverpb.KV/Txn", &txn).await?
    };
    if response.succeeded { Ok(response) } else { Err(condition_failed()) }
}
