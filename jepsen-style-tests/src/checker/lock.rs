//! A register under a lock: each client reads it, appends its own mark, and writes it back. No acknowledged mark may be
//! missing.
//!
//! A plain lock cannot guarantee that, as its holder may write after it has lost the lock. With the fencing token such
//! a write is rejected, and the tokens of the marks must ascend.

use std::collections::BTreeMap;
use std::fmt;

use crate::history::Completion;

pub type Mark = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Update {
    pub mark: Mark,
    pub token: i64,
    pub completion: Completion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    Lost {
        mark: Mark,
        token: i64,
    },
    /// Never written, or the write failed.
    Unexpected {
        mark: Mark,
    },
    Duplicate {
        mark: Mark,
    },
    /// The second follows the first, but was written under an older token.
    FencingViolated {
        marks: [Mark; 2],
        tokens: [i64; 2],
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { mark, token } => write!(out, "acknowledged update lost: {mark}, token {token}"),
            Self::Unexpected { mark } => write!(out, "unknown update: {mark}"),
            Self::Duplicate { mark } => write!(out, "duplicate update: {mark}"),
            Self::FencingViolated { marks: [one, other], tokens: [first, second] } => {
                write!(out, "fencing violated: {other} of token {second} after {one} of token {first}")
            }
        }
    }
}

#[must_use]
pub fn check(updates: &[Update], content: &[Mark]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let by_mark: BTreeMap<Mark, Update> = updates.iter().map(|update| (update.mark, *update)).collect();
    let mut positions: BTreeMap<Mark, usize> = BTreeMap::new();
    let mut before: Option<Update> = None;
    for (at, &mark) in content.iter().enumerate() {
        if positions.insert(mark, at).is_some() {
            violations.push(Violation::Duplicate { mark });
        }
        let Some(update) = by_mark.get(&mark).filter(|update| update.completion != Completion::Failed) else {
            violations.push(Violation::Unexpected { mark });
            continue;
        };
        if let Some(before) = before.filter(|before| before.token > update.token) {
            let (marks, tokens) = ([before.mark, mark], [before.token, update.token]);
            violations.push(Violation::FencingViolated { marks, tokens });
        }
        before = Some(*update);
    }
    let acknowledged = updates.iter().filter(|update| update.completion == Completion::Ok);
    let lost = acknowledged.filter(|update| !positions.contains_key(&update.mark));
    violations.extend(lost.map(|update| Violation::Lost { mark: update.mark, token: update.token }));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(mark: Mark, token: i64, completion: Completion) -> Update {
        Update { mark, token, completion }
    }

    #[test]
    fn updates_with_unknown_outcome_are_optional() {
        let updates =
            [update(1, 5, Completion::Ok), update(2, 6, Completion::Unknown), update(3, 7, Completion::Failed)];
        assert_eq!(check(&updates, &[1]), []);
        assert_eq!(check(&updates, &[1, 2]), []);
    }

    #[test]
    fn lock_violations_are_reported() {
        let updates = [update(1, 5, Completion::Ok), update(2, 6, Completion::Ok), update(3, 7, Completion::Failed)];
        assert_eq!(check(&updates, &[2]), [Violation::Lost { mark: 1, token: 5 }]);
        assert_eq!(check(&updates, &[1, 2, 3]), [Violation::Unexpected { mark: 3 }]);
        assert_eq!(check(&updates, &[1, 2, 9]), [Violation::Unexpected { mark: 9 }]);
        assert_eq!(check(&updates, &[1, 2, 2]), [Violation::Duplicate { mark: 2 }]);
        assert_eq!(check(&updates, &[2, 1]), [Violation::FencingViolated { marks: [2, 1], tokens: [6, 5] }]);
    }
}
