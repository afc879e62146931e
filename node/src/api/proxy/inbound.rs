//! The upstream's side: accepts calls that other members pass on.

use std::sync::Arc;

use futures::{FutureExt as _, TryFutureExt as _};
use holdfast_proto::peer::ProxiedCall;
use http::{HeaderValue, Request};
use prost::Message as _;
use tokio::sync::RwLock;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::{ACCEPTED, PROXIED_CALL, Proxied};
use crate::api::authenticator::Credentials;
use crate::api::rpc::RpcContext;
use crate::rt;
use crate::types::Revision;

/// The proxied calls that this member is answering. Cheap to clone.
#[derive(Clone, Default)]
pub struct InboundCalls(Arc<RwLock<()>>);

impl InboundCalls {
    /// Resolves when all have their response. The peer port closes only after Raft, too late for them.
    pub async fn drain(&self) {
        drop(self.0.write().await);
    }
}

/// A handler for the peer port, which gives proxied calls to `services` and all others to `peer_services`.
pub fn accept_proxied(
    context: RpcContext,
    calls: InboundCalls,
    services: rt::Handler,
    peer_services: rt::Handler,
) -> rt::Handler {
    rt::Handler::new(move |mut request| {
        if !request.headers().contains_key(PROXIED_CALL) {
            return peer_services.handle(request);
        }
        if let Err(rejection) = admit(&context, &mut request) {
            return std::future::ready(Ok(rejection.into_http())).boxed();
        }
        let (in_progress, ops) = (Arc::clone(&calls.0).try_read_owned(), context.ops().clone());
        Box::pin(services.handle(request).map_ok(move |mut response| {
            drop(in_progress);
            response.headers_mut().insert(ACCEPTED, HeaderValue::from(ops.revision().unwrap_or_default().0));
            response
        }))
    })
}

/// Whether a response without [`ACCEPTED`] is from [`admit`], from a starting member, or from an older version. Others
/// are timeouts of the gRPC library, which also end calls that were accepted.
pub(super) fn is_rejection(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented)
}

/// Replaces the identity of the sending member by that of its client.
fn admit(context: &RpcContext, request: &mut Request<Body>) -> Result<(), Status> {
    let metadata = MetadataMap::from_headers(request.headers().clone());
    let call = metadata.get_bin(PROXIED_CALL).and_then(|value| ProxiedCall::decode(value.to_bytes().ok()?).ok());
    let call = call.ok_or_else(|| Status::failed_precondition("holdfast: invalid proxied call"))?;
    let ops = context.ops();
    ops.peers().check(call.envelope.as_ref())?;
    if ops.is_degraded() || ops.is_removed() || ops.halt().is_stopping() {
        return Err(Status::unavailable("holdfast: member takes no proxied calls"));
    }
    let extensions = request.extensions_mut();
    extensions.insert(Proxied {
        client_address: call.client_address.parse().ok(),
        deadline_ms: call.deadline_ms,
        served_revision: Revision(call.served_revision),
    });
    match call.certificate_name {
        Some(common_name) => extensions.insert(rt::ClientCertificate { common_name }),
        None => extensions.remove::<rt::ClientCertificate>(),
    };
    if call.is_token_valid
        && let Credentials::Token(token) = Credentials::from_request(&metadata, extensions)
    {
        context.authenticator().extend_token(&token);
    }
    Ok(())
}
