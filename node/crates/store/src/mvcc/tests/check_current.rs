//! Current is checked whole, whatever the chunks and steps, and each wrong row is found.

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};

use super::chunk_hash::{WRITES, all_keys, compact, hash, member};
use crate::mvcc::{Chunk, CurrentCheck, KeyMeta, ReadError, list_keys};
use crate::storage::{Batch, Column, Engine};

/// The keys that exist.
fn check(engine: &dyn Engine, chunk: &Chunk, rows_max: usize) -> Result<Vec<Bytes>, ReadError> {
    let (mut check, mut live) = (CurrentCheck::new(chunk.clone()), Vec::new());
    let mut visit = |key: &[u8], _: &KeyMeta| {
        live.push(Bytes::copy_from_slice(key));
        Ok(())
    };
    while !check.step(&*engine.view(), rows_max, &mut visit)? {}
    Ok(live)
}

#[test]
fn every_key_is_checked_once_in_chunks_of_any_size() {
    let engine = member(WRITES);
    compact(&*engine, 20);
    let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    let keys: Vec<_> = list_keys(&*engine.view(), &everything).unwrap().into_iter().map(|(key, _)| key).collect();
    assert!(keys.len() > 4, "{keys:?}");
    for (bytes_max, rows_max) in [(0, 1000), (0, 2), (300, 3), (1, 2), (1000, 7)] {
        let (mut chunk, mut found) = (all_keys(), Vec::new());
        loop {
            let end = hash(&*engine, (20, WRITES), &chunk, bytes_max).unwrap().end;
            let exact = Chunk { end: end.clone(), ..chunk.clone() };
            found.extend(check(&*engine, &exact, rows_max).unwrap());
            if end.is_empty() {
                break;
            }
            chunk.start = end;
        }
        assert_eq!(found, keys, "chunks of {bytes_max} bytes, steps of {rows_max} rows");
    }
}

#[test]
fn missing_additional_and_outdated_rows_are_found() {
    let engine = || {
        let engine = member(WRITES);
        let row = engine.view().get(Column::Current, b"key/often").unwrap().unwrap();
        (engine, row)
    };
    let is_damage = |change: &dyn Fn(&mut Batch, Bytes)| {
        let (engine, row) = engine();
        let mut batch = Batch::default();
        change(&mut batch, row);
        engine.write(batch).unwrap();
        check(&*engine, &all_keys(), 10).is_err_and(|error| error.is_corruption())
    };
    assert!(!is_damage(&|_, _| ()));
    assert!(is_damage(&|batch, _| batch.delete(Column::Current, &b"key/often"[..])));
    for additional in ["a", "key/9", "z"] {
        assert!(is_damage(&|batch, row| batch.put(Column::Current, additional.as_bytes(), row)), "{additional}");
    }
    assert!(is_damage(&|batch, row| {
        let mut outdated = row.to_vec();
        outdated[..8].copy_from_slice(&(Revision(7).0 as u64).to_be_bytes());
        batch.put(Column::Current, &b"key/often"[..], outdated);
    }));
}
