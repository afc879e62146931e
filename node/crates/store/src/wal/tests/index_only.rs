//! A start that reads only the index of the segments that the state covers.

use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::types::Vote;

use super::fixture::{Corruption, FileRange, Part, segment_path};
use super::verify::{verify, written};
use super::*;
use crate::wal::CorruptEntry;
use crate::wal::index_record::INDEX_RECORD_BYTES;
use crate::wal::segment::HEADER_BYTES;

/// Opens a copy of the disk.
fn open_with(disk: &FaultyDisk, applied_index: u64) -> Result<(Wal, WalOpenReport), WalOpenError> {
    Wal::open(Arc::new(disk.copy(1)), Path::new(DIR), WalOptions { applied_index, ..small() }, IDENTITY)
}

#[test]
fn only_segments_before_the_applied_entry_stay_unverified() {
    let (fixture, entries) = written();
    for (applied_index, unverified_end) in [(0, 0), (8, 0), (9, 8), (16, 8), (17, 16), (99, 16)] {
        let (log, found) = open_with(&fixture.disk, applied_index).unwrap();
        assert_eq!((log.unverified_end(), found.repairs), (unverified_end, vec![]), "applied {applied_index}");
        assert_eq!(log.read(0..99, usize::MAX).unwrap(), entries);
    }
}

#[test]
fn corrupt_frame_is_found_by_a_read_or_by_verification() {
    let (fixture, _) = written();
    fixture.corrupt(Corruption::Flip, &fixture.location(3, Part::Payload));
    for find in [verify, |log: &Wal| assert!(log.read(3..4, usize::MAX).is_err())] {
        let (log, found) = open_with(&fixture.disk, 19).unwrap();
        assert_eq!(found.corrupt_entries, []);
        find(&log);
        assert_eq!(log.corrupt_entries(), [CorruptEntry { term: 1, index: 3 }]);
    }
}

#[test]
fn any_damage_has_the_same_result_as_after_a_full_scan() {
    let path = segment_path(8);
    let length = written().0.disk.contents(&path).unwrap().len() as u64;
    for corruption in [Corruption::Flip, Corruption::Zero, Corruption::Unreadable] {
        for offset in (0..128).chain(HEADER_BYTES..length).step_by(16) {
            let (fixture, _) = written();
            fixture.corrupt(corruption, &FileRange { path: path.clone(), range: offset..offset + 16 });
            let [full, deferred] = [0, 19].map(|applied_index| {
                let (log, found) = open_with(&fixture.disk, applied_index).unwrap();
                verify(&log);
                (found.last, found.repairs, log.corrupt_entries())
            });
            assert_eq!(deferred, full, "{corruption:?} at {offset}");
        }
    }
}

#[test]
fn index_from_before_a_truncation_is_not_trusted() {
    let (fixture, mut entries) = written();
    let index = FileRange { path: segment_path(0), range: HEADER_BYTES..HEADER_BYTES + 8 * INDEX_RECORD_BYTES };
    let stale = fixture.bytes(&index);
    // More truncations than the meta record remembers.
    for (term, kept) in (2..).zip(5..80) {
        fixture.log().save_vote(Vote { term, node: 1, committed: true }).unwrap();
        entries.truncate(kept);
        fixture.log().truncate_after(entries.last().map(|last| last.log_id)).unwrap();
        entries.extend([0, 1].map(|step| entry(term, kept as u64 + step, "another")));
        fixture.log().append(&entries[kept..]).unwrap();
        fixture.log().sync().unwrap();
    }
    let file = fixture.disk.open(&index.path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&stale, HEADER_BYTES).and_then(|()| file.sync()).unwrap();
    let (log, _) = open_with(&fixture.disk, 70).unwrap();
    assert_eq!(log.read(0..99, usize::MAX).unwrap(), entries);
}

#[test]
fn short_segment_is_read_whole_and_foreign_one_is_rejected() {
    let (fixture, _) = written();
    let file = fixture.disk.open(&segment_path(0), OpenMode::ReadWrite).unwrap();
    let length = file.len().unwrap();
    file.set_len(HEADER_BYTES + 8 * INDEX_RECORD_BYTES).and_then(|()| file.sync()).unwrap();
    assert_eq!(open_with(&fixture.disk, 19).unwrap().1.corrupt_entries.len(), 8);

    let mut header = fixture.log().shared.read().segments[0].segment.header;
    header.identity.member = MemberId(7);
    file.set_len(length).and_then(|()| file.write_all_at(&header.encode(), 0)).and_then(|()| file.sync()).unwrap();
    assert!(matches!(open_with(&fixture.disk, 19), Err(WalOpenError::WrongOwner { .. })));
}
