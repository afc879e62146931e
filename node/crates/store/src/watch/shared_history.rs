//! Cache of history chunks, shared by unsynced streams.
//!
//! After a member was down, hundreds of clients resume at about the same revision. The first stream reads a chunk, the
//! others find it here. They take turns, so history is read about once. A slow client reads evicted chunks again.
//!
//! Chunks need no invalidation, as events never change, but the reader must check for compaction. The memory is
//! released when all streams are synced.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_base::types::Revision;
use parking_lot::Mutex;

use super::indexed_history::IndexedHistory;
use crate::mvcc::HistoryChunk;

/// Size limit in charged bytes. Many times what one step reads, or streams that take turns would find nothing.
const KEPT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes charged in addition to the events.
const CHUNK_OVERHEAD_BYTES: usize = 1024;

#[derive(Default)]
pub(super) struct SharedHistory {
    chunks: Mutex<Chunks>,
}

#[derive(Default)]
struct Chunks {
    /// Oldest first.
    kept: VecDeque<Arc<IndexedHistory>>,
    bytes: usize,
}

impl SharedHistory {
    pub fn find(&self, revision: Revision) -> Option<Arc<IndexedHistory>> {
        self.chunks.lock().find(revision)
    }

    /// `read` must return a chunk that starts at `revision`. It runs under the lock, so that other streams wait for the
    /// chunk instead of reading it too.
    pub fn find_or_read<E>(
        &self,
        revision: Revision,
        read: impl FnOnce() -> Result<HistoryChunk, E>,
    ) -> Result<Arc<IndexedHistory>, E> {
        let mut chunks = self.chunks.lock();
        if let Some(chunk) = chunks.find(revision) {
            return Ok(chunk);
        }
        let chunk = Arc::new(IndexedHistory::new(revision, read()?));
        chunks.keep(chunk.clone());
        Ok(chunk)
    }
}

impl Chunks {
    fn find(&self, revision: Revision) -> Option<Arc<IndexedHistory>> {
        self.kept.iter().rev().find(|chunk| chunk.from <= revision && revision < chunk.end).cloned()
    }

    fn keep(&mut self, chunk: Arc<IndexedHistory>) {
        self.bytes += chunk.bytes + CHUNK_OVERHEAD_BYTES;
        self.kept.push_back(chunk);
        while self.bytes > KEPT_BYTES_MAX && self.kept.len() > 1 {
            let oldest = self.kept.pop_front().expect("there are at least two");
            self.bytes -= oldest.bytes + CHUNK_OVERHEAD_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(next: i64, bytes: usize) -> Result<HistoryChunk, ()> {
        Ok(HistoryChunk { events: Vec::new(), next: Revision(next), bytes })
    }

    #[test]
    fn chunk_is_read_once_and_the_oldest_is_evicted() {
        let shared = SharedHistory::default();
        let half = KEPT_BYTES_MAX / 2 - CHUNK_OVERHEAD_BYTES;
        shared.find_or_read(Revision(10), || chunk(20, half)).unwrap();
        shared.find_or_read(Revision(19), || -> Result<_, ()> { panic!("it is kept") }).unwrap();
        assert!(shared.find(Revision(9)).is_none() && shared.find(Revision(20)).is_none());

        shared.find_or_read(Revision(20), || chunk(30, half)).unwrap();
        assert!(shared.find(Revision(10)).is_some());
        shared.find_or_read(Revision(30), || chunk(40, 1)).unwrap();
        assert!(shared.find(Revision(10)).is_none(), "the oldest has left");
        shared.find_or_read(Revision(40), || chunk(50, 2 * KEPT_BYTES_MAX)).unwrap();
        assert!(shared.find(Revision(30)).is_none() && shared.find(Revision(40)).is_some(), "one is always kept");
        assert!(shared.find_or_read(Revision(50), || Err(())).is_err());
    }
}
