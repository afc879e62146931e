//! Hashes that prove a restored state equal to the original.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};
use holdfast_store::mvcc::{self, Chunk, ChunkPass, ChunkStep, HistoryPoint, RevisionBounds};
use holdfast_store::state;
use holdfast_store::storage::View;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::{ArchiveError, Progress};

const STEP_ROWS: usize = 4096;

/// The hash of all rows that are equal on all members at the same log index. Reads and verifies every value.
pub(super) fn hash_state(view: &dyn View, progress: &Progress) -> Result<Bytes, ArchiveError> {
    let bounds = RevisionBounds::load(view)?;
    let at = HistoryPoint { compacted: bounds.oldest(), revision: bounds.revision };
    let mut pass = ChunkPass::new(at, &Chunk::default(), 0);
    let history = loop {
        match pass.step(view, STEP_ROWS)? {
            ChunkStep::More => progress.advance(0)?,
            ChunkStep::Done(history) => break history,
        }
    };
    let hash = Sha256::new_with_prefix(history.sha256).chain_update(state::hash_metadata(view)?.sha256);
    Ok(Bytes::copy_from_slice(&hash.finalize()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    pub sha256: [u8; 32],
    pub keys: u64,
}

/// The hash of what a client reads at the revision. Unlike that of the history, it does not depend on compactions.
pub fn hash_keys(view: &dyn View, revision: Revision, progress: &Progress) -> Result<KeysHash, ArchiveError> {
    let at = RevisionBounds::load(view)?.resolve(revision)?;
    let (mut hasher, mut keys) = (Sha256::new(), 0);
    let all = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    mvcc::scan_keys(view, &all, at, &mut |key, meta| {
        let value = mvcc::read_value(view, key, &meta)?.value;
        let encoded = meta.to_key_value(Bytes::copy_from_slice(key), value).encode_length_delimited_to_vec();
        hasher.update(&encoded);
        keys += 1;
        progress.advance(encoded.len() as u64).map(ControlFlow::Continue)
    })?;
    Ok(KeysHash { sha256: hasher.finalize().into(), keys })
}
