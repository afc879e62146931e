//! Limits for compressed requests, whose 2 kB on the wire can take 2 MB while they wait.

use holdfast_base::memory::Reservation;
use tonic::Status;

use super::{RequestHead, RequiredRole, RpcMethod};
use crate::api::call::authenticator::Credentials;
use crate::api::grpc_status;
use crate::api::wire::transport;
use crate::net;

/// Up to this size, the request of an unknown caller may wait for a state that knows it.
const UNKNOWN_CALLER_BYTES_MAX: usize = 64 * 1024;

fn is_compressed(head: &RequestHead) -> bool {
    head.metadata.contains_key(transport::REQUEST_ENCODING)
}

/// Counts the decompressed size for the connection, which knows only the bytes on the wire.
pub(super) fn count_memory(head: &RequestHead, request_bytes: usize) -> Reservation {
    if !is_compressed(head) {
        return Reservation::default();
    }
    let memory = net::call_memory(&head.extensions);
    memory.set(request_bytes);
    memory
}

impl RpcMethod {
    /// Rejects a large compressed request at once if the local state does not know its caller.
    pub(super) fn check_compressed(&self, head: &RequestHead, request_bytes: usize) -> Result<(), Status> {
        let needs_user =
            || self.required_role != RequiredRole::Nothing && self.context.member().auth_cache().is_enabled();
        if request_bytes <= UNKNOWN_CALLER_BYTES_MAX || !is_compressed(head) || !needs_user() {
            return Ok(());
        }
        match Credentials::from_request(&head.metadata, &head.extensions) {
            Credentials::None => Err(grpc_status::user_empty()),
            Credentials::Token(token) if !self.context.authenticator().is_valid_token(&token) => {
                Err(grpc_status::invalid_auth_token())
            }
            Credentials::Token(_) | Credentials::Certificate(_) => Ok(()),
        }
    }
}
