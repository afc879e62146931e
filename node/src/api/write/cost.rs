//! What a write will cost in apply, beyond its own bytes.
//!
//! A request of a few bytes can delete a million keys, or copy megabytes. Apply cannot reject it for a local limit,
//! and holds all rows of an entry at once: a member that runs out of memory for that would do so again after its
//! restart, and so would all others. So one trial read measures the write before it is proposed.
//!
//! ```text
//!   what is measured                      when                             consequence
//!   keys deleted, values returned         the state has enough of them     rejected above --max-delete-keys
//!   keys added to a lease                 the lease is nearly full         the same: an expiry cannot be rejected
//!   values kept by `ignore_value`         many puts, or a byte rate        rejected if too large; count for the rate
//!   rows that it reads                    the switch large-ranges is off   rejected if they are many
//!   rows of a transaction's ranges        others are being read            large ones take turns (deferred_ranges.rs)
//! ```
//!
//! Most writes need none of this, and no read. Both branches of a transaction count.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{
    ByteSize, DELETED_KEY_MEMORY_BYTES, DELETED_KEY_PART_BYTES, KeyRange, LeaseId, Limits, Priority, RequestClass,
    deletion_weight,
};
use holdfast_proto::etcdserverpb::compare::CompareTarget;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::auth::{self, RequiredAccess};
use holdfast_store::mvcc::{self, AsOf, KeyMeta, RangeCounts, ReadError};
use holdfast_store::state::{self, KeyCounts};
use holdfast_store::storage::{CountedView, View};
use tonic::Status;

use crate::api::call::authenticator::authorize_in;
use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::route::{self, Need, Route};
use crate::requests::{SMALL_RANGE_ROWS_MAX, Tenants};

/// Values that one command may keep or return with any setting.
const LOWEST_VALUE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Together below the size of a revision that a migration follows.
const FORWARDED_KEYS_MAX: u64 = 100_000;
const FORWARDED_VALUE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// A value is in memory about this often until it is flushed.
const VALUE_COPIES: u64 = 4;
/// So many single keys are no large range, whatever their values.
const UNTRIED_KEYS_MAX: usize = 32;
/// Ranges that touch more rows together take turns. Less than a short read may, so that trying them waits for no scan.
const TURNLESS_ROWS_MAX: u64 = 1000;

pub struct WriteCost {
    /// See [`crate::requests::CommandBatch::hidden_bytes`].
    pub hidden_bytes: u64,
    /// Measured only while other transactions have deferred ranges.
    pub has_large_ranges: bool,
    /// Whether the write has waited for a trial read.
    pub is_measured: bool,
}

/// The rows that a command touches, but does not contain.
#[derive(Default)]
struct Footprint {
    /// Whether `reads` and `ranges` are collected.
    has_reads: bool,
    /// Also those of comparisons and guards. A deletion that returns nothing has none, so that operators can clean up.
    reads: Vec<RangeRequest>,
    /// The ranges of a transaction, without single keys.
    ranges: Vec<RangeRequest>,
    deleted: Vec<KeyRange>,
    /// The deleted ranges with `prev_kv`.
    returned: Vec<KeyRange>,
    /// The keys of puts with `ignore_value`.
    kept: Vec<Bytes>,
    /// The keys of puts with a lease.
    attached: Vec<(LeaseId, Bytes)>,
    revoked: Option<LeaseId>,
}

/// The result of the trial read. Each sum ends soon after its limit.
#[derive(Default)]
struct Measured {
    has_large_reads: bool,
    has_large_ranges: bool,
    kept_bytes: Vec<(Bytes, u64)>,
    full_lease: Option<LeaseId>,
    deleted_weight: u64,
    returned_bytes: u64,
}

/// The most that one command may delete, and keep or return.
#[derive(Clone, Copy)]
struct CostLimits {
    /// Each key counts with its [`deletion_weight`].
    keys: u64,
    value_bytes: u64,
}

impl WriteCost {
    /// Fails if the write exceeds a limit. Counts kept values for the byte rates of their tenants.
    pub async fn check(
        context: &ApiContext,
        command: &Command,
        route: Route,
        tenants: Option<&Tenants>,
        call: &CallContext,
    ) -> Result<Self, Status> {
        let (counts, limits) = (context.member().key_counts(), context.member().limits());
        let is_limited = call.class != RequestClass::Essential;
        let switch = context.member().switched_off(Feature::LargeRanges).filter(|_| is_limited);
        let takes_turns =
            is_limited && matches!(command.request, Some(Request::Txn(_))) && context.large_txns().is_busy();
        let rated = tenants.filter(|tenants| tenants.has_byte_rate());
        let mut rows = Footprint::of(command, switch.is_some() || takes_turns);
        let (estimate, most) = (rows.estimate(counts, limits), CostLimits::of(limits, route));

        // Drops what cannot exceed a limit.
        let may_keep_too_much = rows.kept_bytes_bound(limits) > most.value_bytes;
        let may_read_much = rows.reads.len() > UNTRIED_KEYS_MAX || rows.reads.iter().any(|it| !it.range_end.is_empty());
        let added = rows.attached.iter().map(|(_, key)| deletion_weight(key) as u64).sum();
        keep_if(rows.attached.iter().any(|(id, _)| !has_space(counts, *id, added, most.keys)), &mut rows.attached);
        keep_if(may_keep_too_much || rated.is_some(), &mut rows.kept);
        keep_if(may_read_much && switch.is_some(), &mut rows.reads);
        keep_if(takes_turns, &mut rows.ranges);
        if !rows.deleted.is_empty() {
            let stored_bytes_bound = counts.total().unwrap_or(u64::MAX).saturating_mul(limits.request_bytes_max as u64);
            keep_if(counts.total_weight().is_none_or(|weight| weight > most.keys), &mut rows.deleted);
            keep_if(stored_bytes_bound > most.value_bytes, &mut rows.returned);
        }
        let guards_memory =
            may_keep_too_much || !(rows.attached.is_empty() && rows.deleted.is_empty() && rows.returned.is_empty());
        if !guards_memory && rows.kept.is_empty() && rows.reads.is_empty() && rows.ranges.is_empty() {
            return Ok(Self { hidden_bytes: estimate, has_large_ranges: false, is_measured: false });
        }

        let measured = Box::pin(try_write(context, command, (rows, guards_memory), rated, call)).await?;
        if let Some(switch) = switch.filter(|_| measured.has_large_reads) {
            return Err(context.admission().reject_by_switch(&switch, Priority::P2).into());
        }
        for (key, bytes) in measured.kept_bytes.iter().filter(|_| rated.is_some()) {
            let needs = || vec![RequiredAccess::Write(KeyRange::from_wire(key.clone(), Bytes::new()))];
            context.admission().find_tenants(&call.caller, needs)?.count_response(|| *bytes as usize);
        }
        most.check(&measured)?;
        let deletion = deletion_bytes(measured.deleted_weight).saturating_add(measured.returned_bytes);
        Ok(Self {
            hidden_bytes: estimate.saturating_add(deletion),
            has_large_ranges: measured.has_large_ranges,
            is_measured: true,
        })
    }
}

fn keep_if<T>(is_needed: bool, list: &mut Vec<T>) {
    if !is_needed {
        list.clear();
    }
}

/// The trial read. If a member's memory depends on it (`guards_memory`), it is linearizable, and waits until the
/// deadline under overload, because operators clean up with deletions. Otherwise the pool sheds it like other reads.
async fn try_write(
    context: &ApiContext,
    command: &Command,
    (rows, guards_memory): (Footprint, bool),
    rated: Option<&Tenants>,
    call: &CallContext,
) -> Result<Measured, Status> {
    let access = |request| auth::required_access_of_command(request, command.guard.as_ref());
    let (caller, needs) = (call.caller.at_any_revision(), command.request.as_ref().map(access).unwrap_or_default());
    let (keyed, rated) = (command.idempotency.is_some().then(|| command.clone()), rated.cloned());
    let (shared, of_call) = (context.clone(), call.clone());
    let measure = move |view: &CountedView<'_>| {
        rated.iter().try_for_each(|tenants| shared.check_debt(tenants, &of_call))?;
        // Apply executes neither of these. A rejection would reveal the size of a range, or hide the first outcome.
        let is_repetition = |command| matches!(state::is_repetition(view, command), Ok(true));
        if authorize_in(view, &caller, &needs).is_err() || keyed.as_ref().is_some_and(is_repetition) {
            return Ok(Measured::default());
        }
        let member = shared.member();
        rows.measure(view, member.key_counts(), CostLimits::of(member.limits(), route::current(member, Need::Write)))
    };
    let waits = guards_memory && call.class.priority() != Priority::P0;
    let class = if waits { RequestClass::Continuation } else { call.class };
    let reading = async {
        if guards_memory {
            context.read_barrier(call).await?;
        }
        context.reads().read_unswitched(None, class, call.deadline, measure).await?
    };
    reading.await.map_err(|status| if guards_memory { grpc_status::as_not_proposed(status) } else { status })
}

impl Footprint {
    fn of(command: &Command, has_reads: bool) -> Self {
        let mut rows = Self { has_reads, ..Self::default() };
        if let Some(keys) = command.guard.as_ref().filter(|_| has_reads).and_then(auth::keys_of_guard) {
            let (key, range_end) = keys.into_wire();
            rows.add_read(|| RangeRequest { keys_only: true, ..read_of(&key, &range_end) });
        }
        match &command.request {
            Some(Request::Put(put)) => rows.add_put(put),
            Some(Request::DeleteRange(delete)) => rows.add_delete(delete),
            Some(Request::LeaseRevoke(revoke)) => rows.revoked = Some(LeaseId(revoke.id)),
            Some(Request::Txn(txn)) => {
                rows.add_compares(txn);
                state::command::for_each_operation(txn, &mut |operation| match operation {
                    Operation::RequestPut(put) => rows.add_put(put),
                    Operation::RequestDeleteRange(delete) => rows.add_delete(delete),
                    Operation::RequestTxn(nested) => rows.add_compares(nested),
                    Operation::RequestRange(range) => {
                        rows.add_read(|| range.clone());
                        rows.ranges.extend((has_reads && !range.range_end.is_empty()).then(|| range.clone()));
                    }
                });
            }
            _ => {}
        }
        rows
    }

    fn add_read(&mut self, read: impl FnOnce() -> RangeRequest) {
        self.reads.extend(self.has_reads.then(read));
    }

    fn add_compares(&mut self, txn: &TxnRequest) {
        for compare in &txn.compare {
            let keys_only = compare.target() != CompareTarget::Value;
            self.add_read(|| RangeRequest { keys_only, ..read_of(&compare.key, &compare.range_end) });
        }
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.kept.extend(put.ignore_value.then(|| put.key.clone()));
        self.attached.extend((put.lease != 0).then(|| (LeaseId(put.lease), put.key.clone())));
        if put.prev_kv {
            self.add_read(|| read_of(&put.key, &Bytes::new()));
        }
    }

    fn add_delete(&mut self, DeleteRangeRequest { key, range_end, prev_kv }: &DeleteRangeRequest) {
        if !range_end.is_empty() {
            let range = KeyRange::from_wire(key.clone(), range_end.clone());
            self.returned.extend(prev_kv.then(|| range.clone()));
            self.deleted.push(range);
        }
        if *prev_kv {
            self.add_read(|| read_of(key, range_end));
        }
    }

    /// Each value counts as the largest possible, because an earlier write in the queue may replace it.
    fn kept_bytes_bound(&self, limits: &Limits) -> u64 {
        (self.kept.len() as u64).saturating_mul(limits.request_bytes_max as u64)
    }

    /// The memory that is known without a read, so without that of deleted ranges.
    fn estimate(&self, counts: &KeyCounts, limits: &Limits) -> u64 {
        let revoked_keys = self.revoked.map_or(0, |id| counts.lease_weight(id).unwrap_or(limits.delete_keys_max));
        deletion_bytes(revoked_keys).saturating_add(self.kept_bytes_bound(limits))
    }

    fn measure(&self, view: &CountedView<'_>, counts: &KeyCounts, most: CostLimits) -> Result<Measured, Status> {
        // Apply reports the errors of the branch that it takes.
        let exceeds = |rows_max, reads: &[RangeRequest], counts: &RangeCounts| {
            view.within(rows_max, |view| reads.iter().for_each(|read| drop(mvcc::range_with(view, counts, read))))
                .is_none()
        };
        // The switch limits the keys of a range, also those that are only counted.
        if exceeds(SMALL_RANGE_ROWS_MAX, &self.reads, &RangeCounts::default()) {
            return Ok(Measured { has_large_reads: true, ..Measured::default() });
        }
        let has_large_ranges = exceeds(TURNLESS_ROWS_MAX, &self.ranges, &counts.ranges());
        let mut measured = Measured { has_large_ranges, ..Measured::default() };
        let mut kept_sum = 0;
        for key in &self.kept {
            let Some(meta) = mvcc::key_meta(view, key).or_status()?.filter(|_| kept_sum <= most.value_bytes) else {
                continue;
            };
            let bytes = mvcc::read_value(view, key, &meta).or_status()?.value.len() as u64;
            kept_sum += bytes;
            measured.kept_bytes.push((key.clone(), bytes));
        }
        let mut added = BTreeMap::<LeaseId, BTreeSet<&Bytes>>::new();
        for (id, key) in &self.attached {
            if mvcc::key_meta(view, key).or_status()?.is_none_or(|meta| meta.lease != Some(*id)) {
                added.entry(*id).or_default().insert(key);
            }
        }
        let weight = |keys: &BTreeSet<&Bytes>| keys.iter().map(|key| deletion_weight(key) as u64).sum();
        let mut full = added.iter().filter(|(id, keys)| !has_space(counts, **id, weight(keys), most.keys));
        measured.full_lease = full.next().map(|(id, _)| *id);
        measured.deleted_weight = sum_over(view, &self.deleted, most.keys, |key, _| Ok(deletion_weight(key)))?;
        if measured.deleted_weight <= most.keys {
            let size = |key: &[u8], meta: &KeyMeta| Ok(key.len() + mvcc::read_value(view, key, meta)?.value.len());
            measured.returned_bytes = sum_over(view, &self.returned, most.value_bytes, size)?;
        }
        Ok(measured)
    }
}

impl CostLimits {
    fn of(limits: &Limits, route: Route) -> Self {
        // A larger revision of a migration's source would cause a new copy.
        if route == Route::Source {
            return Self {
                keys: limits.delete_keys_max.min(FORWARDED_KEYS_MAX),
                value_bytes: FORWARDED_VALUE_BYTES_MAX,
            };
        }
        let value_bytes = (deletion_bytes(limits.delete_keys_max) / VALUE_COPIES).max(LOWEST_VALUE_BYTES_MAX);
        Self { keys: limits.delete_keys_max, value_bytes }
    }

    fn check(self, measured: &Measured) -> Result<(), Status> {
        let bytes = ByteSize(self.value_bytes);
        let error = if measured.kept_bytes.iter().map(|(_, bytes)| bytes).sum::<u64>() > self.value_bytes {
            format!("transaction too large: its puts with ignore_value write more than {bytes}; split it")
        } else if let Some(id) = measured.full_lease {
            format!("lease too large: lease {id} may have {}", limit_advice(self.keys, "use another lease"))
        } else if measured.deleted_weight > self.keys {
            format!("deletion too large: more than {}", limit_advice(self.keys, "delete them in parts"))
        } else if measured.returned_bytes > self.value_bytes {
            format!(
                "deletion too large: prev_kv would return more than {bytes}; delete in parts or without prev_kv, or \
                 raise --max-delete-keys"
            )
        } else {
            return Ok(());
        };
        Err(Status::invalid_argument(format!("holdfast: {error}")))
    }
}

fn read_of(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() }
}

/// A lease counts as empty until its keys are counted.
fn has_space(counts: &KeyCounts, id: LeaseId, added_weight: u64, keys_max: u64) -> bool {
    counts.lease_weight(id).unwrap_or(0) + added_weight <= keys_max
}

/// The end of an error about the limit of keys.
fn limit_advice(keys_max: u64, remedy: &str) -> String {
    format!(
        "{keys_max} keys (a key counts once for each {DELETED_KEY_PART_BYTES} bytes); {remedy}, or raise \
         --max-delete-keys if every member has 2 kB of free memory for each count"
    )
}

fn deletion_bytes(keys: u64) -> u64 {
    keys.saturating_mul(DELETED_KEY_MEMORY_BYTES)
}

/// Adds up the `size` of each key in the ranges. Stops soon after `sum_max`.
fn sum_over(
    view: &dyn View,
    ranges: &[KeyRange],
    sum_max: u64,
    size: impl Fn(&[u8], &KeyMeta) -> Result<usize, ReadError>,
) -> Result<u64, Status> {
    let mut sum = 0;
    for range in ranges {
        mvcc::scan_keys(view, range, AsOf::Newest, &mut |key, meta| {
            sum += size(key, &meta)? as u64;
            Ok::<_, ReadError>(if sum > sum_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })
        .or_status()?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::LeaseRevokeRequest;
    use holdfast_store::state::{Effects, command};
    use holdfast_store::storage::empty_engine;

    use super::*;

    #[test]
    fn estimate_has_kept_values_and_the_keys_of_a_revoked_lease() {
        let (counts, limits) = (KeyCounts::default(), Limits::default());
        let estimate = |command| Footprint::of(&command, false).estimate(&counts, &limits);
        let put = |ignore_value| command::put(PutRequest { ignore_value, ..PutRequest::default() });
        assert_eq!([false, true].map(put).map(estimate), [0, limits.request_bytes_max as u64]);
        let revoke = |id| command::lease_revoke(LeaseRevokeRequest { id });
        assert_eq!(estimate(revoke(1)), 1 << 30, "not counted yet");
        counts.count_leases(0, &*empty_engine(), &Default::default()).unwrap();
        counts.record(&Effects { lease_key_changes: vec![(LeaseId(1), 512)], ..Effects::default() });
        assert_eq!([1, 2].map(revoke).map(estimate), [1 << 20, 0]);
    }
}
