//! `GET`: the value of a key, or a page of a prefix.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holdfast_base::types::{KeyRange, key_after};
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use http::{StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::json;

use super::caller::KeyCaller;
use super::request::{KeyRequest, Page};
use super::{PREFIX, condition_failed, entity_tag, invalid, json_of, json_response, key_not_found};
use crate::gateway::convert;
use crate::gateway::error::HttpError;

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
/// A page ends with the batch that reaches this size.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
const FIRST_BATCH_KEYS: usize = 8;
/// Also slashes, because clients remove `/./` and `/../` from a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

pub(super) async fn value(caller: &KeyCaller, request: KeyRequest) -> Result<Response, HttpError> {
    let range = RangeRequest { key: request.key, ..RangeRequest::default() };
    let kv = caller.call::<RangeResponse>(RANGE, &range).await?.kvs.pop().ok_or_else(key_not_found)?;
    if request.if_match.is_some_and(|tag| !tag.matches(kv.mod_revision)) {
        return Err(condition_failed());
    }
    if request.if_none_match.is_some_and(|tag| tag.matches(kv.mod_revision)) {
        return Ok((StatusCode::NOT_MODIFIED, entity_tag(kv.mod_revision)).into_response());
    }
    Ok((entity_tag(kv.mod_revision), [(header::CONTENT_TYPE, "application/octet-stream")], kv.value).into_response())
}

/// All pages are of one revision, because the link to the next one has it.
pub(super) async fn list(caller: &KeyCaller, prefix: Bytes, page: Page) -> Result<Response, HttpError> {
    let Page { limit, after, revision, is_keys_only } = page;
    let (mut key, range_end) = range_of(prefix.clone(), true);
    if let Some(after) = after {
        if !after.starts_with(&prefix) {
            return Err(invalid("after lacks the prefix; use the link `next` of the page before"));
        }
        key = key_after(&after);
    }
    let range = RangeRequest { key, range_end, limit, revision, keys_only: is_keys_only, ..RangeRequest::default() };
    let (RangeResponse { header, kvs, more, .. }, bytes) = read_page(caller, range).await?;
    let revision = header.unwrap_or_default().revision;
    let next = kvs.last().filter(|_| more).map(|last| {
        let (prefix, after) = (percent_encode(&prefix, ESCAPED), percent_encode(&last.key, ESCAPED));
        let keys_only = if is_keys_only { "&keys-only" } else { "" };
        format!("{PREFIX}{prefix}?prefix{keys_only}&limit={limit}&revision={revision}&after={after}")
    });
    let to_text = move || {
        let entries: Vec<_> = kvs.iter().map(|kv| json_of(kv, !is_keys_only)).collect();
        Ok(json!({ "entries": entries, "next": next, "revision": revision }).to_string())
    };
    convert(bytes, to_text).await.map(json_response)
}

/// Reads in batches that suit the size of the values so far, because a range has no limit in bytes. Returns the page,
/// with its revision in the header, and its size.
async fn read_page(caller: &KeyCaller, mut range: RangeRequest) -> Result<(RangeResponse, usize), HttpError> {
    let keys_max = range.limit as usize;
    let (mut kvs, mut bytes) = (Vec::new(), 0);
    let mut batch_keys = if range.keys_only { keys_max } else { FIRST_BATCH_KEYS };
    loop {
        range.limit = batch_keys.min(keys_max - kvs.len()) as i64;
        let batch: RangeResponse = caller.call(RANGE, &range).await?;
        if range.revision == 0 {
            range.revision = batch.header.unwrap_or_default().revision;
        }
        bytes += batch.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>();
        kvs.extend(batch.kvs);
        match kvs.last() {
            Some(last) if batch.more && kvs.len() < keys_max && bytes < PAGE_BYTES => range.key = key_after(&last.key),
            _ => {
                let header = Some(ResponseHeader { revision: range.revision, ..ResponseHeader::default() });
                return Ok((RangeResponse { header, kvs, more: batch.more, count: 0 }, bytes));
            }
        }
        batch_keys = (PAGE_BYTES - bytes).div_ceil(bytes.div_ceil(kvs.len()));
    }
}

/// The key and the end of a range, as in a request.
pub(super) fn range_of(key: Bytes, is_prefix: bool) -> (Bytes, Bytes) {
    if !is_prefix {
        return (key, Bytes::new());
    }
    let (start, end) = KeyRange::of_prefix(key).into_wire();
    // The protocol has no empty key.
    (if start.is_empty() { key_after(&start) } else { start }, end)
}
