//! The upstream's side: accepts calls that other members pass on.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId, Revision};
use holdfast_proto::peer::ProxiedCall;
use http::{HeaderValue, request};
use prost::Message as _;
use tokio::sync::RwLock;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::{ACCEPTED, PROXIED_CALL, Proxied, client_address};
use crate::api::call::ApiContext;
use crate::api::call::authenticator::Credentials;
use crate::member::Member;
use crate::net;

const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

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
    context: ApiContext,
    calls: InboundCalls,
    services: net::Handler,
    peer_services: net::Handler,
) -> net::Handler {
    let log_limit = Arc::new(rt::LogLimit::new(REJECTION_LOG_INTERVAL));
    net::Handler::new(move |request| {
        if !request.headers().contains_key(PROXIED_CALL) {
            return peer_services.handle(request);
        }
        let (context, services, log_limit) = (context.clone(), services.clone(), Arc::clone(&log_limit));
        let in_progress = Arc::clone(&calls.0).try_read_owned();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            if let Err(rejection) = admit(&context, &mut head, &log_limit).await {
                return Ok(rejection.into_http());
            }
            let Ok(mut response) = services.handle(http::Request::from_parts(head, body)).await;
            drop(in_progress);
            response
                .headers_mut()
                .insert(ACCEPTED, HeaderValue::from(context.member().revision().unwrap_or_default().0));
            Ok(response)
        })
    })
}

/// Whether a response without [`ACCEPTED`] is from [`admit`], from a starting member, or from an older version. Others
/// are timeouts of the gRPC library, which also end calls that were accepted.
pub(super) fn is_rejection(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented)
}

/// Replaces the identity of the sending member by that of its client.
async fn admit(context: &ApiContext, head: &mut request::Parts, log_limit: &rt::LogLimit) -> Result<(), Status> {
    let metadata = MetadataMap::from_headers(head.headers.clone());
    let call = metadata.get_bin(PROXIED_CALL).and_then(|value| ProxiedCall::decode(value.to_bytes().ok()?).ok());
    let call = call.ok_or_else(|| Status::failed_precondition("holdfast: invalid proxied call"))?;
    let (sender, extensions) = (context.member().peers().check(call.envelope.as_ref())?, &mut head.extensions);
    if !is_from_member(context.member(), sender, &call.sender_secret).await {
        if let Some(suppressed) = log_limit.admit(rt::now()) {
            let remote_addr = client_address(extensions).map(tracing::field::display);
            let doc = "docs/runbooks/network.md#peer-call-rejected";
            tracing::warn!(peer_id = %sender, remote_addr, suppressed, doc, "proxied call rejected");
        }
        return Err(Status::failed_precondition("holdfast: proxied call is not from a current member"));
    }
    if context.health().is_degraded()
        || context.health().has(Condition::Removed)
        || context.member().halt().is_stopping()
    {
        return Err(Status::unavailable("holdfast: member takes no proxied calls"));
    }
    extensions.insert(Proxied {
        sender,
        client_address: call.client_address.parse().ok(),
        deadline_ms: call.deadline_ms,
        served_revision: Revision(call.served_revision),
    });
    match call.certificate_name {
        Some(user_name) => extensions.insert(net::ClientCertificate { user_name }),
        None => extensions.remove::<net::ClientCertificate>(),
    };
    if call.is_token_valid
        && let Credentials::Token(token) = Credentials::from_request(&metadata, extensions)
    {
        context.authenticator().extend_token(&token);
    }
    Ok(())
}

/// The sender names the client's user. So it must prove its own ID while users matter.
async fn is_from_member(member: &Member, sender: MemberId, secret: &[u8]) -> bool {
    member.replica().has_member(sender)
        && (!member.auth_cache().is_enabled() || member.has_secret(sender, secret).await)
}
