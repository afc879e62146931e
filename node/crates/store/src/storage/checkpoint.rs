//! What an engine returns about a finished checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Column, EngineError, Scan, ScanStep, View};

/// A copy of the state.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    pub files: Vec<CheckpointFile>,
    /// Writes go on while the copy is made, so only its own rows show where it ends.
    pub meta: MetaRows,
}

/// The name is relative to the checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointFile {
    pub name: String,
    pub length: u64,
    /// A link to a file of the live state that never changes. Until another state is installed, a file with the same
    /// name has the same content.
    pub is_shared: bool,
}

/// The rows of [`Column::Meta`]. A view in which all other columns are empty.
#[derive(Clone, Debug, Default)]
pub struct MetaRows(BTreeMap<Bytes, Bytes>);

impl MetaRows {
    pub fn new(rows: BTreeMap<Bytes, Bytes>) -> Self {
        Self(rows)
    }
}

impl View for MetaRows {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.0.get(key).filter(|_| column == Column::Meta).cloned())
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if column == Column::Meta {
            scan.visit_rows(&self.0, visit);
        }
        Ok(())
    }
}
