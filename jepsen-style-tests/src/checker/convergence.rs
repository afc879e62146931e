//! Convergence: idle members have the same revision, compact revision and content hash.

use std::fmt;

use crate::testbed::{NodeIndex, StateHash};

/// A member's hash, or why it cannot be read.
pub type MemberHash = (NodeIndex, Result<StateHash, String>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    NoHash { node: NodeIndex, why: String },
    Differ { one: (NodeIndex, StateHash), other: (NodeIndex, StateHash) },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoHash { node, why } => write!(out, "no hash from n{}: {why}", node + 1),
            Self::Differ { one: (one, has), other: (other, differs) } => {
                write!(out, "replicas differ: n{} has {has:?}, n{} has {differs:?}", one + 1, other + 1)
            }
        }
    }
}

/// Compares with the first member that has a hash.
#[must_use]
pub fn check(members: &[MemberHash]) -> Vec<Violation> {
    let first = members.iter().find_map(|(node, reported)| Some((*node, *reported.as_ref().ok()?)));
    let differs = |(node, reported): &MemberHash| match (reported, first) {
        (Err(why), _) => Some(Violation::NoHash { node: *node, why: why.clone() }),
        (Ok(hash), Some(one)) if *hash != one.1 => Some(Violation::Differ { one, other: (*node, *hash) }),
        (Ok(_), _) => None,
    };
    members.iter().filter_map(differs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE: StateHash = StateHash { revision: 9, compact_revision: 3, hash: 77 };

    #[test]
    fn equal_hashes_pass() {
        assert_eq!(check(&[]), []);
        assert_eq!(check(&[(0, Ok(STATE)), (2, Ok(STATE)), (4, Ok(STATE))]), []);
    }

    #[test]
    fn differing_hashes_are_reported() {
        let odd_ones = [
            StateHash { revision: 8, ..STATE },
            StateHash { compact_revision: 4, ..STATE },
            StateHash { hash: 78, ..STATE },
        ];
        for odd in odd_ones {
            let found = check(&[(0, Ok(STATE)), (1, Ok(odd)), (2, Ok(STATE))]);
            assert_eq!(found, [Violation::Differ { one: (0, STATE), other: (1, odd) }]);
        }
    }

    #[test]
    fn member_without_hash_is_a_violation() {
        let why = "it does not run".to_owned();
        let found = check(&[(0, Err(why.clone())), (1, Ok(STATE)), (2, Ok(STATE))]);
        assert_eq!(found, [Violation::NoHash { node: 0, why }]);
    }
}
