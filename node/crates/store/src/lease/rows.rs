//! Rows of leases. `storage/column.rs` documents their layout.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::types::{LeaseId, deletion_weight};

use super::Checkpoint;
use crate::storage::{Column, EngineError, Scan, ScanStep, View, try_scan};

const ID_BYTES: usize = 8;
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

/// The same with a checkpoint.
pub fn checkpointed_row(checkpoint: Checkpoint, ttl_s: i64) -> (Vec<u8>, Vec<u8>) {
    let (row_key, mut row) = lease_row(checkpoint.id, ttl_s);
    row.extend(checkpoint.remaining.iter().flat_map(|remaining| (remaining.as_millis() as u64).to_le_bytes()));
    (row_key, row)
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
    view.get(Column::Lease, &row_key)?.map(|row| Ok(parse_lease(&row_key, &row)?.ttl_s)).transpose()
}

/// All leases with their granted TTLs in seconds.
pub fn leases(view: &dyn View) -> Result<Vec<(LeaseId, i64)>, EngineError> {
    Ok(stored_leases(view)?.into_iter().map(|stored| (stored.id, stored.ttl_s)).collect())
}

pub fn stored_leases(view: &dyn View) -> Result<Vec<StoredLease>, EngineError> {
    let mut found = Vec::new();
    try_scan::<EngineError>(view, Column::Lease, ALL_ROWS, &mut |row_key, row| {
        found.push(parse_lease(row_key, row)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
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
    try_scan::<EngineError>(view, Column::LeaseKey, ALL_ROWS, &mut |row_key, _| {
        let id = parse_id(row_key.get(..ID_BYTES).unwrap_or(row_key))?;
        let weight = deletion_weight(&row_key[ID_BYTES..]) as i64;
        match weights.last_mut() {
            Some((last, sum)) if id == *last => *sum += weight,
            _ => weights.push((id, weight)),
        }
        Ok(ControlFlow::Continue(()))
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

fn scan_attached(view: &dyn View, id: LeaseId, visit: &mut dyn FnMut(&[u8]) -> ScanStep) -> Result<(), EngineError> {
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

fn parse_lease(row_key: &[u8], row: &[u8]) -> Result<StoredLease, EngineError> {
    let (ttl_s, remaining) = match row.as_chunks() {
        ([ttl_s], []) => (ttl_s, None),
        ([ttl_s, remaining_ms], []) => (ttl_s, Some(Duration::from_millis(u64::from_le_bytes(*remaining_ms)))),
        _ => return Err(corrupt_row(row_key)),
    };
    Ok(StoredLease { id: parse_id(row_key)?, ttl_s: i64::from_le_bytes(*ttl_s), remaining })
}

fn corrupt_row(row_key: &[u8]) -> EngineError {
    let detail = format!("invalid row: column {}, key {}", Column::Lease.name(), row_key.escape_ascii());
    EngineError::Corrupt { detail }
}
