//! When index records are durable. Each test loses power and then corrupts an acknowledged entry: only its index record
//! distinguishes it from a torn write.

use holdfast_base::env::CrashPolicy;
use holdfast_base::types::Vote;

use super::fixture::{Corruption, Part, WalFixture};
use super::*;
use crate::wal::CorruptEntry;

fn voted(term: u64) -> WalFixture {
    let mut fixture = WalFixture::new();
    fixture.open().unwrap();
    fixture.log().save_vote(Vote { term, node: 1, committed: true }).unwrap();
    fixture
}

/// Writes entries of these terms as one batch.
fn write(fixture: &WalFixture, first: u64, terms: &[u64]) {
    let entries: Vec<_> = (first..).zip(terms).map(|(index, term)| entry(*term, index, "acknowledged")).collect();
    fixture.log().append(&entries).unwrap();
    fixture.log().sync().unwrap();
}

/// The log's last entry, and those that it reports as corrupt.
fn open_after_power_loss(mut fixture: WalFixture, corrupt_entry: u64) -> (Option<LogId>, Vec<LogId>) {
    fixture.close();
    fixture.disk.crash(CrashPolicy::LoseUnsynced);
    fixture.corrupt(Corruption::Flip, &fixture.location(corrupt_entry, Part::Payload));
    let opened = fixture.open().unwrap();
    (opened.last, opened.corrupt_entries.into_iter().map(CorruptEntry::log_id).collect())
}

#[test]
fn idle_log_makes_them_durable() {
    let last = LogId { term: 1, index: 2 };
    let fixture = voted(1);
    write(&fixture, 0, &[1; 3]);
    fixture.log().sync_index_records().unwrap();
    let syncs = fixture.disk.counters().syncs;
    fixture.log().sync_index_records().unwrap();
    assert_eq!(fixture.disk.counters().syncs, syncs, "nothing is left to sync");
    assert_eq!(open_after_power_loss(fixture, 2), (Some(last), vec![last]));

    let fixture = voted(1);
    write(&fixture, 0, &[1; 3]);
    let not_detectable = open_after_power_loss(fixture, 2);
    assert_eq!(not_detectable, (Some(LogId { term: 1, index: 1 }), vec![]), "the power loss came too early");
}

#[test]
fn next_batch_makes_them_durable() {
    let fixture = voted(3);
    write(&fixture, 0, &[1, 2, 3]);
    write(&fixture, 3, &[3]);
    assert_eq!(
        open_after_power_loss(fixture, 1),
        (Some(LogId { term: 3, index: 3 }), vec![LogId { term: 2, index: 1 }])
    );
}

/// The next batch's sync covers another file.
#[test]
fn full_segment_makes_them_durable() {
    let fixture = voted(3);
    write(&fixture, 0, &[1; 5]);
    write(&fixture, 5, &[1, 2, 3]);
    write(&fixture, 8, &[3]);
    assert_eq!(
        open_after_power_loss(fixture, 6),
        (Some(LogId { term: 3, index: 8 }), vec![LogId { term: 2, index: 6 }])
    );
}

/// After the end of the process, only the page cache may have them. A failed sync has even marked them as written.
#[test]
fn restart_makes_them_durable() {
    for fails in [false, true] {
        let mut fixture = voted(1);
        write(&fixture, 0, &[1; 3]);
        if fails {
            fixture.log().append(&[entry(1, 3, "not synced")]).unwrap();
            fixture.disk.fail_next_sync();
            fixture.log().sync().unwrap_err();
        } else {
            fixture.log().save_vote(Vote { term: 2, node: 1, committed: true }).unwrap();
        }
        fixture.close();
        fixture.disk.kill();
        fixture.open().unwrap();
        let last = fixture.log().last();
        let corrupt = LogId { term: 1, index: 2 };
        assert_eq!(open_after_power_loss(fixture, 2), (last, vec![corrupt]), "failed sync: {fails}");
    }
}
