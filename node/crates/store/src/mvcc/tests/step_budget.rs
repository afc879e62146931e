//! Long scans take small steps over large rows.

use std::sync::Arc;

use holdfast_base::types::Revision;

use super::chunk_hash::compact_logically;
use super::fill;
use crate::mvcc::step_budget::STEP_BYTES_MAX;
use crate::mvcc::{
    Chunk, ChunkPass, ChunkStep, CurrentCheck, HashPass, HashStep, HistoryPoint, KeyMeta, gc_step, has_gc_passed,
};
use crate::storage::{BatchOp, Column, Engine, empty_engine};

const ROWS_MAX: usize = 1000;

/// Six versions of a key, compacted at the last.
fn state(key_bytes: usize, value_bytes: usize) -> Arc<dyn Engine> {
    let (engine, value) = (empty_engine(), "v".repeat(value_bytes));
    let newest = fill(&*engine, (0..6).map(|_| ("k".repeat(key_bytes), Some(&*value))));
    compact_logically(&*engine, newest.0);
    engine
}

fn steps(mut is_done: impl FnMut() -> bool) -> usize {
    (1..100).find(|_| is_done()).expect("the scan ends")
}

#[test]
fn gc_takes_more_steps_for_long_keys_and_large_values() {
    for (key_bytes, value_bytes, expected) in [(1, 1, 1), (STEP_BYTES_MAX, 1, 3), (1, 4 * STEP_BYTES_MAX, 2)] {
        let (engine, mut deleted) = (state(key_bytes, value_bytes), 0);
        let is_version = |row: &&BatchOp| matches!(row, BatchOp::Delete { column: Column::Versions, .. });
        let taken = steps(|| {
            let step = gc_step(&*engine.view(), ROWS_MAX).unwrap();
            deleted += step.batch.ops().iter().filter(is_version).count();
            engine.write(step.batch).unwrap();
            step.done
        });
        assert_eq!((taken, deleted), (expected, 5), "keys of {key_bytes} bytes, values of {value_bytes}");
    }
}

#[test]
fn gc_passes_earlier_compactions_before_it_is_done() {
    let engine = state(STEP_BYTES_MAX, 1);
    for expected in [0, 3, 5, 7] {
        let passed = (0..10).rfind(|&revision| has_gc_passed(&*engine.view(), Revision(revision)).unwrap());
        assert_eq!(passed, Some(expected));
        let step = gc_step(&*engine.view(), ROWS_MAX).unwrap();
        engine.write(step.batch).unwrap();
    }
}

#[test]
fn hashes_and_checks_count_long_keys_that_they_skip() {
    let engine = state(STEP_BYTES_MAX, 1);
    let view = engine.view();
    let mut hash = HashPass::begin(&*view, Revision(0)).unwrap();
    assert_eq!(steps(|| matches!(hash.step(&*view, ROWS_MAX).unwrap(), HashStep::Done(_))), 3);
    let at = HistoryPoint { compacted: Revision(7), revision: Revision(7) };
    let mut chunk = ChunkPass::new(at, &Chunk::default(), 0);
    assert_eq!(steps(|| chunk.step(&*view, ROWS_MAX).unwrap() != ChunkStep::More), 3);
    let mut check = CurrentCheck::new(Chunk::default());
    let mut versions = Vec::new();
    let mut visit = |_: &[u8], meta: &KeyMeta| {
        versions.push(meta.version);
        Ok(())
    };
    assert_eq!(steps(|| check.step(&*view, ROWS_MAX, &mut visit).unwrap()), 5);
    assert_eq!(versions, [6]);
}
