//! `GET ?watch`: changes as server-sent events.
//!
//! An event is one whole revision, and has that revision as its ID. So `Last-Event-ID` resumes without a gap or a
//! repetition, at any member. Progress is an ID without data, which keeps a quiet client's position from being
//! compacted.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_proto::mvccpb::Event;
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::reason::Reason;
use http::header;
use prost::Message as _;
use serde_json::json;
use tonic::Code;
use tonic::codec::Streaming;

use super::caller::KeyCaller;
use super::json_of;
use super::read::{RANGE, range_of};
use crate::gateway::convert;
use crate::gateway::error::HttpError;

/// Proxies close a connection that is silent for a minute.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);

pub(super) async fn watch(caller: KeyCaller, key: Bytes, is_prefix: bool, start: i64) -> Result<Response, HttpError> {
    let (key, range_end) = range_of(key, is_prefix);
    if start > 0 {
        require_history(&caller, key.clone(), start).await?;
    }
    let create =
        WatchCreateRequest { key, range_end, start_revision: start, progress_notify: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses = caller.open("/etcdserverpb.Watch/Watch", request.encode_to_vec().into()).await?;
    let created = next_response(&caller, &mut responses).await?;
    let position = if start > 0 { start - 1 } else { created.header.unwrap_or_default().revision };
    let events = async_stream::stream! {
        yield Ok::<_, Infallible>(format!("id: {position}\n\n"));
        let error = loop {
            let text = match rt::timeout(COMMENT_INTERVAL, next_response(&caller, &mut responses)).await {
                Ok(Ok(response)) => convert(response.encoded_len(), move || Ok(to_text(&response, position))).await,
                Ok(Err(error)) => Err(error),
                Err(_elapsed) => Ok(":\n\n".to_owned()),
            };
            match text {
                Ok(text) => yield Ok(text),
                Err(error) => break error,
            }
        };
        yield Ok(format!("event: error\ndata: {}\n\n", json!({ "error": error.message })));
    };
    Ok(([(header::CONTENT_TYPE, "text/event-stream")], Body::from_stream(events)).into_response())
}

/// A watch reports a compacted start only after its creation, and clients repeat a stream that has ended. A start in
/// the future would skip changes silently.
async fn require_history(caller: &KeyCaller, key: Bytes, start: i64) -> Result<(), HttpError> {
    let range = RangeRequest { key, revision: start, count_only: true, serializable: true, ..RangeRequest::default() };
    match caller.call::<RangeResponse>(RANGE, &range).await {
        Err(error) if error.reason == Some(Reason::FutureRevision) => {}
        read => return read.map(drop),
    }
    // This member may lag behind the one that the client has left.
    let range = RangeRequest { revision: 0, serializable: false, ..range };
    let newest = caller.call::<RangeResponse>(RANGE, &range).await?.header.unwrap_or_default().revision;
    if start > newest + 1 { Err(Reason::FutureRevision.to_status().into()) } else { Ok(()) }
}

/// The end of the watch is an error.
async fn next_response(caller: &KeyCaller, responses: &mut Streaming<Bytes>) -> Result<WatchResponse, HttpError> {
    let encoded = responses.message().await?.ok_or_else(|| Reason::Stopped.to_status())?;
    let response: WatchResponse = caller.decode(encoded)?;
    if response.compact_revision > 0 {
        return Err(Reason::Compacted.to_status().into());
    }
    if !response.canceled {
        return Ok(response);
    }
    Err(match Reason::quoted_in(&response.cancel_reason) {
        Some(reason) => reason.to_status().into(),
        None => HttpError::new(Code::Unavailable, response.cancel_reason),
    })
}

/// `first_position` may be ahead of a member that lags.
fn to_text(response: &WatchResponse, first_position: i64) -> String {
    if response.events.is_empty() {
        return format!("id: {}\n\n", response.header.unwrap_or_default().revision.max(first_position));
    }
    let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let to_json = |event: &Event| {
        let is_deletion = event.r#type() == EventType::Delete;
        let mut change = json_of(&event.kv.clone().unwrap_or_default(), !is_deletion);
        change.extend(is_deletion.then(|| ("deleted".to_owned(), true.into())));
        change
    };
    let to_event = |events: &[Event]| {
        let changes: Vec<_> = events.iter().map(to_json).collect();
        format!("id: {}\ndata: {}\n\n", revision_of(&events[0]), json!(changes))
    };
    response.events.chunk_by(|one, next| revision_of(one) == revision_of(next)).map(to_event).collect()
}
