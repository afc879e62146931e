//! Hashes the rows without revisions: leases, users, roles, alarms and the membership.
//!
//! These rows keep no history, so members can compare them only at the same log index. The auditing member proposes a
//! marker (`apply/markers.rs`). Every member hashes its rows as of that entry, and keeps the result for a query.
//!
//! ```text
//! sha256 over, for each row:  column u8 | key length u64 | key | value length u64 | value
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::chunk::{LAG_INTERVAL, LAG_TIMEOUT};
use super::compare::ChunkAnswer;
use crate::apply::{MarkerPause, Markers};
use crate::mvcc::{ChunkHash, GC_PROGRESS};
use crate::ops::proposal_queue::ProposalOrigin;
use crate::ops::{CommandBatch, Deadline, Ops, OpsError};
use crate::storage::{Column, EngineError, Scan, Store, View};
use crate::{rt, state};

const COLUMNS: [Column; 4] = [Column::Lease, Column::LeaseKey, Column::Meta, Column::Auth];
/// Results kept for concurrent audits.
const RESULTS_MAX: usize = 16;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Millions of keys with leases take seconds.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct MetadataHashes {
    markers: Markers,
    /// By the log index of the marker.
    results: Mutex<BTreeMap<u64, ChunkAnswer>>,
}

impl MetadataHashes {
    pub fn new(markers: Markers) -> Self {
        Self { markers, results: Mutex::default() }
    }
}

/// Runs as long as the node, and hashes at one marker at a time.
pub async fn run(ops: Ops) {
    let MetadataHashes { markers, results } = &ops.inner.audit.metadata;
    loop {
        let pause = markers.next().await;
        let (index, store) = (pause.index, Arc::clone(ops.store()));
        // Not in the pool for reads, because apply waits until this has started.
        let answer = rt::spawn_blocking(move || answer_at(&store, pause)).await;
        let mut results = results.lock();
        results.insert(index, answer.unwrap_or_else(|error| ChunkAnswer::Unavailable(error.to_string())));
        if results.len() > RESULTS_MAX {
            results.pop_first();
        }
    }
}

fn answer_at(store: &Store, pause: MarkerPause) -> ChunkAnswer {
    let engine = store.engine();
    let (view, index) = (engine.view(), pause.index);
    drop(pause);
    let answer = state::applied(&*view).and_then(|applied| match applied {
        Some(applied) if applied.index == index => hash(&*view).map(ChunkAnswer::Hash),
        // A snapshot has replaced the state.
        _ => Ok(ChunkAnswer::MarkerMissed),
    });
    answer.unwrap_or_else(|error| match error {
        EngineError::Corrupt { .. } => {
            store.record_damage(&error.to_string());
            ChunkAnswer::Damaged(error.to_string())
        }
        _ => ChunkAnswer::Unavailable(error.to_string()),
    })
}

fn hash(view: &dyn View) -> Result<ChunkHash, EngineError> {
    let (mut hasher, mut rows, mut bytes) = (Sha256::new(), 0, 0);
    for column in COLUMNS {
        view.scan(column, Scan { from: &[], to: None, backwards: false }, &mut |key, value| {
            // Each member collects garbage at its own pace.
            if (column, key) != (Column::Meta, GC_PROGRESS) {
                hasher.update([column as u8]);
                for field in [key, value] {
                    hasher.update((field.len() as u64).to_le_bytes());
                    hasher.update(field);
                    bytes += field.len() as u64;
                }
                rows += 1;
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(ChunkHash { sha256: hasher.finalize().into(), end: Bytes::new(), rows, bytes })
}

impl Ops {
    /// Returns the log index of the marker.
    pub(super) async fn propose_marker(&self) -> Result<u64, OpsError> {
        let marker = CommandBatch { encoded: Markers::batch().encode_to_vec().into(), count: 0 };
        let proposed = self.inner.proposals.submit(marker, Deadline::after(PROPOSE_TIMEOUT), ProposalOrigin::Local);
        Ok(proposed.await?.index)
    }

    /// Waits for this member's hash at the marker with this log index.
    pub async fn metadata_hash(&self, index: u64) -> ChunkAnswer {
        let MetadataHashes { markers, results } = &self.inner.audit.metadata;
        let started = rt::now();
        loop {
            if let Some(detail) = self.store().damage() {
                return ChunkAnswer::Damaged(detail);
            }
            // In this order: the task is busy from before the marker is applied until its result is stored.
            let is_applied = self.replica().applied().index >= index;
            let is_over = is_applied && markers.is_idle();
            if let Some(answer) = results.lock().get(&index) {
                return answer.clone();
            }
            if is_over {
                return ChunkAnswer::MarkerMissed;
            }
            let (timeout, step) = if is_applied { (HASH_TIMEOUT, "hashed") } else { (LAG_TIMEOUT, "applied") };
            if rt::elapsed_since(started) > timeout {
                return ChunkAnswer::Unavailable(format!("log entry {index} not {step} after {timeout:?}"));
            }
            rt::sleep(LAG_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::mvcc::Overlay;
    use crate::storage::MetaRows;

    fn hash_with(column: Column, key: &'static [u8], value: &'static str) -> [u8; 32] {
        let empty = MetaRows::default();
        let mut state = Overlay::new(&empty);
        state.put(column, key, value);
        hash(&state).unwrap().sha256
    }

    #[test]
    fn hash_covers_column_key_and_value() {
        let rows: [(&[u8], _); 4] = [(b"a", "bc"), (b"ab", "c"), (b"ab", "d"), (b"ac", "d")];
        let columns = [Column::Lease, Column::LeaseKey, Column::Meta, Column::Auth];
        let hashes = columns.into_iter().flat_map(|column| rows.map(|(key, value)| hash_with(column, key, value)));
        assert_eq!(hashes.collect::<BTreeSet<_>>().len(), columns.len() * rows.len());
    }

    #[test]
    fn hash_ignores_gc_progress() {
        assert_eq!(hash_with(Column::Meta, GC_PROGRESS, "1"), hash_with(Column::Meta, GC_PROGRESS, "2"));
    }
}
