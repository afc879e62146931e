//! Takes each call to the member that `route/member.rs` chooses, and to another one if that member fails.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::etcdserverpb::TxnRequest;
use holdfast_proto::metadata::NOT_PROPOSED;
use holdfast_store::state::validate;
use http::{Request, Response};
use http_body::Body as _;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;

use super::methods::{self, MethodKind};
use super::replay::ReplayableRequest;
use super::{Proxy, SendError};
use crate::api::call::RequestHead;
use crate::api::route::{self, MemberRoute, StreamKind};
use crate::api::wire::response_stream::trailers;
use crate::api::wire::txn_shape;
use crate::api::{ClientKind, grpc_status, message_bytes_max};
use crate::net;

/// Delay before a waiting read tries the upstreams again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Starts the call of a path with a message. `None` if the router must handle it.
pub type DirectCall =
    dyn for<'a> Fn(&str, &'a RequestHead, Bytes) -> Option<BoxFuture<'a, Response<Body>>> + Send + Sync;

/// This member's own services.
pub struct LocalServices {
    pub router: net::Handler,
    pub direct: Box<DirectCall>,
}

impl LocalServices {
    async fn call(&self, request: &ReplayableRequest) -> Response<Body> {
        let message = request.message().filter(|_| !request.has_encoding());
        if let Some(response) = message.and_then(|message| (self.direct)(request.uri.path(), &request.head, message)) {
            return response.await;
        }
        let Ok(response) = self.router.handle(request.to_request()).await;
        response
    }
}

struct UnaryCall {
    kind: MethodKind,
    needs_keys: bool,
    client: ClientKind,
    request: ReplayableRequest,
}

impl UnaryCall {
    /// Decodes transactions, so it is not for the path of healthy members.
    fn is_read(&self) -> bool {
        let txn = || TxnRequest::decode(self.request.message()?).ok();
        match self.kind {
            MethodKind::Read | MethodKind::Subscription => true,
            MethodKind::Txn if txn().is_some_and(|txn| validate::is_read_only(&txn)) => true,
            MethodKind::Txn | MethodKind::Write | MethodKind::Compound => mutant_active!(ProxiedWriteRepeated),
        }
    }

    fn is_unexecuted_write(&self, response: &Response<Body>) -> bool {
        let is_unexecuted = response.headers().contains_key(NOT_PROPOSED)
            || (self.kind != MethodKind::Compound && has_failed_there(response));
        is_unexecuted && !self.is_read()
    }

    /// Resolves after `event`, but only for a read.
    async fn abandon_after(&self, event: impl Future<Output = ()>) {
        if self.kind != MethodKind::Write {
            event.await;
            if self.is_read() {
                return;
            }
        }
        pending::<()>().await;
    }
}

impl Proxy {
    /// A handler for the client port, in front of this member's own services.
    pub fn wrap(self: Arc<Self>, local: LocalServices) -> net::Handler {
        let local = Arc::new(local);
        net::Handler::new(move |request| {
            if matches!(request.uri().path(), KEEP_ALIVE | WATCH) {
                return Box::pin(Arc::clone(&self).open_stream(request, local.router.clone()).map(Ok));
            }
            let kind = methods::kind_of(request.uri().path());
            // A compressed request is read to its end first, so that no call waits for its client with it decompressed.
            if kind.is_none() && !methods::is_one_compressed_message(&request) {
                return local.router.handle(request);
            }
            let (needs_keys, client) = (methods::needs_keys(request.uri().path()), ClientKind::of(request.headers()));
            let (proxy, local) = (Arc::clone(&self), Arc::clone(&local));
            Box::pin(async move {
                let read = ReplayableRequest::read(request, message_bytes_max(proxy.context.member().limits())).await;
                let call = match (read, kind) {
                    (Ok(request), Some(kind)) => UnaryCall { kind, needs_keys, client, request },
                    (Ok(request), None) => return local.router.handle(request.to_request()).await,
                    (Err(invalid), _) => return local.router.handle(invalid).await,
                };
                let (path, parts_max) = (call.request.uri.path(), proxy.context.member().limits().request_parts_max());
                if let Some(Err(status)) = call.request.message().map(|it| txn_shape::check(path, &it, parts_max)) {
                    proxy.metrics.unreadable.inc();
                    return Ok(status.into_http());
                }
                let mut response = proxy.answer(&call, &local).await;
                if call.is_unexecuted_write(&response) {
                    client.make_repeatable(response.headers_mut());
                }
                Ok(response)
            })
        })
    }

    /// The calls to upstreams are boxed, to keep the future small for healthy members.
    async fn answer(self: &Arc<Self>, call: &UnaryCall, local: &LocalServices) -> Response<Body> {
        let context = &self.context;
        context.health().hold_while_replaying(true, call.client.hold_max()).await;
        if route::member_of_call(context) == MemberRoute::Upstream {
            if let Some(response) = Box::pin(self.try_upstreams(call)).await {
                return response;
            }
            if call.needs_keys
                && let Err(status) = route::check_own_state(context.member())
            {
                return status.into_http();
            }
        }
        // The member may fall behind while a read waits for its state.
        let from_upstream = async {
            loop {
                call.abandon_after(context.health().wait_for_upstream()).await;
                if let Some(response) = Box::pin(self.try_upstreams(call)).await {
                    return response;
                }
                Box::pin(rt::sleep(RETRY_INTERVAL)).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = local.call(&call.request) => response,
            response = from_upstream => return response,
        };
        // This call may be the first to find damage.
        let has_failed_locally = response.extensions().get::<Status>().is_some_and(grpc_status::is_local_failure);
        if has_failed_locally && call.kind != MethodKind::Compound {
            return Box::pin(self.try_upstreams(call)).await.unwrap_or(response);
        }
        response
    }

    /// Opens a stream of watches or renewals, here or at an upstream.
    async fn open_stream(self: Arc<Self>, request: Request<Body>, local: net::Handler) -> Response<Body> {
        let context = &self.context;
        context.health().hold_while_replaying(true, ClientKind::of(request.headers()).hold_max()).await;
        let kind = if request.uri().path() == KEEP_ALIVE { StreamKind::Renewals } else { StreamKind::Watch };
        let client = self.client(request.headers(), request.extensions());
        if let Some(client) = client
            && let Some(upstream) = route::upstream_of_stream(context, kind, &client).await
        {
            return match client.send(upstream, without_connection(request)).await {
                Ok(response) => self.while_upstream(upstream, response),
                Err(SendError::NotAccepted | SendError::NoResponse) => grpc_status::upstream_lost().into_http(),
            };
        }
        let Ok(response) = local.handle(request).await;
        response
    }

    /// Ends a stream that cannot move back, so that the client opens a new one.
    fn while_upstream(&self, upstream: MemberId, response: Response<Body>) -> Response<Body> {
        let (health, mut stopping) = (self.context.health().clone(), self.stopping.clone());
        let end = async move {
            let stopped = stopping.or_stopped(health.wait_until_no_upstream(upstream).map(Ok)).await;
            stopped.err().unwrap_or_else(grpc_status::upstream_lost)
        };
        response.map(|body| relay(body, end))
    }

    /// `None` if the call may still be executed elsewhere.
    async fn try_upstreams(self: &Arc<Self>, call: &UnaryCall) -> Option<Response<Body>> {
        let (health, mut stopping) = (self.context.health(), self.stopping.clone());
        let client = self.client(call.request.head.metadata.as_ref(), &call.request.head.extensions)?;
        for upstream in health.upstreams().await {
            let sent = tokio::select! {
                biased;
                sent = client.send(upstream, without_connection(call.request.to_request())) => sent,
                () = call.abandon_after(health.wait_until_no_upstream(upstream)) => continue,
                // A lock may never be granted, and the shutdown would wait for it.
                stopped = stopping.shutdown_requested(), if call.kind == MethodKind::Compound => {
                    return Some(stopped.into_http());
                }
            };
            match sent {
                Ok(response) if has_failed_there(&response) && call.kind != MethodKind::Compound => {}
                Ok(response) if call.kind == MethodKind::Subscription => {
                    return Some(self.while_upstream(upstream, response));
                }
                Ok(response) => {
                    sometimes!(CallProxied);
                    return Some(response.map(|body| relay(body, pending())));
                }
                Err(SendError::NoResponse) if !call.is_read() => {
                    return Some(grpc_status::outcome_unknown().into_http());
                }
                Err(SendError::NoResponse | SendError::NotAccepted) => {}
            }
        }
        None
    }
}

fn has_failed_there(response: &Response<Body>) -> bool {
    Status::from_header_map(response.headers()).as_ref().is_some_and(grpc_status::is_local_failure)
}

/// Removes what belongs to the client's connection.
fn without_connection(mut request: Request<Body>) -> Request<Body> {
    request.extensions_mut().clear();
    request.headers_mut().remove(http::header::HOST);
    *request.version_mut() = http::Version::HTTP_2;
    request
}

/// Passes a response on until `end` resolves. One that breaks off gets a status too: clients would report a reset
/// stream as an internal error.
fn relay(mut body: Body, end: impl Future<Output = Status> + Send + 'static) -> Body {
    if body.is_end_stream() {
        return body;
    }
    Body::new(StreamBody::new(async_stream::stream! {
        let mut end = std::pin::pin!(end);
        let status = loop {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                status = &mut end => break status,
            };
            match frame {
                Some(Ok(frame)) => yield Ok(frame),
                Some(Err(_)) => break grpc_status::outcome_unknown(),
                None => return,
            }
        };
        yield trailers(&status);
    }))
}
