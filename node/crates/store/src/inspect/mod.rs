//! Answers an operator's questions about a state: what fills it, who has changed it, and who holds its locks.
//!
//! ```text
//!   list.rs      one level of keys                  Current, with one seek for each prefix
//!   usage.rs     sizes by prefix                    Versions
//!   changes.rs   history of a key, diff of a range  Versions, then History for what is returned
//!   locks.rs     locks, elections and leases        LeaseKey and Lease
//!   tree.rs      sums by prefix, and the heavy ones
//! ```
//!
//! - All are functions of a view. Nothing is kept between calls, and apply does no work for them but to store authors.
//! - Each gets the keys that the caller may read, and visits no others. So no sum or page depends on them.
//! - `holdfast/inspect.proto` defines the results. The caller adds what needs a clock or the leader.

mod changes;
mod list;
mod locks;
mod tree;
mod usage;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::v1::KeyVersion;

use crate::auth::KeySet;
use crate::mvcc::{EventRevision, ReadError, versions};
use crate::storage::View;

pub use changes::{VersionPage, diff, history, oldest_event, revision_of};
pub use list::list;
pub use locks::{leases, locks};
pub use tree::{HeavyPrefixes, PrefixTree};
pub use usage::usage;

pub const DEFAULT_DELIMITER: u8 = b'/';
const PAGE_ENTRIES_MAX: usize = 1000;
/// A page ends with the entry that exceeds it.
const PAGE_BYTES: usize = if cfg!(test) { 4096 } else { 4 * 1024 * 1024 };
/// A value that is read but not returned counts less for the size of a page.
const OMITTED_BYTES_DIVISOR: usize = 16;
/// Of a key that only serves as a label.
const NAME_BYTES_MAX: usize = 1024;

/// What is left of a page.
#[derive(Clone, Copy, Debug)]
struct PageBudget {
    entries: usize,
    bytes: usize,
}

impl PageBudget {
    /// `limit` is that of a request.
    fn new(limit: u32) -> Self {
        let entries = Some(limit as usize).filter(|limit| (1..PAGE_ENTRIES_MAX).contains(limit));
        Self { entries: entries.unwrap_or(PAGE_ENTRIES_MAX), bytes: PAGE_BYTES }
    }

    fn is_used_up(self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    fn count_entry(&mut self, entry: &impl prost::Message) {
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(entry.encoded_len());
    }

    fn omit_value(&mut self, version: &mut KeyVersion) {
        let value = version.kv.as_mut().map(|kv| std::mem::take(&mut kv.value)).unwrap_or_default();
        self.bytes = self.bytes.saturating_sub(value.len() / OMITTED_BYTES_DIVISOR);
    }

    fn read_without_value(&mut self, view: &dyn View, rev: EventRevision) -> Result<KeyVersion, ReadError> {
        let mut version = versions::read(view, rev)?;
        self.omit_value(&mut version);
        Ok(version)
    }
}

/// The readable keys with a prefix from `start_key` on, in order.
fn readable_ranges(readable: &KeySet, prefix: &Bytes, start_key: &Bytes) -> Vec<KeyRange> {
    let rest = KeyRange::of_prefix(prefix.clone()).intersection(&KeyRange::between(start_key.clone(), None));
    rest.iter().flat_map(|rest| readable.parts_of(rest)).collect()
}

fn is_partial(readable: &KeySet, prefix: &Bytes) -> bool {
    // No key is empty, so a permission for all keys begins at the zero byte.
    let all = KeyRange::of_prefix(prefix.clone()).intersection(&KeyRange::between(Bytes::from_static(b"\0"), None));
    all.is_some_and(|all| !readable.covers(&all))
}

/// A key that only serves as a label.
fn label(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(NAME_BYTES_MAX)])
}
