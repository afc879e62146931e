//! The attempts of one request: when each begins, where it goes, and which error ends them.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use tokio::sync::SemaphorePermit;
use tonic::{Code, Response, Status};

use super::exchange::{AttemptError, no_response};
use super::overdue::{Overdue, Success};
use super::{HasHeader, Reply, Route, is_header_only};
use crate::call::idempotency::{KeyRejection, WriteKey, keys_unsupported};
use crate::client_core::ClientCore;
use crate::connection::conflict::is_conflict;
use crate::connection::connect::{Channel, is_connect_deadline_exceeded, is_not_connected};
use crate::connection::endpoints::{Claim, Endpoint, Target};
use crate::connection::silence::{self, Wait};
use crate::retry::{self, Backoff, FailureKind, RequestKind};
use crate::stats::Count;
use crate::telemetry::RequestSpan;
use crate::{Client, Error, Idempotency, Priority, Reason, rt};

/// Longest backoff between two attempts of one request.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often one request may be repeated with a new token or a new idempotency key.
const RENEWALS_MAX: u32 = 3;
/// How long a request for one given endpoint keeps trying to connect to it.
const CONNECT_RETRY_MAX: Duration = Duration::from_secs(1);
/// No attempt begins in the last tenth of a request's time, up to this long. It would probably time out, and turn a
/// write that was not executed into one with an unknown outcome.
const FINAL_MARGIN_MAX: Duration = Duration::from_millis(250);

/// One request in progress.
pub(super) struct Call<'a, Q, S> {
    pub(super) client: &'a Client,
    pub(super) core: &'a Arc<ClientCore>,
    pub(super) route: Route,
    pub(super) request: &'a Q,
    pub(super) send: S,
    pub(super) span: RequestSpan,
    pub(super) begun: rt::Instant,
    pub(super) deadline: rt::Instant,
    pub(super) key: Option<WriteKey>,
    /// Attempts that got no response in time.
    pub(super) timeouts: u32,
    /// The first failure of a write that may have been executed.
    pub(super) doubt: Option<Status>,
    /// When the first attempt since the last failure was sent.
    pub(super) first_sent: Option<rt::Instant>,
    /// The attempt was begun because the one before it is late or on a silent endpoint.
    pub(super) is_hedge: bool,
    /// With the endpoints of an etcd and of its migration, a key may go to etcd, which ignores it.
    pub(super) is_sent_to_etcd: bool,
    last_failure: Option<Status>,
    /// The last rejection by a cluster that is not the primary. It names the primary.
    not_primary: Option<Status>,
    /// The endpoint that the next attempt avoids.
    avoided: Option<Arc<Endpoint>>,
    backoff: Backoff,
    renewals: u32,
    /// The cluster has rejected this write's automatic key: for its feature level, a migration, or lack of space.
    is_key_unsupported: bool,
}

impl<'a, Q, R, S, F> Call<'a, Q, S>
where
    Q: Clone,
    R: HasHeader,
    S: Fn(Channel, tonic::Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    pub(super) fn new(client: &'a Client, route: Route, request: &'a Q, send: S) -> Self {
        Self {
            client,
            core: &client.core,
            request,
            send,
            span: RequestSpan::begin(std::any::type_name::<Q>(), client.settings.priority),
            begun: rt::Instant::now(),
            deadline: client.deadline_or(route.timeout.unwrap_or(client.core.options.request_timeout)),
            route,
            key: None,
            timeouts: 0,
            doubt: None,
            first_sent: None,
            is_hedge: false,
            is_sent_to_etcd: false,
            last_failure: None,
            not_primary: None,
            avoided: None,
            backoff: Backoff::new(BACKOFF_MAX),
            renewals: 0,
            is_key_unsupported: false,
        }
    }

    pub(super) async fn run(mut self) -> Result<Reply<R>, Error> {
        self.core.counters.add(Count::Request);
        self.core.budget.record_request();
        let result = match self.prepare().await {
            Ok(()) => self.first_success().await.map_err(|status| self.final_error(&status)),
            Err(error) => Err(error),
        };
        let result = result.map_err(|error| self.with_key_note(error));
        self.span.end(&self.core.counters.instruments, self.begun.elapsed(), result.as_ref().err());
        result
    }

    pub(super) fn priority(&self) -> Priority {
        self.client.settings.priority.unwrap_or(Priority::P1)
    }

    pub(super) fn latest_start(&self) -> rt::Instant {
        let latest = self.deadline - ((self.deadline - self.begun) / 10).min(FINAL_MARGIN_MAX);
        if !self.route.fails_early {
            return latest;
        }
        latest.min(self.begun + self.core.options.request_timeout.min(self.deadline - self.begun))
    }

    /// Checks the deadline and the caller's idempotency key.
    async fn prepare(&mut self) -> Result<(), Error> {
        if self.deadline <= rt::Instant::now() {
            return Err(Error::Unavailable { code: Code::DeadlineExceeded, message: "deadline has passed".into() });
        }
        if !matches!(self.route.target, Target::At(_)) {
            self.core.learn_roles(self.deadline).await;
        }
        if self.route.target == Target::Leader && !self.core.endpoints.knows_leader() {
            self.core.start_leader_search();
        }
        let is_write = self.route.request_kind == RequestKind::Write;
        let Some(key) = self.client.settings.key.as_ref().filter(|_| is_write) else { return Ok(()) };
        if !self.route.accepts_key {
            return Err(Error::InvalidArgument("this request takes no idempotency key; send it without one".into()));
        }
        self.key = Some(key.to_key()?);
        if !self.core.confirm_keys(self.latest_start()).await? {
            return Err(retry::into_error(RequestKind::Write, &keys_unsupported()));
        }
        Ok(())
    }

    /// The reply of any attempt, also of an overdue one.
    async fn first_success(&mut self) -> Result<Reply<R>, Status> {
        let overdue = Overdue::new();
        let mut success = match overdue.race(self.repeat(&overdue)).await {
            Either::Right(success) | Either::Left(Ok(success)) => success,
            Either::Left(Err(status)) if retry::classify(&status) == FailureKind::Rejected => return Err(status),
            Either::Left(Err(status)) => {
                let success = rt::timeout_at(self.deadline, overdue.success()).await.ok().flatten();
                self.doubt.take_if(|_| overdue.is_nothing_executed());
                success.ok_or(status)?
            }
        };
        // The attempt that was executed has the whole response.
        if is_header_only(&success.1) {
            success = self.wait_for_overdue(&overdue).await.unwrap_or(success);
        }
        self.key.iter().for_each(WriteKey::record_success);
        Ok(self.accept(success, &overdue))
    }

    /// Waits a while for the attempts that are still running.
    async fn wait_for_overdue(&self, overdue: &Overdue<F>) -> Option<Success<R>> {
        let wait = rt::time_until(self.deadline).min(self.core.options.read_attempt_timeout);
        rt::timeout(wait, overdue.success()).await.ok().flatten()
    }

    /// Waits a while for the attempt that was hedged, unless its endpoint is silent. Under overload, a retry beside it
    /// would only add to the load.
    async fn wait_for_hedged(&self, overdue: &Overdue<F>) -> Option<Success<R>> {
        let slot = overdue.endpoints().pop()?;
        tokio::select! {
            biased;
            success = self.wait_for_overdue(overdue) => success,
            () = self.core.wait_until_left(&slot, None) => None,
        }
    }

    /// Makes attempts until one succeeds. Fails with the status that explains most.
    async fn repeat(&mut self, overdue: &Overdue<F>) -> Result<Success<R>, Status> {
        let mut kept = None;
        loop {
            let acquired = self.acquire_endpoint(kept.take(), overdue).await;
            // An earlier failure explains more than the deadline or a limit of the client.
            let (permit, slot) = acquired.map_err(|status| self.last_failure.take().unwrap_or(status))?;
            let failure = match self.attempt(&slot, overdue).await {
                Ok(response) => return Ok((slot, response)),
                Err(AttemptError::Hedged) => {
                    self.prepare_hedge(slot);
                    kept = Some(permit);
                    continue;
                }
                Err(AttemptError::Failed(status)) => status,
            };
            if is_connect_deadline_exceeded(&failure) {
                return Err(self.last_failure.take().unwrap_or(failure));
            }
            let failure = match self.route.target {
                Target::At(_) => failure,
                Target::Leader | Target::Any | Target::Zone(_) => self.core.check_for_switch(&slot, failure),
            };
            // A request that waits for its retry must not keep new ones waiting.
            drop(permit);
            tracing::debug!(endpoint = slot.address, status = %failure, "attempt failed");
            self.span.record_failure(&slot.address, &failure);
            if std::mem::take(&mut self.is_hedge)
                && retry::is_overload(&failure)
                && let Some(success) = Box::pin(self.wait_for_hedged(overdue)).await
            {
                return Ok(success);
            }
            self.first_sent = None;
            if let Some(success) = self.resolve_doubt(&failure, overdue).await {
                return Ok(success);
            }
            if !self.prepare_retry(slot, &failure) || !self.wait_for_retry(&failure).await {
                return Err(failure);
            }
            self.last_failure = Some(failure);
        }
    }

    fn prepare_hedge(&mut self, late: Arc<Endpoint>) {
        if self.route.request_kind == RequestKind::Write {
            self.record_doubt(&no_response(&late));
        }
        self.is_hedge = true;
        self.avoided = Some(late);
    }

    /// A rejection is not recorded under the write's key, so it counts only if all other attempts have failed with a
    /// proof too. Waits for them, and returns the response if one succeeds.
    async fn resolve_doubt(&mut self, failure: &Status, overdue: &Overdue<F>) -> Option<Success<R>> {
        overdue.record_failure(failure);
        let is_final = retry::classify(failure) == FailureKind::Rejected || KeyRejection::of(failure).is_some();
        if self.doubt.is_some()
            && is_final
            && let Some(success) = self.wait_for_overdue(overdue).await
        {
            return Some(success);
        }
        self.doubt.take_if(|_| overdue.is_nothing_executed());
        None
    }

    /// Waits for a permit of the request's priority, unless it has `kept` one, and for an endpoint.
    async fn acquire_endpoint(
        &self,
        mut kept: Option<SemaphorePermit<'a>>,
        overdue: &Overdue<F>,
    ) -> Result<(SemaphorePermit<'a>, Arc<Endpoint>), Status> {
        let (core, latest_start) = (self.core, self.latest_start());
        loop {
            let permit = match kept.take() {
                Some(permit) => permit,
                None => core.in_flight.acquire(self.priority(), latest_start).await?,
            };
            if let Some(other) =
                self.avoided.as_ref().and_then(|slot| core.endpoints.pick_other(slot, &overdue.endpoints()))
            {
                return Ok((permit, other));
            }
            // A serializable read can succeed on a member whose breaker opened for lack of a leader.
            if !self.route.has_choice() || self.route.is_serializable || self.priority() == Priority::P0 {
                return Ok((permit, core.endpoints.pick(&self.route.target)));
            }
            let recovered = core.endpoints.recovered.notified();
            let all_open = match core.endpoints.acquire(&self.route.target) {
                Ok(slot) => return Ok((permit, slot)),
                Err(all_open) => all_open,
            };
            if self.route.has_fallback || rt::Instant::now() >= latest_start {
                let message = format!("all endpoints failed: {}", all_open.last_failure);
                return Err(retry::not_sent(Code::Unavailable, message));
            }
            // Reads that need no quorum must not wait for this permit.
            drop(permit);
            let _recovered_or_due = rt::timeout_at(all_open.next_probe_at.min(latest_start), recovered).await;
        }
    }

    async fn attempt(&mut self, slot: &Arc<Endpoint>, overdue: &Overdue<F>) -> Result<Response<R>, AttemptError> {
        let connection = self.connect(slot).await?;
        // A write without a key gets here again only if it was not executed, so it can still get one.
        let wants_key = self.route.accepts_key && self.core.options.idempotency == Idempotency::Automatic;
        if wants_key && self.key.is_none() && !self.is_key_unsupported && !self.core.keys.is_suspended() {
            let is_accepted = match self.core.accepts_keys(self.deadline).await {
                Some(is_accepted) => is_accepted,
                None => {
                    let query = self.core.server_accepts_keys(slot, &connection, self.attempt_wait_with(true));
                    Box::pin(self.core.unless_left(slot, Wait::Answer, query)).await?
                }
            };
            self.key = is_accepted.then(|| self.client.key_source().next_key());
        }
        if self.key.as_ref().is_some_and(|key| self.doubt.is_some() || key.may_be_repetition()) {
            let query = self.core.require_holdfast(slot, &connection, self.attempt_wait());
            Box::pin(self.core.unless_left(slot, Wait::Answer, query)).await?;
        }
        // `require_holdfast` has just renewed the claim, if an earlier attempt may have been executed.
        self.is_sent_to_etcd = slot.claim() == Claim::Etcd;
        self.first_sent.get_or_insert_with(rt::Instant::now);
        self.exchange(slot, &connection, overdue).await
    }

    /// Updates the request after a failure. Returns whether it may be repeated.
    fn prepare_retry(&mut self, slot: Arc<Endpoint>, failure: &Status) -> bool {
        if let Some(rejection) = KeyRejection::of(failure) {
            return self.drop_rejected_key(rejection) && self.count_renewal();
        }
        if self.core.is_token_error(failure.message()) {
            return self.count_renewal();
        }
        if retry::is_size_error(failure) || is_conflict(failure) {
            return false;
        }
        if retry::is_not_primary(failure) {
            // The next cluster may need a token of its own.
            (self.not_primary, self.renewals) = (Some(failure.clone()), 0);
        }
        let kind = retry::classify(failure);
        let is_write = self.route.request_kind == RequestKind::Write;
        let is_in_doubt = kind == FailureKind::MaybeExecuted;
        // A write that was not executed stays with the leader: any other member would forward it there.
        self.avoided = (self.route.has_choice() && (is_in_doubt || !is_write)).then_some(slot);
        self.timeouts += u32::from(retry::is_timeout(failure));
        if is_write && is_in_doubt {
            self.record_doubt(failure);
            return self.can_repeat();
        }
        // A number that waits for a retry would keep the server from dropping the later records of its session.
        self.key.take_if(|key| key.is_automatic() && self.doubt.is_none());
        // A request for one given endpoint cannot go to another.
        let is_unreachable = matches!(self.route.target, Target::At(_))
            && is_not_connected(failure)
            && self.begun.elapsed() >= CONNECT_RETRY_MAX;
        !is_unreachable && retry::can_retry(self.route.request_kind, kind)
    }

    /// Records that a write may have been executed, or may still be.
    fn record_doubt(&mut self, failure: &Status) {
        self.doubt.get_or_insert_with(|| failure.clone());
        if let Some(key) = &self.key {
            self.deadline = self.deadline.min(rt::Instant::now() + key.repeat_time_left());
        }
    }

    /// Handles a key that the cluster cannot use. Returns whether the write may be sent with another key, or none.
    fn drop_rejected_key(&mut self, rejection: KeyRejection) -> bool {
        let Some(key) = self.key.take() else { return false };
        if rejection == KeyRejection::Unsupported {
            self.core.discovery.forget();
            self.core.keys.suspend();
        }
        self.is_key_unsupported |= rejection != KeyRejection::OutcomeForgotten;
        if rejection != KeyRejection::RecordsFull {
            self.client.key_source().end_session(&key);
        }
        key.is_automatic() && self.doubt.is_none()
    }

    fn count_renewal(&mut self) -> bool {
        self.renewals += 1;
        self.renewals <= RENEWALS_MAX
    }

    /// Waits for the backoff and for the retry budget. False if the time runs out.
    async fn wait_for_retry(&mut self, failure: &Status) -> bool {
        // No sign of overload, and it happens only once in a request.
        if KeyRejection::of(failure) == Some(KeyRejection::Unsupported) {
            return true;
        }
        let (earliest, latest) = (rt::Instant::now() + retry::retry_after(failure), self.latest_start());
        if earliest >= latest {
            return false;
        }
        // The loss of one endpoint is no reason to keep the others waiting.
        let is_first_loss = self.last_failure.is_none() && retry::is_transport_error(failure);
        let is_urgent = silence::is_left(failure) || is_first_loss && self.core.endpoints.has_several();
        if !is_urgent {
            rt::sleep_until((earliest + self.backoff.step()).min(latest)).await;
        }
        retry::is_unsent(failure) || self.take_retry_token().await
    }

    /// False if the budget has none in time.
    pub(super) async fn take_retry_token(&self) -> bool {
        let has_token = self.core.budget.take_for_retry(self.priority(), self.latest_start()).await;
        self.core.counters.add(if has_token { Count::Retry } else { Count::RetryDenied });
        has_token
    }

    /// "Nothing changed" is about this call only, and a caller with its own key may be repeating a write.
    fn with_key_note(&self, mut error: Error) -> Error {
        if let Error::Unavailable { message, .. } = &mut error
            && self.route.accepts_key
            && self.client.settings.key.is_some()
        {
            message.push_str("; an earlier call with this idempotency key may have been executed");
        }
        error
    }

    /// The error for the caller. If no server gave a reason, adds what is known about the leader.
    fn final_error(&self, status: &Status) -> Error {
        let mut error = match &self.doubt {
            Some(doubt) if retry::classify(status) != FailureKind::MaybeExecuted => {
                let message = format!("{}; then: {}", doubt.message(), status.message());
                Error::OutcomeUnknown { code: doubt.code(), message }
            }
            _ => retry::into_error(self.route.request_kind, status),
        };
        if let Error::Unavailable { message, .. } | Error::OutcomeUnknown { message, .. } = &mut error
            && !retry::is_server_text(message)
        {
            message.push_str(&self.core.missing_leader_since(self.begun));
            if let Some(rejection) =
                self.not_primary.as_ref().filter(|_| Reason::NotPrimary.quote_in(message).is_none())
            {
                *message = format!("{}; then: {message}", rejection.message());
            }
        }
        error
    }
}
