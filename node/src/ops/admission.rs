//! What a client's request must pass before it starts: switches, the rates of its tenants, and for a write its turn.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use holdfast_proto::log::{Command, Outcome, Policy};
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{LimitStatus, Switch};
use parking_lot::Mutex;
use prost::Message;

use super::proposal_queue::Lane;
use super::{Deadline, Ops, OpsError};
use crate::admission::{BatchLimit, NotAdmitted, TokenBucket, WriteGate, WriteSize};
use crate::auth::{self, AuthState, Caller, RequiredAccess};
use crate::metrics::{RejectionReason, StateMetrics};
use crate::policy::{self, PolicyCache, describe_switch, describe_tenant, is_of_tenant, tenant_of};
use crate::rt;
use crate::types::{KeyRange, Limits, Priority, RangeEnd, RequestClass};

/// A member counts as overloaded from this many rejections on, until there is none for this time.
const OVERLOAD_REJECTIONS_MIN: u64 = 50;
const OVERLOAD_GAP: Duration = Duration::from_secs(3);

/// For all tenants together, see `api/release.rs`.
const DOUBTFUL_RELEASES_PER_S: u64 = 20;

/// Rejections for overload without a gap between them.
#[derive(Clone, Copy)]
struct Rejections {
    first: rt::Instant,
    last: rt::Instant,
    count: u64,
}

pub(super) struct Admission {
    pub gate: WriteGate,
    pub batch_limit: BatchLimit,
    policy: Arc<PolicyCache>,
    /// The policy, and one entry for each of its limits.
    rates: Mutex<(Arc<Policy>, Vec<SharedRates>)>,
    rejections: Mutex<Option<Rejections>>,
    doubtful_releases: Mutex<TokenBucket>,
}

type SharedRates = Arc<Mutex<Rates>>;

struct Rates {
    requests: TokenBucket,
    bytes: TokenBucket,
}

/// Who sends a request, and how large it is.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    pub caller: &'a Caller,
    pub class: RequestClass,
    pub request_bytes: usize,
}

/// The tenants that a response counts for. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tenants(Vec<SharedRates>);

impl Tenants {
    pub fn count_response(&self, bytes: impl FnOnce() -> usize) {
        if !self.0.is_empty() {
            let bytes = bytes();
            self.0.iter().for_each(|rates| rates.lock().bytes.take(bytes));
        }
    }

    /// Counts the response unless `convert` fails, as it does for a read that will be repeated.
    pub fn count_response_if_ok<A: Message, T, E>(
        &self,
        response: A,
        convert: impl FnOnce(A) -> Result<T, E>,
    ) -> Result<T, E> {
        let bytes = if self.0.is_empty() { 0 } else { response.encoded_len() };
        convert(response).inspect(|_| self.count_response(|| bytes))
    }
}

impl Admission {
    pub fn new(limits: &Limits, policy: Arc<PolicyCache>, batch_limit: BatchLimit, metrics: &StateMetrics) -> Self {
        let gate = WriteGate::new(limits, batch_limit.clone(), metrics.admission.clone());
        let doubtful_releases = Mutex::new(TokenBucket::new(DOUBTFUL_RELEASES_PER_S, rt::now()));
        Self { gate, batch_limit, policy, rates: Mutex::default(), rejections: Mutex::default(), doubtful_releases }
    }

    /// The buckets of the limits at these positions. A limit that has not changed keeps its buckets.
    fn rates_of(&self, policy: &Arc<Policy>, positions: &[usize]) -> Vec<SharedRates> {
        let mut rates = self.rates.lock();
        if !Arc::ptr_eq(&rates.0, policy) {
            let kept_or_new = |status: &LimitStatus| match rates.0.limits.iter().position(|old| old == status) {
                Some(position) => Arc::clone(&rates.1[position]),
                None => {
                    let limit = status.limit.clone().unwrap_or_default();
                    let [requests, bytes] =
                        [limit.requests_per_s, limit.bytes_per_s].map(|rate| TokenBucket::new(rate, rt::now()));
                    Arc::new(Mutex::new(Rates { requests, bytes }))
                }
            };
            *rates = (Arc::clone(policy), policy.limits.iter().map(kept_or_new).collect());
        }
        positions.iter().map(|&position| Arc::clone(&rates.1[position])).collect()
    }
}

impl Ops {
    /// The limits and switches, as of the applied state. `None` if there are none.
    pub fn policy(&self) -> Option<Arc<Policy>> {
        self.inner.admission.policy.get()
    }

    /// The switch of a feature, if it is off.
    pub fn switched_off(&self, feature: Feature) -> Option<Switch> {
        self.policy().and_then(|policy| policy::switched_off(&policy, feature).cloned())
    }

    /// The error for a request that needs what is off.
    pub fn reject_by_switch(&self, switch: &Switch, priority: Priority) -> OpsError {
        self.state_metrics().admission.count_rejection(priority, RejectionReason::Switch);
        OpsError::SwitchedOff { switch: describe_switch(switch) }
    }

    pub fn reject_by_overload(&self, priority: Priority) -> OpsError {
        self.state_metrics().admission.count_rejection(priority, RejectionReason::Overload);
        OpsError::Overloaded
    }

    /// For each call that ends with [`OpsError::Overloaded`], whichever queue or budget has rejected it.
    pub fn record_overload(&self) {
        let (mut rejections, now) = (self.inner.admission.rejections.lock(), rt::now());
        *rejections = Some(match rejections.filter(|before| now - before.last < OVERLOAD_GAP) {
            Some(before) => Rejections { last: now, count: before.count + 1, ..before },
            None => Rejections { first: now, last: now, count: 1 },
        });
    }

    /// For how long this member has been rejecting requests for overload.
    pub(super) fn overloaded_for(&self) -> Option<Duration> {
        let Rejections { first, last, count } = (*self.inner.admission.rejections.lock())?;
        (count >= OVERLOAD_REJECTIONS_MIN && rt::elapsed_since(last) < OVERLOAD_GAP).then(|| rt::elapsed_since(first))
    }

    /// Rejects a request if one of its tenants is off or over its rates. Otherwise counts it for all of them.
    pub fn admit_tenants(
        &self,
        requester: Requester<'_>,
        needs: impl FnOnce() -> Vec<RequiredAccess>,
    ) -> Result<Tenants, OpsError> {
        let Some(policy) = self.policy().filter(|_| *requester.caller != Caller::Internal) else {
            return Ok(Tenants::default());
        };
        let needs = needs();
        let keys: Vec<&KeyRange> = needs.iter().filter_map(RequiredAccess::keys).collect();
        let matches = |tenant, keys: &[&KeyRange]| is_of_tenant(tenant, requester.caller.name(), keys);
        let tenants = policy.switches_off.iter().map(|switch| switch.tenant.as_ref());
        let is_affected = tenants.chain(policy.limits.iter().map(tenant_of)).any(|tenant| matches(tenant, &keys));
        // A caller without permission must not use up the rates of a prefix, nor read the reason of its switch.
        let keys = if is_affected && self.is_permitted(requester.caller, &needs)? { &keys[..] } else { &[] };
        let priority = requester.class.priority();
        // The user root must be able to look at the keys, and to delete them.
        let switched_keys = if requester.caller.name() == auth::ROOT { &[] } else { keys };
        if let Some(switch) = policy.switches_off.iter().find(|switch| matches(switch.tenant.as_ref(), switched_keys)) {
            return Err(self.reject_by_switch(switch, priority));
        }
        let positions = (0..policy.limits.len()).filter(|&at| matches(tenant_of(&policy.limits[at]), keys));
        let positions: Vec<usize> = positions.collect();
        let all_rates = self.inner.admission.rates_of(&policy, &positions);
        for (rates, &position) in all_rates.iter().zip(&positions) {
            check_rates(&mut rates.lock(), &policy.limits[position]).inspect_err(|_| {
                self.state_metrics().admission.count_rejection(priority, RejectionReason::RateLimit);
            })?;
        }
        for rates in &all_rates {
            let mut rates = rates.lock();
            rates.requests.take(1);
            rates.bytes.take(requester.request_bytes);
        }
        // The response to a wider range is mostly the keys of others.
        let owns_keys = |position: usize| policy::owns_keys(tenant_of(&policy.limits[position]), keys);
        let owners = all_rates.into_iter().zip(positions).filter(|(_, position)| owns_keys(*position));
        Ok(Tenants(owners.map(|(rates, _)| rates).collect()))
    }

    /// Whether a release that may have no effect passes limits and switches.
    pub fn admit_doubtful_release(&self) -> bool {
        let mut bucket = self.inner.admission.doubtful_releases.lock();
        let has_token = bucket.time_to_token(rt::now()).is_none();
        bucket.take(has_token.into());
        has_token
    }

    /// As of this member's state.
    pub fn is_permitted(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<bool, OpsError> {
        if !self.auth_cache().is_enabled() {
            return Ok(true);
        }
        let engine = self.store().engine();
        let view = engine.view();
        Ok(auth::check(&*view, &AuthState::load(&*view)?, &caller.at_any_revision(), needs).is_ok())
    }

    /// Proposes a client's command when it is its turn, and without a class at once.
    pub async fn propose_in_turn(
        &self,
        command: Box<Command>,
        class: Option<RequestClass>,
        deadline: Deadline,
        trace: Option<&rt::Trace>,
    ) -> Result<Outcome, OpsError> {
        let admit = |class| {
            let has_ranges = class == RequestClass::Data(Priority::P0) && has_ranges(&command);
            self.inner.admission.gate.admit(
                class,
                WriteSize { bytes: command.encoded_len(), has_ranges },
                deadline.instant(),
            )
        };
        let admitted = rt::Trace::in_span(trace, "wait for turn", OptionFuture::from(class.map(admit))).await;
        let permit = match admitted.transpose() {
            Ok(permit) => permit,
            // Writes pile up because they cannot be committed.
            Err(_) if self.replica().live_leader().is_none() => return Err(OpsError::NoLeader),
            Err(NotAdmitted(priority)) => return Err(self.reject_by_overload(priority)),
        };
        let is_urgent = permit.as_ref().is_some_and(|permit| permit.priority() == Priority::P0);
        self.propose_in(if is_urgent { Lane::Urgent } else { Lane::Normal }, command, deadline, trace).await
    }
}

fn has_ranges(command: &Command) -> bool {
    let mut needs = command.request.iter().flat_map(|request| auth::required_access_of_command(request, None));
    needs.any(|need| need.keys().is_some_and(|keys| keys.end != RangeEnd::Single))
}

fn check_rates(rates: &mut Rates, status: &LimitStatus) -> Result<(), OpsError> {
    let Some(limit) = &status.limit else { return Ok(()) };
    let buckets =
        [(&mut rates.bytes, limit.bytes_per_s, "bytes"), (&mut rates.requests, limit.requests_per_s, "requests")];
    for (bucket, rate, unit) in buckets {
        if let Some(retry_after) = bucket.time_to_token(rt::now()) {
            let limit = format!("{} is limited to {rate} {unit} per second", describe_tenant(limit.tenant.as_ref()));
            return Err(OpsError::RateLimited { limit, retry_after });
        }
    }
    Ok(())
}
