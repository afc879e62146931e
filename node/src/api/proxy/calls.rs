//! Decides for each call with one request which member answers it.

use std::future::pending;
use std::sync::Arc;

use holdfast_proto::etcdserverpb::TxnRequest;
use http::{HeaderMap, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;

use super::methods::{self, MethodKind};
use super::replay::ReplayableRequest;
use super::{Proxy, SendError};
use crate::api::{grpc_status, message_bytes_max};
use crate::env::{mutant_active, sometimes};
use crate::rt;
use crate::state::validate;

struct Call {
    kind: MethodKind,
    request: ReplayableRequest,
}

impl Call {
    /// Decodes transactions, so it is not for the path of healthy members.
    fn is_read(&self) -> bool {
        let txn = || TxnRequest::decode(self.request.message()?).ok();
        match self.kind {
            MethodKind::Read => true,
            MethodKind::Txn if txn().is_some_and(|txn| validate::is_read_only(&txn)) => true,
            MethodKind::Txn | MethodKind::Write | MethodKind::Compound => mutant_active!(ProxiedWriteRepeated),
        }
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
    pub fn wrap(self: Arc<Self>, local: rt::Handler) -> rt::Handler {
        rt::Handler::new(move |request| {
            let Some(kind) = methods::kind_of(request.uri().path()) else { return local.handle(request) };
            let (proxy, local) = (Arc::clone(&self), local.clone());
            Box::pin(async move {
                let call = match ReplayableRequest::read(request, message_bytes_max(proxy.context.ops().limits())).await
                {
                    Ok(request) => Call { kind, request },
                    Err(invalid) => return local.handle(invalid).await,
                };
                Ok(proxy.answer(&call, &local).await)
            })
        })
    }

    /// The calls to upstreams are boxed, to keep the future small for healthy members.
    async fn answer(self: &Arc<Self>, call: &Call, local: &rt::Handler) -> Response<Body> {
        let ops = self.context.ops();
        if ops.is_degraded()
            && let Some(response) = Box::pin(self.try_upstreams(call)).await
        {
            return response;
        }
        // The member may fall behind while a read waits for its state.
        let from_upstream = async {
            call.abandon_after(ops.wait_for_upstream()).await;
            Box::pin(self.try_upstreams(call)).await
        };
        let Ok(response) = tokio::select! {
            biased;
            response = local.handle(call.request.to_request()) => response,
            Some(response) = from_upstream => return response,
        };
        // This call may be the first to find damage.
        let has_failed_here = response.extensions().get::<Status>().is_some_and(grpc_status::is_local_failure);
        if has_failed_here && call.kind != MethodKind::Compound {
            return Box::pin(self.try_upstreams(call)).await.unwrap_or(response);
        }
        response
    }

    /// `None` if the call may still be executed elsewhere.
    async fn try_upstreams(self: &Arc<Self>, call: &Call) -> Option<Response<Body>> {
        let (ops, mut stopping) = (self.context.ops(), self.stopping.clone());
        let client = self.client(&call.request.head.headers, &call.request.head.extensions)?;
        for upstream in ops.upstreams().await {
            let sent = tokio::select! {
                biased;
                sent = client.send(upstream, without_connection(call.request.to_request())) => sent,
                () = call.abandon_after(ops.wait_until_no_upstream(upstream)) => continue,
                // A lock may never be granted, and the shutdown would wait for it.
                stopped = stopping.shutdown_requested(), if call.kind == MethodKind::Compound => {
                    return Some(stopped.into_http());
                }
            };
            match sent {
                Ok(response) if has_failed_there(&response) && call.kind != MethodKind::Compound => {}
                Ok(response) => {
                    sometimes!(CallProxied);
                    return Some(response.map(with_status_on_failure));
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

/// Ends a response that breaks off with a status. Clients would report a reset stream as an internal error.
fn with_status_on_failure(mut body: Body) -> Body {
    if body.is_end_stream() {
        return body;
    }
    Body::new(StreamBody::new(async_stream::stream! {
        while let Some(frame) = body.frame().await {
            if frame.is_err() {
                let mut trailers = HeaderMap::new();
                yield grpc_status::outcome_unknown().add_header(&mut trailers).map(|()| Frame::trailers(trailers));
                return;
            }
            yield frame;
        }
    }))
}
