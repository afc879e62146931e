//! Finds the puts of a transaction that only Holdfast executes, and the responses of its operations.

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{DeleteRangeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse};

impl PutRequest {
    /// Whether it has a field that etcd would skip.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.add.is_some() || self.ttl != 0
    }
}

impl TxnRequest {
    /// Whether any branch has an [extended](PutRequest::is_extended) put.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => put.is_extended(),
            Some(Request::RequestTxn(nested)) => nested.is_extended(),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
        })
    }
}

impl TxnResponse {
    /// The responses of the executed puts and additions, in their order. Without those of nested transactions.
    pub fn puts(&self) -> impl Iterator<Item = &PutResponse> {
        self.responses.iter().filter_map(|operation| match &operation.response {
            Some(Response::ResponsePut(put)) => Some(put),
            _ => None,
        })
    }

    /// The response of the first of [`puts`](Self::puts), as if it had been sent alone.
    #[doc(hidden)]
    #[must_use]
    pub fn first_put(&self) -> PutResponse {
        PutResponse { header: self.header, ..self.puts().next().cloned().unwrap_or_default() }
    }

    /// The response of the first operation if that is a deletion, as if it had been sent alone.
    #[doc(hidden)]
    #[must_use]
    pub fn into_deletion(self) -> DeleteRangeResponse {
        match self.responses.into_iter().next().and_then(|operation| operation.response) {
            Some(Response::ResponseDeleteRange(deletion)) => DeleteRangeResponse { header: self.header, ..deletion },
            _ => DeleteRangeResponse::default(),
        }
    }
}
