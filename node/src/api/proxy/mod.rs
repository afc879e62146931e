//! Passes the calls of clients to a healthy member while this one is degraded (`health/upstreams.rs`).
//!
//! ```text
//!   client --> client port --> calls.rs --+--> local services
//!                                         |
//!                                         +--> upstream's peer port --> inbound.rs --> its local services
//!   open streams: watch/relay.rs, range_stream.rs --^
//! ```
//!
//! - A call takes one hop at most. A degraded upstream rejects it.
//! - The upstream accepts calls only from members. It authorizes the client, and writes the audit log.
//! - A write is sent to a second member only if the first has certainly not executed it.
//!
//! Rejecting the calls would be simpler, but many clients have one endpoint, or a balancer that checks no health. Calls
//! use the peer port, because members may not reach each other's client ports, and have no client certificates. A
//! member keeps each request until it is answered, so that it can pass on a call that finds damage.

mod calls;
mod inbound;
mod methods;
mod replay;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::metadata::{REQUIRE_LEADER, TOKEN_FIELDS};
use holdfast_proto::peer::ProxiedCall;
use http::{Extensions, HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::server::TcpConnectInfo;
use tower::ServiceExt as _;

use crate::net;

pub use calls::LocalServices;
pub use inbound::{InboundCalls, accept_proxied};

use holdfast_base::metrics::GrpcMetrics;
use holdfast_base::types::{MemberId, Revision};

use self::methods::MethodKind;
use super::call::ApiContext;
use super::call::authenticator::Credentials;
use super::call::shutdown::TerminationSignal;
use super::{ApiOptions, grpc_status};
use crate::member::Deadline;
use crate::net::PROXIED_CALL;
use crate::raft::Purpose;

/// Response metadata of an upstream that accepted the call. Its value is the upstream's revision after the call, or 1
/// from older versions.
const ACCEPTED: &str = "holdfast-proxied";
/// Calls at upstreams. Each buffers up to the stream window of [`net::Windows::PROXIED`].
const CALLS_MAX: usize = 2048;
/// The same for streams and waits for locks, which must leave the permits of short calls alone.
const STREAMS_MAX: usize = 4096;
/// Larger metadata can exceed the upstream's limit once it is encoded again, which closes the shared connection.
const METADATA_BYTES_MAX: usize = 64 * 1024;

/// Marks a request that another member passed on.
#[derive(Clone, Copy, Debug)]
pub struct Proxied {
    pub sender: MemberId,
    client_address: Option<SocketAddr>,
    /// The client's deadline on this member's clock.
    pub deadline_ms: Option<u64>,
    /// The newest revision that the client may have seen.
    pub served_revision: Revision,
}

/// The address of the client, also if another member has its connection.
pub fn client_address(extensions: &Extensions) -> Option<SocketAddr> {
    match extensions.get::<Proxied>() {
        Some(proxied) => proxied.client_address,
        None => extensions.get::<TcpConnectInfo>()?.remote_addr(),
    }
}

pub struct Proxy {
    context: ApiContext,
    stopping: TerminationSignal,
    call_permits: Arc<Semaphore>,
    stream_permits: Arc<Semaphore>,
    metrics: GrpcMetrics,
}

impl Proxy {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            stopping: TerminationSignal::new(context, options),
            call_permits: Arc::new(Semaphore::new(CALLS_MAX)),
            stream_permits: Arc::new(Semaphore::new(STREAMS_MAX)),
            metrics: options.metrics.grpc.clone(),
        })
    }

    /// The sender of a request. `None` if the request has taken its one hop.
    pub fn client(self: &Arc<Self>, headers: &HeaderMap, extensions: &Extensions) -> Option<ProxyClient> {
        if extensions.get::<Proxied>().is_some() {
            return None;
        }
        let names = TOKEN_FIELDS.into_iter().chain([REQUIRE_LEADER]).map(http::HeaderName::from_static);
        let kept = names.filter_map(|name| headers.get(&name).cloned().map(|value| (name, value)));
        let metadata = MetadataMap::from_headers(kept.collect());
        let credentials = Credentials::from_request(&metadata, extensions);
        Some(ProxyClient { proxy: Arc::clone(self), metadata, credentials, address: client_address(extensions) })
    }
}

/// Makes calls at upstreams in the name of one client.
#[derive(Clone)]
pub struct ProxyClient {
    proxy: Arc<Proxy>,
    /// Added to every call.
    metadata: MetadataMap,
    credentials: Credentials,
    address: Option<SocketAddr>,
}

enum SendError {
    /// The upstream has not executed the call.
    NotAccepted,
    /// The upstream may have executed the call.
    NoResponse,
}

impl ProxyClient {
    /// Whether the client has a token that the local state does not accept, perhaps because that state is too old.
    pub fn has_unknown_token(&self) -> bool {
        let Credentials::Token(token) = &self.credentials else { return false };
        !self.proxy.context.authenticator().is_valid_token(token)
    }

    /// The transport for a generated gRPC client. Only for reads: its errors do not show whether a call was executed.
    pub fn channel(&self, upstream: MemberId) -> net::Channel {
        let client = self.clone();
        net::Channel::new(tower::service_fn(move |request| {
            let client = client.clone();
            async move { client.send(upstream, request).await.map_err(|_| grpc_status::upstream_lost()) }
        }))
    }

    async fn send(&self, upstream: MemberId, mut request: Request<Body>) -> Result<Response<Body>, SendError> {
        let peers = self.proxy.context.member().peers();
        let permits = match methods::kind_of(request.uri().path()) {
            Some(MethodKind::Read | MethodKind::Txn | MethodKind::Write) => &self.proxy.call_permits,
            Some(MethodKind::Compound | MethodKind::Subscription) | None => &self.proxy.stream_permits,
        };
        let permit = Arc::clone(permits).try_acquire_owned().map_err(|_| SendError::NotAccepted)?;
        let channel = peers.channel_to(upstream.0, Purpose::Proxy).map_err(|_| SendError::NotAccepted)?;
        // The header was rounded up to a millisecond.
        let left = net::timeout_of(request.headers()).map(|left| left.saturating_sub(Duration::from_millis(1)));
        request.headers_mut().extend(self.headers(upstream, left.map(Deadline::after)));
        // HTTP/2 counts 32 bytes for each pair.
        let pairs = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
        let path_bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
        if path_bytes + pairs.sum::<usize>() > METADATA_BYTES_MAX {
            return Err(SendError::NotAccepted);
        }
        let response = channel.oneshot(request).await.map_err(|status| {
            if !net::NotConnected::is_cause_of(&status) {
                return SendError::NoResponse;
            }
            peers.record_failure(upstream.0, Purpose::Proxy);
            SendError::NotAccepted
        })?;
        let Some(accepted) = response.headers().get(ACCEPTED) else {
            let is_rejected = Status::from_header_map(response.headers()).as_ref().is_some_and(inbound::is_rejection);
            return Err(if is_rejected { SendError::NotAccepted } else { SendError::NoResponse });
        };
        if let Some(revision) = accepted.to_str().ok().and_then(|revision| revision.parse().ok()) {
            self.proxy.context.reads().record_proxied_revision(Revision(revision));
        }
        self.proxy.metrics.proxied.inc();
        let to_retryable = move |_: Status| {
            let _held_by_the_body = &permit;
            grpc_status::upstream_lost()
        };
        Ok(response.map(|body| Body::new(body.map_err(to_retryable))))
    }

    fn headers(&self, upstream: MemberId, deadline: Option<Deadline>) -> HeaderMap {
        let context = &self.proxy.context;
        let mut call = ProxiedCall {
            envelope: Some(context.member().peers().envelope(upstream.0)),
            client_address: self.address.map(|address| address.to_string()).unwrap_or_default(),
            deadline_ms: deadline.and_then(|deadline| context.health().to_upstream_ms(upstream, deadline)),
            served_revision: context.reads().served_revision().0,
            sender_secret: context.member().peers().secrets().own(),
            ..ProxiedCall::default()
        };
        match &self.credentials {
            Credentials::None => {}
            Credentials::Token(token) => call.is_token_valid = context.authenticator().is_valid_token(token),
            Credentials::Certificate(name) => call.certificate_name = Some(name.clone()),
        }
        let mut metadata = self.metadata.clone();
        metadata.insert_bin(PROXIED_CALL, MetadataValue::from_bytes(&call.encode_to_vec()));
        metadata.into_headers()
    }
}
