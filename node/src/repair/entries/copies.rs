//! Decides whether a corrupt log entry that no member can restore is certainly not committed.
//!
//! ```text
//!   no leader, and no member has the entry whole
//!     1  the member votes for itself in a new term T, and queries all voters in T
//!     2  each saves the same vote, so it accepts nothing more from leaders before T, and then reports what it has
//!     3  at least half of every configuration lacks the entry: no leader before T has committed it, or will
//!     4  the member drops the entry and all after it, if it still has its vote of T
//! ```
//!
//! A later leader may have the entry and commit it. The member then gets it again, because it drops nothing once it has
//! accepted a later term. An entry that was purged was committed, and a corrupt one may have been, so neither counts as
//! missing. `node/tests/log_repair` checks this rule with a model checker.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::env::mutant_active;
use holdfast_base::types::LogId;

/// What a member has of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum EntryCopy {
    Whole,
    /// Applied, and perhaps purged: committed.
    Covered,
    Corrupt,
    /// Never received, or truncated for another entry.
    Absent,
}

impl EntryCopy {
    /// Classifies what a member's log has at the entry's index: `found`, and whether it is `corrupt`. The member's
    /// state or snapshot has all entries up to `covered`.
    pub fn classify(entry: LogId, covered: Option<u64>, found: Option<LogId>, is_corrupt: bool) -> Self {
        if covered.is_some_and(|covered| covered >= entry.index) {
            Self::Covered
        } else if found != Some(entry) {
            Self::Absent
        } else if is_corrupt {
            Self::Corrupt
        } else {
            Self::Whole
        }
    }

    /// For log lines.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Whole => "whole",
            Self::Covered => "applied",
            Self::Corrupt => "corrupt",
            Self::Absent => "absent",
        }
    }
}

/// Whether an entry is certainly not committed, given the copies of the members that have answered. `voters` are the
/// groups of all configurations that may be in force: each commits only with a majority of its own.
pub fn is_uncommitted(voters: &[BTreeSet<u64>], copies: &BTreeMap<u64, EntryCopy>) -> bool {
    let cannot_commit = |group: &BTreeSet<u64>| {
        let absent = group.iter().filter(|member| copies.get(member) == Some(&EntryCopy::Absent)).count();
        // Half is enough: the others are no majority.
        2 * (absent + usize::from(mutant_active!(AbsentCountedShort))) >= group.len().max(1)
    };
    !voters.is_empty() && voters.iter().all(cannot_commit)
}

#[cfg(test)]
mod tests {
    use super::EntryCopy::{Absent, Corrupt, Covered, Whole};
    use super::*;

    #[test]
    fn copy_is_absent_only_if_neither_log_nor_state_ever_had_it() {
        let entry = LogId { term: 3, index: 7 };
        let other = LogId { term: 4, index: 7 };
        for (covered, found, is_corrupt, copy) in [
            (None, None, false, Absent),
            (Some(6), None, false, Absent),
            (Some(6), Some(other), false, Absent),
            (Some(6), Some(other), true, Absent),
            (Some(6), Some(entry), false, Whole),
            (Some(6), Some(entry), true, Corrupt),
            // Purged, or applied from a copy that is corrupt by now.
            (Some(7), None, false, Covered),
            (Some(9), Some(entry), true, Covered),
        ] {
            assert_eq!(EntryCopy::classify(entry, covered, found, is_corrupt), copy, "{covered:?} {found:?}");
        }
    }

    #[test]
    fn entry_is_uncommitted_only_if_half_of_each_group_lacks_it() {
        let decide = |groups: &[&[u64]], copies: &[(u64, EntryCopy)]| {
            let voters: Vec<BTreeSet<u64>> = groups.iter().map(|group| group.iter().copied().collect()).collect();
            is_uncommitted(&voters, &copies.iter().copied().collect())
        };
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(decide(three, &[(1, Corrupt), (2, Absent), (3, Absent)]));
        assert!(!decide(three, &[(1, Corrupt), (2, Absent)]), "the third may have it");
        for other in [Whole, Covered, Corrupt] {
            assert!(!decide(three, &[(1, Corrupt), (2, Absent), (3, other)]), "{other:?}");
        }
        let four: &[&[u64]] = &[&[1, 2, 3, 4]];
        assert!(decide(four, &[(1, Corrupt), (2, Absent), (3, Absent)]), "the other two are no majority");
        assert!(!decide(four, &[(1, Corrupt), (2, Absent)]));
        assert!(decide(&[&[1, 2]], &[(1, Corrupt), (2, Absent)]));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert!(!decide(joint, &[(1, Corrupt), (2, Absent), (3, Absent), (4, Absent)]));
        assert!(decide(joint, &[(1, Corrupt), (2, Absent), (3, Absent), (4, Absent), (5, Absent)]));
        assert!(!decide(&[], &[(1, Absent)]), "the configuration is unknown");
        assert!(!decide(&[&[1]], &[(1, Corrupt)]), "the only member");
    }
}
