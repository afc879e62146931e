//! The path of a request.
//!
//! ```text
//!   +-> slot of its priority -> endpoint that its breaker allows -> connect -> key -> send (and hedge) -> response
//!   |                                                                                   |
//!   +------- token of the retry budget <- backoff <- may it be repeated? <- failure ----+
//! ```
//!
//! `attempts` has the loop, `exchange` one attempt, `overdue` those that answer late, and `hedge` when those get a
//! second one. `retry` decides what may be repeated, `budget` how often, and `priority` how many are in flight.
//!
//! Every wait ends before the request's deadline. A write that may have been executed is repeated only with its key
//! from `idempotency`.
//!
//! The loop uses no retry library, because those decide by the last error. Here all attempts count: if one may have
//! been executed, a later rejection is still an unknown outcome. A write gets a key only after a member has reported
//! that it supports keys, because etcd would ignore the key and execute a repeated write twice.

mod attempts;
pub(crate) mod budget;
mod exchange;
mod hedge;
pub(crate) mod idempotency;
pub(crate) mod long_operation;
mod overdue;
pub(crate) mod priority;
pub mod retry;

use std::future::Future;
use std::time::Duration;

pub(crate) use holdfast_proto::HasHeader;
use holdfast_proto::metadata::{REPLAYED, REPLAYED_HEADER};
use tonic::{Response, Status};

use attempts::Call;
pub(crate) use hedge::Latencies;

use crate::call::idempotency::KeyedWrite;
use crate::connection::connect::{Channel, request_timeout_text};
use crate::connection::endpoints::Target;
use crate::retry::RequestKind;
use crate::{Client, Error, rt};

/// Where a request goes, what repeating it would mean, and how long it may take.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Route {
    pub request_kind: RequestKind,
    pub target: Target,
    /// Overrides the client's `request_timeout`: defragmentation and scans can take much longer.
    pub timeout: Option<Duration>,
    /// Sent without a token. Tokens cannot be issued without a quorum, and such requests must still work.
    pub is_anonymous: bool,
    /// The method takes an idempotency key.
    pub accepts_key: bool,
    /// The size of a write that takes a key.
    pub request_bytes: usize,
    /// A write that may be repeated without a key, because a second execution has no effect.
    pub is_idempotent: bool,
    /// Reads one key, so a late response means a slow member and not a large result.
    pub is_point_read: bool,
    /// Is expensive for a member, so only a lasting silence repeats it.
    pub is_expensive: bool,
    /// If no member accepts the request, it fails after the client's `request_timeout`, also with a later deadline.
    pub fails_early: bool,
    /// A member answers from its own state.
    pub is_serializable: bool,
    pub max_staleness: Option<Duration>,
    /// The caller has another way to get a result, so the request does not wait for an endpoint to recover.
    pub has_fallback: bool,
}

#[doc(hidden)]
impl Route {
    pub fn read() -> Self {
        Self {
            request_kind: RequestKind::Read,
            target: Target::Any,
            timeout: None,
            is_anonymous: false,
            accepts_key: false,
            request_bytes: 0,
            is_idempotent: false,
            is_point_read: false,
            is_expensive: false,
            fails_early: false,
            is_serializable: false,
            max_staleness: None,
            has_fallback: false,
        }
    }

    pub fn write() -> Self {
        Self { request_kind: RequestKind::Write, target: Target::Leader, ..Self::read() }
    }

    pub fn at(request_kind: RequestKind, address: &str) -> Self {
        Self { request_kind, target: Target::At(address.to_owned()), ..Self::read() }
    }

    /// For a request on which a member may work for `timeout`.
    pub fn expensive(self, timeout: Option<Duration>) -> Self {
        Self { timeout, is_expensive: true, fails_early: true, ..self }
    }

    /// Whether another endpoint could serve the request if one is slow.
    fn has_choice(&self) -> bool {
        self.timeout.is_none() && !matches!(self.target, Target::At(_))
    }
}

/// A response with what its metadata reports.
struct Reply<R> {
    message: R,
    /// The write was executed by an earlier attempt, and the server kept only the header of its response.
    is_header_only: bool,
}

fn is_header_only<R>(response: &Response<R>) -> bool {
    response.metadata().get(REPLAYED).is_some_and(|kept| kept == REPLAYED_HEADER)
}

impl Client {
    /// Sends `request`, and repeats it as `route` and the deadline allow.
    #[doc(hidden)]
    pub async fn unary<Q, R, F>(
        &self,
        route: Route,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Error>
    where
        Q: Clone,
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        Ok(Call::new(self, route, &request, send).run().await?.message)
    }

    /// Like [`unary`](Self::unary), for a write that takes an idempotency key.
    pub(crate) async fn keyed_write<Q, F>(
        &self,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<Q::Response, Error>
    where
        Q: KeyedWrite + prost::Message,
        F: Future<Output = Result<Response<Q::Response>, Status>>,
    {
        let write = Route { accepts_key: true, request_bytes: request.encoded_len(), ..Route::write() };
        let route = if request.is_read_only() { Route::read() } else { write };
        let Reply { message, is_header_only } = Call::new(self, route, &request, send).run().await?;
        if is_header_only && request.needs_whole_response(&message) {
            let revision = message.header().map_or(0, |header| header.revision);
            return Err(Error::ResponseLost { revision, succeeded: Q::has_succeeded(&message) });
        }
        Ok(message)
    }

    /// Opens the response stream of a read. Tries one endpoint after the other.
    #[doc(hidden)]
    pub async fn open_stream<S, F>(&self, target: &Target, send: impl Fn(Channel) -> F) -> Result<S, Error>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        let (core, deadline) = (&self.core, self.request_deadline());
        core.learn_roles(deadline).await;
        let (mut attempts_left, mut may_renew_token) = (core.endpoints.addresses().len().max(1), true);
        loop {
            let slot = core.endpoints.pick(target);
            let status = match core.quick_connection(&slot, deadline).await {
                Ok(connection) => {
                    let late = || Err(Status::deadline_exceeded(request_timeout_text(&slot.address)));
                    let opening = send(connection.channel.clone());
                    match core.await_response(&slot, rt::time_until(deadline), opening).await.unwrap_or_else(late) {
                        Ok(stream) => return Ok(stream.into_inner()),
                        Err(status) => {
                            core.record_failure(&slot, &connection, &status);
                            status
                        }
                    }
                }
                Err(status) => status,
            };
            if core.is_token_error(status.message()) && std::mem::take(&mut may_renew_token) {
                continue;
            }
            attempts_left -= 1;
            let can_retry = retry::can_retry(RequestKind::Read, retry::classify(&status));
            if attempts_left == 0 || !can_retry || rt::Instant::now() >= deadline {
                return Err(retry::into_error(RequestKind::Read, &status));
            }
        }
    }
}
