//! Historical reads: an old revision can be read until it is compacted, and not afterwards. A watch from an old
//! revision starts with the event there, or is canceled as compacted.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionWrite {
    pub key: String,
    pub revision: i64,
    pub value: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedValue {
    Absent,
    /// With the revision of its last change.
    Value {
        value: u64,
        modified: i64,
    },
    Compacted,
}

/// `called` and `returned` are positions in a common record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub key: String,
    pub at: i64,
    pub called: usize,
    pub returned: usize,
    pub seen: ObservedValue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    pub revision: i64,
    pub called: usize,
    /// `None` if not acknowledged.
    pub acknowledged: Option<usize>,
}

/// `read` and `reads` are indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Misses an acknowledged write.
    Lost { read: usize, revision: i64 },
    /// Written later, or at another revision than its writer received.
    WrongValue { read: usize },
    /// Two reads of one key at one revision differ.
    Inconsistent { reads: [usize; 2] },
    /// Answered after an acknowledged compaction.
    ReadAfterCompaction { read: usize, compacted: i64 },
    /// Rejected as compacted, without such a compaction.
    FalselyCompacted { read: usize },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { read, revision } => write!(out, "read {read} misses the write at {revision}"),
            Self::WrongValue { read } => write!(out, "read {read} does not match its revision"),
            Self::Inconsistent { reads: [one, other] } => {
                write!(out, "reads {one} and {other} of one revision differ")
            }
            Self::ReadAfterCompaction { read, compacted } => {
                write!(out, "read {read} answered after compaction up to {compacted}")
            }
            Self::FalselyCompacted { read } => write!(out, "read {read} rejected as compacted before any compaction"),
        }
    }
}

/// The first response of a watch from an acknowledged write on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumedWatch {
    pub key: String,
    pub at: i64,
    pub returned: usize,
    pub first: ObservedValue,
}

/// `watch` is an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchViolation {
    /// Does not start with the event at its start revision.
    Skipped { watch: usize },
    /// Canceled as compacted, without such a compaction.
    FalselyCompacted { watch: usize },
}

impl fmt::Display for WatchViolation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Skipped { watch } => write!(out, "watch {watch} does not begin at its revision"),
            Self::FalselyCompacted { watch } => {
                write!(out, "watch {watch} canceled as compacted before any compaction")
            }
        }
    }
}

#[must_use]
pub fn check_watches(compactions: &[Compaction], watches: &[ResumedWatch]) -> Vec<WatchViolation> {
    let violation = |(watch, one): (usize, &ResumedWatch)| match one.first {
        ObservedValue::Value { modified, .. } if modified == one.at => None,
        ObservedValue::Value { .. } | ObservedValue::Absent => Some(WatchViolation::Skipped { watch }),
        ObservedValue::Compacted => {
            let requested = |compaction: &Compaction| compaction.revision > one.at && compaction.called < one.returned;
            (!compactions.iter().any(requested)).then_some(WatchViolation::FalselyCompacted { watch })
        }
    };
    watches.iter().enumerate().filter_map(violation).collect()
}

#[must_use]
pub fn check(writes: &[RevisionWrite], compactions: &[Compaction], reads: &[Read]) -> Vec<Violation> {
    let mut by_key: BTreeMap<&str, BTreeMap<i64, u64>> = BTreeMap::new();
    let mut revisions: BTreeMap<u64, i64> = BTreeMap::new();
    for RevisionWrite { key, revision, value } in writes {
        by_key.entry(key).or_default().insert(*revision, *value);
        revisions.insert(*value, *revision);
    }
    let mut violations = Vec::new();
    let mut first: BTreeMap<(&str, i64), usize> = BTreeMap::new();
    for (read, one) in reads.iter().enumerate() {
        if one.seen == ObservedValue::Compacted {
            let requested = |compaction: &Compaction| compaction.revision > one.at && compaction.called < one.returned;
            if !compactions.iter().any(requested) {
                violations.push(Violation::FalselyCompacted { read });
            }
            continue;
        }
        let dropped = compactions.iter().filter(|compaction| compaction.acknowledged.is_some_and(|at| at < one.called));
        if let Some(compacted) =
            dropped.map(|compaction| compaction.revision).max().filter(|revision| *revision > one.at)
        {
            violations.push(Violation::ReadAfterCompaction { read, compacted });
        }
        let modified = if let ObservedValue::Value { modified, .. } = one.seen { modified } else { 0 };
        let newest = by_key.get(&*one.key).and_then(|writes| writes.range(..=one.at).next_back());
        if let Some((&revision, _)) = newest.filter(|(revision, _)| **revision > modified) {
            violations.push(Violation::Lost { read, revision });
        }
        if let ObservedValue::Value { value, modified } = one.seen
            && (modified > one.at || revisions.get(&value).is_some_and(|right| *right != modified))
        {
            violations.push(Violation::WrongValue { read });
        }
        let before = *first.entry((&one.key, one.at)).or_insert(read);
        if reads[before].seen != one.seen {
            violations.push(Violation::Inconsistent { reads: [before, read] });
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes() -> Vec<RevisionWrite> {
        let write = |revision, value| RevisionWrite { key: "k".to_owned(), revision, value };
        vec![write(3, 30), write(5, 50)]
    }

    fn read(at: i64, called: usize, seen: ObservedValue) -> Read {
        Read { key: "k".to_owned(), at, called, returned: called + 1, seen }
    }

    fn value(value: u64, modified: i64) -> ObservedValue {
        ObservedValue::Value { value, modified }
    }

    #[test]
    fn historical_reads_pass_until_compaction() {
        let reads = [
            read(2, 0, ObservedValue::Absent),
            read(4, 2, value(30, 3)),
            // A write with unknown outcome at 4 or 6 may be visible.
            read(6, 4, value(60, 6)),
            read(5, 30, value(50, 5)),
            read(4, 30, ObservedValue::Compacted),
            // While the compaction is in progress, both results are valid.
            read(4, 12, value(30, 3)),
            read(4, 14, ObservedValue::Compacted),
        ];
        let compaction = Compaction { revision: 5, called: 11, acknowledged: Some(20) };
        assert_eq!(check(&writes(), &[compaction], &reads), []);
    }

    #[test]
    fn watch_passes_at_start_revision_or_compacted() {
        let watch = |at, first| ResumedWatch { key: "k".to_owned(), at, returned: 9, first };
        let compaction = Compaction { revision: 5, called: 7, acknowledged: None };
        let right = [watch(3, value(30, 3)), watch(3, ObservedValue::Compacted), watch(5, value(50, 5))];
        assert_eq!(check_watches(&[compaction], &right), []);
        let skipped = [watch(3, value(50, 5)), watch(5, ObservedValue::Compacted)];
        assert_eq!(
            check_watches(&[compaction], &skipped),
            [WatchViolation::Skipped { watch: 0 }, WatchViolation::FalselyCompacted { watch: 1 }]
        );
        let later = Compaction { called: 10, ..compaction };
        assert_eq!(check_watches(&[later], &right[1..2]), [WatchViolation::FalselyCompacted { watch: 0 }]);
    }

    #[test]
    fn wrong_historical_reads_are_reported() {
        let found = |reads: &[Read]| check(&writes(), &[], reads);
        assert_eq!(found(&[read(5, 0, value(30, 3))]), [Violation::Lost { read: 0, revision: 5 }]);
        assert_eq!(found(&[read(5, 0, ObservedValue::Absent)]), [Violation::Lost { read: 0, revision: 5 }]);
        assert_eq!(found(&[read(4, 0, value(50, 5))]), [Violation::WrongValue { read: 0 }]);
        assert_eq!(found(&[read(6, 0, value(50, 6))]), [Violation::WrongValue { read: 0 }]);
        let changed = [read(4, 0, value(30, 3)), read(4, 2, value(40, 4))];
        assert_eq!(found(&changed), [Violation::Inconsistent { reads: [0, 1] }]);
        assert_eq!(found(&[read(4, 0, ObservedValue::Compacted)]), [Violation::FalselyCompacted { read: 0 }]);
        let done = Compaction { revision: 5, called: 0, acknowledged: Some(1) };
        let undead = check(&writes(), &[done], &[read(4, 2, value(30, 3))]);
        assert_eq!(undead, [Violation::ReadAfterCompaction { read: 0, compacted: 5 }]);
    }
}
