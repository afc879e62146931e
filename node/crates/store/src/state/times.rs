//! The index from times to revisions, for restores to a time. Belongs to [`FeatureLevel::TIME_INDEX`].
//!
//! ```text
//! Times:  Unix second u64, big-endian     the revision when that second began, i64
//! ```
//!
//! The first entry of each second on the leader's clock adds a row. A compaction removes the rows of its history.
//! Within a second, the authors of the events have the times.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{FeatureLevel, Revision};

use crate::mvcc::{self, EventRevision, Overlay, ReadError, RevisionBounds, versions};
use crate::storage::{Column, EngineError, Scan, View, feature_level};

/// Rows that one compaction removes. The next one removes the rest.
const REMOVED_ROWS_MAX: usize = 100_000;

/// The revision with all writes before this millisecond, and the second of the next commands (0: none). `None` if the
/// times do not reach back that far.
pub fn revision_at(view: &dyn View, unix_ms: u64) -> Result<Option<(Revision, u64)>, ReadError> {
    let unix_s = unix_ms / 1000;
    let at_start = revision_at_second(view, unix_s)?;
    if unix_ms.is_multiple_of(1000) {
        return Ok(at_start);
    }
    let Some(((Revision(mut low), _), at_end)) = at_start.zip(revision_at_second(view, unix_s + 1)?) else {
        return Ok(None);
    };
    let Revision(mut high) = at_end.0;
    while low < high {
        let middle = low + (high - low + 1) / 2;
        match written_unix_ms(view, Revision(middle))? {
            Some(written) if written < unix_ms => low = middle,
            // Without an author, only the second is known.
            Some(_) | None => high = middle - 1,
        }
    }
    Ok(Some(if Revision(low) == at_end.0 { at_end } else { (Revision(low), unix_s) }))
}

/// Of the first event from this revision on. `None` if it has no author.
fn written_unix_ms(view: &dyn View, revision: Revision) -> Result<Option<u64>, ReadError> {
    let mut first = None;
    mvcc::scan_events(view, EventRevision::start_of(revision), &mut |event| {
        first = Some(event.rev);
        ControlFlow::Break(())
    })?;
    let version = first.map(|rev| versions::read(view, rev)).transpose()?;
    Ok(version.and_then(|version| version.author).map(|author| author.unix_ms))
}

/// The revision when the second began, and the second of the next commands (0: none). `None` if the index does not
/// reach back that far.
fn revision_at_second(view: &dyn View, unix_s: u64) -> Result<Option<(Revision, u64)>, EngineError> {
    let key = unix_s.to_be_bytes();
    // Without an earlier row, there may have been writes that the index has not seen.
    if rows(view, Scan { from: &[], to: Some(&key), backwards: true }, 1, |_| true)?.is_empty() {
        return Ok(None);
    }
    match rows(view, Scan { from: &key, to: None, backwards: false }, 1, |_| true)?.pop() {
        Some((key, revision)) => Ok(Some((revision, key.first_chunk().map_or(0, |key| u64::from_be_bytes(*key))))),
        None => Ok(Some((RevisionBounds::load(view)?.revision, 0))),
    }
}

/// The first second for which [`revision_at`] returns a revision that is not compacted.
pub fn first_second(view: &dyn View) -> Result<Option<u64>, EngineError> {
    let (all, compacted) = (Scan { from: &[], to: None, backwards: false }, RevisionBounds::load(view)?.oldest());
    let last_old = rows(view, all, REMOVED_ROWS_MAX, |revision| revision < compacted)?.pop();
    let before = if last_old.is_some() { last_old } else { rows(view, all, 1, |_| true)?.pop() };
    Ok(before.and_then(|(key, _)| Some(u64::from_be_bytes(*key.first_chunk()?) + 1)))
}

/// Adds the row of a second, if the cluster's level has the index.
pub(super) fn record(overlay: &mut Overlay<'_>, unix_ms: u64, revision: Revision) -> Result<(), EngineError> {
    if feature_level(overlay)? >= FeatureLevel::TIME_INDEX {
        overlay.put(Column::Times, (unix_ms / 1000).to_be_bytes().to_vec(), revision.0.to_le_bytes().to_vec());
    }
    Ok(())
}

/// Removes the rows of compacted revisions, except the newest: it shows from when on the index is complete.
pub(super) fn compact(overlay: &mut Overlay<'_>, compacted: Revision) -> Result<(), EngineError> {
    let all = Scan { from: &[], to: None, backwards: false };
    let mut old = rows(overlay, all, REMOVED_ROWS_MAX, |revision| revision < compacted)?;
    old.pop();
    old.into_iter().for_each(|(key, _)| overlay.delete(Column::Times, key));
    Ok(())
}

/// Removes some rows. Returns whether there were any.
pub(super) fn clear_some(overlay: &mut Overlay<'_>) -> Result<bool, EngineError> {
    let some = rows(overlay, Scan { from: &[], to: None, backwards: false }, REMOVED_ROWS_MAX, |_| true)?;
    some.iter().for_each(|(key, _)| overlay.delete(Column::Times, key.clone()));
    Ok(!some.is_empty())
}

/// The first rows of the scan, as long as they are wanted.
fn rows(
    view: &dyn View,
    scan: Scan<'_>,
    rows_max: usize,
    is_wanted: impl Fn(Revision) -> bool,
) -> Result<Vec<(Bytes, Revision)>, EngineError> {
    let (mut found, mut invalid) = (Vec::new(), None);
    view.scan(Column::Times, scan, &mut |key, row| {
        match row.try_into().map(|row| Revision(i64::from_le_bytes(row))) {
            Ok(revision) if is_wanted(revision) => found.push((Bytes::copy_from_slice(key), revision)),
            Ok(_) => return ControlFlow::Break(()),
            Err(_) => invalid = Some(format!("invalid row: column times, key {}", key.escape_ascii())),
        }
        if invalid.is_none() && found.len() < rows_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    invalid.map_or(Ok(found), |detail| Err(EngineError::Corrupt { detail }))
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::LogId;
    use holdfast_proto::etcdserverpb::{CompactionRequest, PutRequest};
    use holdfast_proto::log::{Batch, Command};

    use super::*;
    use crate::state::{CommittedEntry, CommittedPayload, StateMachine, applied, command};
    use crate::storage::{Engine, EngineFactory as _, MemoryEngineFactory};

    fn apply(engine: &dyn Engine, leader_unix_ms: u64, command: Command) {
        let index = applied(&*engine.view()).unwrap().map_or(0, |applied| applied.index + 1);
        let batch = Batch { leader_unix_ms, commands: vec![command], parts: Vec::new() };
        let entry = CommittedEntry { log_id: LogId { term: 1, index }, payload: CommittedPayload::Commands(batch) };
        let effects = StateMachine::default().apply(&*engine.view(), &[entry]).unwrap();
        engine.write(effects.batch).unwrap();
    }

    #[test]
    fn times_resolve_from_the_raise_until_their_history_is_compacted() {
        let engine = MemoryEngineFactory::new(std::sync::Arc::new(FaultyDisk::new(1))).open("/s".as_ref()).unwrap();
        let put = || command::put(PutRequest { key: "k".into(), ..PutRequest::default() });
        let at = |seconds: [u64; 7]| {
            seconds.map(|second| revision_at_second(&*engine.view(), second).unwrap().map(|(at, _)| at.0))
        };
        apply(&*engine, 8_000, put());
        assert_eq!(at([9; 7]), [None; 7], "level 1 has no index");
        apply(&*engine, 10_200, command::raise_feature_level(FeatureLevel::TIME_INDEX));
        // Revisions 3 to 7. The clock of the fourth went back.
        [10_500, 13_000, 13_999, 11_000, 15_000].into_iter().for_each(|unix_ms| apply(&*engine, unix_ms, put()));
        let seconds = [10, 11, 12, 13, 14, 15, 16];
        assert_eq!(at(seconds), [None, Some(3), Some(3), Some(3), Some(6), Some(6), Some(7)]);
        assert_eq!(first_second(&*engine.view()).unwrap(), Some(11));
        apply(&*engine, 15_500, command::compact(CompactionRequest { revision: 6, physical: false }));
        assert_eq!(at(seconds), [None, None, None, None, Some(6), Some(6), Some(7)]);
        assert_eq!(first_second(&*engine.view()).unwrap(), Some(14));
    }

    #[test]
    fn time_within_a_second_without_authors_resolves_to_its_start() {
        let engine = MemoryEngineFactory::new(std::sync::Arc::new(FaultyDisk::new(1))).open("/s".as_ref()).unwrap();
        let put = || command::put(PutRequest { key: "k".into(), ..PutRequest::default() });
        apply(&*engine, 8_000, command::raise_feature_level(FeatureLevel(4)));
        [9_000, 10_250, 12_400].into_iter().for_each(|unix_ms| apply(&*engine, unix_ms, put()));
        assert_eq!(revision_at(&*engine.view(), 10_500).unwrap(), Some((Revision(2), 10)));
    }

    #[test]
    fn times_within_a_second_resolve_by_the_authors() {
        let engine = MemoryEngineFactory::new(std::sync::Arc::new(FaultyDisk::new(1))).open("/s".as_ref()).unwrap();
        let put = || command::put(PutRequest { key: "k".into(), ..PutRequest::default() });
        apply(&*engine, 9_000, command::raise_feature_level(FeatureLevel::AUTHORS));
        let written = [10_000, 10_250, 10_250, 10_251, 10_999, 12_400];
        written.into_iter().for_each(|unix_ms| apply(&*engine, unix_ms, put()));
        for unix_ms in 10_000..13_000 {
            let expected = 1 + written.iter().filter(|written| **written < unix_ms).count() as i64;
            let (found, _) = revision_at(&*engine.view(), unix_ms).unwrap().unwrap();
            assert_eq!(found, Revision(expected), "{unix_ms}");
        }
    }
}
