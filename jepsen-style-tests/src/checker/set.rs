//! A set that only grows: every read returns all elements added before it, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::history::{Completion, Operation};

pub type Element = u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetAction {
    Add(Element),
    Read(Option<Vec<Element>>),
}

impl fmt::Display for SetAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(element) => write!(out, "add {element}"),
            Self::Read(None) => write!(out, "read"),
            Self::Read(Some(seen)) => write!(out, "read: {} elements", seen.len()),
        }
    }
}

/// `read`, `reads` and `add` are indexes of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Never added, or the addition failed.
    Unexpected {
        read: usize,
        element: Element,
    },
    ReadBeforeAdd {
        read: usize,
        element: Element,
    },
    /// Added before the read, and not seen.
    Lost {
        add: usize,
        read: usize,
        element: Element,
    },
    /// Seen by the earlier read only.
    Vanished {
        reads: [usize; 2],
        element: Element,
    },
    Duplicate {
        read: usize,
        element: Element,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unexpected { read, element } => write!(out, "unknown element: read {read} has {element}"),
            Self::ReadBeforeAdd { read, element } => {
                write!(out, "element read before it was added: {element}, read {read}")
            }
            Self::Lost { add, read, element } => {
                write!(out, "stale read: {element} of operation {add} is missing in the later read {read}")
            }
            Self::Vanished { reads: [before, after], element } => {
                write!(out, "element lost: {element} is in read {before}, and missing in the later read {after}")
            }
            Self::Duplicate { read, element } => write!(out, "duplicate element: {element} in read {read}"),
        }
    }
}

#[must_use]
pub fn check(operations: &[Operation<SetAction>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut adds: BTreeMap<Element, usize> = BTreeMap::new();
    let mut reads: Vec<(usize, BTreeSet<Element>)> = Vec::new();
    for (at, one) in operations.iter().enumerate() {
        match &one.action {
            SetAction::Add(element) => drop(adds.insert(*element, at)),
            SetAction::Read(Some(seen)) if one.completion == Completion::Ok => {
                let distinct: BTreeSet<Element> = seen.iter().copied().collect();
                let mut met = BTreeSet::new();
                let again = seen.iter().filter(|element| !met.insert(**element));
                violations.extend(again.map(|element| Violation::Duplicate { read: at, element: *element }));
                reads.push((at, distinct));
            }
            SetAction::Read(_) => {}
        }
    }
    reads.sort_by_key(|(at, _)| operations[*at].called);
    for (position, (read, seen)) in reads.iter().enumerate() {
        let (read, now) = (*read, &operations[*read]);
        for element in seen {
            match adds.get(element).map(|add| &operations[*add]) {
                Some(add) if add.completion != Completion::Failed => {
                    if now.returned.is_some_and(|returned| add.called > returned) {
                        violations.push(Violation::ReadBeforeAdd { read, element: *element });
                    }
                }
                _ => violations.push(Violation::Unexpected { read, element: *element }),
            }
        }
        for (element, add) in &adds {
            if operations[*add].deadline().is_some_and(|end| end < now.called) && !seen.contains(element) {
                violations.push(Violation::Lost { add: *add, read, element: *element });
            }
        }
        // One earlier read is enough: those in between must have seen its elements too.
        let earlier = reads[..position].iter().rev().find(|(at, _)| operations[*at].returned < Some(now.called));
        if let Some((before, then)) = earlier {
            let gone = then.difference(seen);
            violations.extend(gone.map(|element| Violation::Vanished { reads: [*before, read], element: *element }));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Process;

    fn operation(action: SetAction, completion: Completion, called: usize, returned: usize) -> Operation<SetAction> {
        Operation { process: Process(0), action, completion, called, returned: Some(returned), line: 0 }
    }

    fn add(element: Element, completion: Completion, called: usize, returned: usize) -> Operation<SetAction> {
        operation(SetAction::Add(element), completion, called, returned)
    }

    fn read_operation(seen: &[Element], called: usize, returned: usize) -> Operation<SetAction> {
        operation(SetAction::Read(Some(seen.to_vec())), Completion::Ok, called, returned)
    }

    #[test]
    fn concurrent_and_unknown_adds_are_optional() {
        let history = [
            add(1, Completion::Ok, 0, 1),
            add(2, Completion::Ok, 2, 5),
            read_operation(&[1], 3, 4),
            read_operation(&[1, 2], 6, 7),
            add(3, Completion::Unknown, 8, 9),
            read_operation(&[1, 2], 10, 11),
            read_operation(&[1, 2, 3], 12, 13),
        ];
        assert_eq!(check(&history), []);
    }

    #[test]
    fn set_violations_are_reported() {
        let lost = [add(1, Completion::Ok, 0, 1), read_operation(&[], 2, 3)];
        assert_eq!(check(&lost), [Violation::Lost { add: 0, read: 1, element: 1 }]);
        let failed = [add(1, Completion::Failed, 0, 1), read_operation(&[1], 2, 3)];
        assert_eq!(check(&failed), [Violation::Unexpected { read: 1, element: 1 }]);
        assert_eq!(check(&[read_operation(&[7], 0, 1)]), [Violation::Unexpected { read: 0, element: 7 }]);
        let early = [read_operation(&[1], 0, 1), add(1, Completion::Ok, 2, 3)];
        assert_eq!(check(&early), [Violation::ReadBeforeAdd { read: 0, element: 1 }]);
        let vanished = [add(1, Completion::Unknown, 0, 1), read_operation(&[1], 2, 3), read_operation(&[], 4, 5)];
        assert_eq!(check(&vanished), [Violation::Vanished { reads: [1, 2], element: 1 }]);
        let twice = [add(1, Completion::Ok, 0, 1), read_operation(&[1, 1], 2, 3)];
        assert_eq!(check(&twice), [Violation::Duplicate { read: 1, element: 1 }]);
    }
}
