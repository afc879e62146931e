//! Decides which writes start, wait or are rejected, and meters the rates of tenants. See docs/operate/overload.md.
//!
//! ```text
//!   P0  queue --- fixed share ------------------.
//!   P1  queue --- adaptive limit ----------------+--> proposal queue --> log --> apply
//!   P2  queue --- a quarter of that limit ------'                                  |
//!                       ^------------------ the cost of a write in apply ----------'
//! ```
//!
//! All writes share one log and one apply thread, where none can pass another. So a lock is fast under overload only if
//! the surplus waits before the log. Reads of many rows have queues of their own (`rt/client_pool/`).
//!
//! The proposal queue also has a limit, as a last resort for the batches that other members have admitted.
//!
//! A fixed limit would be too low for cheap writes, which need large batches, or too high for costly ones. The limit
//! follows the cost in apply, and not the total latency, which would mistake a slow disk for overload. The queues
//! reject late, because most etcd clients do not repeat a rejected write. Rates are counted on each member, because a
//! rate for the whole cluster would need messages for every request.

mod pacer;
mod release_allowance;
mod tenants;
mod write_gate;

use std::sync::Arc;

use holdfast_base::metrics::RejectionReason;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, Priority, RequestClass};
use holdfast_proto::log::Policy;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{LimitStatus, Switch};
use holdfast_store::auth::{self, Caller, RequiredAccess};
use holdfast_store::policy::{self, describe_switch, describe_tenant, is_of_tenant, tenant_of};
use parking_lot::Mutex;

use crate::member::{Member, RequestError};

pub use pacer::Pacer;
pub use release_allowance::Hold;
pub use tenants::{OverRate, Tenants};
pub use write_gate::{NotAdmitted, WriteSize};

use self::release_allowance::ReleaseAllowance;
use self::tenants::Rates;
use self::write_gate::WriteGate;

pub struct Admission {
    member: Arc<Member>,
    pub(super) gate: WriteGate,
    /// The policy, and one entry for each of its limits.
    rates: Mutex<(Arc<Policy>, Vec<Arc<Rates>>)>,
    releases: Mutex<ReleaseAllowance>,
}

/// Who sends a request, and how large it is.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    pub caller: &'a Caller,
    pub class: RequestClass,
    pub request_bytes: usize,
}

impl From<OverRate> for RequestError {
    fn from(OverRate { limit, retry_after }: OverRate) -> Self {
        Self::RateLimited { limit, retry_after }
    }
}

impl Admission {
    pub fn new(member: Arc<Member>) -> Self {
        let (batch_limit, metrics) = (member.applier().batch_limit.clone(), member.state_metrics().admission.clone());
        let gate = WriteGate::new(member.limits(), batch_limit, metrics);
        Self { member, gate, rates: Mutex::default(), releases: Mutex::new(ReleaseAllowance::new(rt::now())) }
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

    /// The error for a request that needs what is off.
    pub fn reject_by_switch(&self, switch: &Switch, priority: Priority) -> RequestError {
        self.count_rejection(RequestError::SwitchedOff { switch: describe_switch(switch) }, priority)
    }

    pub fn reject_by_overload(&self, priority: Priority) -> RequestError {
        self.count_rejection(RequestError::Overloaded, priority)
    }

    /// Counts the error in the metrics if it is a rejection, and returns it.
    pub fn count_rejection(&self, error: impl Into<RequestError>, priority: Priority) -> RequestError {
        let error = error.into();
        let reason = match error {
            RequestError::Overloaded => RejectionReason::Overload,
            RequestError::RateLimited { .. } => RejectionReason::RateLimit,
            RequestError::SwitchedOff { .. } => RejectionReason::Switch,
            _ => return error,
        };
        self.member.state_metrics().admission.count_rejection(priority, reason);
        error
    }

    /// Rejects a request if one of its tenants is off or over its rates. Otherwise counts it for all of them.
    pub fn admit_tenants(
        &self,
        requester: Requester<'_>,
        needs: impl FnOnce() -> Vec<RequiredAccess>,
    ) -> Result<Tenants, RequestError> {
        let admitted = self.find_tenants(requester.caller, needs).and_then(|it| Ok(it.admit(requester.request_bytes)?));
        admitted.map_err(|error| self.count_rejection(error, requester.class.priority()))
    }

    /// Fails if one of the tenants is off. Counts neither the request nor a rejection.
    pub fn find_tenants(
        &self,
        caller: &Caller,
        needs: impl FnOnce() -> Vec<RequiredAccess>,
    ) -> Result<Tenants, RequestError> {
        let Some(policy) = self.member.policy().filter(|_| *caller != Caller::Internal) else {
            return Ok(Tenants::default());
        };
        let needs = needs();
        let keys: Vec<&KeyRange> = needs.iter().filter_map(RequiredAccess::keys).collect();
        let matches = |tenant, keys: &[&KeyRange]| is_of_tenant(tenant, caller.name(), keys);
        let switches = || policy.switches_off.iter().filter(|switch| switch.feature() == Feature::Tenant);
        let tenants = switches().map(|switch| switch.tenant.as_ref());
        let is_affected = tenants.chain(policy.limits.iter().map(tenant_of)).any(|tenant| matches(tenant, &keys));
        // A caller without permission must not use up the rates of a prefix, nor read the reason of its switch.
        let keys = if is_affected && self.is_permitted(caller, &needs)? { &keys[..] } else { &[] };
        // The user root must be able to look at the keys, and to delete them.
        let switched_keys = if caller.name() == auth::ROOT { &[] } else { keys };
        if let Some(switch) = switches().find(|switch| matches(switch.tenant.as_ref(), switched_keys)) {
            return Err(RequestError::SwitchedOff { switch: describe_switch(switch) });
        }
        let positions = (0..policy.limits.len()).filter(|&at| matches(tenant_of(&policy.limits[at]), keys));
        let positions: Vec<usize> = positions.collect();
        let of_request = self.rates_of(&policy, &positions);
        // The response to a wider range is mostly the keys of others.
        let owns_keys = |position: usize| policy::owns_keys(tenant_of(&policy.limits[position]), keys);
        let owners = of_request.iter().zip(positions).filter(|(_, position)| owns_keys(*position));
        let of_response = owners.map(|(rates, _)| Arc::clone(rates)).collect();
        Ok(Tenants { of_request, of_response })
    }

    /// Whether a release passes limits and switches.
    pub fn admit_release(&self, hold: Option<Hold>) -> bool {
        self.releases.lock().admit(hold, rt::now())
    }

    /// As of this member's state.
    fn is_permitted(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<bool, RequestError> {
        debug_assert!(!needs.iter().any(RequiredAccess::needs_disk));
        Ok(!self.member.auth_cache().is_enabled()
            || auth::is_permitted(&*self.member.store().engine().view(), caller, needs)?)
    }
}
