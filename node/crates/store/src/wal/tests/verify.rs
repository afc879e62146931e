//! Damage to the files of an open log.

use holdfast_base::env::{CrashPolicy, Disk};
use holdfast_base::types::Vote;

use super::fixture::{Corruption, FileRange, Part, WalFixture, segment_path};
use super::*;
use crate::wal::meta::META_NAMES;

pub(super) fn verify(log: &Wal) {
    log.verify_files().unwrap();
    let mut next = Some(0);
    while let Some(from) = next {
        next = log.verify_entries(from).unwrap();
    }
}

/// In several segments.
pub(super) fn written() -> (WalFixture, Vec<RawEntry>) {
    let mut fixture = WalFixture::new();
    fixture.open().unwrap();
    let entries: Vec<_> = (0..20).map(|index| entry(1, index, format!("entry {index}"))).collect();
    fixture.log().save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    fixture.log().append(&entries).unwrap();
    fixture.log().sync().unwrap();
    fixture.locate_entries();
    (fixture, entries)
}

/// The next start must find nothing to repair, and what was written after the verification.
fn expect_whole_after_verification(mut fixture: WalFixture, mut entries: Vec<RawEntry>, damage: &str) {
    verify(fixture.log());
    for corrupt in fixture.log().corrupt_entries() {
        fixture.log().restore_entry(&entries[corrupt.index as usize]).unwrap();
    }
    let vote = Vote { term: 2, node: 1, committed: true };
    entries.push(entry(1, 20, "later"));
    fixture.log().append(&entries[20..]).unwrap();
    fixture.log().sync().unwrap();
    fixture.log().sync_index_records().unwrap();
    let before_vote = fixture.disk.copy(1);
    assert_eq!(open(&before_vote).unwrap().1.repairs, [""; 0], "{damage}");
    fixture.log().save_vote(vote).unwrap();
    fixture.close();
    fixture.disk.crash(CrashPolicy::LoseUnsynced);
    let (log, found) = open(&fixture.disk).unwrap();
    assert_eq!((found.repairs, found.corrupt_entries, found.vote), (vec![], vec![], Some(vote)), "{damage}");
    assert_eq!(log.read(0..99, usize::MAX).unwrap(), entries, "{damage}");
}

#[test]
fn damaged_entries_and_index_records_are_found() {
    for index in [0, 9, 19] {
        for part in [Part::Payload, Part::Head, Part::IndexRecord] {
            let (fixture, entries) = written();
            fixture.corrupt(Corruption::Flip, &fixture.location(index, part));
            expect_whole_after_verification(fixture, entries, &format!("{part:?} of entry {index}"));
        }
    }
}

#[test]
fn unreadable_sector_of_index_records_is_written_again() {
    let (fixture, entries) = written();
    fixture.corrupt(Corruption::Unreadable, &fixture.location(19, Part::IndexRecord));
    expect_whole_after_verification(fixture, entries, "unreadable");
}

#[test]
fn damaged_header_and_vote_are_written_again() {
    for path in [segment_path(0), Path::new(DIR).join(META_NAMES[0])] {
        let (fixture, entries) = written();
        fixture.corrupt(Corruption::Zero, &FileRange { path: path.clone(), range: 0..32 });
        expect_whole_after_verification(fixture, entries, &path.display().to_string());
    }
}

#[test]
fn removed_files_are_written_again() {
    let names = written().0.disk.list(Path::new(DIR)).unwrap();
    for name in names.iter().filter(|name| name.ends_with(".seg") || META_NAMES.contains(&name.as_str())) {
        let (fixture, entries) = written();
        fixture.disk.remove_file(&Path::new(DIR).join(name)).unwrap();
        expect_whole_after_verification(fixture, entries, name);
    }
}

#[test]
fn removed_vote_counts_as_missing_until_its_name_is_durable() {
    let (fixture, entries) = written();
    fixture.disk.delete(&Path::new(DIR).join(META_NAMES[0]));
    fixture.disk.fail_next_sync();
    fixture.log().verify_files().unwrap_err();
    assert!(!fixture.log().has_files());
    expect_whole_after_verification(fixture, entries, "failed sync");
}

#[test]
fn whole_log_is_not_written() {
    let (fixture, _) = written();
    fixture.disk.fail_writes(5);
    verify(fixture.log());
    assert_eq!(fixture.log().corrupt_entries(), []);
}
