//! Limits of tenants, and switches: what operators set, and how it is stored. Belongs to
//! [`FeatureLevel::OVERLOAD_CONTROL`](holdfast_base::types::FeatureLevel::OVERLOAD_CONTROL).
//!
//! ```text
//! Meta:  "policy"                            encoded holdfast.log.v1.Policy; absent if it is empty
//!        "policy/" | "user/" or "prefix/" | name     keys u64 | bytes u64 that count against the tenant's limit
//! ```
//!
//! `state/policy.rs` changes the rows and enforces the limits of storage. `requests/admission/mod.rs` enforces rates
//! and switches.

mod cache;
mod usage;

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::log::Policy;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::tenant::Tenant as TenantKind;
use holdfast_proto::v1::{CountedRange, LimitStatus, Switch, Tenant};
use prost::Message as _;

pub use cache::PolicyCache;
pub use usage::{Usage, count_usage, counts_key};

use holdfast_base::types::{KeyRange, LeaseId, RangeEnd};

use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, Scan, View};

pub(crate) const POLICY: &[u8] = b"policy";
/// End of the rows of this module.
pub(crate) const ROWS_END: &[u8] = b"policy0";

/// Without the usage.
pub fn load(view: &dyn View) -> Result<Policy, EngineError> {
    let Some(row) = view.get(Column::Meta, POLICY)? else { return Ok(Policy::default()) };
    // Copied, because the policy is cached, and the row may be a slice of a memtable.
    Policy::decode(&*row).map_err(|_| corrupt_row(POLICY))
}

pub fn store(overlay: &mut Overlay<'_>, policy: &Policy) {
    match policy.encode_to_vec() {
        row if row.is_empty() => overlay.delete(Column::Meta, POLICY),
        row => overlay.put(Column::Meta, POLICY, row),
    }
}

/// With the usage of each limit.
pub fn load_with_usage(view: &dyn View) -> Result<Policy, EngineError> {
    let mut policy = load(view)?;
    for status in &mut policy.limits {
        let Usage { keys, bytes } = Usage::load(view, tenant_of(status))?;
        (status.used_keys, status.used_bytes) = (keys, bytes);
    }
    Ok(policy)
}

/// Visits all rows of this module, for a snapshot file.
pub fn scan_rows(view: &dyn View, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
    view.scan(Column::Meta, Scan { from: POLICY, to: Some(ROWS_END), backwards: false }, &mut |key, row| {
        visit(key, row);
        ControlFlow::Continue(())
    })
}

/// Whether a row of [`Column::Meta`] belongs to this module.
pub fn is_own_row(key: &[u8]) -> bool {
    (POLICY..ROWS_END).contains(&key)
}

pub fn tenant_of(status: &LimitStatus) -> Option<&Tenant> {
    status.limit.as_ref()?.tenant.as_ref()
}

/// The switch of a feature other than a tenant, if it is off.
pub fn switched_off(policy: &Policy, feature: Feature) -> Option<&Switch> {
    policy.switches_off.iter().find(|switch| switch.feature() == feature)
}

/// Whether a request of this user for these keys belongs to the tenant.
pub fn is_of_tenant(tenant: Option<&Tenant>, user: &str, keys: &[&KeyRange]) -> bool {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(TenantKind::User(name)) => name == user,
        Some(TenantKind::Prefix(prefix)) => keys.iter().any(|keys| overlaps_prefix(keys, prefix)),
        None => false,
    }
}

/// Whether one of these ranges of a tenant's request has only its keys.
pub fn owns_keys(tenant: Option<&Tenant>, keys: &[&KeyRange]) -> bool {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(TenantKind::Prefix(prefix)) => keys.iter().any(|keys| is_within_prefix(keys, prefix)),
        Some(TenantKind::User(_)) | None => true,
    }
}

pub fn is_within_prefix(keys: &KeyRange, prefix: &Bytes) -> bool {
    let end = range_of_prefix(prefix).end;
    keys.start.starts_with(prefix) && (end.is_empty() || !keys.contains(&end))
}

pub fn overlaps_prefix(keys: &KeyRange, prefix: &[u8]) -> bool {
    keys.start.starts_with(prefix) || keys.contains(prefix)
}

/// The keys with a prefix.
pub fn range_of_prefix(prefix: &Bytes) -> CountedRange {
    CountedRange { start: prefix.clone(), end: KeyRange::of_prefix(prefix.clone()).excluded_end().unwrap_or_default() }
}

/// The switches `prefix-writes` that are off, with their prefixes.
pub fn fences(policy: &Policy) -> impl Iterator<Item = (&Switch, &Bytes)> {
    policy.switches_off.iter().filter_map(|switch| match switch.tenant.as_ref()?.tenant.as_ref()? {
        TenantKind::Prefix(prefix) if switch.feature() == Feature::PrefixWrites => Some((switch, prefix)),
        _ => None,
    })
}

/// The switches with which a cut-over has moved their prefixes to other clusters. An operator's switch has no ID.
pub fn moved_prefixes(policy: &Policy) -> impl Iterator<Item = (&Switch, &Bytes)> {
    fences(policy).filter(|(switch, _)| switch.id != 0)
}

/// Where some of these keys are now, if they have moved.
pub fn describe_move(policy: &Policy, keys: &KeyRange) -> Option<String> {
    let (switch, prefix) = moved_prefixes(policy).find(|(_, prefix)| overlaps_prefix(keys, prefix))?;
    Some(format!("reads of prefix {}, by {}: {}", prefix.escape_ascii(), switch.author, switch.reason))
}

/// One that keeps the lease from ending, because that would delete a key of its prefix.
pub fn fence_of_lease<'a>(view: &dyn View, policy: &'a Policy, id: LeaseId) -> Result<Option<&'a Switch>, EngineError> {
    for (switch, prefix) in fences(policy) {
        let CountedRange { start, end } = range_of_prefix(prefix);
        if crate::lease::has_key_in(view, id, &start, (!end.is_empty()).then_some(&end))? {
            return Ok(Some(switch));
        }
    }
    Ok(None)
}

pub fn to_key_range(range: &CountedRange) -> KeyRange {
    let end = if range.end.is_empty() { RangeEnd::Unbounded } else { RangeEnd::Before(range.end.clone()) };
    KeyRange { start: range.start.clone(), end }
}

/// For errors and logs: `user alice` or `prefix app/`.
pub fn describe_tenant(tenant: Option<&Tenant>) -> String {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(TenantKind::User(name)) => format!("user {name}"),
        Some(TenantKind::Prefix(prefix)) => format!("prefix {}", prefix.escape_ascii()),
        None => String::new(),
    }
}

/// As in `holdfastctl switch`, and in the labels of metrics.
pub fn feature_name(feature: Feature) -> &'static str {
    match feature {
        Feature::Unspecified => "unknown",
        Feature::LargeRanges => "large-ranges",
        Feature::WatchHistory => "watch-history",
        Feature::AutoCompaction => "auto-compaction",
        Feature::ArchiveUploads => "archive-uploads",
        Feature::Tenant => "tenant",
        Feature::PrefixWrites => "prefix-writes",
    }
}

/// What is off, who turned it off, and why.
pub fn describe_switch(switch: &Switch) -> String {
    let what = match switch.feature() {
        Feature::Tenant => describe_tenant(switch.tenant.as_ref()),
        Feature::PrefixWrites => format!("writes to {}", describe_tenant(switch.tenant.as_ref())),
        feature => feature_name(feature).to_owned(),
    };
    format!("{what}, by {}: {}", switch.author, switch.reason)
}

fn corrupt_row(key: &[u8]) -> EngineError {
    EngineError::Corrupt { detail: format!("invalid row: column {}, key {}", Column::Meta.name(), key.escape_ascii()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_belong_to_the_prefixes_that_they_overlap() {
        let overlaps =
            |key: &'static str, end: &'static str| overlaps_prefix(&KeyRange::from_wire(key.into(), end.into()), b"b/");
        assert!(overlaps("b/", "") && overlaps("b/x", "") && overlaps("b/x", "c"));
        assert!(overlaps("a", "b/x") && overlaps("a", "\0") && overlaps("a", "c"));
        assert!(!overlaps("b", "") && !overlaps("a", "b/") && !overlaps("b0", "\0"));
    }

    #[test]
    fn response_counts_for_a_prefix_that_contains_one_of_the_ranges() {
        let tenant = Tenant { tenant: Some(TenantKind::Prefix("b/".into())) };
        let owns = |key: &'static str, end: &'static str| {
            let other = KeyRange::from_wire("z".into(), Bytes::new());
            owns_keys(Some(&tenant), &[&KeyRange::from_wire(key.into(), end.into()), &other])
        };
        assert!(owns("b/x", "") && owns("b/", "b0") && owns("b/x", "b/y"));
        assert!(!owns("b/", "\0") && !owns("b/", "c") && !owns("a", "b0"));
    }

    #[test]
    fn range_of_a_prefix_ends_after_its_last_key() {
        let end = |prefix: &'static [u8]| range_of_prefix(&Bytes::from_static(prefix)).end;
        assert_eq!([end(b"a/"), end(b"a\xff"), end(b"\xff\xff")], [&b"a0"[..], b"b", b""]);
    }
}
