//! Rows of leases. `storage/column.rs` documents their layout.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::types::{LeaseId, deletion_weight};
use holdfast_proto::v1::author::Cause;

use super::Checkpoint;
use crate::mvcc::author;
use crate::storage::{Column, EngineError, Scan, ScanStep, View, try_scan};

const ID_BYTES: usize = 8;
const NO_CHECKPOINT: u64 = u64::MAX;
const ALL_ROWS: Scan<'static> = Scan { from: &[], to: None, backwards: false };

/// The content of a row of [`Column::Lease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLease {
    pub id: LeaseId,
    pub ttl_s: i64,
    /// At its last checkpoint. `None` if it has none, or was renewed since.
    pub remaining: Option<Duration>,
}

/// A row of [`Column::Lease`].
pub fn lease_row(id: LeaseId, ttl_s: i64) -> (Vec<u8>, Vec<u8>) {
    (id_key(id).to_vec(), ttl_s.to_le_bytes().to_vec())
}

/// Key and value.
type LeaseRow = (Vec<u8>, Vec<u8>);

/// The same with its owner, the encoded author of the grant, and the time left at a checkpoint.
pub fn full_row(stored: StoredLease, owner: &[u8]) -> LeaseRow {
    let (row_key, mut row) = lease_row(stored.id, stored.ttl_s);
    if stored.remaining.is_some() || !owner.is_empty() {
        row.extend(stored.remaining.map_or(NO_CHECKPOINT, |remaining| remaining.as_millis() as u64).to_le_bytes());
        row.extend_from_slice(owner);
    }
    (row_key, row)
}

/// The row of a lease after a checkpoint. `None` if there is no such lease.
pub fn checkpointed_row(view: &dyn View, checkpoint: Checkpoint) -> Result<Option<LeaseRow>, EngineError> {
    let row_key = id_key(checkpoint.id);
    let Some(row) = view.get(Column::Lease, &row_key)? else { return Ok(None) };
    let (stored, owner) = parse_lease(&row_key, &row)?;
    Ok(Some(full_row(StoredLease { remaining: checkpoint.remaining, ..stored }, owner)))
}

/// Key of a row of [`Column::LeaseKey`].
pub fn attachment(id: LeaseId, key: &[u8]) -> Vec<u8> {
    let mut row_key = Vec::with_capacity(ID_BYTES + key.len());
    row_key.extend_from_slice(&id_key(id));
    row_key.extend_from_slice(key);
    row_key
}

/// The granted TTL in seconds.
pub fn granted(view: &dyn View, id: LeaseId) -> Result<Option<i64>, EngineError> {
    let row_key = id_key(id);
    view.get(Column::Lease, &row_key)?.map(|row| Ok(parse_lease(&row_key, &row)?.0.ttl_s)).transpose()
}

/// Whether the lease exists, and was granted by a put with a TTL.
pub fn is_of_put(view: &dyn View, id: LeaseId) -> Result<bool, EngineError> {
    let row_key = id_key(id);
    let Some(row) = view.get(Column::Lease, &row_key)? else { return Ok(false) };
    Ok(author::has_cause(parse_lease(&row_key, &row)?.1, Cause::PutWithTtl))
}

/// All leases with their granted TTLs in seconds.
pub fn leases(view: &dyn View) -> Result<Vec<(LeaseId, i64)>, EngineError> {
    Ok(stored_leases(view)?.into_iter().map(|stored| (stored.id, stored.ttl_s)).collect())
}

pub fn stored_leases(view: &dyn View) -> Result<Vec<StoredLease>, EngineError> {
    let mut found = Vec::new();
    scan_leases::<EngineError>(view, LeaseId(0), &mut |stored, _| {
        found.push(stored);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

type VisitLease<'f, E> = dyn FnMut(StoredLease, &[u8]) -> Result<ControlFlow<()>, E> + 'f;

/// Visits the leases from `first` on with their encoded owners. IDs are ordered as unsigned numbers.
pub fn scan_leases<E: From<EngineError>>(
    view: &dyn View,
    first: LeaseId,
    visit: &mut VisitLease<'_, E>,
) -> Result<(), E> {
    try_scan(view, Column::Lease, Scan { from: &id_key(first), ..ALL_ROWS }, &mut |row_key, row| {
        let (stored, owner) = parse_lease(row_key, row)?;
        visit(stored, owner)
    })
}

/// Visits all keys that have a lease, by lease.
pub fn scan_all_attached(view: &dyn View, visit: &mut dyn FnMut(LeaseId, &[u8])) -> Result<(), EngineError> {
    try_scan(view, Column::LeaseKey, ALL_ROWS, &mut |row_key, _| {
        visit(parse_id(row_key.get(..ID_BYTES).unwrap_or(row_key))?, &row_key[ID_BYTES..]);
        Ok(ControlFlow::Continue(()))
    })
}

/// Sorted.
pub fn attached_keys(view: &dyn View, id: LeaseId) -> Result<Vec<Bytes>, EngineError> {
    let mut keys = Vec::new();
    scan_attached(view, id, &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        ScanStep::Next
    })?;
    Ok(keys)
}

/// The [`deletion_weight`] of all keys of each lease that has some.
pub fn key_weights(view: &dyn View) -> Result<Vec<(LeaseId, i64)>, EngineError> {
    let mut weights = Vec::new();
    scan_all_attached(view, &mut |id, key| {
        let weight = deletion_weight(key) as i64;
        match weights.last_mut() {
            Some((last, sum)) if id == *last => *sum += weight,
            _ => weights.push((id, weight)),
        }
    })?;
    Ok(weights)
}

/// Whether the lease has a key between `from` (inclusive) and `to` (exclusive).
pub fn has_key_in(view: &dyn View, id: LeaseId, from: &[u8], to: Option<&[u8]>) -> Result<bool, EngineError> {
    let from = attachment(id, from);
    let to = match to {
        Some(to) => Some(attachment(id, to)),
        // The next lease's rows start there.
        None => (id.0 as u64).checked_add(1).map(|next| next.to_be_bytes().to_vec()),
    };
    let mut is_found = false;
    view.scan(Column::LeaseKey, Scan { from: &from, to: to.as_deref(), backwards: false }, &mut |_, _| {
        is_found = true;
        ControlFlow::Break(())
    })?;
    Ok(is_found)
}

/// Visits the keys of a lease in order.
pub fn scan_attached(
    view: &dyn View,
    id: LeaseId,
    visit: &mut dyn FnMut(&[u8]) -> ScanStep,
) -> Result<(), EngineError> {
    let from = id_key(id);
    // Without an end, the scan would step over the tombstones of all following leases.
    let next = (id.0 as u64).checked_add(1).map(u64::to_be_bytes);
    let scan = Scan { from: &from, to: next.as_ref().map(<[u8; ID_BYTES]>::as_slice), backwards: false };
    view.seek_scan(Column::LeaseKey, scan, &mut |row_key, _| visit(&row_key[ID_BYTES..]))
}

/// As `i64` on the wire, with the same bits.
fn id_key(id: LeaseId) -> [u8; ID_BYTES] {
    (id.0 as u64).to_be_bytes()
}

fn parse_id(row_key: &[u8]) -> Result<LeaseId, EngineError> {
    let bytes = row_key.try_into().map_err(|_| corrupt_row(row_key))?;
    Ok(LeaseId(u64::from_be_bytes(bytes) as i64))
}

/// Also returns the encoded owner.
fn parse_lease<'r>(row_key: &[u8], row: &'r [u8]) -> Result<(StoredLease, &'r [u8]), EngineError> {
    let (ttl_s, rest) = row.split_first_chunk().ok_or_else(|| corrupt_row(row_key))?;
    let (remaining_ms, owner) = match rest.split_first_chunk() {
        Some((remaining_ms, owner)) => (u64::from_le_bytes(*remaining_ms), owner),
        None if rest.is_empty() => (NO_CHECKPOINT, rest),
        None => return Err(corrupt_row(row_key)),
    };
    let remaining = (remaining_ms != NO_CHECKPOINT).then(|| Duration::from_millis(remaining_ms));
    Ok((StoredLease { id: parse_id(row_key)?, ttl_s: i64::from_le_bytes(*ttl_s), remaining }, owner))
}

fn corrupt_row(row_key: &[u8]) -> EngineError {
    let detail = format!("invalid row: column {}, key {}", Column::Lease.name(), row_key.escape_ascii());
    EngineError::Corrupt { detail }
}
