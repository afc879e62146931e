//! A few keys that transactions compare, read, write and delete together, checked as one object.
//!
//! The rules are etcd's: all comparisons, nested ones included, evaluate the state before the transaction; operations
//! run in order, and each sees the effects of those before it; all writes share one revision, and a transaction that
//! changes nothing creates none.

use std::collections::BTreeMap;
use std::fmt;

use super::versioned::Found;
use super::{Completion, Operation};
use crate::checker::model::Model;

/// In one object.
pub const KEYS: usize = 3;
/// Index within its object.
pub type Key = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CompareOperator {
    Equal,
    NotEqual,
    Greater,
    Less,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CompareOperand {
    /// Only for equality: values are compared as text.
    Value(u64),
    Version(i64),
    /// Only for equality, and only with a revision that was read.
    Modified(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Comparison {
    pub key: Key,
    pub operator: CompareOperator,
    pub operand: CompareOperand,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    Get(Key),
    Put(Key, u64),
    Delete(Key),
    Nested(Box<Txn>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Txn {
    pub comparisons: Vec<Comparison>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Got(Option<Found>),
    Put,
    Deleted(bool),
    Nested(Answer),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Answer {
    pub succeeded: bool,
    pub outcomes: Vec<Outcome>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Action {
    pub txn: Txn,
    /// Revision of the store.
    pub at: Option<i64>,
    pub answer: Option<Answer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObjectAction {
    pub object: String,
    pub action: Action,
}

impl Txn {
    /// In all branches.
    pub fn puts(&self) -> Vec<u64> {
        let of = |op: &Op| match op {
            Op::Put(_, value) => vec![*value],
            Op::Nested(txn) => txn.puts(),
            Op::Get(_) | Op::Delete(_) => Vec::new(),
        };
        self.success.iter().chain(&self.failure).flat_map(of).collect()
    }

    fn may_write(&self) -> bool {
        let writes = |op: &Op| match op {
            Op::Put(..) | Op::Delete(_) => true,
            Op::Nested(txn) => txn.may_write(),
            Op::Get(_) => false,
        };
        self.success.iter().chain(&self.failure).any(writes)
    }
}

impl Answer {
    fn each(&self, visit: &mut impl FnMut(&Outcome)) {
        for outcome in &self.outcomes {
            visit(outcome);
            if let Outcome::Nested(answer) = outcome {
                answer.each(visit);
            }
        }
    }

    pub fn seen(&self) -> Vec<Found> {
        let mut seen = Vec::new();
        self.each(&mut |outcome| {
            if let Outcome::Got(Some(found)) = outcome {
                seen.push(*found);
            }
        });
        seen
    }

    pub fn wrote(&self) -> bool {
        let mut wrote = false;
        self.each(&mut |outcome| wrote |= matches!(outcome, Outcome::Put | Outcome::Deleted(true)));
        wrote
    }
}

/// A write with unknown outcome gets its revision from a read of its value.
pub fn resolve(operations: &mut [Operation<ObjectAction>]) -> Result<(), String> {
    let mut seen: BTreeMap<u64, i64> = BTreeMap::new();
    for answer in operations.iter().filter_map(|one| one.action.action.answer.as_ref()) {
        for Found { value, modified, .. } in answer.seen() {
            let first = *seen.entry(value).or_insert(modified);
            if first != modified {
                return Err(format!("value {value} was read at revision {first} and at {modified}"));
            }
        }
    }
    for one in operations.iter_mut().filter(|one| one.completion == Completion::Unknown) {
        let action = &mut one.action.action;
        action.at = action.txn.puts().iter().find_map(|value| seen.get(value).copied());
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct StoredValue {
    value: u64,
    version: i64,
    /// `None` if this value was never read.
    modified: Option<i64>,
    created: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// Later changes must have a higher revision.
    floor: i64,
    held: [Option<StoredValue>; KEYS],
}

impl State {
    fn passes(&self, test: &Comparison) -> bool {
        let compare = |one: i64, other: i64| match test.operator {
            CompareOperator::Equal => one == other,
            CompareOperator::NotEqual => one != other,
            CompareOperator::Greater => one > other,
            CompareOperator::Less => one < other,
        };
        let equal = |is_equal: bool| (test.operator == CompareOperator::Equal) == is_equal;
        match (test.operand, self.held[test.key]) {
            // Always fails for a missing key.
            (CompareOperand::Value(_), None) => false,
            (CompareOperand::Value(value), Some(held)) => equal(held.value == value),
            (CompareOperand::Version(number), held) => compare(held.map_or(0, |held| held.version), number),
            (CompareOperand::Modified(at), held) => equal(held.map_or(Some(0), |held| held.modified) == Some(at)),
        }
    }

    fn apply(&mut self, before: &Self, txn: &Txn, at: Option<i64>) -> Answer {
        let succeeded = txn.comparisons.iter().all(|test| before.passes(test));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let outcomes = branch.iter().map(|op| self.one(before, op, at)).collect();
        Answer { succeeded, outcomes }
    }

    fn one(&mut self, before: &Self, op: &Op, at: Option<i64>) -> Outcome {
        match op {
            Op::Get(key) => Outcome::Got(self.held[*key].map(|held| Found {
                value: held.value,
                version: held.version,
                // `agrees` accepts 0 for unknown revisions.
                created: held.created.unwrap_or(0),
                modified: held.modified.unwrap_or(0),
            })),
            Op::Put(key, value) => {
                let (version, created) = self.held[*key].map_or((1, at), |held| (held.version + 1, held.created));
                self.held[*key] = Some(StoredValue { value: *value, version, modified: at, created });
                Outcome::Put
            }
            Op::Delete(key) => Outcome::Deleted(self.held[*key].take().is_some()),
            Op::Nested(txn) => Outcome::Nested(self.apply(before, txn, at)),
        }
    }
}

/// Unknown revisions match any.
fn agrees(expected: &Answer, answered: &Answer) -> bool {
    let unknown_or = |expected: i64, reported: i64| expected == 0 || expected == reported;
    let same = |pair: (&Outcome, &Outcome)| match pair {
        (Outcome::Got(Some(right)), Outcome::Got(Some(reported))) => {
            right.value == reported.value
                && right.version == reported.version
                && unknown_or(right.created, reported.created)
                && unknown_or(right.modified, reported.modified)
        }
        (Outcome::Nested(right), Outcome::Nested(reported)) => agrees(right, reported),
        (right, reported) => right == reported,
    };
    expected.succeeded == answered.succeeded
        && expected.outcomes.len() == answered.outcomes.len()
        && expected.outcomes.iter().zip(&answered.outcomes).all(same)
}

/// No key exists at first.
#[derive(Clone, Copy, Debug)]
pub struct Transactions;

impl Model for Transactions {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn step(&self, state: &State, action: &Action) -> Option<State> {
        let mut next = *state;
        let answer = next.apply(state, &action.txn, action.at);
        if action.answer.as_ref().is_some_and(|answered| !agrees(&answer, answered)) {
            return None;
        }
        if !answer.wrote() {
            return (action.answer.is_none() || action.at >= Some(state.floor)).then_some(*state);
        }
        if action.at.is_some_and(|at| at <= state.floor) {
            return None;
        }
        next.floor = action.at.unwrap_or(state.floor);
        Some(next)
    }

    fn is_read_only(&self, action: &Action) -> bool {
        action.answer.as_ref().map_or(!action.txn.may_write(), |answer| !answer.wrote())
    }

    fn describe(&self, state: &State) -> String {
        let key = |(key, held): (Key, &Option<StoredValue>)| match held {
            None => format!("{key}: nothing"),
            Some(held) => format!("{key}: {} v{} {:?}", held.value, held.version, held.modified),
        };
        let keys: Vec<String> = state.held.iter().enumerate().map(key).collect();
        keys.join(", ")
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.operator {
            CompareOperator::Equal => "=",
            CompareOperator::NotEqual => "!=",
            CompareOperator::Greater => ">",
            CompareOperator::Less => "<",
        };
        let key = self.key;
        match self.operand {
            CompareOperand::Value(value) => write!(out, "{key} {sign} {value}"),
            CompareOperand::Version(number) => write!(out, "ver({key}) {sign} {number}"),
            CompareOperand::Modified(at) => write!(out, "mod({key}) {sign} {at}"),
        }
    }
}

fn branch(ops: &[Op], outcomes: Option<&[Outcome]>) -> String {
    let one = |(at, op): (usize, &Op)| match (op, outcomes.and_then(|all| all.get(at))) {
        (Op::Get(key), Some(Outcome::Got(None))) => format!("get {key}: nothing"),
        (Op::Get(key), Some(Outcome::Got(Some(found)))) => {
            format!("get {key}: {} v{} {}..{}", found.value, found.version, found.created, found.modified)
        }
        (Op::Get(key), _) => format!("get {key}"),
        (Op::Put(key, value), _) => format!("put {key} {value}"),
        (Op::Delete(key), Some(Outcome::Deleted(existed))) => format!("delete {key}: {existed}"),
        (Op::Delete(key), _) => format!("delete {key}"),
        (Op::Nested(txn), Some(Outcome::Nested(answer))) => format!("({})", shown(txn, Some(answer))),
        (Op::Nested(txn), _) => format!("({})", shown(txn, None)),
    };
    ops.iter().enumerate().map(one).collect::<Vec<_>>().join("; ")
}

fn shown(txn: &Txn, answer: Option<&Answer>) -> String {
    let tests: Vec<String> = txn.comparisons.iter().map(Comparison::to_string).collect();
    let tests = tests.join(" and ");
    match answer {
        None => format!("if {tests} {{{}}} else {{{}}}", branch(&txn.success, None), branch(&txn.failure, None)),
        Some(Answer { succeeded: true, outcomes }) => {
            format!("as {tests} {{{}}}", branch(&txn.success, Some(outcomes)))
        }
        Some(Answer { succeeded: false, outcomes }) => {
            format!("as not {tests} {{{}}}", branch(&txn.failure, Some(outcomes)))
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&shown(&self.txn, self.answer.as_ref()))?;
        self.at.map_or(Ok(()), |at| write!(out, " at {at}"))
    }
}

impl fmt::Display for ObjectAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.object, self.action)
    }
}

#[cfg(test)]
mod tests;
