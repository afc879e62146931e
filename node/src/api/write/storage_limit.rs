//! Keeps the error of a storage limit from showing the number and size of keys that its caller may not read.
//!
//! Apply writes the text, and must give the same result in every version. So it is replaced here.

use holdfast_base::types::KeyRange;
use holdfast_proto::log::Rejection;
use holdfast_proto::v1::LimitStatus;
use holdfast_proto::v1::tenant::Tenant;
use holdfast_store::auth::{self, Caller};
use holdfast_store::policy;

use crate::api::call::ApiContext;

const WITHOUT_USAGE: &str = "a limit that also counts keys of others; delete keys, or ask an operator to raise it";

pub(super) fn hide_usage_of_others(context: &ApiContext, caller: &Caller, rejection: &mut Rejection) {
    if !context.is_monitor(caller) && reads_all_counted_keys(context, caller) != Some(true) {
        WITHOUT_USAGE.clone_into(&mut rejection.detail);
    }
}

/// Whether each limit that the caller's writes can reach counts only keys that it may read, and names no other user.
fn reads_all_counted_keys(context: &ApiContext, caller: &Caller) -> Option<bool> {
    let (policy, engine) = (context.member().policy()?, context.member().store().engine());
    let view = engine.view();
    let readable = auth::readable_keys(view.as_ref(), caller).ok()?;
    let writable = auth::writable_ranges(view.as_ref(), caller.name()).ok()??;
    let writable: Vec<_> = writable.into_iter().map(|(start, end)| KeyRange::between(start, end)).collect();
    let is_reached = |status: &&LimitStatus| {
        let mut counted = status.ranges.iter().map(policy::to_key_range);
        counted.any(|keys| writable.iter().any(|own| own.intersection(&keys).is_some()))
    };
    let is_visible = |status: &LimitStatus| {
        let tenant = policy::tenant_of(status).and_then(|tenant| tenant.tenant.as_ref());
        let is_of_other_user = matches!(tenant, Some(Tenant::User(name)) if name != caller.name());
        !is_of_other_user && status.ranges.iter().all(|range| readable.covers(&policy::to_key_range(range)))
    };
    Some(policy.limits.iter().filter(is_reached).all(is_visible))
}
