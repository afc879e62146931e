//! What a client's request must pass before it starts: switches, the rates of its tenants, and for a write its turn.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use holdfast_base::metrics::{RejectionReason, StateMetrics};
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, Limits, Priority, RangeEnd, RequestClass};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Command, Outcome, Policy};
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{LimitStatus, Switch};
use holdfast_store::auth::{self, Caller, RequiredAccess};
use holdfast_store::policy::{self, PolicyCache, describe_switch, describe_tenant, is_of_tenant, tenant_of};
use parking_lot::Mutex;
use prost::Message;

use super::proposal_queue::Lane;
use super::{Ops, OpsError, WriteDeadlines};
use crate::admission::{Hold, NotAdmitted, OverRate, Pacer, Rates, ReleaseAllowance, Tenants, WriteGate, WriteSize};
use crate::apply::BatchLimit;

/// A member counts as overloaded from this many rejections on, until there is none for this time.
const OVERLOAD_REJECTIONS_MIN: u64 = 50;
const OVERLOAD_GAP: Duration = Duration::from_secs(3);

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
    pacer: Mutex<Pacer>,
    policy: Arc<PolicyCache>,
    /// The policy, and one entry for each of its limits.
    rates: Mutex<(Arc<Policy>, Vec<Arc<Rates>>)>,
    rejections: Mutex<Option<Rejections>>,
    releases: Mutex<ReleaseAllowance>,
}

/// Who sends a request, and how large it is.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    pub caller: &'a Caller,
    pub class: RequestClass,
    pub request_bytes: usize,
}

impl From<OverRate> for OpsError {
    fn from(OverRate { limit, retry_after }: OverRate) -> Self {
        Self::RateLimited { limit, retry_after }
    }
}

impl Admission {
    pub fn new(limits: &Limits, policy: Arc<PolicyCache>, batch_limit: BatchLimit, metrics: &StateMetrics) -> Self {
        let gate = WriteGate::new(limits, batch_limit.clone(), metrics.admission.clone());
        let releases = Mutex::new(ReleaseAllowance::new(rt::now()));
        let (pacer, rates, rejections) = Default::default();
        Self { gate, batch_limit, pacer, policy, rates, rejections, releases }
    }

    /// The buckets of the limits at these positions. A limit that has not changed keeps its buckets.
    fn rates_of(&self, policy: &Arc<Policy>, positions: &[usize]) -> Vec<Arc<Rates>> {
        let mut rates = self.rates.lock();
        if !Arc::ptr_eq(&rates.0, policy) {
            let kept_or_new = |status: &LimitStatus| match rates.0.limits.iter().position(|old| old == status) {
                Some(position) => Arc::clone(&rates.1[position]),
                None => {
                    Arc::new(Rates::new(describe_tenant(tenant_of(status)), status.limit.clone().unwrap_or_default()))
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
        self.count_rejection(OpsError::SwitchedOff { switch: describe_switch(switch) }, priority)
    }

    pub fn reject_by_overload(&self, priority: Priority) -> OpsError {
        self.count_rejection(OpsError::Overloaded, priority)
    }

    /// Counts the error in the metrics if it is a rejection, and returns it.
    pub fn count_rejection(&self, error: impl Into<OpsError>, priority: Priority) -> OpsError {
        let error = error.into();
        let reason = match error {
            OpsError::Overloaded => RejectionReason::Overload,
            OpsError::RateLimited { .. } => RejectionReason::RateLimit,
            OpsError::SwitchedOff { .. } => RejectionReason::Switch,
            _ => return error,
        };
        self.state_metrics().admission.count_rejection(priority, reason);
        error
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
        let admitted = self.find_tenants(requester.caller, needs).and_then(|it| Ok(it.admit(requester.request_bytes)?));
        admitted.map_err(|error| self.count_rejection(error, requester.class.priority()))
    }

    /// Fails if one of the tenants is off. Counts neither the request nor a rejection.
    pub fn find_tenants(
        &self,
        caller: &Caller,
        needs: impl FnOnce() -> Vec<RequiredAccess>,
    ) -> Result<Tenants, OpsError> {
        let Some(policy) = self.policy().filter(|_| *caller != Caller::Internal) else {
            return Ok(Tenants::default());
        };
        let needs = needs();
        let keys: Vec<&KeyRange> = needs.iter().filter_map(RequiredAccess::keys).collect();
        let matches = |tenant, keys: &[&KeyRange]| is_of_tenant(tenant, caller.name(), keys);
        let tenants = policy.switches_off.iter().map(|switch| switch.tenant.as_ref());
        let is_affected = tenants.chain(policy.limits.iter().map(tenant_of)).any(|tenant| matches(tenant, &keys));
        // A caller without permission must not use up the rates of a prefix, nor read the reason of its switch.
        let keys = if is_affected && self.is_permitted(caller, &needs)? { &keys[..] } else { &[] };
        // The user root must be able to look at the keys, and to delete them.
        let switched_keys = if caller.name() == auth::ROOT { &[] } else { keys };
        if let Some(switch) = policy.switches_off.iter().find(|switch| matches(switch.tenant.as_ref(), switched_keys)) {
            return Err(OpsError::SwitchedOff { switch: describe_switch(switch) });
        }
        let positions = (0..policy.limits.len()).filter(|&at| matches(tenant_of(&policy.limits[at]), keys));
        let positions: Vec<usize> = positions.collect();
        let of_request = self.inner.admission.rates_of(&policy, &positions);
        // The response to a wider range is mostly the keys of others.
        let owns_keys = |position: usize| policy::owns_keys(tenant_of(&policy.limits[position]), keys);
        let owners = of_request.iter().zip(positions).filter(|(_, position)| owns_keys(*position));
        let of_response = owners.map(|(rates, _)| Arc::clone(rates)).collect();
        Ok(Tenants { of_request, of_response })
    }

    /// Whether a release passes limits and switches.
    pub fn admit_release(&self, hold: Option<Hold>) -> bool {
        self.inner.admission.releases.lock().admit(hold, rt::now())
    }

    /// As of this member's state.
    fn is_permitted(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<bool, OpsError> {
        debug_assert!(!needs.iter().any(RequiredAccess::needs_disk));
        Ok(!self.auth_cache().is_enabled() || auth::is_permitted(&*self.store().engine().view(), caller, needs)?)
    }

    /// Counts a batch that is proposed now, for the spacing of the leader's entries.
    pub(super) fn record_batch(&self, lane: Lane, commands: usize) {
        if !self.replica().is_leader() {
            return;
        }
        let Admission { batch_limit, pacer, .. } = &self.inner.admission;
        let (cost, apply_wait) = (batch_limit.cost(commands), self.replica().longest_apply_wait());
        match lane {
            Lane::Normal => pacer.lock().record(cost, apply_wait, rt::now()),
            Lane::Urgent => pacer.lock().record_urgent(cost),
        }
    }

    /// How long the next batch must wait for that spacing.
    pub(super) fn batch_pause(&self, lane: Lane, batches_in_flight: usize) -> Option<Duration> {
        if lane == Lane::Urgent || !self.replica().is_leader() {
            return None;
        }
        let (mut pacer, now) = (self.inner.admission.pacer.lock(), rt::now());
        if batches_in_flight == 0 {
            pacer.record_drained(self.replica().longest_apply_wait(), now);
        }
        pacer.pause(now)
    }

    /// Proposes a client's command when it is its turn, and without a class at once. For `hidden_bytes`, see
    /// [`super::CommandBatch::hidden_bytes`].
    pub async fn propose_in_turn(
        &self,
        command: Box<Command>,
        hidden_bytes: u64,
        class: Option<RequestClass>,
        deadlines: WriteDeadlines,
        trace: Option<&rt::Trace>,
    ) -> Result<Outcome, OpsError> {
        let admit = |class| {
            let has_ranges = class == RequestClass::Data(Priority::P0) && has_ranges(&command);
            self.inner.admission.gate.admit(
                class,
                WriteSize { bytes: command.encoded_len(), has_ranges },
                deadlines.propose_by.instant(),
            )
        };
        let admitted = rt::Trace::in_span(trace, "wait for turn", OptionFuture::from(class.map(admit))).await;
        let permit = match admitted.transpose() {
            Ok(permit) => permit,
            // Writes pile up because they cannot be committed.
            Err(_) if self.replica().live_leader().is_none() => return Err(OpsError::NoLeader),
            Err(NotAdmitted(priority)) => return Err(self.reject_by_overload(priority)),
        };
        // Applications compact too, and without authentication any client may.
        let ungated = if matches!(command.request, Some(Request::Compact(_))) { Priority::P1 } else { Priority::P0 };
        let priority = permit.as_ref().map_or(ungated, |permit| permit.priority());
        let lane = if priority == Priority::P0 { Lane::Urgent } else { Lane::Normal };
        self.propose_in(lane, command, hidden_bytes, deadlines, trace)
            .await
            .map_err(|error| self.count_rejection(error, priority))
    }
}

fn has_ranges(command: &Command) -> bool {
    let mut needs =
        command.request.iter().flat_map(|request| auth::required_access_of_command(request, command.guard.as_ref()));
    needs.any(|need| need.keys().is_some_and(|keys| keys.end != RangeEnd::Single))
}
