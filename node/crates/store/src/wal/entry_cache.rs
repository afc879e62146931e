//! Caches the newest entries, so that replication does not read them from disk.

use std::collections::VecDeque;
use std::ops::Range;

use super::RawEntry;

/// Entries that a follower keeps beyond an eighth of the limit, so that apply finds large entries here too.
pub(super) const FOLLOWER_ENTRIES: usize = 16;
/// The same on the leader: twice its longest pipeline. A follower that lags more is served from the files.
pub(super) const LEADER_ENTRIES: usize = 128;

/// Contiguous entries, limited in bytes; the oldest are dropped first.
#[derive(Debug)]
pub(super) struct EntryCache {
    entries: VecDeque<RawEntry>,
    bytes: usize,
    bytes_max: usize,
}

impl EntryCache {
    pub fn new(bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub fn push(&mut self, entry: RawEntry) {
        if self.entries.back().is_some_and(|last| last.log_id.index + 1 != entry.log_id.index) {
            self.clear();
        }
        self.bytes += entry.payload.len();
        self.entries.push_back(entry);
        while self.bytes > self.bytes_max {
            self.drop_first();
        }
    }

    /// Drops the oldest entries beyond an eighth of the limit, but keeps `entries_min`.
    pub fn shrink(&mut self, entries_min: usize) {
        while self.bytes > self.bytes_max / 8 && self.entries.len() > entries_min {
            self.drop_first();
        }
    }

    pub fn get(&self, index: u64) -> Option<&RawEntry> {
        let first = self.entries.front()?.log_id.index;
        self.entries.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// Keeps only the entries in `range`.
    pub fn retain(&mut self, range: Range<u64>) {
        while self.entries.front().is_some_and(|first| first.log_id.index < range.start) {
            self.drop_first();
        }
        while self.entries.back().is_some_and(|last| last.log_id.index >= range.end) {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= entry.payload.len();
            }
        }
    }

    fn drop_first(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry.payload.len();
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_base::types::LogId;

    use super::*;

    fn entry(index: u64, bytes: usize) -> RawEntry {
        RawEntry { log_id: LogId { term: 1, index }, kind: 0, payload: Bytes::from(vec![0; bytes]) }
    }

    fn held(cache: &EntryCache) -> Vec<u64> {
        (0..20).filter(|index| cache.get(*index).is_some()).collect()
    }

    #[test]
    fn oldest_entries_are_evicted_first() {
        let mut cache = EntryCache::new(100);
        (1..6).for_each(|index| cache.push(entry(index, 30)));
        assert_eq!((held(&cache), cache.bytes), (vec![3, 4, 5], 90));
        cache.push(entry(6, 500));
        assert_eq!((held(&cache), cache.bytes), (vec![], 0), "what is larger than the cache is not kept");
    }

    #[test]
    fn shrinking_keeps_an_eighth_or_the_last_entries() {
        for (entry_bytes, kept) in [(10, 100), (100, 16), (1000, 8)] {
            let mut cache = EntryCache::new(8000);
            (0..1000).for_each(|index| cache.push(entry(index, entry_bytes)));
            cache.shrink(16);
            assert_eq!((cache.entries.len(), cache.get(999).is_some()), (kept, true));
        }
    }

    #[test]
    fn cached_entries_are_contiguous() {
        let mut cache = EntryCache::new(100);
        (1..6).for_each(|index| cache.push(entry(index, 10)));
        cache.retain(2..5);
        assert_eq!((held(&cache), cache.bytes), (vec![2, 3, 4], 30));
        cache.push(entry(9, 10));
        assert_eq!((held(&cache), cache.bytes), (vec![9], 10));
    }
}
