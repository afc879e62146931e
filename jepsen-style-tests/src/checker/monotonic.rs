//! A member's term never decreases, even over restarts; its applied revision never decreases within one run; a term has
//! at most one leader.
//!
//! A restart may lower the applied revision: the state on disk trails the log, which is then applied again.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    Follower,
}

/// In the order of the responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusSample {
    pub member: u64,
    /// Number of the member's start.
    pub run: u32,
    pub term: u64,
    pub revision: u64,
    pub role: RaftRole,
}

/// `samples` are indexes, the earlier one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    TermWentBack { samples: [usize; 2] },
    RevisionWentBack { samples: [usize; 2] },
    TwoLeaders { term: u64, samples: [usize; 2] },
}

#[must_use]
pub fn check(seen: &[StatusSample]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut latest: BTreeMap<u64, usize> = BTreeMap::new();
    let mut leaders: BTreeMap<u64, usize> = BTreeMap::new();
    for (at, now) in seen.iter().enumerate() {
        if let Some(before) = latest.insert(now.member, at) {
            let samples = [before, at];
            if now.term < seen[before].term {
                violations.push(Violation::TermWentBack { samples });
            }
            if now.run == seen[before].run && now.revision < seen[before].revision {
                violations.push(Violation::RevisionWentBack { samples });
            }
        }
        if now.role == RaftRole::Leader {
            let first = *leaders.entry(now.term).or_insert(at);
            if seen[first].member != now.member {
                violations.push(Violation::TwoLeaders { term: now.term, samples: [first, at] });
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(member: u64, run: u32, term: u64, revision: u64, role: RaftRole) -> StatusSample {
        StatusSample { member, run, term, revision, role }
    }

    #[test]
    fn restart_and_leader_change_pass() {
        let samples = [
            seen(1, 1, 1, 5, RaftRole::Leader),
            seen(2, 1, 1, 4, RaftRole::Follower),
            seen(1, 2, 1, 3, RaftRole::Follower),
            seen(2, 1, 2, 6, RaftRole::Leader),
            seen(1, 2, 2, 6, RaftRole::Follower),
            seen(2, 1, 2, 6, RaftRole::Leader),
        ];
        assert_eq!(check(&samples), []);
    }

    #[test]
    fn decreasing_terms_and_revisions_are_reported() {
        let term = [seen(1, 1, 2, 5, RaftRole::Follower), seen(1, 2, 1, 5, RaftRole::Follower)];
        assert_eq!(check(&term), [Violation::TermWentBack { samples: [0, 1] }]);
        let revision = [seen(1, 1, 2, 5, RaftRole::Follower), seen(1, 1, 2, 4, RaftRole::Follower)];
        assert_eq!(check(&revision), [Violation::RevisionWentBack { samples: [0, 1] }]);
        let leaders = [seen(1, 1, 2, 5, RaftRole::Leader), seen(2, 1, 2, 5, RaftRole::Leader)];
        assert_eq!(check(&leaders), [Violation::TwoLeaders { term: 2, samples: [0, 1] }]);
    }
}
