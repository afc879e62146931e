//! Rows about the log: the last applied entry, the leader's timestamp and the membership.
//!
//! Rows of revisions are in `mvcc/revision_bounds.rs`, those of alarms in `state/alarm.rs`.

mod required_rows;

use bytes::{BufMut, BytesMut};
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::peer::{Membership, RecoveryRecord};
use prost::Message;

pub use self::required_rows::check_rows;
use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, View};

pub(super) const APPLIED: &[u8] = b"applied";
pub(super) const MEMBERSHIP: &[u8] = b"membership";
pub(super) const LEADER_TIME: &[u8] = b"stamped";
const PARENT: &[u8] = b"parent";
const REPLACED: &[u8] = b"replaced";
const RECOVERY: &[u8] = b"recovery";

pub fn applied(view: &dyn View) -> Result<Option<LogId>, EngineError> {
    let Some(row) = view.get(Column::Meta, APPLIED)? else { return Ok(None) };
    match decode_log_id(&row) {
        Some((log_id, [])) => Ok(Some(log_id)),
        _ => Err(corrupt_row(APPLIED)),
    }
}

/// With the log position of the membership.
pub fn membership(view: &dyn View) -> Result<Option<(LogId, Membership)>, EngineError> {
    let Some(row) = view.get(Column::Meta, MEMBERSHIP)? else { return Ok(None) };
    let (log_id, encoded) = decode_log_id(&row).ok_or_else(|| corrupt_row(MEMBERSHIP))?;
    let membership = Membership::decode(encoded).map_err(|_| corrupt_row(MEMBERSHIP))?;
    Ok(Some((log_id, membership)))
}

/// The leader's wall clock at the last applied commands, in Unix milliseconds. Never decreases; 0 at first.
pub fn leader_unix_ms(view: &dyn View) -> Result<u64, EngineError> {
    let Some(row) = view.get(Column::Meta, LEADER_TIME)? else { return Ok(0) };
    Ok(u64::from_le_bytes(row.as_ref().try_into().map_err(|_| corrupt_row(LEADER_TIME))?))
}

/// The timeline of the archive from which this cluster was restored, and the revision in it.
pub fn parent_timeline(view: &dyn View) -> Result<Option<(String, Revision)>, EngineError> {
    let Some(row) = view.get(Column::Meta, PARENT)? else { return Ok(None) };
    let (revision, timeline) = row.split_first_chunk().ok_or_else(|| corrupt_row(PARENT))?;
    Ok(Some((String::from_utf8_lossy(timeline).into_owned(), Revision(i64::from_be_bytes(*revision)))))
}

pub(super) fn store_parent_timeline(overlay: &mut Overlay<'_>, timeline: &str, revision: Revision) {
    overlay.put(Column::Meta, PARENT, [&revision.0.to_be_bytes()[..], timeline.as_bytes()].concat());
}

/// The histories whose place this cluster has taken by a restore, and those that they had replaced.
pub fn replaced_history_ids(view: &dyn View) -> Result<Vec<u64>, EngineError> {
    let row = view.get(Column::Meta, REPLACED)?.unwrap_or_default();
    let (ids, []) = row.as_chunks() else { return Err(corrupt_row(REPLACED)) };
    Ok(ids.iter().copied().map(u64::from_le_bytes).collect())
}

pub(super) fn store_replaced_history_ids(overlay: &mut Overlay<'_>, ids: &[u64]) {
    match ids {
        [] => overlay.delete(Column::Meta, REPLACED),
        _ => overlay.put(Column::Meta, REPLACED, ids.iter().flat_map(|id| id.to_le_bytes()).collect::<Vec<_>>()),
    }
}

/// `None` unless this cluster has begun with a recovery.
pub fn recovery(view: &dyn View) -> Result<Option<RecoveryRecord>, EngineError> {
    let row = view.get(Column::Meta, RECOVERY)?;
    row.map(|row| RecoveryRecord::decode(row).map_err(|_| corrupt_row(RECOVERY))).transpose()
}

pub(super) fn store_recovery(overlay: &mut Overlay<'_>, record: Option<&RecoveryRecord>) {
    match record {
        Some(record) => overlay.put(Column::Meta, RECOVERY, record.encode_to_vec()),
        None => overlay.delete(Column::Meta, RECOVERY),
    }
}

pub(super) fn store_applied(overlay: &mut Overlay<'_>, log_id: LogId) {
    overlay.put(Column::Meta, APPLIED, encode_log_id(log_id));
}

pub(super) fn store_membership(overlay: &mut Overlay<'_>, log_id: LogId, membership: &Membership) {
    let mut row = encode_log_id(log_id);
    row.put_slice(&membership.encode_to_vec());
    overlay.put(Column::Meta, MEMBERSHIP, row);
}

pub(super) fn store_leader_unix_ms(overlay: &mut Overlay<'_>, unix_ms: u64) {
    overlay.put(Column::Meta, LEADER_TIME, unix_ms.to_le_bytes().to_vec());
}

fn encode_log_id(log_id: LogId) -> BytesMut {
    let mut row = BytesMut::with_capacity(16);
    row.put_u64_le(log_id.term);
    row.put_u64_le(log_id.index);
    row
}

fn decode_log_id(row: &[u8]) -> Option<(LogId, &[u8])> {
    let (term, rest) = row.split_at_checked(8)?;
    let (index, rest) = rest.split_at_checked(8)?;
    let term = u64::from_le_bytes(term.try_into().ok()?);
    Some((LogId { term, index: u64::from_le_bytes(index.try_into().ok()?) }, rest))
}

pub(super) fn corrupt_row(name: &[u8]) -> EngineError {
    let detail = format!("invalid row: column {}, key {}", Column::Meta.name(), name.escape_ascii());
    EngineError::Corrupt { detail }
}
