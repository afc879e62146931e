//! The hash of the rows without revisions. It is equal on all members at the same log index.
//!
//! ```text
//! sha256 over, for each row:  column u8 | key length u64 | key | value length u64 | value
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::mvcc::{ChunkHash, GC_PROGRESS, Overlay, RevisionBounds};
use crate::storage::{Column, EngineError, Scan, View};

const COLUMNS: [Column; 6] =
    [Column::Lease, Column::LeaseKey, Column::Meta, Column::Auth, Column::Times, Column::Idempotency];

pub fn hash_metadata(view: &dyn View) -> Result<ChunkHash, EngineError> {
    // Each member converts them with the first entry that it applies after its upgrade.
    let mut view = Overlay::new(view);
    RevisionBounds::convert_earlier_rows(&mut view)?;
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::storage::MetaRows;

    fn hash_with(column: Column, key: &'static [u8], value: &'static str) -> [u8; 32] {
        let empty = MetaRows::default();
        let mut state = Overlay::new(&empty);
        state.put(column, key, value);
        hash_metadata(&state).unwrap().sha256
    }

    #[test]
    fn hash_covers_column_key_and_value() {
        let rows: [(&[u8], _); 4] = [(b"a", "bc"), (b"ab", "c"), (b"ab", "d"), (b"ac", "d")];
        let versioned = [Column::Current, Column::History, Column::Versions];
        let columns: Vec<_> = Column::ALL.into_iter().filter(|column| !versioned.contains(column)).collect();
        let hashes = columns.iter().flat_map(|&column| rows.map(|(key, value)| hash_with(column, key, value)));
        assert_eq!(hashes.collect::<BTreeSet<_>>().len(), columns.len() * rows.len());
    }

    #[test]
    fn hash_ignores_gc_progress() {
        assert_eq!(hash_with(Column::Meta, GC_PROGRESS, "1"), hash_with(Column::Meta, GC_PROGRESS, "2"));
    }
}
