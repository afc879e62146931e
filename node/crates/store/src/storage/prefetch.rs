//! Group prefetching for hash tables (Chen et al., "Improving Hash Join Performance through Prefetching", 2004).
//!
//! A lookup misses the processor's cache three or four times, one after another. The loads of different lookups are
//! independent, so in a short loop over many keys the processor waits for them together.

use std::hint::black_box;

use hashbrown::HashTable;

/// Reads the entries that lookups of these hashes will probably find, and both ends of their `data`.
pub(super) fn prefetch<'t, T>(table: &'t HashTable<T>, hashes: &[u64], data: impl Fn(&'t T) -> &'t [u8]) {
    if hashes.len() < 2 || table.is_empty() {
        return;
    }
    let mut entries = Vec::with_capacity(hashes.len());
    entries.extend(hashes.iter().filter_map(|hash| table.find(*hash, |_| true)));
    for data in entries.into_iter().map(data) {
        black_box((data.first().copied(), data.last().copied()));
    }
}
