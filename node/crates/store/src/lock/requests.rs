//! Recognizes the requests with which client libraries build their locks and elections.

use holdfast_base::types::LeaseId;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{RangeRequest, TxnRequest};

use super::key;

/// Whether it creates one key with a lease unless that key exists, and writes nothing else.
pub fn acquires(txn: &TxnRequest) -> bool {
    let [compare] = &txn.compare[..] else { return false };
    let is_missing = compare.target() == CompareTarget::Create
        && compare.result() == CompareResult::Equal
        && matches!(compare.target_union, None | Some(TargetUnion::CreateRevision(0)))
        && compare.range_end.is_empty();
    let Some((first, others)) = txn.success.split_first() else { return false };
    let creates = matches!(&first.request, Some(Request::RequestPut(put)) if put.key == compare.key && put.lease != 0);
    let is_small_read = |request: &Option<Request>| match request {
        Some(Request::RequestRange(range)) => range.range_end.is_empty() || reads_one_waiter(range),
        _ => false,
    };
    is_missing && creates && others.iter().chain(&txn.failure).all(|operation| is_small_read(&operation.request))
}

/// Whether it reads the waiter before a given one.
pub fn reads_predecessor(range: &RangeRequest) -> bool {
    reads_one_waiter(range) && range.max_create_revision > 0
}

fn reads_one_waiter(range: &RangeRequest) -> bool {
    range.limit == 1 && range.sort_target() == SortTarget::Create && range.key.ends_with(b"/")
}

/// The lease that a key is named after, if it has the form of a waiter's.
pub fn lease_in_name(key: &[u8]) -> Option<LeaseId> {
    let waiter = &key[key::prefix_of_key(key)?.len()..];
    i64::from_str_radix(str::from_utf8(waiter).ok()?, 16).ok().map(LeaseId)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::{Compare, PutRequest, RequestOp};

    use super::*;

    fn txn(target: CompareTarget, lease: i64, read: RangeRequest) -> TxnRequest {
        let operation = |request| RequestOp { request: Some(request) };
        let put = PutRequest { key: "jobs/7a".into(), lease, ..PutRequest::default() };
        TxnRequest {
            compare: vec![Compare { key: put.key.clone(), target: target.into(), ..Compare::default() }],
            success: vec![operation(Request::RequestPut(put)), operation(Request::RequestRange(read.clone()))],
            failure: vec![operation(Request::RequestRange(read))],
        }
    }

    #[test]
    fn mutex_of_etcds_go_library_is_recognized() {
        let list = RangeRequest { key: "jobs/".into(), range_end: "jobs0".into(), ..RangeRequest::default() };
        let owner = RangeRequest { limit: 1, sort_target: SortTarget::Create.into(), ..list.clone() };
        assert!(acquires(&txn(CompareTarget::Create, 0x7a, owner.clone())));
        assert!(!acquires(&txn(CompareTarget::Create, 0, owner.clone())));
        assert!(!acquires(&txn(CompareTarget::Create, 0x7a, list)));
        assert!(!acquires(&txn(CompareTarget::Mod, 0x7a, owner.clone())), "an event of Kubernetes");

        assert!(!reads_predecessor(&owner) && reads_predecessor(&RangeRequest { max_create_revision: 9, ..owner }));
        assert_eq!([b"jobs/7a", b"jobs/7x"].map(|key| lease_in_name(key)), [Some(LeaseId(0x7a)), None]);
    }
}
