//! Locks, elections and leases.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::v1::{
    LeaseSummary, ListLeasesRequest, ListLeasesResponse, LockKey, LockQueue, LocksRequest, LocksResponse,
};

use super::{PageBudget, label};
use crate::auth::KeySet;
use crate::lease;
use crate::lock::key::{is_waiter_key, prefix_of_key, queue_range};
use crate::mvcc::versions::{self, Order};
use crate::mvcc::{self, AsOf, EventRevision, KeyMeta, ReadError, author};
use crate::storage::{ScanStep, View};

const WAITERS_MAX: usize = 20;
const VALUE_BYTES_MAX: usize = 256;
const LEASE_KEYS_MAX: usize = 3;

/// Finds the queues among the keys that have a lease.
pub fn locks(view: &dyn View, readable: &KeySet, request: &LocksRequest) -> Result<LocksResponse, ReadError> {
    let mut budget = PageBudget::new(request.limit);
    let (mut queues, mut bytes, mut first_omitted) = (BTreeSet::<Vec<u8>>::new(), 0, None::<Vec<u8>>);
    lease::scan_all_attached(view, &mut |id, key| {
        let Some(queue) = prefix_of_key(key).filter(|queue| queue.starts_with(&request.prefix)) else { return };
        let is_new = !queues.contains(queue) && first_omitted.as_deref().is_none_or(|omitted| queue < omitted);
        if is_new && is_waiter_key(key, Some(id)) && readable.covers(&queue_range(queue)) {
            queues.insert(queue.to_vec());
            bytes += queue.len();
        }
        while queues.len() > budget.entries || (bytes > budget.bytes && queues.len() > 1) {
            first_omitted = queues.pop_last().inspect(|last| bytes -= last.len());
        }
    })?;
    let mut page = LocksResponse { more: first_omitted.is_some(), ..LocksResponse::default() };
    for queue in queues {
        if budget.is_used_up() {
            return Ok(LocksResponse { more: true, ..page });
        }
        page.locks.extend(read_queue(view, &queue, request.keys_only, &mut budget)?);
    }
    Ok(page)
}

/// The holder is chosen as in [`crate::lock::holder`], among all keys with the prefix.
fn read_queue(
    view: &dyn View,
    queue: &[u8],
    keys_only: bool,
    budget: &mut PageBudget,
) -> Result<Option<LockQueue>, ReadError> {
    // Keys of one revision are in the order of their names.
    let (mut first, mut position, mut own_count) = (BTreeMap::new(), 0_u64, 0);
    let mut foreign: Option<((Revision, u64), (Bytes, KeyMeta))> = None;
    mvcc::scan_keys(view, &queue_range(queue), AsOf::Newest, &mut |key, meta| {
        position += 1;
        let (rank, entry) = ((meta.create_revision, position), || (Bytes::copy_from_slice(key), meta));
        if prefix_of_key(key) == Some(queue) && is_waiter_key(key, meta.lease) {
            own_count += 1;
            first.insert(rank, entry());
            if first.len() > WAITERS_MAX + 1 {
                first.pop_last();
            }
        } else if foreign.as_ref().is_none_or(|(oldest, _)| rank < *oldest) {
            foreign = Some((rank, entry()));
        }
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    let foreign = foreign.filter(|(rank, _)| first.first_key_value().is_none_or(|(own, _)| rank < own));
    let is_holder_foreign = foreign.is_some();
    let keys = foreign.into_iter().chain(first).take(WAITERS_MAX + 1);
    let mut keys = keys.map(|(_, (key, meta))| read_lock_key(view, &key, meta, budget));
    let Some(holder) = keys.next().transpose()? else { return Ok(None) };
    let mut lock = LockQueue {
        name: label(&queue[..queue.len() - 1]),
        is_election: !is_holder_foreign && !holder.value.is_empty(),
        holder: Some(holder),
        is_holder_foreign,
        waiters: keys.collect::<Result<_, _>>()?,
        waiter_count: own_count - u64::from(!is_holder_foreign),
    };
    if keys_only {
        lock.holder.iter_mut().chain(&mut lock.waiters).for_each(|key| key.value.clear());
    }
    budget.count_entry(&lock);
    Ok(Some(lock))
}

fn read_lock_key(view: &dyn View, key: &[u8], meta: KeyMeta, budget: &mut PageBudget) -> Result<LockKey, ReadError> {
    let mut version = versions::read(view, meta.mod_rev)?;
    let value = version.kv.as_ref().map_or(&[][..], |kv| &kv.value[..kv.value.len().min(VALUE_BYTES_MAX)]).to_vec();
    budget.omit_value(&mut version);
    // The leader of an election may have proclaimed other values since it joined.
    let earlier = EventRevision::start_of(meta.create_revision)..meta.mod_rev;
    versions::scan_key(view, key, earlier, Order::OldestFirst, &mut |_, row| {
        version = budget.read_without_value(view, row.meta.mod_rev)?;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(LockKey {
        key: label(key),
        token: meta.create_revision.0,
        lease: meta.lease.map_or(0, |lease| lease.0),
        author: version.author,
        value: value.into(),
        ..LockKey::default()
    })
}

/// `user` is `None` for a caller that sees all leases.
pub fn leases(
    view: &dyn View,
    readable: &KeySet,
    user: Option<&str>,
    request: &ListLeasesRequest,
) -> Result<ListLeasesResponse, ReadError> {
    let (mut budget, mut page) = (PageBudget::new(request.limit), ListLeasesResponse::default());
    lease::scan_leases(view, LeaseId(request.start_id), &mut |stored, owner| {
        let mut lease = LeaseSummary { id: stored.id.0, granted_s: stored.ttl_s, ..LeaseSummary::default() };
        let mut has_unreadable_keys = false;
        let is_own = user.is_none_or(|user| author::has_user(owner, user));
        lease::scan_attached(view, stored.id, &mut |key| {
            if !readable.contains(key) {
                has_unreadable_keys = true;
                return if is_own { ScanStep::Next } else { ScanStep::Stop };
            }
            lease.key_count += 1;
            lease.keys.extend((lease.keys.len() < LEASE_KEYS_MAX).then(|| label(key)));
            ScanStep::Next
        })?;
        if is_own || (lease.key_count > 0 && !has_unreadable_keys) {
            if budget.is_used_up() {
                page.next_id = lease.id;
                return Ok(ControlFlow::Break(()));
            }
            lease.owner = author::decode(owner);
            budget.count_entry(&lease);
            page.leases.push(lease);
        }
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    Ok(page)
}
