//! Valid records that reappear after the meta record has dropped their truncation: only the chain reveals them.

use holdfast_base::types::Vote;

use super::fixture::{FileRange, Part, WalFixture};
use super::*;
use crate::wal::CorruptEntry;

/// Entries 2 to 4 are from term 3, then truncated and rewritten with term 2 by a leader of term 4, followed by enough
/// truncations to drop this one from the meta record. Returns the old data.
fn rewritten() -> (WalFixture, Vec<(FileRange, Vec<u8>)>) {
    let mut fixture = WalFixture::new();
    fixture.open().unwrap();
    let vote = |fixture: &WalFixture, term| fixture.log().save_vote(Vote { term, node: 1, committed: true }).unwrap();
    let append = |fixture: &WalFixture, term, indexes: std::ops::Range<u64>, text: &'static str| {
        let entries: Vec<_> = indexes.map(|index| entry(term, index, text)).collect();
        fixture.log().append(&entries).unwrap();
        fixture.log().sync().unwrap();
    };
    vote(&fixture, 3);
    append(&fixture, 2, 0..2, "same");
    append(&fixture, 3, 2..5, "old!");
    fixture.locate_entries();
    let pieces = (2..5).flat_map(|index| [Part::IndexRecord, Part::Frame].map(|part| fixture.location(index, part)));
    let old = pieces.map(|piece| (piece.clone(), fixture.bytes(&piece))).collect();
    vote(&fixture, 4);
    fixture.log().truncate_after(Some(LogId { term: 2, index: 1 })).unwrap();
    append(&fixture, 2, 2..5, "new!");
    for index in 5..25 {
        append(&fixture, 4, index..index + 2, "cut");
        fixture.log().truncate_after(Some(LogId { term: 4, index })).unwrap();
    }
    fixture.close();
    fixture.disk.kill();
    (fixture, old)
}

#[test]
fn stale_entry_between_new_ones_is_corrupt() {
    for index in 2..5 {
        let (mut fixture, old) = rewritten();
        let at = (index - 2) as usize * 2;
        for (piece, bytes) in &old[at..at + 2] {
            fixture.disk.overwrite(&piece.path, piece.range.start, bytes);
        }
        if index == 4 {
            // Its neighbours have terms 2 and 4.
            let error = fixture.open().unwrap_err().to_string();
            assert!(error.contains("4-4"), "{error}");
            continue;
        }
        let opened = fixture.open().unwrap();
        assert_eq!(opened.corrupt_entries, [CorruptEntry { term: 2, index }]);
        assert_eq!(opened.last, Some(LogId { term: 4, index: 24 }));
        let rest: Vec<RawEntry> = (index + 1..5).map(|index| entry(2, index, "new!")).collect();
        assert_eq!(fixture.log().read(index + 1..5, usize::MAX).unwrap(), rest);
    }
}

#[test]
fn stale_record_or_frame_yields_to_the_new_one() {
    for (position, half) in ["index record", "frame"].into_iter().enumerate() {
        let (mut fixture, old) = rewritten();
        let (piece, bytes) = &old[position];
        fixture.disk.overwrite(&piece.path, piece.range.start, bytes);
        let opened = fixture.open().unwrap();
        match half {
            "index record" => {
                assert_eq!((opened.corrupt_entries, opened.repairs.len()), (vec![], 1));
                assert_eq!(fixture.log().read(2..3, usize::MAX).unwrap(), [entry(2, 2, "new!")]);
            }
            _ => assert_eq!(opened.corrupt_entries, [CorruptEntry { term: 2, index: 2 }]),
        }
    }
}
