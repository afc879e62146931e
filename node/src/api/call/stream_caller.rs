//! Authorizes the requests on a stream.

use std::sync::Arc;

use holdfast_store::auth::{Caller, RequiredAccess};
use holdfast_store::watch::WatchClient;
use prost::Message;
use tonic::Status;

use super::{CallSource, RpcMethod};
use crate::api::call::authenticator::Credentials;
use crate::journal::Call;
use crate::member::Deadline;

/// The client of a stream. Each request is authorized again, because tokens expire and permissions change.
#[derive(Clone)]
pub struct StreamCaller {
    pub(super) rpc: RpcMethod,
    pub(super) credentials: Credentials,
    pub(super) source: CallSource,
    /// Of the token secret, before the caller was identified.
    pub(super) rotations: u64,
    /// When the stream was opened.
    pub(super) user: Option<Arc<str>>,
    /// Differs for each message of each stream.
    pub(super) load_seed: u64,
}

impl StreamCaller {
    pub fn to_watch_client(&self) -> WatchClient {
        WatchClient { user: self.user.clone(), address: self.source.client }
    }

    /// Counts a response, also in the sample of the load. `key` is that of its first event; without one, it counts as a
    /// request, such as a renewal.
    pub fn record_response(&mut self, key: &[u8], response: &impl Message) {
        let (bytes, client) = (response.encoded_len(), self.source.client.map(|client| client.ip()));
        self.rpc.record_response_bytes(bytes);
        self.load_seed = self.load_seed.wrapping_add(1);
        let (method, user) = (self.rpc.method, self.user.as_ref());
        let call = Call { method, user, client, key, bytes: bytes as u64, time_us: 0, is_on_stream: !key.is_empty() };
        self.rpc.context.inner.recorder.load.record(self.load_seed, &call);
    }

    /// The caller as of now. Counts as a use of its token.
    pub async fn identify(&self, deadline: Deadline) -> Result<Caller, Status> {
        self.rpc.context.inner.authenticator.identify(&self.credentials, deadline).await
    }

    /// Authorizes a request on the stream. Denials go to the audit log.
    pub async fn authorize(&self, needs: &[RequiredAccess], deadline: Deadline) -> Result<Caller, Status> {
        let authenticator = &self.rpc.context.inner.authenticator;
        if !self.rpc.context.member().auth_cache().is_enabled() {
            return Ok(Caller::Anonymous);
        }
        let mut caller = Caller::Anonymous;
        let permitted = match self.identify(deadline).await {
            Ok(found) => {
                caller = found;
                authenticator.authorize(&caller, needs, deadline).await
            }
            Err(status) => Err(status),
        };
        if let Err(status) = &permitted {
            let mut call_record = self.rpc.start(super::Subject::None, self.source);
            call_record.caller = caller.clone();
            call_record.finish(Some(status));
        }
        permitted.map(|()| caller)
    }

    /// Checks that a caller authorized earlier still has access.
    ///
    /// Fails with `Unavailable` after `auth rotate`, as the token may be a stolen one. Clients then log in and resume.
    pub fn reauthorize(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<(), Status> {
        if self.rpc.context.member().auth_cache().rotations() != self.rotations {
            return Err(Status::unavailable("holdfast: all tokens were revoked; open the stream again"));
        }
        let permitted = self.rpc.context.inner.authenticator.reauthorize(caller, needs);
        if let Err(status) = &permitted {
            let mut call_record = self.rpc.start(super::Subject::None, self.source);
            call_record.caller = caller.clone();
            call_record.finish(Some(status));
        }
        permitted
    }
}
