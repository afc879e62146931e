//! Tests of pages from damaged histories: together they are the history of a whole member.

use bytes::Bytes;
use holdfast_base::types::Revision;

use super::chunk_hash::{WRITES, compact, member};
use crate::mvcc::{HistoryPoint, ReadError, Version, VersionPage, revision};
use crate::storage::{Batch, Column, Engine, Scan, ScanStep};

fn point(compacted: i64) -> HistoryPoint {
    HistoryPoint { compacted: Revision(compacted), revision: revision(&*member(WRITES).view()).unwrap() }
}

fn stored_versions(engine: &dyn Engine) -> Vec<Version> {
    let mut versions = Vec::new();
    let mut add = |key: &[u8], row: &[u8]| {
        versions.push(Version::decode(key.to_vec().into(), row.to_vec().into()).unwrap());
        ScanStep::Next
    };
    engine.view().seek_scan(Column::Versions, Scan { from: b"", to: None, backwards: false }, &mut add).unwrap();
    versions
}

fn damage(engine: &dyn Engine, key: &str) {
    let mut batch = Batch::default();
    for version in stored_versions(engine).into_iter().filter(|version| version.key == key) {
        batch.put(Column::Versions, version.row_key, "damaged");
    }
    engine.write(batch).unwrap();
}

fn first_page(engine: &dyn Engine, compacted: i64, rows_max: usize) -> Result<VersionPage, ReadError> {
    VersionPage::read(&*engine.view(), point(compacted), &Bytes::new(), rows_max)
}

#[test]
fn pages_of_members_with_other_damage_gc_and_writes_add_up() {
    for compacted in 2..=WRITES {
        let (whole, at) = (member(WRITES), point(compacted));
        compact(&*whole, compacted);
        let members = [member(WRITES), member(WRITES + 9), member(WRITES + 20)];
        compact(&*members[1], compacted);
        compact(&*members[2], compacted / 2);
        members.iter().zip(["key/0", "key/3", "key/often"]).for_each(|(engine, key)| damage(&**engine, key));
        for rows_max in [1, 5, 1000] {
            let (mut merged, mut next) = (Vec::new(), Some(Bytes::new()));
            while let Some(start) = next {
                let pages = members.iter().flat_map(|engine| VersionPage::read(&*engine.view(), at, &start, rows_max));
                let page = pages.reduce(|page, other| page.intersect(other).expect("members agree")).unwrap();
                merged.extend(page.versions);
                next = page.end;
            }
            assert_eq!(merged, stored_versions(&*whole), "compacted at {compacted}, {rows_max} rows");
        }
    }
}

#[test]
fn member_that_lacks_rows_returns_no_page() {
    assert!(matches!(first_page(&*member(WRITES - 1), 0, 5), Err(ReadError::FutureRevision { .. })));
    let engine = member(WRITES);
    compact(&*engine, 30);
    assert!(matches!(first_page(&*engine, 29, 5), Err(ReadError::Compacted { .. })));
    damage(&*engine, "key/0");
    assert!(first_page(&*engine, 30, 5).unwrap_err().is_corruption());
}

#[test]
fn only_rows_that_both_pages_confirm_are_taken() {
    let engine = member(WRITES);
    let short = first_page(&*engine, 0, 5).unwrap();
    assert_eq!(first_page(&*engine, 0, 9).unwrap().intersect(short.clone()), Some(short));
    for (rows, other_rows) in [(5, 1000), (1000, 5), (5, 5)] {
        let mut lacking = first_page(&*engine, 0, rows).unwrap();
        lacking.versions.remove(4);
        assert_eq!(lacking.intersect(first_page(&*engine, 0, other_rows).unwrap()), None);
    }
}

#[test]
fn only_the_whole_event_of_a_version_is_restored() {
    let engine = member(WRITES);
    let (versions, mut batch) = (stored_versions(&*engine), Batch::default());
    let event = engine.view().get(Column::History, &versions[0].rev().encode()).unwrap().unwrap();
    assert!(!versions[0].restore(event.slice(..event.len() - 1), &mut batch));
    assert!(!versions[1].restore(event.clone(), &mut batch));
    assert!(batch.is_empty());
    assert!(versions[0].restore(event, &mut batch));
}
