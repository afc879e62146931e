//! Adds 1 to a counter in the fastest way that the server has: by its own addition, or else by compare-and-swap.

use holdfast_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use holdfast_proto::v1::GuardedTxnRequest;
use http::HeaderMap;
use tonic::{Code, Status};

use crate::bench::connection::Caller;

const KEY: &str = "bench-counter";

pub async fn add(caller: &mut Caller) -> Result<(), Status> {
    if let Some(method) = caller.extended_txn.clone() {
        let success = only(Request::RequestPut(PutRequest { key: KEY.into(), add: Some(1), ..PutRequest::default() }));
        let request = GuardedTxnRequest { guard: None, txn: Some(TxnRequest { success, ..TxnRequest::default() }) };
        match caller.call::<TxnResponse>(method, HeaderMap::new(), &request).await {
            Err(status) if status.code() == Code::Unimplemented => caller.extended_txn = None,
            response => return response.map(drop),
        }
    }
    // A failed attempt reads the counter for the next one. Its version is its value.
    let mut version = 0;
    loop {
        let response: TxnResponse = caller.call(caller.txn.clone(), HeaderMap::new(), &swap(version)).await?;
        match response.responses.first().and_then(|operation| operation.response.as_ref()) {
            Some(Response::ResponseRange(read)) => version = read.kvs.first().map_or(0, |kv| kv.version),
            _ => return Ok(()),
        }
    }
}

fn swap(version: i64) -> TxnRequest {
    let (target, target_union) = (CompareTarget::Version.into(), Some(TargetUnion::Version(version)));
    let put = PutRequest { key: KEY.into(), value: (version + 1).to_string().into(), ..PutRequest::default() };
    TxnRequest {
        compare: vec![Compare { key: KEY.into(), target, target_union, ..Compare::default() }],
        success: only(Request::RequestPut(put)),
        failure: only(Request::RequestRange(RangeRequest { key: KEY.into(), ..RangeRequest::default() })),
    }
}

fn only(request: Request) -> Vec<RequestOp> {
    vec![RequestOp { request: Some(request) }]
}
