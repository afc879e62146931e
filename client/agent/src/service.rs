//! The entrance of every call: its limits, its request, its method and its end.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use futures::{StreamExt as _, stream};
use holdfast_client::relay::{Caller, Relay, not_executed, rt};
use holdfast_client::{Client, Error, Reason};
use holdfast_proto::BytesCodec;
use holdfast_proto::grpc_timeout::deadline_exceeded;
use holdfast_proto::reason::Cause;
use http::uri::PathAndQuery;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Request, Response, Status, Streaming};

use crate::enqueue_order::EnqueueOrder;
use crate::limits::{Limits, Reservation, Resource};
use crate::methods::Method;
use crate::orphans::Orphans;
use crate::{AgentOptions, AgentStats, Messages, bodies, locks, renewals, streams, unary};

/// Serves etcd's gRPC API and that of Holdfast through a client. Cheap to clone.
#[derive(Clone)]
pub struct Agent {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    relay: Arc<Relay>,
    pub(crate) options: AgentOptions,
    pub(crate) limits: Arc<Limits>,
    pub(crate) enqueue_order: EnqueueOrder,
    pub(crate) orphans: Orphans,
    is_stopping: watch::Sender<bool>,
}

/// One call of an application.
#[derive(Clone)]
pub(crate) struct AgentCall {
    pub(crate) agent: Arc<Shared>,
    pub(crate) path: PathAndQuery,
    pub(crate) caller: Caller,
}

impl Agent {
    /// An agent that sends all calls through `client`, which should have [`client_options`](crate::client_options).
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for invalid options, or if the client has a login.
    pub fn new(client: Client, options: AgentOptions) -> Result<Self, Error> {
        options.check()?;
        let limits = Limits::new(&options);
        let of_responses = Arc::clone(&limits);
        let admit_response = move |body| bodies::admit_incoming(body, &of_responses, usize::MAX);
        let shared = Shared {
            relay: Relay::new(client, Arc::new(admit_response))?,
            limits,
            orphans: Orphans::default(),
            options,
            enqueue_order: EnqueueOrder::default(),
            is_stopping: watch::Sender::new(false),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// The client that sends the calls.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.shared.relay.client()
    }

    /// The counters of this agent and its client.
    #[must_use]
    pub fn stats(&self) -> AgentStats {
        self.shared.limits.stats(self.client().stats())
    }

    /// Rejects new calls, ends streams and waits for locks, and returns when all calls have ended. A stream whose
    /// application does not read never ends, so this needs a timeout.
    pub async fn shut_down(&self) {
        self.shared.is_stopping.send_replace(true);
        for resource in [Resource::Calls, Resource::UrgentCalls, Resource::Streams, Resource::KeepAliveStreams] {
            self.shared.limits.wait_until_unused(resource).await;
        }
    }

    /// Answers a gRPC call of any method.
    pub fn handle(&self, request: http::Request<Body>) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
        let agent = Arc::clone(&self.shared);
        Box::pin(async move {
            let path = request.uri().path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
            // Its calls would pass the agent unseen. After this answer, a client sends them one by one.
            if path.path() == holdfast_proto::batch::PATH {
                return Ok(Status::unimplemented("holdfast: the agent takes no batches").into_http());
            }
            let method = Method::of(path.path());
            let mut grpc = tonic::server::Grpc::new(BytesCodec)
                .accept_compressed(CompressionEncoding::Gzip)
                .max_decoding_message_size(agent.options.request_bytes_max);
            let limits = Arc::clone(&agent.limits);
            let request = match method {
                Method::Unary(_) | Method::Stream(_) | Method::Wait(_) => {
                    request.map(|body| bodies::admit_incoming(body, &limits, agent.options.request_bytes_max))
                }
                Method::Watch | Method::KeepAlive | Method::Reflection => request,
            };
            let serve = tower::service_fn(|request: Request<Streaming<Bytes>>| {
                let caller = agent.relay.caller(request.metadata());
                AgentCall { agent: Arc::clone(&agent), path: path.clone(), caller }.serve(method, request.into_inner())
            });
            let response = grpc.streaming(serve, request).await;
            Ok(response.map(|body| bodies::count_outgoing(body, limits)))
        })
    }
}

impl tower::Service<http::Request<Body>> for Agent {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.handle(request)
    }
}

impl AgentCall {
    async fn serve(self, method: Method, requests: Streaming<Bytes>) -> Result<Response<Messages>, Status> {
        let limits = Arc::clone(&self.agent.limits);
        limits.count_call();
        self.dispatch(method, requests).await.inspect_err(|status| limits.count_failure(status))
    }

    async fn dispatch(self, method: Method, requests: Streaming<Bytes>) -> Result<Response<Messages>, Status> {
        let limits = &self.agent.limits;
        let permit = limits.admit(match method {
            Method::Unary(kind) if kind.is_release() || self.caller.is_urgent() => Resource::UrgentCalls,
            Method::Unary(_) => Resource::Calls,
            Method::KeepAlive => Resource::KeepAliveStreams,
            Method::Stream(_) | Method::Wait(_) | Method::Watch | Method::Reflection => Resource::Streams,
        })?;
        if *self.agent.is_stopping.borrow() {
            return Err(not_executed(Reason::Stopped.to_status()));
        }
        // The rare methods are boxed, so that the future of each call stays small.
        let response = match method {
            Method::Unary(kind) => {
                let request = single_request(requests).await?;
                let _memory = limits.reserve_memory(request.len());
                return Ok(unary::serve(&self, kind, request).await?.map(single_response));
            }
            Method::Wait(kind) => {
                let request = single_request(requests).await?;
                return Ok(Box::pin(locks::acquire(self, kind, request, permit)).await?.map(single_response));
            }
            Method::Stream(kind) => Box::pin(streams::serve(&self, kind, single_request(requests).await?)).await?,
            Method::Watch => Response::new(crate::watch::serve(&self, requests)),
            Method::KeepAlive => Response::new(renewals::serve(&self, requests)),
            Method::Reflection => Response::new(streams::serve_reflection(&self, requests)),
        };
        Ok(response.map(|messages| self.until_ended(messages, permit)))
    }

    /// Resolves at the caller's deadline, or when the agent stops.
    pub(crate) async fn ended(&self) -> Status {
        let mut is_stopping = self.agent.is_stopping.subscribe();
        let deadline = async {
            match self.caller.deadline() {
                Some(deadline) => rt::sleep_until(deadline).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => Reason::Stopped.to_status(),
            () = deadline => deadline_exceeded(),
        }
    }

    fn until_ended(self, mut messages: Messages, permit: Reservation) -> Messages {
        Box::pin(async_stream::stream! {
            let mut ended = std::pin::pin!(self.ended());
            let failure = loop {
                let next = tokio::select! {
                    biased;
                    status = &mut ended => Some(Err(status)),
                    next = messages.next() => next,
                };
                match next {
                    Some(Ok(message)) => yield Ok(message),
                    Some(Err(status)) => break status,
                    None => return,
                }
            };
            self.agent.limits.count_failure(&failure);
            drop((messages, permit));
            yield Err(failure);
        })
    }
}

async fn single_request(mut requests: Streaming<Bytes>) -> Result<Bytes, Status> {
    let first = requests.message().await.map_err(request_failure)?;
    match (first, requests.message().await.map_err(request_failure)?) {
        (Some(request), None) => Ok(request),
        _ => Err(Status::invalid_argument("holdfast: this method takes exactly one request")),
    }
}

/// A request over the limit gets the status that a member would send.
pub(crate) fn request_failure(failure: Status) -> Status {
    if Cause::MessageOverLimit.is_in(failure.message()) { Reason::MessageTooLarge.to_status() } else { failure }
}

fn single_response(message: Bytes) -> Messages {
    stream::once(ready(Ok(message))).boxed()
}
