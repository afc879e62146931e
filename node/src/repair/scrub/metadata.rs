//! Hashes the rows without revisions: leases, users, roles, alarms and the membership.
//!
//! These rows keep no history, so members can compare them only at the same log index. The scrubbing member proposes a
//! marker (`apply/markers.rs`). Every member hashes its rows as of that entry, and keeps the result for a query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_store::state;
use holdfast_store::storage::{EngineError, Store};
use parking_lot::Mutex;

use super::chunk::{LAG_INTERVAL, LAG_TIMEOUT};
use super::compare::ChunkAnswer;
use crate::apply::{MarkerPause, Markers};
use crate::repair::Scrubber;

/// Results kept for concurrent scrubs.
const RESULTS_MAX: usize = 16;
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
pub async fn run(scrubber: Arc<Scrubber>) {
    let MetadataHashes { markers, results } = &scrubber.metadata;
    loop {
        let pause = markers.next().await;
        let (index, store) = (pause.index, Arc::clone(scrubber.member.store()));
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
        Some(applied) if applied.index == index => state::hash_metadata(&*view).map(ChunkAnswer::Hash),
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

impl Scrubber {
    /// Waits for this member's hash at the marker with this log index.
    pub async fn metadata_hash(&self, index: u64) -> ChunkAnswer {
        if self.member.is_witness() {
            return ChunkAnswer::Unavailable("a witness has no data".to_owned());
        }
        let MetadataHashes { markers, results } = &self.metadata;
        let started = rt::now();
        loop {
            if let Some(detail) = self.member.store().damage() {
                return ChunkAnswer::Damaged(detail);
            }
            // In this order: the task is busy from before the marker is applied until its result is stored.
            let is_applied = self.member.replica().applied().index >= index;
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
