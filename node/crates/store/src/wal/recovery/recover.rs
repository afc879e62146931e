//! Recovers the log: applies `rules.rs` to each index in order.
//!
//! Below D, every index becomes an entry or a corrupt entry. A lost term follows from the neighbours: terms never
//! decrease, so equal terms on both sides leave only one, and the next entry records where its term began. A segment's
//! header counts as a neighbour, because it names the entry before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use holdfast_base::types::LogId;

use super::rules::{self, EntryAction, LaterRecords, LogRegion};
use super::scan::SegmentScan;
use crate::wal::WalOpenError;
use crate::wal::frame::FrameHead;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord};
use crate::wal::meta::Meta;
use crate::wal::segment::{HEADER_BYTES, PrecedingEntry};

/// A segment, or a gap.
#[derive(Debug)]
pub(super) struct RecoveryInput {
    pub path: PathBuf,
    pub first: u64,
    /// From the segment's header, if that was good.
    pub previous: Option<PrecedingEntry>,
    pub scan: SegmentScan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryRecovery {
    Entry,
    /// Its index record is missing, as after a power loss.
    NotIndexed,
    /// Its index record was corrupt.
    Rebuilt,
    Corrupt,
}

/// An index that stays in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecoveredEntry {
    pub record: IndexRecord,
    pub recovery: EntryRecovery,
}

/// The result of recovery.
#[derive(Debug, Default)]
pub(super) struct RecoveredLog {
    /// One per index of the log.
    pub entries: Vec<RecoveredEntry>,
    /// The first index of a torn tail.
    pub discard_from: Option<u64>,
    /// The largest durable_before. What is above must be written again: after a failed fsync, the page cache may show
    /// data that the disk never got.
    pub durable_before: u64,
}

/// The segments have no gaps. `start` is the log's first index. `known_terms` come from other members.
pub(super) fn recover(
    inputs: &[RecoveryInput],
    start: u64,
    meta: &Meta,
    known_terms: &BTreeMap<u64, u64>,
) -> Result<RecoveredLog, WalOpenError> {
    let proven = inputs.iter().map(|input| input.first.max(input.scan.durable_before));
    let durable_before = proven.chain([meta.durable_before, start]).max().unwrap_or(start);
    let indexed = inputs.iter().map(|input| input.first + input.scan.index_records_end as u64);
    let synced_before = indexed.chain([durable_before]).max().unwrap_or(durable_before);
    let ends = inputs.iter().filter_map(|case| match case.scan.valid_end() {
        0 => None,
        slots => Some(case.first + slots as u64),
    });
    let valid_end = ends.max().unwrap_or(0);
    let mut recovery =
        LogRecovery { meta, start, known_terms, synced_before, valid_end, entries: Vec::new(), lost: None };
    let mut discard_from = None;
    for case in inputs {
        recovery.boundary(case)?;
        if let Some(end) = recovery.segment(case)? {
            discard_from = end.torn;
            break;
        }
    }
    recovery.resolve_lost(None)?;
    Ok(RecoveredLog { entries: recovery.entries, discard_from, durable_before })
}

/// The log ends before the last slot.
struct End {
    torn: Option<u64>,
}

/// Lost indexes, until a later entry proves their term.
struct LostEntries {
    path: PathBuf,
    offset: u64,
    first: u64,
    count: u64,
}

struct LogRecovery<'a> {
    meta: &'a Meta,
    start: u64,
    known_terms: &'a BTreeMap<u64, u64>,
    /// `D` in `rules.rs`.
    synced_before: u64,
    valid_end: u64,
    entries: Vec<RecoveredEntry>,
    lost: Option<LostEntries>,
}

impl LogRecovery<'_> {
    fn segment(&mut self, input: &RecoveryInput) -> Result<Option<End>, WalOpenError> {
        let skipped = self.start.saturating_sub(input.first);
        for (slot, evidence) in input.scan.slot_states.iter().enumerate().skip(skipped as usize) {
            let index = input.first + slot as u64;
            let region = if index < self.synced_before { LogRegion::Durable } else { LogRegion::Tail };
            let later = if index + 1 < self.valid_end { LaterRecords::SomethingValid } else { LaterRecords::Nothing };
            match (rules::entry(evidence.index_record, evidence.entry, region, later), evidence.record) {
                (EntryAction::Keep, Some(record)) => self.add_entry(record, EntryRecovery::Entry)?,
                (EntryAction::WriteIndexRecord, Some(record)) => self.add_entry(record, EntryRecovery::NotIndexed)?,
                (EntryAction::RebuildIndexRecord, Some(record)) => self.add_entry(record, EntryRecovery::Rebuilt)?,
                (EntryAction::KeepAsCorrupt, Some(record)) => self.add_entry(record, EntryRecovery::Corrupt)?,
                (EntryAction::DiscardTail, _) => return Ok(Some(End { torn: Some(index) })),
                (EntryAction::EndOfLog, _) => return Ok(Some(End { torn: None })),
                (EntryAction::ProveOrReject, _) | (_, None) => self.add_lost(input, index),
            }
        }
        Ok(None)
    }

    /// The next segment's header names the last entry before it.
    fn boundary(&mut self, input: &RecoveryInput) -> Result<(), WalOpenError> {
        let Some(previous) = input.previous else { return Ok(()) };
        if input.first <= self.start {
            return Ok(());
        }
        let fits = |kept: &RecoveredEntry| {
            kept.record.head.log_id == previous.log_id && (previous.crc == 0 || kept.record.chain_crc == previous.crc)
        };
        match (&mut self.lost, self.entries.last()) {
            (Some(lost), _) if lost.count > 1 => lost.count -= 1,
            (Some(_), _) => self.lost = None,
            (None, Some(last)) if !fits(last) => {
                self.entries.pop();
            }
            (None, _) => return Ok(()),
        }
        let record = self.record_without_frame(previous.log_id, previous.crc);
        self.add_entry(record, EntryRecovery::Corrupt)
    }

    fn add_entry(&mut self, record: IndexRecord, recovery: EntryRecovery) -> Result<(), WalOpenError> {
        self.resolve_lost(Some(&record))?;
        self.entries.push(RecoveredEntry { record, recovery });
        Ok(())
    }

    fn add_lost(&mut self, input: &RecoveryInput, index: u64) {
        match &mut self.lost {
            Some(lost) => lost.count += 1,
            None => {
                let offset = HEADER_BYTES + (index - input.first) * INDEX_RECORD_BYTES;
                self.lost = Some(LostEntries { path: input.path.clone(), offset, first: index, count: 1 });
            }
        }
    }

    /// Assigns terms to the lost indexes, or fails if the neighbours do not prove them.
    fn resolve_lost(&mut self, follower: Option<&IndexRecord>) -> Result<(), WalOpenError> {
        let Some(lost) = self.lost.take() else { return Ok(()) };
        let before = self.log_id_before(lost.first).map(|log_id| log_id.term);
        let after = follower.map(|record| record.head.log_id.term);
        let indexes = lost.first..lost.first + lost.count;
        let reported = || indexes.clone().map(|index| self.known_terms.get(&index).copied()).collect();
        let Some(terms) = follower.and_then(|follower| lost_terms(before, &indexes, follower)).or_else(reported) else {
            let side = |term: Option<u64>| term.map_or("nothing".to_owned(), |term| format!("term {term}"));
            return Err(WalOpenError::Unrecoverable {
                path: lost.path,
                offset: lost.offset,
                first: indexes.start,
                last: indexes.end - 1,
                bounds: format!("{} before, {} after", side(before), side(after)),
                next: follower.map(|record| record.head.log_id),
            });
        };
        for (index, term) in indexes.clone().zip(terms) {
            let is_last = index + 1 == indexes.end;
            let chain_crc = follower.filter(|_| is_last).map_or(0, |record| record.head.prev_crc);
            let record = self.record_without_frame(LogId { term, index }, chain_crc);
            self.entries.push(RecoveredEntry { record, recovery: EntryRecovery::Corrupt });
        }
        Ok(())
    }

    fn log_id_before(&self, index: u64) -> Option<LogId> {
        match self.entries.last() {
            Some(kept) => Some(kept.record.head.log_id),
            None => self.meta.purged.filter(|purged| purged.index + 1 == index),
        }
    }

    /// For an entry of which only the log id is known.
    fn record_without_frame(&self, log_id: LogId, chain_crc: u32) -> IndexRecord {
        let before = self.entries.last().map(|kept| kept.record);
        let head = FrameHead {
            log_id,
            kind: 0,
            length: 0,
            durable_before: 0,
            meta_version: before.map_or(0, |record| record.head.meta_version),
            prev_crc: before.map_or(0, |record| record.chain_crc),
            term_run: 0,
        };
        IndexRecord { head, crc: 0, chain_crc, offset: None }
    }
}

/// The terms of lost entries between one of term `before` and `follower`, if there is only one possibility.
fn lost_terms(before: Option<u64>, lost: &Range<u64>, follower: &IndexRecord) -> Option<Vec<u64>> {
    let FrameHead { log_id, term_run, .. } = follower.head;
    if before == Some(log_id.term) {
        return Some(lost.clone().map(|_| log_id.term).collect());
    }
    let began = log_id.index.checked_sub(u64::from(term_run.checked_sub(1)?))?;
    if began > lost.start && before.is_none_or(|before| before + 1 != log_id.term) {
        // There may have been other terms in between.
        return None;
    }
    Some(lost.clone().map(|index| if index < began { log_id.term - 1 } else { log_id.term }).collect())
}

pub(super) fn missing_segment(path: PathBuf, first: u64, end: u64) -> RecoveryInput {
    RecoveryInput { path, first, previous: None, scan: SegmentScan::of_missing((end - first) as usize) }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::{ClusterId, MemberId};

    use super::*;
    use crate::wal::WalIdentity;
    use crate::wal::recovery::rules::{EntryState, IndexRecordState};
    use crate::wal::recovery::scan::SlotState;

    fn meta(purged: Option<LogId>) -> Meta {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        Meta { purged, ..Meta::fresh(identity, 8) }
    }

    /// One character per entry: the term of a good one, `?` for a lost one.
    fn case(first: u64, letters: &str, durable_before: u64) -> RecoveryInput {
        let evidence = letters.chars().enumerate().map(|(slot, letter)| match letter.to_digit(10) {
            None => SlotState::LOST,
            Some(term) => {
                let log_id = LogId { term: term.into(), index: first + slot as u64 };
                let head = FrameHead {
                    log_id,
                    kind: 0,
                    length: 0,
                    durable_before: 0,
                    meta_version: 0,
                    prev_crc: 0,
                    term_run: 0,
                };
                let record = Some(IndexRecord { head, crc: 0, chain_crc: 0, offset: Some(0) });
                SlotState { index_record: IndexRecordState::Good, entry: EntryState::Good, record }
            }
        });
        let scan = SegmentScan { slot_states: evidence.collect(), durable_before, ..SegmentScan::default() };
        RecoveryInput { path: PathBuf::from(format!("{first}")), first, previous: None, scan }
    }

    fn terms(inputs: &[RecoveryInput], start: u64, meta: &Meta) -> Result<String, String> {
        let recovered = recover(inputs, start, meta, &BTreeMap::new()).map_err(|error| error.to_string())?;
        let letters = recovered.entries.iter().map(|kept| match kept.recovery {
            EntryRecovery::Entry | EntryRecovery::NotIndexed | EntryRecovery::Rebuilt => {
                format!("{}", kept.record.head.log_id.term)
            }
            EntryRecovery::Corrupt => format!("({})", kept.record.head.log_id.term),
        });
        Ok(letters.collect())
    }

    #[test]
    fn equal_terms_on_both_sides_prove_a_lost_term() {
        assert_eq!(terms(&[case(1, "2??2", 5)], 1, &meta(None)).unwrap(), "2(2)(2)2");
        let error = terms(&[case(1, "2?3", 4)], 1, &meta(None)).unwrap_err();
        assert!(error.contains("2-2") && error.contains("term 2 before, term 3 after"), "{error}");
        assert!(terms(&[case(1, "22?", 4)], 1, &meta(None)).unwrap_err().contains("nothing after"));
    }

    #[test]
    fn purged_entry_proves_the_term_after_it() {
        let purged = meta(Some(LogId { term: 2, index: 4 }));
        assert_eq!(terms(&[case(5, "?2", 7)], 5, &purged).unwrap(), "(2)2");
        assert!(terms(&[case(5, "?2", 7)], 5, &meta(None)).is_err());
        assert_eq!(terms(&[case(3, "??22", 7)], 5, &purged).unwrap(), "22", "what is purged need not be proven");
    }

    #[test]
    fn segment_header_proves_the_entry_before_it() {
        let previous = |term, index| Some(PrecedingEntry { log_id: LogId { term, index }, crc: 0 });
        let second = |term| RecoveryInput { previous: previous(term, 3), ..case(4, "3", 0) };
        assert_eq!(terms(&[case(1, "22?", 0), second(3)], 1, &meta(None)).unwrap(), "22(3)3");
        assert_eq!(terms(&[case(1, "2??", 0), second(2)], 1, &meta(None)).unwrap(), "2(2)(2)3");
        assert!(terms(&[case(1, "2??", 0), second(3)], 1, &meta(None)).is_err());
        assert_eq!(terms(&[case(1, "222", 0), second(3)], 1, &meta(None)).unwrap(), "22(3)3", "a stale entry");
    }
}
