//! The format version of a state, which is the feature level of its cluster.

use std::path::Path;

use bytes::Bytes;
use holdfast_base::types::{FeatureLevel, UnsupportedLevel};

use super::{Batch, Column, EngineError, View};

/// The row with the level, a little-endian `u32`, and a version that supports it (UTF-8; none for the first level).
pub const ROW: &[u8] = b"format";

/// Marks an empty state. Not with the newest level, which members with an earlier version could not read.
pub(super) fn stamp() -> Batch {
    let mut batch = Batch::default();
    batch.put(Column::Meta, ROW, FeatureLevel::FIRST.0.to_le_bytes().to_vec());
    batch
}

/// Rejects a state that is not one, and one whose level is above `supported`.
pub(super) fn check(view: &dyn View, dir: &Path, supported: FeatureLevel) -> Result<(), EngineError> {
    let Some(row) = view.get(Column::Meta, ROW)? else {
        let detail = format!("format row missing: {}; not a state, or files are missing", dir.display());
        return Err(EngineError::Corrupt { detail });
    };
    let (level, version) = decode(&row)?;
    UnsupportedLevel::check(level, supported, version)
        .map_err(|source| EngineError::Unsupported { path: dir.to_owned(), source })
}

/// The feature level of the cluster, as of this view.
pub fn feature_level(view: &dyn View) -> Result<FeatureLevel, EngineError> {
    let row = view.get(Column::Meta, ROW)?;
    row.map_or(Ok(FeatureLevel::FIRST), |row| decode(&row).map(|(level, _)| level))
}

/// Key and value of the row, in [`Column::Meta`], that raises a state to `level`. `version` supports that level.
pub fn feature_level_row(level: FeatureLevel, version: &str) -> (Bytes, Bytes) {
    (Bytes::from_static(ROW), [&level.0.to_le_bytes(), version.as_bytes()].concat().into())
}

fn decode(row: &[u8]) -> Result<(FeatureLevel, &str), EngineError> {
    let parts = row.split_first_chunk().and_then(|(level, version)| {
        Some((FeatureLevel(u32::from_le_bytes(*level)), std::str::from_utf8(version).ok()?))
    });
    parts.ok_or_else(|| EngineError::Corrupt { detail: format!("invalid format row: {}", row.escape_ascii()) })
}
