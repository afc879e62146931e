//! Calls with one response that the agent may repeat: reads, and writes that are safe to repeat.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use holdfast_client::Reason;
use holdfast_client::relay::{Answer, Caller, ReadKind, is_read_only};
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, CompactionResponse, MemberListRequest, MemberListResponse, RangeRequest,
    TxnRequest,
};
use http::uri::PathAndQuery;
use tonic::{Extensions, Response, Status};

use crate::methods::{STATUS, Stream, Unary, Write};
use crate::mutants::Mutant;
use crate::service::AgentCall;
use crate::{decode, encode, locks, replay, streams};

/// A larger transaction counts as a write without being decoded, which can take a hundred times its size.
const DECODED_TXN_BYTES_MAX: usize = 64 * 1024;
/// How long a member may take to delete compacted history, if the caller has no deadline. As long as it allows itself.
const PHYSICAL_COMPACTION_TIME: Duration = Duration::from_secs(3600);

pub(crate) async fn serve(call: &AgentCall, method: Unary, request: Bytes) -> Result<Response<Bytes>, Status> {
    let kind = match method {
        Unary::Range => range_kind(&decode(request.clone())?),
        Unary::Lookup => ReadKind::Point,
        Unary::Read => ReadKind::Range,
        Unary::Local => ReadKind::Serializable,
        Unary::Write(Write::Txn) if is_read_only_txn(&request) => ReadKind::Range,
        Unary::Write(kind) => return write(&call.caller, &call.path, kind, request).await.map(to_response),
        Unary::Alarm if decode::<AlarmRequest>(request.clone())?.action() == AlarmAction::Get => ReadKind::Range,
        Unary::Alarm => return Box::pin(send_once(call, request)).await,
        Unary::MemberList => return Box::pin(list_members(call, request)).await,
        Unary::Compact => return Box::pin(compact(call, request)).await,
        Unary::Unlock => return Box::pin(locks::unlock(call, request)).await,
        Unary::Resign => return Box::pin(locks::resign(call, request)).await,
        Unary::Proclaim => return Box::pin(locks::proclaim(call, request)).await,
    };
    call.caller.read(&call.path, kind, request).await.map(to_response)
}

pub(crate) fn range_kind(range: &RangeRequest) -> ReadKind {
    match (range.serializable, range.range_end.is_empty()) {
        (true, _) => ReadKind::Serializable,
        (false, true) => ReadKind::Point,
        (false, false) => ReadKind::Range,
    }
}

fn is_read_only_txn(request: &Bytes) -> bool {
    request.len() <= DECODED_TXN_BYTES_MAX && decode::<TxnRequest>(request.clone()).is_ok_and(|txn| is_read_only(&txn))
}

/// Executes a write at most once, and returns its whole response.
pub(crate) async fn write(caller: &Caller, path: &PathAndQuery, kind: Write, request: Bytes) -> Result<Answer, Status> {
    if Mutant::WriteRepeatedWithoutKey.is_active() {
        let answer = Box::pin(caller.write_idempotent(path, request, Reason::KeyReused, None)).await?;
        return answer.ok_or_else(|| Reason::KeyReused.to_status());
    }
    let answer = caller.write(path, request.clone()).await?;
    if replay::is_header_only(&answer) {
        Box::pin(replay::complete(caller, kind, request, answer)).await
    } else {
        Ok(answer)
    }
}

/// For a write that takes no idempotency key.
pub(crate) async fn send_once(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let (metadata, mut messages, extensions) = streams::serve(call, Stream::Once, request).await?.into_parts();
    let message = messages.next().await.unwrap_or_else(|| Err(Status::internal("holdfast: response missing")))?;
    Ok(Response::from_parts(metadata, message, extensions))
}

async fn list_members(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let is_linearizable = decode::<MemberListRequest>(request.clone())?.linearizable;
    let kind = if is_linearizable { ReadKind::Point } else { ReadKind::Serializable };
    let answer = call.caller.read(&call.path, kind, request).await?;
    let mut list: MemberListResponse = decode(answer.message)?;
    // A member that has never started has no client URLs, which tools show.
    for member in list.members.iter_mut().filter(|member| !member.client_ur_ls.is_empty()) {
        member.client_ur_ls.clone_from(&call.agent.options.advertise_client_urls);
    }
    Ok(to_response(Answer { message: encode(&list), ..answer }))
}

async fn compact(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let work_time = decode::<CompactionRequest>(request.clone())?.physical.then_some(PHYSICAL_COMPACTION_TIME);
    if let Some(answer) = call.caller.write_idempotent(&call.path, request, Reason::Compacted, work_time).await? {
        return Ok(to_response(answer));
    }
    // An attempt without an answer has compacted the history. A status has the header that is missing.
    let header = call.caller.read(&STATUS, ReadKind::Serializable, Bytes::new()).await?.header;
    Ok(Response::new(encode(&CompactionResponse { header })))
}

fn to_response(answer: Answer) -> Response<Bytes> {
    Response::from_parts(answer.metadata, answer.message, Extensions::new())
}
