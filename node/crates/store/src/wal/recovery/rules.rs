//! The decision table of recovery, as pure functions.
//!
//! # Entries
//!
//! `D`: every index below it was synced. It is the largest surviving durable_before, or one past the last valid index
//! record, because those are written after the sync of their batch. From D on there is at most one batch, which was
//! torn or has lost its index records. `later`: a later entry is valid, which proves nothing, as any part of a torn
//! batch may survive; `-`: any; `other`: a valid frame, but misdirected or left by a lost write; `record`: the index
//! record.
//!
//! ```text
//! row  record       entry        region    later   decision
//!  1   good         good         -         -       keep
//!  2   good         not good     -         -       corrupt entry: it was synced
//!  3   blank        good         -         -       keep, write its index record: a power loss came before its sync
//!  4   bad          good         -         -       keep, rebuild the index record from the entry
//!  5   not good     not good     below D   -       prove: a corrupt entry if its neighbours prove its term, else fail
//!  6   blank        bad, other   tail      -       discard: a torn write
//!  7   blank        blank        tail      yes     discard: a torn write, of which a later part survived
//!  8   blank        blank        tail      no      end of the log
//!  9   bad          blank        tail      no      end of the log; the corrupt slot was never used
//! 10   bad          blank        tail      yes     prove
//! 11   bad          bad, other   tail      -       prove: a sector is never torn, so the index record is corrupt
//! ```
//!
//! Power losses alone lead to the rows 1, 3, 6, 7 and 8 only. Discarding removes everything from there on, as no part
//! of a torn batch was acknowledged.
//!
//! # Segments
//!
//! ```text
//! region         file      header    decision
//! superseded     -         -         remove: purged, truncated, or still being created at the crash
//! beyond meta    -         -         fail: it has entries that meta does not cover, so the vote is stale
//! newest         missing   -         fail: its content is unknown
//! inside         missing   -         corrupt entries: each by rows 2 and 5, without index record and entry
//! inside, newest found     lost      fail: its layout cannot be proven
//! inside, newest found     proven    keep, rewrite the header
//! inside, newest short     not lost  keep, extend it again: the missing part is corrupt
//! inside, newest long      not lost  keep, report: nothing refers to the excess
//! inside, newest whole     good      keep
//! ```
//!
//! # The vote
//!
//! ```text
//! meta.a      meta.b      segments   decision
//! version v   version w   -          use the newer, rebuild the older
//! version v   not valid   -          use the valid one, rebuild the other (and the same with a and b swapped)
//! missing     missing     none       fresh: the directory never had a log
//! otherwise                          lost: never start as a voter
//! ```

use holdfast_base::env::mutant_active;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexRecordState {
    Good,
    Blank,
    /// Corrupt, unreadable, or of another index.
    Bad,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryState {
    /// Matches its index record, or without one, its neighbours.
    Good,
    Blank,
    /// Corrupt, unreadable, or not found.
    Bad,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogRegion {
    Durable,
    Tail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaterRecords {
    Nothing,
    SomethingValid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryAction {
    Keep,
    WriteIndexRecord,
    RebuildIndexRecord,
    KeepAsCorrupt,
    ProveOrReject,
    DiscardTail,
    EndOfLog,
}

/// The decision for one index.
pub(super) fn entry(
    index_record: IndexRecordState,
    entry: EntryState,
    region: LogRegion,
    later: LaterRecords,
) -> EntryAction {
    use EntryState as E;
    use IndexRecordState as I;
    match (index_record, entry, region, later) {
        (I::Good, E::Blank | E::Bad | E::Other, _, _) if mutant_active!(CorruptEntryTruncated) => {
            EntryAction::DiscardTail
        }
        (I::Good, E::Good, _, _) => EntryAction::Keep,
        (I::Good, E::Blank | E::Bad | E::Other, _, _) => EntryAction::KeepAsCorrupt,
        (I::Blank, E::Good, _, _) => EntryAction::WriteIndexRecord,
        (I::Bad, E::Good, _, _) => EntryAction::RebuildIndexRecord,
        (I::Blank | I::Bad, E::Blank | E::Bad | E::Other, LogRegion::Durable, _) => EntryAction::ProveOrReject,
        (I::Blank, E::Bad | E::Other, LogRegion::Tail, _) => EntryAction::DiscardTail,
        (I::Blank, E::Blank, LogRegion::Tail, LaterRecords::SomethingValid) => EntryAction::DiscardTail,
        (I::Blank, E::Blank, LogRegion::Tail, LaterRecords::Nothing) => EntryAction::EndOfLog,
        (I::Bad, E::Blank, LogRegion::Tail, LaterRecords::Nothing) => EntryAction::EndOfLog,
        (I::Bad, E::Blank, LogRegion::Tail, LaterRecords::SomethingValid) => EntryAction::ProveOrReject,
        (I::Bad, E::Bad | E::Other, LogRegion::Tail, _) => EntryAction::ProveOrReject,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentPosition {
    Superseded,
    BeyondMeta,
    Inside,
    Newest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileSizeState {
    Whole,
    Short,
    Long,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderState {
    Good,
    /// Corrupt, but index records and frames match under one layout only.
    Proven,
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentAction {
    Remove,
    RejectStaleVote,
    RejectMissing,
    RejectHeader,
    AllCorrupt,
    Keep,
}

/// `file` and `head` show what to repair with `Retention`.
pub(super) fn segment(position: SegmentPosition, file: FileSizeState, head: HeaderState) -> SegmentAction {
    use SegmentPosition as P;
    match (position, file, head) {
        (P::Superseded, _, _) => SegmentAction::Remove,
        (P::BeyondMeta, _, _) => SegmentAction::RejectStaleVote,
        (P::Newest, FileSizeState::Missing, _) => SegmentAction::RejectMissing,
        (P::Inside, FileSizeState::Missing, _) => SegmentAction::AllCorrupt,
        (P::Inside | P::Newest, _, HeaderState::Lost) => SegmentAction::RejectHeader,
        (P::Inside | P::Newest, _, HeaderState::Good | HeaderState::Proven) => SegmentAction::Keep,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetaCopy {
    Version(u64),
    Corrupt,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetaAction {
    /// Both copies have the same version.
    Agree,
    UseFirst,
    UseSecond,
    Fresh,
    Lost,
}

/// Whether the directory has any segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segments {
    None,
    Some,
}

pub(super) fn meta(first: MetaCopy, second: MetaCopy, segments: Segments) -> MetaAction {
    use MetaCopy as C;
    match (first, second, segments) {
        (C::Version(first), C::Version(second), _) if first == second => MetaAction::Agree,
        (C::Version(first), C::Version(second), _) if first < second => MetaAction::UseSecond,
        (C::Version(_), _, _) => MetaAction::UseFirst,
        (C::Corrupt | C::Missing, C::Version(_), _) => MetaAction::UseSecond,
        (C::Missing, C::Missing, Segments::None) => MetaAction::Fresh,
        (C::Corrupt | C::Missing, C::Corrupt | C::Missing, _) => MetaAction::Lost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX_RECORD_STATES: [IndexRecordState; 3] =
        [IndexRecordState::Good, IndexRecordState::Blank, IndexRecordState::Bad];
    const ENTRIES: [EntryState; 4] = [EntryState::Good, EntryState::Blank, EntryState::Bad, EntryState::Other];

    /// The table above, one line per row: index records, entries, regions, later, decision.
    const ROWS: [(&str, EntryAction); 11] = [
        ("G|G|DT|yn", EntryAction::Keep),
        ("G|BXO|DT|yn", EntryAction::KeepAsCorrupt),
        ("B|G|DT|yn", EntryAction::WriteIndexRecord),
        ("X|G|DT|yn", EntryAction::RebuildIndexRecord),
        ("BX|BXO|D|yn", EntryAction::ProveOrReject),
        ("B|XO|T|yn", EntryAction::DiscardTail),
        ("B|B|T|y", EntryAction::DiscardTail),
        ("B|B|T|n", EntryAction::EndOfLog),
        ("X|B|T|n", EntryAction::EndOfLog),
        ("X|B|T|y", EntryAction::ProveOrReject),
        ("X|XO|T|yn", EntryAction::ProveOrReject),
    ];

    #[test]
    fn decision_table_is_complete_and_unambiguous() {
        for (index_record, record_letter) in INDEX_RECORD_STATES.into_iter().zip("GBX".chars()) {
            for (state, entry_letter) in ENTRIES.into_iter().zip("GBXO".chars()) {
                for (region, region_letter) in [(LogRegion::Durable, 'D'), (LogRegion::Tail, 'T')] {
                    for (later, later_letter) in [(LaterRecords::SomethingValid, 'y'), (LaterRecords::Nothing, 'n')] {
                        let letters = [record_letter, entry_letter, region_letter, later_letter];
                        let rows: Vec<_> = ROWS
                            .iter()
                            .filter(|(row, _)| row.split('|').zip(letters).all(|(set, letter)| set.contains(letter)))
                            .collect();
                        assert_eq!(rows.len(), 1, "rows for {letters:?}");
                        assert_eq!(entry(index_record, state, region, later), rows[0].1, "{letters:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn durable_entries_are_never_discarded() {
        for index_record in INDEX_RECORD_STATES {
            for state in ENTRIES {
                for later in [LaterRecords::SomethingValid, LaterRecords::Nothing] {
                    let action = entry(index_record, state, LogRegion::Durable, later);
                    assert!(!matches!(action, EntryAction::DiscardTail | EntryAction::EndOfLog));
                }
            }
        }
    }

    /// A sector is never torn, and index records are written after the sync of their entries.
    #[test]
    fn power_losses_make_no_entry_corrupt() {
        for state in ENTRIES {
            for later in [LaterRecords::SomethingValid, LaterRecords::Nothing] {
                let action = entry(IndexRecordState::Blank, state, LogRegion::Tail, later);
                assert!(!matches!(action, EntryAction::KeepAsCorrupt | EntryAction::ProveOrReject), "{state:?}");
            }
        }
    }

    #[test]
    fn segment_decision_table() {
        use FileSizeState as F;
        use HeaderState as H;
        use SegmentAction as V;
        use SegmentPosition as P;
        for head in [H::Good, H::Proven, H::Lost] {
            for file in [F::Whole, F::Short, F::Long, F::Missing] {
                assert_eq!(segment(P::Superseded, file, head), V::Remove);
                assert_eq!(segment(P::BeyondMeta, file, head), V::RejectStaleVote);
                for position in [P::Inside, P::Newest] {
                    let expected = match (file, head) {
                        (F::Missing, _) if position == P::Newest => V::RejectMissing,
                        (F::Missing, _) => V::AllCorrupt,
                        (_, H::Lost) => V::RejectHeader,
                        _ => V::Keep,
                    };
                    assert_eq!(segment(position, file, head), expected, "{position:?} {file:?} {head:?}");
                }
            }
        }
    }

    #[test]
    fn meta_decision_table() {
        use MetaAction as V;
        use MetaCopy as C;
        for segments in [Segments::None, Segments::Some] {
            assert_eq!(meta(C::Version(3), C::Version(3), segments), V::Agree);
            assert_eq!(meta(C::Version(4), C::Version(3), segments), V::UseFirst);
            assert_eq!(meta(C::Version(3), C::Version(4), segments), V::UseSecond);
            for bad in [C::Corrupt, C::Missing] {
                assert_eq!(meta(C::Version(3), bad, segments), V::UseFirst);
                assert_eq!(meta(bad, C::Version(3), segments), V::UseSecond);
                assert_eq!(meta(bad, C::Corrupt, segments), V::Lost);
                assert_eq!(meta(C::Corrupt, bad, segments), V::Lost);
            }
        }
        assert_eq!(meta(C::Missing, C::Missing, Segments::None), V::Fresh);
        assert_eq!(meta(C::Missing, C::Missing, Segments::Some), V::Lost);
    }
}
