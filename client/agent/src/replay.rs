//! Completes the response of a repeated write.
//!
//! Of a large outcome, a cluster keeps neither previous values nor the results of ranges. They are still in the
//! history, and the response has the write's revision, so the agent reads them there.

use bytes::Bytes;
use holdfast_client::relay::{Answer, Caller, ReadKind, outcome_unknown};
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use holdfast_proto::metadata::{REPLAYED, REPLAYED_HEADER, REPLAYED_WHOLE};
use holdfast_proto::v1::{GuardedDeleteRangeRequest, GuardedPutRequest, GuardedTxnRequest};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::methods::{RANGE, Write};
use crate::{decode, encode};

/// A put, a deletion or a range that was executed, and its part of the response.
type Executed<'a> = (&'a Request, &'a mut Response);

pub(crate) fn is_header_only(answer: &Answer) -> bool {
    answer.metadata.get(REPLAYED).is_some_and(|kept| kept == REPLAYED_HEADER)
}

pub(crate) async fn complete(
    caller: &Caller,
    kind: Write,
    request: Bytes,
    mut answer: Answer,
) -> Result<Answer, Status> {
    let revision = answer.header.unwrap_or_default().revision;
    match whole_response(caller, kind, request, answer.message.clone(), revision).await {
        Ok(message) => {
            answer.metadata.insert(REPLAYED, MetadataValue::from_static(REPLAYED_WHOLE));
            Ok(Answer { message, ..answer })
        }
        // Such a caller knows the metadata that marks the response as incomplete.
        Err(_) if caller.has_own_key() => Ok(answer),
        Err(why) => Err(outcome_unknown(&format!("executed at revision {revision}, response lost: {}", why.message()))),
    }
}

async fn whole_response(
    caller: &Caller,
    kind: Write,
    request: Bytes,
    kept: Bytes,
    revision: i64,
) -> Result<Bytes, Status> {
    let request = match kind {
        Write::Put => Request::RequestPut(decode(request)?),
        Write::DeleteRange => Request::RequestDeleteRange(decode(request)?),
        Write::Txn => Request::RequestTxn(decode(request)?),
        Write::GuardedPut => Request::RequestPut(decode::<GuardedPutRequest>(request)?.put.unwrap_or_default()),
        Write::GuardedDeleteRange => {
            Request::RequestDeleteRange(decode::<GuardedDeleteRangeRequest>(request)?.delete_range.unwrap_or_default())
        }
        Write::GuardedTxn => Request::RequestTxn(decode::<GuardedTxnRequest>(request)?.txn.unwrap_or_default()),
        Write::LeaseGrant | Write::LeaseRevoke => return Ok(kept),
    };
    let mut response = match request {
        Request::RequestPut(_) => Response::ResponsePut(decode(kept)?),
        Request::RequestDeleteRange(_) => Response::ResponseDeleteRange(decode(kept)?),
        Request::RequestRange(_) => Response::ResponseRange(decode(kept)?),
        Request::RequestTxn(_) => Response::ResponseTxn(decode(kept)?),
    };
    let mut executed = Vec::new();
    flatten(&request, &mut response, &mut executed);
    for (read, (_, response)) in missing_reads(&executed, revision)?.into_iter().zip(executed) {
        if let Some(read) = read {
            let answer = caller.read(&RANGE, ReadKind::Range, encode(&read)).await?;
            fill(response, decode(answer.message)?, revision);
        }
    }
    Ok(match &response {
        Response::ResponsePut(put) => encode(put),
        Response::ResponseDeleteRange(deletion) => encode(deletion),
        Response::ResponseRange(range) => encode(range),
        Response::ResponseTxn(txn) => encode(txn),
    })
}

/// Lists the operations in the order of their execution.
fn flatten<'a>(request: &'a Request, response: &'a mut Response, executed: &mut Vec<Executed<'a>>) {
    match (request, response) {
        (
            Request::RequestTxn(TxnRequest { success, failure, .. }),
            Response::ResponseTxn(TxnResponse { succeeded, responses, .. }),
        ) => {
            let branch = if *succeeded { success } else { failure };
            for (request, response) in branch.iter().zip(responses) {
                if let (Some(request), Some(response)) = (&request.request, &mut response.response) {
                    flatten(request, response, executed);
                }
            }
        }
        operation => executed.push(operation),
    }
}

/// For each operation, the read that has its missing part. Fails if an operation has seen a state between two writes
/// of its transaction, which is in no revision.
fn missing_reads(executed: &[Executed<'_>], revision: i64) -> Result<Vec<Option<RangeRequest>>, Status> {
    let writes: Vec<Option<RangeRequest>> = executed.iter().map(written_keys).collect();
    let before = if writes.iter().any(Option::is_some) { revision - 1 } else { revision };
    let mut reads = Vec::new();
    for (position, (request, _)) in executed.iter().enumerate() {
        let wanted = match request {
            Request::RequestRange(range) => Some(range.clone()),
            Request::RequestPut(put) => writes[position].clone().filter(|_| put.prev_kv),
            Request::RequestDeleteRange(deletion) => writes[position].clone().filter(|_| deletion.prev_kv),
            Request::RequestTxn(_) => None,
        };
        let Some(mut read) = wanted else {
            reads.push(None);
            continue;
        };
        let (earlier, later) = writes.split_at(position);
        let is_changed_by = |writes: &[Option<RangeRequest>]| writes.iter().flatten().any(|keys| overlap(keys, &read));
        read.revision = match (read.revision, is_changed_by(earlier), is_changed_by(later)) {
            (given @ 1.., ..) => given,
            (_, false, _) => before,
            (_, true, false) => revision,
            (_, true, true) => return Err(Status::unavailable("a read between two writes is in no revision")),
        };
        // The member that answers may not have applied the write yet.
        read.serializable = false;
        reads.push(Some(read));
    }
    Ok(reads)
}

fn written_keys((request, response): &Executed<'_>) -> Option<RangeRequest> {
    let (key, range_end) = match (request, &**response) {
        (Request::RequestPut(put), _) => (put.key.clone(), Bytes::new()),
        (Request::RequestDeleteRange(deletion), Response::ResponseDeleteRange(done)) if done.deleted > 0 => {
            (deletion.key.clone(), deletion.range_end.clone())
        }
        _ => return None,
    };
    Some(RangeRequest { key, range_end, ..RangeRequest::default() })
}

fn overlap(first: &RangeRequest, second: &RangeRequest) -> bool {
    let contains = |range: &RangeRequest, key: &Bytes| match range.range_end.as_ref() {
        [] => *key == range.key,
        [0] => *key >= range.key,
        _ => (&range.key..&range.range_end).contains(&key),
    };
    contains(first, &second.key) || contains(second, &first.key)
}

fn fill(response: &mut Response, mut read: RangeResponse, revision: i64) {
    match response {
        Response::ResponsePut(put) => put.prev_kv = read.kvs.pop(),
        Response::ResponseDeleteRange(deletion) => deletion.prev_kvs = read.kvs,
        Response::ResponseRange(range) => {
            read.header.get_or_insert_default().revision = revision;
            *range = read;
        }
        Response::ResponseTxn(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, RequestOp, ResponseOp};

    use super::*;

    type Operation = (Request, Response);

    fn put(key: &'static str, prev_kv: bool) -> Operation {
        let request = PutRequest { key: key.into(), prev_kv, ..PutRequest::default() };
        (Request::RequestPut(request), Response::ResponsePut(Default::default()))
    }

    fn get(key: &'static str, range_end: &'static str) -> Operation {
        let request = RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() };
        (Request::RequestRange(request), Response::ResponseRange(Default::default()))
    }

    fn delete(key: &'static str, range_end: &'static str, deleted: i64) -> Operation {
        let request = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true };
        let response = DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() };
        (Request::RequestDeleteRange(request), Response::ResponseDeleteRange(response))
    }

    /// A transaction whose conditions have failed.
    fn txn(operations: Vec<Operation>) -> Operation {
        let wrap =
            |(request, response)| (RequestOp { request: Some(request) }, ResponseOp { response: Some(response) });
        let (failure, responses) = operations.into_iter().map(wrap).unzip();
        let success = vec![RequestOp { request: Some(put("never", true).0) }];
        let request = TxnRequest { success, failure, ..TxnRequest::default() };
        (Request::RequestTxn(request), Response::ResponseTxn(TxnResponse { responses, ..TxnResponse::default() }))
    }

    /// Of a response with revision 10. 0 for an operation that lacks nothing.
    fn read_revisions((request, mut response): Operation) -> Option<Vec<i64>> {
        let mut executed = Vec::new();
        flatten(&request, &mut response, &mut executed);
        let reads = missing_reads(&executed, 10).ok()?;
        Some(reads.into_iter().map(|read| read.map_or(0, |read| read.revision)).collect())
    }

    #[test]
    fn previous_values_are_read_before_the_write() {
        assert_eq!(read_revisions(put("a", true)), Some(vec![9]));
        assert_eq!(read_revisions(put("a", false)), Some(vec![0]));
        assert_eq!(read_revisions(delete("a", "z", 3)), Some(vec![9]));
    }

    #[test]
    fn transaction_that_wrote_nothing_is_read_at_its_revision() {
        assert_eq!(read_revisions(txn(vec![delete("a", "", 0), get("a", "")])), Some(vec![0, 10]));
    }

    #[test]
    fn range_sees_only_the_writes_before_it() {
        let nested = txn(vec![put("a", false), get("a", "b")]);
        let operations = vec![get("a", "\0"), nested, get("c", ""), put("c", false)];
        assert_eq!(read_revisions(txn(operations)), Some(vec![9, 0, 10, 9, 0]));
    }

    #[test]
    fn state_between_two_writes_is_not_guessed() {
        assert_eq!(read_revisions(txn(vec![put("a", false), get("a", "z"), put("b", false)])), None);
        assert_eq!(read_revisions(txn(vec![delete("a", "c", 2), delete("b", "z", 1)])), None);
    }
}
