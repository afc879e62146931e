//! Verifies that Current has exactly the newest versions of all keys that exist.
//!
//! The hash of the history ([`crate::mvcc::ChunkPass`]) does not cover Current, and it changes too quickly to be
//! compared between members. But it follows from Versions, in every view.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::chunk_hash::Chunk;
use crate::mvcc::error::ReadError;
use crate::mvcc::rows::{EventKind, EventRevision, KeyMeta, VersionRow, corrupt_row, decode_key};
use crate::mvcc::step_budget::StepBudget;
use crate::storage::{Column, Scan, View, try_scan};

/// Called with each key that exists.
pub type VisitLive<'f> = dyn FnMut(&[u8], &KeyMeta) -> Result<(), ReadError> + 'f;

/// A pass over the keys of a chunk. A key belongs to the chunk that has its newest version.
#[derive(Debug)]
pub struct CurrentCheck {
    rest: Chunk,
}

impl CurrentCheck {
    pub fn new(chunk: Chunk) -> Self {
        Self { rest: chunk }
    }

    /// Returns whether the pass is complete. `rows_max` is at least 2.
    pub fn step(&mut self, view: &dyn View, rows_max: usize, visit: &mut VisitLive<'_>) -> Result<bool, ReadError> {
        assert!(rows_max > 1, "the last row of a step is read again by the next one");
        let Chunk { start, end } = self.rest.clone();
        let to = (!end.is_empty()).then_some(&end[..]);
        let (mut budget, mut is_paused) = (StepBudget::new(rows_max), false);
        let (mut live, mut newest) = (Vec::new(), None::<(Bytes, VersionRow)>);
        try_scan(view, Column::Versions, Scan { from: &start, to, backwards: false }, &mut |row_key, encoded| {
            if !budget.admit(row_key.len()) {
                is_paused = true;
                return Ok(ControlFlow::Break(()));
            }
            let row = VersionRow::decode(row_key, encoded)?;
            if let Some((last_key, last)) = newest.take()
                && key_part(&last_key) != key_part(row_key)
            {
                add_if_live(&mut live, &last_key, &last)?;
            }
            newest = Some((Bytes::copy_from_slice(row_key), row));
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
        let checked_to = match newest {
            // The key may have more versions: it is checked by the next step, or with the next chunk.
            Some((row_key, _)) if is_paused => row_key,
            Some((row_key, _)) if !end.is_empty() && end.starts_with(key_part(&row_key)) => end,
            Some((row_key, row)) => {
                add_if_live(&mut live, &row_key, &row)?;
                end
            }
            None => end,
        };
        compare(view, &Chunk { start, end: checked_to.clone() }, &live)?;
        for (key, meta) in &live {
            visit(key, meta)?;
        }
        self.rest.start = checked_to;
        Ok(!is_paused)
    }
}

/// The escaped key.
fn key_part(row_key: &[u8]) -> &[u8] {
    &row_key[..row_key.len() - EventRevision::BYTES]
}

fn add_if_live(live: &mut Vec<(Bytes, KeyMeta)>, row_key: &[u8], row: &VersionRow) -> Result<(), ReadError> {
    if row.kind == EventKind::Put {
        live.push((decode_key(row_key)?, row.meta));
    }
    Ok(())
}

/// `live` must be the rows of Current in this range.
fn compare(view: &dyn View, range: &Chunk, live: &[(Bytes, KeyMeta)]) -> Result<(), ReadError> {
    let (from, to) = (Chunk::key_at(&range.start)?, Chunk::key_at(&range.end)?);
    let scan = Scan { from: &from, to: (!range.end.is_empty()).then_some(&to[..]), backwards: false };
    let mut expected = live.iter();
    try_scan(view, Column::Current, scan, &mut |key, row| {
        let meta = KeyMeta::decode(key, row)?;
        match expected.next() {
            Some((live_key, live_meta)) if live_key == key && *live_meta == meta => Ok(ControlFlow::Continue(())),
            _ => Err(ReadError::from(corrupt_row(Column::Current, key))),
        }
    })?;
    match expected.next() {
        Some((missing, _)) => Err(corrupt_row(Column::Current, missing).into()),
        None => Ok(()),
    }
}
