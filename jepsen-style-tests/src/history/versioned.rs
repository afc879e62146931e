//! One key of a store with its value, version, create revision and modification revision.
//!
//! The version counts the writes since the key was created, and a revision must be higher than every earlier one of the
//! key. So a write that was executed twice, or an unexpected one, shows in the numbers.
//!
//! A write with unknown outcome has no revision in the record. Values are unique, so a read of its value has it, and
//! [`resolve`] fills it in. A write that is left without one was never seen.

use std::collections::BTreeMap;
use std::fmt;

use super::{Completion, Operation};
use crate::checker::model::Model;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Found {
    pub value: u64,
    pub version: i64,
    pub created: i64,
    pub modified: i64,
}

/// `revision` is the store's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadResult {
    pub found: Option<Found>,
    pub revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expected {
    Absent,
    Value(u64),
    Modified(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CasResult {
    Done { at: i64 },
    Rejected(ReadResult),
}

/// `None` is an unknown result.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Get(Option<ReadResult>),
    Put {
        value: u64,
        at: Option<i64>,
    },
    /// Whether the key existed, and the store's revision.
    Delete(Option<(bool, i64)>),
    Cas {
        expected: Expected,
        new: u64,
        answer: Option<CasResult>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyedAction {
    pub key: String,
    pub action: Action,
}

impl Action {
    /// The store's revision, and whether this operation created it.
    pub fn revision(&self) -> Option<(i64, bool)> {
        match self {
            Self::Get(read) => read.map(|read| (read.revision, false)),
            Self::Put { at, .. } => at.map(|at| (at, true)),
            Self::Delete(answer) => answer.map(|(existed, at)| (at, existed)),
            Self::Cas { answer: Some(CasResult::Done { at }), .. } => Some((*at, true)),
            Self::Cas { answer: Some(CasResult::Rejected(read)), .. } => Some((read.revision, false)),
            Self::Cas { answer: None, .. } => None,
        }
    }

    fn seen(&self) -> Option<Found> {
        match self {
            Self::Get(Some(read)) | Self::Cas { answer: Some(CasResult::Rejected(read)), .. } => read.found,
            _ => None,
        }
    }
}

/// Sets the revision of writes with unknown outcome. Fails if a value was read at two revisions.
pub fn resolve(operations: &mut [Operation<KeyedAction>]) -> Result<(), String> {
    let mut seen: BTreeMap<(String, u64), i64> = BTreeMap::new();
    for one in operations.iter().filter(|one| one.completion == Completion::Ok) {
        let Some(found) = one.action.action.seen() else { continue };
        let first = *seen.entry((one.action.key.clone(), found.value)).or_insert(found.modified);
        if first != found.modified {
            let (key, now) = (&one.action.key, found.modified);
            return Err(format!("value {} of {key} was read at revision {first} and at {now}", found.value));
        }
    }
    for one in operations.iter_mut().filter(|one| one.completion == Completion::Unknown) {
        let KeyedAction { key, action } = &mut one.action;
        match action {
            Action::Put { value, at: at @ None } => *at = seen.get(&(key.clone(), *value)).copied(),
            Action::Cas { new, answer: answer @ None, .. } => {
                *answer = seen.get(&(key.clone(), *new)).map(|at| CasResult::Done { at: *at });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Does not exist at first.
#[derive(Clone, Copy, Debug)]
pub struct Versioned;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredValue {
    value: u64,
    version: i64,
    /// `None` if this value was never read.
    modified: Option<i64>,
    created: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// Later changes of the key must have a higher revision.
    floor: i64,
    held: Option<StoredValue>,
}

impl State {
    fn put(self, value: u64, at: Option<i64>) -> Option<Self> {
        if at.is_some_and(|at| at <= self.floor) {
            return None;
        }
        let (version, created) = self.held.map_or((1, at), |held| (held.version + 1, held.created));
        let held = Some(StoredValue { value, version, modified: at, created });
        Some(Self { floor: at.unwrap_or(self.floor), held })
    }

    fn shows(self, read: ReadResult) -> bool {
        let same = match (self.held, read.found) {
            (None, None) => true,
            (Some(held), Some(found)) => {
                held.value == found.value
                    && held.version == found.version
                    && held.modified == Some(found.modified)
                    && held.created.is_none_or(|created| created == found.created)
            }
            _ => false,
        };
        same && read.revision >= self.floor
    }

    /// A revision that was never read satisfies no comparison.
    fn satisfies(self, expected: Expected) -> bool {
        match (expected, self.held) {
            (Expected::Absent, held) => held.is_none(),
            (_, None) => false,
            (Expected::Value(value), Some(held)) => held.value == value,
            (Expected::Modified(at), Some(held)) => held.modified == Some(at),
        }
    }
}

impl Model for Versioned {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State { floor: 0, held: None }
    }

    fn step(&self, state: &State, action: &Action) -> Option<State> {
        let state = *state;
        match *action {
            Action::Get(None) => Some(state),
            Action::Get(Some(read)) => state.shows(read).then_some(state),
            Action::Put { value, at } => state.put(value, at),
            Action::Delete(None) => Some(State { held: None, ..state }),
            Action::Delete(Some((true, at))) => {
                (state.held.is_some() && at > state.floor).then_some(State { floor: at, held: None })
            }
            Action::Delete(Some((false, at))) => (state.held.is_none() && at >= state.floor).then_some(state),
            Action::Cas { expected, new, answer: None } => {
                if state.satisfies(expected) {
                    state.put(new, None)
                } else {
                    Some(state)
                }
            }
            Action::Cas { expected, new, answer: Some(CasResult::Done { at }) } => {
                if state.satisfies(expected) {
                    state.put(new, Some(at))
                } else {
                    None
                }
            }
            Action::Cas { expected, answer: Some(CasResult::Rejected(read)), .. } => {
                (!state.satisfies(expected) && state.shows(read)).then_some(state)
            }
        }
    }

    fn is_read_only(&self, action: &Action) -> bool {
        match action {
            Action::Get(_) | Action::Delete(Some((false, _))) => true,
            Action::Cas { answer: Some(CasResult::Rejected(_)), .. } => true,
            Action::Put { .. } | Action::Delete(_) | Action::Cas { .. } => false,
        }
    }

    fn describe(&self, state: &State) -> String {
        match state.held {
            None => format!("nothing (above revision {})", state.floor),
            Some(StoredValue { value, version, modified: Some(at), .. }) => {
                format!("{value} (version {version}, at {at})")
            }
            Some(StoredValue { value, version, modified: None, .. }) => {
                format!("{value} (version {version}, never read)")
            }
        }
    }
}

impl fmt::Display for ReadResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.found {
            None => write!(out, "nothing (at {})", self.revision),
            Some(Found { value, version, created, modified }) => {
                write!(out, "{value} v{version} {created}..{modified} (at {})", self.revision)
            }
        }
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => write!(out, "absent"),
            Self::Value(value) => write!(out, "value {value}"),
            Self::Modified(at) => write!(out, "modified at {at}"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(None) => write!(out, "get"),
            Self::Get(Some(read)) => write!(out, "get: {read}"),
            Self::Put { value, at: None } => write!(out, "put {value}"),
            Self::Put { value, at: Some(at) } => write!(out, "put {value}: at {at}"),
            Self::Delete(None) => write!(out, "delete"),
            Self::Delete(Some((true, at))) => write!(out, "delete: at {at}"),
            Self::Delete(Some((false, at))) => write!(out, "delete: nothing there (at {at})"),
            Self::Cas { expected, new, answer: None } => write!(out, "if {expected} put {new}"),
            Self::Cas { expected, new, answer: Some(CasResult::Done { at }) } => {
                write!(out, "if {expected} put {new}: at {at}")
            }
            Self::Cas { expected, new, answer: Some(CasResult::Rejected(read)) } => {
                write!(out, "if {expected} put {new}: rejected, {read}")
            }
        }
    }
}

impl fmt::Display for KeyedAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.key, self.action)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::linearizable::{CheckResult, check_by_key};
    use crate::history::Process;

    fn found(value: u64, version: i64, created: i64, modified: i64, revision: i64) -> Action {
        Action::Get(Some(ReadResult { found: Some(Found { value, version, created, modified }), revision }))
    }

    fn put(value: u64, at: i64) -> Action {
        Action::Put { value, at: Some(at) }
    }

    fn one_after_another(actions: Vec<(Action, Completion)>) -> Vec<Operation<KeyedAction>> {
        let operation = |(at, (action, completion)): (usize, (Action, Completion))| {
            let action = KeyedAction { key: "k".to_owned(), action };
            let (called, returned) = (2 * at, Some(2 * at + 1));
            Operation { process: Process(at as u64), action, completion, called, returned, line: at }
        };
        actions.into_iter().enumerate().map(operation).collect()
    }

    fn is_right(actions: Vec<(Action, Completion)>) -> bool {
        let mut operations = one_after_another(actions);
        resolve(&mut operations).expect("no value is read at two revisions");
        let result = check_by_key(&Versioned, &operations, |one| (one.key.clone(), one.action.clone()), 10_000);
        result == CheckResult::Linearizable
    }

    fn all_ok(actions: Vec<Action>) -> bool {
        is_right(actions.into_iter().map(|action| (action, Completion::Ok)).collect())
    }

    #[test]
    fn consistent_versions_and_revisions_pass() {
        let rejected = ReadResult { found: Some(Found { value: 2, version: 2, created: 5, modified: 6 }), revision: 9 };
        assert!(all_ok(vec![
            Action::Get(Some(ReadResult { found: None, revision: 3 })),
            put(1, 5),
            Action::Cas { expected: Expected::Value(1), new: 2, answer: Some(CasResult::Done { at: 6 }) },
            found(2, 2, 5, 6, 8),
            Action::Cas { expected: Expected::Modified(5), new: 3, answer: Some(CasResult::Rejected(rejected)) },
            Action::Delete(Some((true, 10))),
            Action::Delete(Some((false, 10))),
            Action::Cas { expected: Expected::Absent, new: 4, answer: Some(CasResult::Done { at: 11 }) },
            found(4, 1, 11, 11, 11),
        ]));
    }

    #[test]
    fn inconsistent_versions_and_revisions_are_reported() {
        assert!(!all_ok(vec![put(1, 5), found(2, 1, 5, 5, 5)]), "another value");
        assert!(!all_ok(vec![put(1, 5), found(1, 2, 5, 5, 5)]), "written twice");
        assert!(!all_ok(vec![put(1, 5), found(1, 1, 4, 5, 5)]), "created before");
        assert!(!all_ok(vec![put(1, 5), found(1, 1, 5, 6, 6)]), "another revision");
        assert!(!all_ok(vec![put(1, 5), found(1, 1, 5, 5, 4)]), "the store is behind the key");
        assert!(!all_ok(vec![put(1, 5), put(2, 5)]), "a revision twice");
        assert!(!all_ok(vec![put(1, 5), put(2, 4)]), "a revision that goes back");
        assert!(!all_ok(vec![Action::Delete(Some((true, 5)))]), "nothing was there");
        assert!(!all_ok(vec![put(1, 5), Action::Delete(Some((false, 6)))]), "something was there");
        let cas = |expected, answer| Action::Cas { expected, new: 9, answer: Some(answer) };
        assert!(!all_ok(vec![put(1, 5), cas(Expected::Value(2), CasResult::Done { at: 6 })]), "not what was expected");
        let read = ReadResult { found: Some(Found { value: 1, version: 1, created: 5, modified: 5 }), revision: 6 };
        assert!(
            !all_ok(vec![put(1, 5), cas(Expected::Modified(5), CasResult::Rejected(read))]),
            "rejected without cause"
        );
    }

    #[test]
    fn unknown_write_applies_once_it_is_read() {
        let unknown = |value| (Action::Put { value, at: None }, Completion::Unknown);
        let ok = |action| (action, Completion::Ok);
        assert!(is_right(vec![ok(put(1, 5)), unknown(2), ok(found(1, 1, 5, 5, 6))]));
        assert!(is_right(vec![ok(put(1, 5)), unknown(2), ok(found(2, 2, 5, 6, 6)), ok(found(2, 2, 5, 6, 7))]));
        // The write shows only in the next version.
        assert!(is_right(vec![ok(put(1, 5)), unknown(2), ok(put(3, 7)), ok(found(3, 3, 5, 7, 7))]));
        assert!(!is_right(vec![ok(put(1, 5)), unknown(2), ok(put(3, 7)), ok(found(3, 4, 5, 7, 7))]));
        assert!(!is_right(vec![
            ok(put(1, 5)),
            unknown(2),
            ok(put(3, 7)),
            ok(found(2, 2, 5, 8, 8)),
            ok(found(3, 3, 5, 7, 9))
        ]));
    }

    #[test]
    fn value_read_at_two_revisions_is_reported() {
        let mut operations =
            one_after_another(vec![(found(1, 1, 5, 5, 5), Completion::Ok), (found(1, 2, 5, 6, 6), Completion::Ok)]);
        let error = resolve(&mut operations).expect_err("one value was read twice");
        assert_eq!(error, "value 1 of k was read at revision 5 and at 6");
    }
}
