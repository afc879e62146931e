//! Changes limits and switches, and enforces the limits of storage and the fence of a prefix. `policy/` has the rows.

use holdfast_base::types::{FeatureLevel, LeaseId, Revision};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::policy_change::Change;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Guard, LimitChange, Policy, PolicyChange};
use holdfast_proto::v1::{Limit, SetSwitchRequest, Switch};

use super::command::error::CommandError;
use crate::auth::{self, RequiredAccess};
use crate::mvcc::{Event, Overlay, RevisionBounds};
use crate::policy::{self, Usage, counts_key, describe_tenant, tenant_of};
use crate::storage::{View, feature_level};

/// Limits, and as many switches. Every request is compared with all.
const ENTRIES_MAX: usize = 256;
/// Revisions that apply adds to a count. All members wait meanwhile.
const CATCH_UP_REVISIONS_MAX: i64 = 50_000;

pub(super) fn change(
    overlay: &mut Overlay<'_>,
    bounds: &RevisionBounds,
    leader_unix_ms: u64,
    request: &PolicyChange,
) -> Result<Policy, CommandError> {
    let mut policy = policy::load(overlay)?;
    match request.change.as_ref().ok_or(CommandError::Unknown)? {
        Change::Limit(change) => set_limit(overlay, bounds, &mut policy, change)?,
        Change::Switch(request) => set_switch(&mut policy, request, leader_unix_ms),
    }
    if policy.limits.len().max(policy.switches_off.len()) > ENTRIES_MAX {
        let detail = format!("more than {ENTRIES_MAX} limits or switches; remove one first");
        return Err(CommandError::rejected(Reason::PolicyRejected, detail));
    }
    policy::store(overlay, &policy);
    Ok(policy)
}

fn set_limit(
    overlay: &mut Overlay<'_>,
    bounds: &RevisionBounds,
    policy: &mut Policy,
    change: &LimitChange,
) -> Result<(), CommandError> {
    let mut status = change.status.clone().unwrap_or_default();
    let tenant = tenant_of(&status).cloned();
    let position = policy.limits.iter().position(|other| tenant_of(other) == tenant.as_ref());
    let old_ranges = position.map_or(&[][..], |position| &policy.limits[position].ranges);
    let counted = Usage { keys: std::mem::take(&mut status.used_keys), bytes: std::mem::take(&mut status.used_bytes) };
    if status.ranges.is_empty() {
        Usage::default().store(overlay, tenant.as_ref());
    } else if status.ranges != old_ranges {
        // Counting takes too long for apply. So the proposer has counted, and the events since then are added.
        let counted_at = Revision(change.counted_revision);
        if counted_at < bounds.oldest().max(Revision::FIRST)
            || bounds.revision.0 - counted_at.0 > CATCH_UP_REVISIONS_MAX
        {
            let detail = "too much has changed while the keys were counted; set the limit again";
            return Err(CommandError::rejected(Reason::PolicyRejected, detail));
        }
        let mut usage = counted;
        usage.catch_up(overlay, &status.ranges, counted_at)?;
        usage.store(overlay, tenant.as_ref());
    }
    let is_removal = status.limit == Some(Limit { tenant, ..Limit::default() });
    match position {
        Some(position) if is_removal => drop(policy.limits.remove(position)),
        Some(position) => policy.limits[position] = status,
        None if is_removal => {}
        None => policy.limits.push(status),
    }
    Ok(())
}

fn set_switch(policy: &mut Policy, request: &SetSwitchRequest, leader_unix_ms: u64) {
    let mut switch = request.switch.clone().unwrap_or_default();
    let is_same = |other: &mut Switch| {
        (other.feature, &other.tenant) == (switch.feature, &switch.tenant)
            && (other.id == switch.id || request.is_on && switch.id == 0)
    };
    let earlier = policy.switches_off.extract_if(.., is_same).last();
    if !request.is_on {
        switch.since_unix_s = earlier.map_or((leader_unix_ms / 1000) as i64, |earlier| earlier.since_unix_s);
        policy.switches_off.push(switch);
    }
}

/// Rejects a write that names keys of a prefix which another cluster has taken over. Also one that would change
/// nothing, because its response would have a revision which that cluster uses for other events.
pub(super) fn check_fence(view: &dyn View, policy: &Policy, request: &Request) -> Result<(), CommandError> {
    let of_lease = |id: &i64| policy::fence_of_lease(view, policy, LeaseId(*id)).transpose();
    let fence = match request {
        Request::LeaseRevoke(revoke) => of_lease(&revoke.id).transpose()?,
        // The leader passes over such leases, unless the fence is newer than its command.
        Request::LeaseExpire(expire) => expire.lease_ids.iter().find_map(of_lease).transpose()?,
        request => policy::fences(policy).find_map(|(switch, prefix)| {
            let is_fenced =
                |need: &_| matches!(need, RequiredAccess::Write(keys) if policy::overlaps_prefix(keys, prefix));
            auth::required_access_of_command(request, None).iter().any(is_fenced).then_some(switch)
        }),
    };
    fence.map_or(Ok(()), |switch| Err(CommandError::rejected(Reason::SwitchedOff, policy::describe_switch(switch))))
}

/// Rejects a command whose comparisons, ranges or guard would read the old values of a prefix that has moved.
pub(super) fn check_moved_reads(
    view: &dyn View,
    policy: &Policy,
    request: &Request,
    guard: Option<&Guard>,
) -> Result<(), CommandError> {
    if policy::moved_prefixes(policy).next().is_none() || feature_level(view)? < FeatureLevel::MOVED_READS {
        return Ok(());
    }
    let needs = auth::required_access_of_command(request, guard);
    match needs.iter().filter_map(RequiredAccess::keys).find_map(|keys| policy::describe_move(policy, keys)) {
        Some(moved) => Err(CommandError::rejected(Reason::SwitchedOff, moved)),
        None => Ok(()),
    }
}

/// Counts the events of one command. Rejects it if it makes a tenant's keys or bytes grow beyond their limit.
pub(super) fn count_events(overlay: &mut Overlay<'_>, policy: &Policy, events: &[Event]) -> Result<(), CommandError> {
    for status in &policy.limits {
        let mut counted = events.iter().filter(|event| counts_key(&status.ranges, &event.key)).peekable();
        let Some(limit) = status.limit.as_ref().filter(|_| counted.peek().is_some()) else { continue };
        let before = Usage::load(overlay, limit.tenant.as_ref())?;
        let mut after = before;
        counted.try_for_each(|event| after.add_event(overlay, event))?;
        let quantities =
            [("keys", before.keys, after.keys, limit.keys), ("bytes", before.bytes, after.bytes, limit.stored_bytes)];
        for (unit, before, after, most) in quantities {
            if most != 0 && after > most.max(before) {
                let tenant = describe_tenant(limit.tenant.as_ref());
                let detail = format!("{tenant} has {before} of {most} {unit}; delete keys, or raise the limit");
                return Err(CommandError::rejected(Reason::StorageLimit, detail));
            }
        }
        after.store(overlay, limit.tenant.as_ref());
    }
    Ok(())
}
