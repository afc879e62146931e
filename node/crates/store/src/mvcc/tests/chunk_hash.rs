//! Tests of chunk hashes: they compare members regardless of later compactions, deletions and writes.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision, value_checksum};

use super::write;
use crate::mvcc::integrity::hash::{HashPass, HashStep, hash_kv};
use crate::mvcc::rows::{EventRevision, EventRows, HistoryRow};
use crate::mvcc::{Chunk, ChunkHash, ChunkPass, ChunkStep, HistoryPoint, Overlay, ReadError, RevisionBounds, gc_step};
use crate::storage::{Batch, Column, Engine, empty_engine};

pub const WRITES: i64 = 60;

pub fn member(writes: i64) -> Arc<dyn Engine> {
    let engine = empty_engine();
    for number in 0..writes {
        let (key, value) = (format!("key/{}", number % 7), format!("value {number}"));
        let batch = {
            let view = engine.view();
            let mut overlay = Overlay::new(view.as_ref());
            let is_deletion = number % 11 == 5;
            write(&mut overlay, &[(&key, (!is_deletion).then_some(&value)), ("key/often", Some(&value))]);
            overlay.into_batch()
        };
        engine.write(batch).unwrap();
    }
    engine
}

/// Compacts logically, and deletes the rows too.
pub fn compact(engine: &dyn Engine, revision: i64) {
    compact_logically(engine, revision);
    collect_garbage(engine);
}

pub fn compact_logically(engine: &dyn Engine, revision: i64) {
    let batch = {
        let view = engine.view();
        let mut overlay = Overlay::new(view.as_ref());
        let bounds = RevisionBounds::load(&overlay).unwrap();
        RevisionBounds { compacted: Some(Revision(revision)), ..bounds }.store(&mut overlay);
        overlay.into_batch()
    };
    engine.write(batch).unwrap();
}

fn collect_garbage(engine: &dyn Engine) {
    loop {
        let step = gc_step(&*engine.view(), 5).unwrap();
        engine.write(step.batch).unwrap();
        if step.done {
            return;
        }
    }
}

pub fn hash(engine: &dyn Engine, at: (i64, i64), chunk: &Chunk, bytes_max: u64) -> Result<ChunkHash, ReadError> {
    let at = HistoryPoint { compacted: Revision(at.0), revision: Revision(at.1) };
    let mut pass = ChunkPass::new(at, chunk, bytes_max);
    loop {
        if let ChunkStep::Done(hash) = pass.step(&*engine.view(), 3)? {
            return Ok(hash);
        }
    }
}

pub fn all_keys() -> Chunk {
    Chunk::of_keys(&KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded })
}

#[test]
fn equal_histories_have_equal_hashes_whenever_they_are_hashed() {
    let (early, late) = (member(WRITES), member(WRITES + 30));
    compact(&*late, 20);
    let at = (20, WRITES);
    let (mut chunk, mut chunks, mut rows) = (all_keys(), 0, 0);
    loop {
        // The first member decides where the chunk ends, which may be within the history of a key.
        let first = hash(&*early, at, &chunk, 300).unwrap();
        let exact = Chunk { end: first.end.clone(), ..chunk.clone() };
        assert_eq!(hash(&*late, at, &exact, 0).unwrap(), first, "{exact:?}");
        (chunks, rows) = (chunks + 1, rows + first.rows);
        if first.end.is_empty() {
            break;
        }
        chunk.start = first.end;
    }
    assert_eq!(rows, hash(&*early, at, &all_keys(), 0).unwrap().rows, "no row is skipped or repeated");
    assert!(chunks > 10, "{chunks}");
}

#[test]
fn members_that_cannot_compute_the_hash_report_why() {
    let engine = member(10);
    let ahead = hash(&*engine, (0, 20), &all_keys(), 0).unwrap_err();
    assert!(matches!(ahead, ReadError::FutureRevision { .. }), "{ahead}");
    compact(&*engine, 6);
    let compacted = hash(&*engine, (5, 10), &all_keys(), 0).unwrap_err();
    assert!(matches!(compacted, ReadError::Compacted { compacted: Revision(6), .. }), "{compacted}");
}

#[test]
fn wrong_value_with_a_valid_checksum_changes_the_hash_of_its_range_only() {
    let (good, bad) = (member(WRITES), member(WRITES));
    let rev = EventRevision { main: Revision(WRITES), sub: 1 };
    let stored = bad.view().get(Column::History, &rev.encode()).unwrap().unwrap();
    let row = HistoryRow::decode(&rev.encode(), &stored).unwrap();
    let checksum = value_checksum(row.key, b"wrong");
    let EventRows { history, versions, .. } = EventRows::encode(&HistoryRow { checksum, value: b"wrong", ..row });
    let mut batch = Batch::default();
    batch.put(Column::History, history.0, history.1);
    batch.put(Column::Versions, versions.0, versions.1);
    bad.write(batch).unwrap();
    let are_equal = |key: &'static str| {
        let chunk = Chunk::of_keys(&KeyRange { start: Bytes::from_static(key.as_bytes()), end: RangeEnd::Single });
        let hashes = [&good, &bad].map(|engine| hash(&**engine, (0, WRITES), &chunk, 0).unwrap());
        assert!(hashes[0].rows > 0);
        hashes[0] == hashes[1]
    };
    assert!(are_equal("key/0") && are_equal("key/6") && !are_equal("key/often"));
}

#[test]
fn lost_row_is_damage() {
    let engine = member(10);
    let mut batch = Batch::default();
    batch.delete(Column::History, EventRevision::start_of(Revision(4)).encode().to_vec());
    engine.write(batch).unwrap();
    assert!(hash(&*engine, (0, 10), &all_keys(), 0).unwrap_err().is_corruption());
}

#[test]
fn gc_between_two_steps_changes_no_hash() {
    // Just after a deletion, so that GC removes all rows of that key.
    let (compacted, revision) = (Revision(20), Revision(22));
    for rows_before_gc in 1..40 {
        let engine = member(21);
        compact_logically(&*engine, compacted.0);
        let mut chunk = ChunkPass::new(HistoryPoint { compacted, revision }, &all_keys(), 0);
        let mut kv = HashPass::begin(&*engine.view(), revision).unwrap();
        assert_eq!(chunk.step(&*engine.view(), rows_before_gc).unwrap(), ChunkStep::More);
        kv.step(&*engine.view(), rows_before_gc).unwrap();
        collect_garbage(&*engine);
        let expected = hash(&*engine, (compacted.0, revision.0), &all_keys(), 0).unwrap();
        let view = engine.view();
        assert_eq!(chunk.step(&*view, usize::MAX).unwrap(), ChunkStep::Done(expected));
        assert_eq!(kv.step(&*view, usize::MAX).unwrap(), HashStep::Done(hash_kv(&*view, revision).unwrap()));
    }
}

#[test]
fn chunk_with_the_last_key_ends_where_requested() {
    let chunk = Chunk::of_keys(&KeyRange::from_wire("key/".into(), "key0".into()));
    assert_eq!(hash(&*member(10), (0, 10), &chunk, 0).unwrap().end, chunk.end);
}

#[test]
fn only_a_hash_of_the_newest_revision_survives_its_compaction() {
    let (before, after) = (member(20), member(WRITES));
    compact(&*after, WRITES);
    let finish = |at| HashPass::begin(&*before.view(), Revision(at)).unwrap().step(&*after.view(), 1000);
    assert_eq!(finish(0).unwrap(), HashStep::Done(hash_kv(&*after.view(), Revision(0)).unwrap()));
    assert!(matches!(finish(21), Err(ReadError::Compacted { .. })));
}
