//! Imports a snapshot: history, leases, users, roles, idempotency records, limits and switches. Not alarms, members or
//! the log position, which belong to the old cluster.
//!
//! Snapshots have no token secret. The first authentication creates one (`api/etcd/auth.rs`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{FeatureLevel, KeyRange, LeaseId, RangeEnd, Revision};
use holdfast_store::auth::{self, User};
use holdfast_store::mvcc::{self, EventKind, Overlay, ReadError, RevisionBounds};
use holdfast_store::storage::{Batch, Column, Engine, EngineError, Scan, feature_level_row};
use holdfast_store::{lease, policy, state};

use super::reader::{SnapshotError, SnapshotEvent, SnapshotReader};
use super::writer::{IDEMPOTENCY_BUCKET, POLICY_BUCKET, SAVED_AT};

/// Maximum events or bytes per write.
const STEP_EVENTS: usize = 5_000;
const STEP_BYTES: usize = 4 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("state write failed: {0}")]
    Engine(#[from] EngineError),
    #[error("state write failed: {0}")]
    Reading(#[from] ReadError),
    #[error("snapshot invalid: {0}; use another snapshot")]
    InvalidRow(EngineError),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary {
    pub revision: i64,
    pub keys: u64,
    pub leases: u64,
}

/// The state must be empty. The caller raises it to `level`, whose format its events get.
pub fn import(file: &SnapshotReader, engine: &dyn Engine, level: FeatureLevel) -> Result<ImportSummary, ImportError> {
    let leases = file.leases()?;
    let mut newest = Revision::FIRST;
    let mut pending = Vec::new();
    let mut pending_bytes = 0;
    file.events::<ImportError>(&mut |event| {
        newest = newest.max(event.rev.main);
        // etcd's mark of an increased revision.
        if event.kv.key.is_empty() {
            return Ok(());
        }
        pending_bytes += event.kv.key.len() + event.kv.value.len();
        pending.push(event);
        if pending.len() >= STEP_EVENTS || pending_bytes >= STEP_BYTES {
            write_events(engine, level, &leases, &std::mem::take(&mut pending))?;
            pending_bytes = 0;
        }
        Ok(())
    })?;
    write_events(engine, level, &leases, &pending)?;
    let compacted = file.compacted()?;
    newest = newest.max(compacted.unwrap_or(newest));
    let view = engine.view();
    let mut overlay = Overlay::new(&*view);
    RevisionBounds { revision: newest, compacted }.store(&mut overlay);
    for (id, ttl_s) in &leases {
        let (key, value) = lease::lease_row(*id, *ttl_s);
        overlay.put(Column::Lease, key, value);
    }
    import_auth(file, &mut overlay)?;
    let batch = overlay.into_batch();
    drop(view);
    engine.write(batch)?;
    import_own_rows(file, engine, newest)?;
    engine.flush()?;
    Ok(ImportSummary { revision: newest.0, keys: count(engine)?, leases: leases.len() as u64 })
}

fn write_events(
    engine: &dyn Engine,
    level: FeatureLevel,
    leases: &BTreeMap<LeaseId, i64>,
    events: &[SnapshotEvent],
) -> Result<(), ImportError> {
    let view = engine.view();
    let mut overlay = Overlay::new(&*view);
    for SnapshotEvent { rev, kind, kv } in events {
        let unknown_author = (level >= FeatureLevel::AUTHORS).then_some(&[][..]);
        let previous = mvcc::import_event(&mut overlay, *rev, *kind, kv, unknown_author)?;
        if let Some(lease) = previous.and_then(|previous| previous.lease) {
            overlay.delete(Column::LeaseKey, lease::attachment(lease, &kv.key));
        }
        // After a crash of etcd, the lease may be missing. Then the key does not expire.
        let lease = LeaseId(kv.lease);
        if *kind == EventKind::Put && leases.contains_key(&lease) {
            overlay.put(Column::LeaseKey, lease::attachment(lease, &kv.key), Bytes::new());
        }
        // Discards the undo information.
        overlay.savepoint();
    }
    let batch = overlay.into_batch();
    drop(view);
    Ok(engine.write(batch)?)
}

/// Idempotency records, limits and switches. A file with any of them is from a cluster at their feature level.
fn import_own_rows(file: &SnapshotReader, engine: &dyn Engine, newest: Revision) -> Result<(), ImportError> {
    let (mut batch, mut has_rows) = (Batch::default(), false);
    for (bucket, column) in [(IDEMPOTENCY_BUCKET, Column::Idempotency), (POLICY_BUCKET, Column::Meta)] {
        let mut is_current = false;
        file.entries::<ImportError>(bucket, &mut |key, row| {
            if key == SAVED_AT {
                is_current = row == newest.0.to_be_bytes();
                if !is_current {
                    tracing::warn!(bucket, "outdated bucket ignored");
                }
            } else if is_current && (column != Column::Meta || policy::is_own_row(key)) {
                batch.put(column, key.to_vec(), row.to_vec());
                has_rows = true;
            }
            if batch.ops().len() >= STEP_EVENTS {
                engine.write(std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
    }
    if has_rows {
        let (key, row) = feature_level_row(FeatureLevel::OVERLOAD_CONTROL, env!("CARGO_PKG_VERSION"));
        batch.put(Column::Meta, key, row);
        engine.write(batch)?;
    }
    // An invalid row would stop apply on all members at the first write that reads it.
    policy::load_with_usage(&*engine.view()).map_err(ImportError::InvalidRow)?;
    let checked = state::check_records(&*engine.view());
    if let Err(error @ EngineError::Corrupt { .. }) = checked {
        // They only serve repetitions in the next minutes, which is no reason to give up the keys.
        tracing::warn!(%error, bucket = IDEMPOTENCY_BUCKET, "invalid bucket ignored");
        let mut batch = Batch::default();
        engine.view().scan(Column::Idempotency, Scan { from: &[], to: None, backwards: false }, &mut |key, _| {
            batch.delete(Column::Idempotency, key.to_vec());
            ControlFlow::Continue(())
        })?;
        return Ok(engine.write(batch)?);
    }
    Ok(checked?)
}

fn import_auth(file: &SnapshotReader, overlay: &mut Overlay<'_>) -> Result<(), ImportError> {
    let mut state = file.auth()?;
    // Invalidates the tokens of an etcd, as the keys of JSON web tokens may be the same. Those of Holdfast name their
    // cluster.
    state.revision += 1;
    for fields in file.users()? {
        let name = String::from_utf8_lossy(&fields.name).into_owned();
        let user = User { credential_revision: state.revision, fields };
        overlay.put(Column::Auth, auth::user_key(&name), auth::user_row(&user));
    }
    for role in file.roles()? {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        overlay.put(Column::Auth, auth::role_key(&name), auth::role_row(&role));
    }
    let (key, row) = auth::state_row(&state);
    overlay.put(Column::Auth, key, row);
    Ok(())
}

fn count(engine: &dyn Engine) -> Result<u64, ReadError> {
    let all = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    let mut keys = 0;
    mvcc::scan_keys(&*engine.view(), &all, mvcc::AsOf::Newest, &mut |_, _| {
        keys += 1;
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    Ok(keys)
}
