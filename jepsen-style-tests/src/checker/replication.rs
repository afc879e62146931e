//! Clusters that follow each other: all have the same state at the same position of a primary's log, an epoch has one
//! primary, and a forced promotion repeats no revision.

use std::collections::BTreeMap;
use std::fmt;

/// An entry of the log of an epoch's primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The first revision after the last forced promotion, or 0. Both sides of a fork count their epochs on.
    pub fork: i64,
    pub epoch: u64,
    pub index: u64,
}

/// The state of one member at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSample {
    pub region: usize,
    pub node: usize,
    pub is_primary: bool,
    pub position: Position,
    /// Of all rows that the clusters share.
    pub hash: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    Differ {
        one: StateSample,
        other: StateSample,
    },
    TwoPrimaries {
        one: StateSample,
        other: StateSample,
    },
    /// The promoted cluster has acknowledged a revision that is not above all of the old primary.
    RevisionRepeats {
        old: i64,
        new: i64,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Differ { one, other } => write!(out, "different states at one position: {one:?}, {other:?}"),
            Self::TwoPrimaries { one, other } => write!(out, "two primaries in one epoch: {one:?}, {other:?}"),
            Self::RevisionRepeats { old, new } => {
                write!(out, "revisions repeat: the old primary has reached {old}, and the new one has issued {new}")
            }
        }
    }
}

#[must_use]
pub fn check(samples: &[StateSample]) -> Vec<Violation> {
    let (mut states, mut primaries, mut violations) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for other in samples.iter().copied() {
        let one = *states.entry(other.position).or_insert(other);
        if one.hash != other.hash {
            violations.push(Violation::Differ { one, other });
        }
        if other.is_primary {
            let one = *primaries.entry((other.position.fork, other.position.epoch)).or_insert(other);
            if one.region != other.region {
                violations.push(Violation::TwoPrimaries { one, other });
            }
        }
    }
    violations
}

/// The positions at which several clusters were sampled. Only these compare a secondary with its primary.
#[must_use]
pub fn compared_positions(samples: &[StateSample]) -> usize {
    let mut regions: BTreeMap<Position, (usize, bool)> = BTreeMap::new();
    for sample in samples {
        let (first, is_compared) = regions.entry(sample.position).or_insert((sample.region, false));
        *is_compared |= *first != sample.region;
    }
    regions.values().filter(|(_, is_compared)| *is_compared).count()
}

/// `old` is the last revision of the old primary, and `new` are those of the writes on the promoted cluster.
#[must_use]
pub fn check_revisions(old: i64, new: impl IntoIterator<Item = i64>) -> Option<Violation> {
    new.into_iter().min().filter(|new| *new <= old).map(|new| Violation::RevisionRepeats { old, new })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(region: usize, is_primary: bool, epoch: u64, index: u64, hash: u64) -> StateSample {
        StateSample { region, node: 0, is_primary, position: Position { fork: 0, epoch, index }, hash }
    }

    #[test]
    fn lagging_secondary_and_switch_pass() {
        let samples = [
            sample(0, true, 0, 5, 50),
            sample(0, true, 0, 6, 60),
            sample(1, false, 0, 5, 50),
            sample(1, true, 1, 5, 7),
        ];
        assert_eq!((check(&samples), compared_positions(&samples)), (Vec::new(), 1));
        assert_eq!(check_revisions(9, [10, 11]), None);
    }

    #[test]
    fn different_state_second_primary_and_repeated_revision_are_reported() {
        let (one, other) = (sample(0, true, 0, 5, 50), sample(1, false, 0, 5, 51));
        assert_eq!(check(&[one, other]), [Violation::Differ { one, other }]);
        let other = sample(1, true, 0, 6, 60);
        assert_eq!(check(&[one, other]), [Violation::TwoPrimaries { one, other }]);
        assert_eq!(check_revisions(9, [10, 9]), Some(Violation::RevisionRepeats { old: 9, new: 9 }));
    }
}
