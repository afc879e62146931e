//! One attempt on one endpoint: its connection, metadata and timeout, and what its result shows about the endpoint.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use holdfast_proto::metadata::{MAX_STALENESS_MS, REPLAYED};
use tonic::{Code, Response, Status};

use super::attempts::Call;
use super::overdue::{Overdue, Success};
use super::{HasHeader, Reply, Route, is_header_only};
use crate::call::idempotency::WriteKey;
use crate::client_core::{ATTEMPT_SHARE, WAIT_MIN};
use crate::connection::batch::{Batchable, CALL_BYTES_MAX};
use crate::connection::connect::{Channel, request_timeout_text};
use crate::connection::endpoints::{Connection, Endpoint, Target};
use crate::retry::{self, RequestKind};
use crate::stats::Count;
use crate::{Priority, rt};

/// Why an attempt has brought no response.
pub(super) enum AttemptError {
    Failed(Status),
    /// It goes on as an overdue attempt, and the next one begins at once.
    Hedged,
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

pub(super) fn no_response(slot: &Endpoint) -> Status {
    Status::new(Code::DeadlineExceeded, request_timeout_text(&slot.address))
}

impl<Q, R, S, F> Call<'_, Q, S>
where
    Q: Clone,
    R: HasHeader,
    S: Fn(Channel, tonic::Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    pub(super) async fn connect(&self, slot: &Arc<Endpoint>) -> Result<Connection, Status> {
        match self.route.target {
            Target::At(_) if self.route.is_anonymous => self.core.open(slot, self.deadline).await,
            Target::At(_) => self.core.connection(slot, self.deadline).await,
            Target::Leader | Target::Any | Target::Zone(_) => self.core.quick_connection(slot, self.deadline).await,
        }
    }

    /// Sends the request once, and waits for the response. If that is late, the attempt goes on in `overdue`.
    pub(super) async fn exchange(
        &self,
        slot: &Arc<Endpoint>,
        connection: &Connection,
        overdue: &Overdue<F>,
    ) -> Result<Response<R>, AttemptError> {
        let (left, wait) = (rt::time_until(self.deadline), self.attempt_wait());
        // The process may have been paused since the attempt got its endpoint.
        if wait.is_zero() {
            return Err(crate::connection::connect::connect_deadline_exceeded(&slot.address).into());
        }
        let repeat_time_left = self.key.as_ref().map_or(left, WriteKey::repeat_time_left);
        if self.doubt.is_some() && repeat_time_left.is_zero() {
            return Err(Status::failed_precondition("idempotency key too old for another attempt").into());
        }
        self.core.counters.add(Count::Attempt);
        // An overdue write must not be proposed after the server has forgotten its repetition.
        let timeout = left.min(repeat_time_left).max(wait);
        let mut response = Box::pin((self.send)(connection.channel.clone(), self.message(timeout)));
        let outcome = {
            let hedge = pin!(self.wait_for_hedge(slot, overdue));
            let answer = async {
                match select(&mut response, hedge).await {
                    Either::Left((result, _)) => Some(result),
                    Either::Right(_) => None,
                }
            };
            if self.route.has_choice() {
                self.core.await_response(slot, wait, answer).await
            } else {
                rt::timeout(wait, answer).await.ok()
            }
        };
        let status = match outcome {
            Some(Some(Ok(response))) => return Ok(response),
            Some(Some(Err(status))) => status,
            Some(None) => {
                overdue.push(slot, response);
                return Err(AttemptError::Hedged);
            }
            None => {
                if wait < timeout {
                    overdue.push(slot, response);
                }
                no_response(slot)
            }
        };
        if wait >= WAIT_MIN || !retry::is_timeout(&status) {
            self.core.record_failure(slot, connection, &status);
        }
        Err(status.into())
    }

    pub(super) fn accept(&self, (slot, response): Success<R>, overdue: &Overdue<F>) -> Reply<R> {
        if response.metadata().contains_key(REPLAYED) {
            self.core.counters.add(Count::Replay);
        }
        let is_header_only = is_header_only(&response);
        let message = response.into_inner();
        self.core.update_topology(&slot, message.header());
        self.record_winner(&slot, overdue);
        Reply { message, is_header_only }
    }

    /// Whether another attempt may follow one that may have been executed.
    pub(super) fn can_repeat(&self) -> bool {
        self.route.request_kind == RequestKind::Read || self.has_effective_key() || self.route.is_idempotent
    }

    fn has_effective_key(&self) -> bool {
        self.key.is_some() && !self.is_sent_to_etcd
    }

    /// A request that can be repeated leaves time for another endpoint, in case this one hangs.
    pub(super) fn attempt_wait(&self) -> Duration {
        self.attempt_wait_with(self.has_effective_key())
    }

    pub(super) fn attempt_wait_with(&self, has_key: bool) -> Duration {
        let left = rt::time_until(self.deadline);
        if !(has_key || self.can_repeat()) || !self.route.has_choice() {
            return left;
        }
        let mut wait = self.core.options.read_attempt_timeout;
        if (has_key || self.route.is_point_read) && self.core.endpoints.has_several() {
            wait = wait.min((self.deadline - self.begun).mul_f64(ATTEMPT_SHARE));
        }
        wait.saturating_mul(2_u32.saturating_pow(self.timeouts)).min(left)
    }

    fn message(&self, timeout: Duration) -> tonic::Request<Q> {
        let mut message = tonic::Request::new(self.request.clone());
        message.set_timeout(timeout);
        let metadata = message.metadata_mut();
        self.client.settings.insert_into(metadata);
        if let Some(key) = &self.key {
            key.insert_into(metadata);
        }
        if let Some(staleness) = self.route.max_staleness {
            metadata.insert(MAX_STALENESS_MS, u32::try_from(staleness.as_millis()).unwrap_or(u32::MAX).into());
        }
        self.span.insert_into(metadata);
        let Route { is_point_read, accepts_key, request_bytes, .. } = self.route;
        // With P0, a call must not share a stream with a large response.
        if (is_point_read || accepts_key) && request_bytes <= CALL_BYTES_MAX && self.priority() != Priority::P0 {
            message.extensions_mut().insert(Batchable);
        }
        message
    }
}
