//! Linearizability: is there an order of the operations that respects real time, and in which each result is correct?
//!
//! The search is Wing and Gong's ("Testing and Verifying Concurrent Objects", 1993), with two of Lowe's ideas ("Testing
//! for Linearizability", 2017): operations are linearized *just in time*, when one returns and must be in the order;
//! and a configuration (position in the history, state, operations already linearized) that failed is never tried
//! again. Porcupine and Knossos work the same way. Three optimizations are added, none of which loses an order:
//!
//! - A read-only operation with a correct result is linearized at once: a valid order stays valid if it is moved
//!   forward. (Not so a write of the current value, which may be needed later.)
//! - Of equal open operations, the one that returns first goes first: in a valid order the two can be exchanged.
//! - An operation with unknown outcome may never be linearized, so a configuration that used a subset of them can do
//!   all that one with more can. If the first failed, the second is skipped.
//!
//! Objects are checked one by one (Herlihy and Wing's locality; Porcupine and Horn and Kroening call it
//! P-compositionality), in rounds with growing budgets, so that one hard object does not hide another's violation.

use std::collections::BTreeMap;
use std::fmt;

use super::model::Model;
use crate::history::Operation;

mod search;
mod timeline;

use search::{Progress, Search};

/// For one object; each takes about 200 bytes.
pub const CONFIGURATIONS_MAX: usize = 4_000_000;
const FIRST_BUDGET: usize = 10_000;
const BUDGET_GROWTH: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Linearizable,
    NotLinearizable(Box<Explanation>),
    /// The budget ran out. A test treats this as a failure.
    Undecided {
        configurations: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub object: Option<String>,
    /// Index of the operation at which every order fails: the history up to just before its return is linearizable, up
    /// to its return it is not.
    pub stuck: usize,
    /// The longest orders before that, one for each possible end state.
    pub partial: Vec<Partial>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partial {
    pub order: Vec<usize>,
    /// State of the object after this order.
    pub state: String,
}

impl fmt::Display for CheckResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Linearizable => "linearizable",
            Self::NotLinearizable(_) => "not-linearizable",
            Self::Undecided { .. } => "undecided",
        })
    }
}

pub fn check<M: Model>(model: &M, operations: &[Operation<M::Action>], configurations_max: usize) -> CheckResult {
    let whole = Object { name: None, operations: operations.to_vec(), indexes: (0..operations.len()).collect() };
    check_objects(model, vec![whole], configurations_max)
}

/// `split` returns the object's name and the action on it.
pub fn check_by_key<A, M: Model>(
    model: &M,
    operations: &[Operation<A>],
    split: impl Fn(&A) -> (String, M::Action),
    configurations_max: usize,
) -> CheckResult {
    let mut objects: BTreeMap<String, Object<M::Action>> = BTreeMap::new();
    for (position, operation) in operations.iter().enumerate() {
        let (name, action) = split(&operation.action);
        let Operation { process, completion, called, returned, line, .. } = *operation;
        let new = || Object { name: Some(name.clone()), operations: Vec::new(), indexes: Vec::new() };
        let object = objects.entry(name.clone()).or_insert_with(new);
        object.operations.push(Operation { process, action, completion, called, returned, line });
        object.indexes.push(position);
    }
    check_objects(model, objects.into_values().collect(), configurations_max)
}

struct Object<A> {
    name: Option<String>,
    operations: Vec<Operation<A>>,
    /// Index of each operation in the given history.
    indexes: Vec<usize>,
}

fn check_objects<M: Model>(model: &M, objects: Vec<Object<M::Action>>, configurations_max: usize) -> CheckResult {
    let mut open: Vec<(&Object<M::Action>, Search<'_, M>)> =
        objects.iter().map(|object| (object, Search::new(model, &object.operations))).collect();
    let mut budget = FIRST_BUDGET.min(configurations_max);
    loop {
        let mut still_open = Vec::new();
        for (object, mut search) in open {
            match search.run(budget) {
                Progress::Found => {}
                Progress::Exhausted => return CheckResult::NotLinearizable(Box::new(explain(object, &search))),
                Progress::OutOfBudget => still_open.push((object, search)),
            }
        }
        if still_open.is_empty() {
            return CheckResult::Linearizable;
        }
        if budget == configurations_max {
            return CheckResult::Undecided { configurations: budget };
        }
        open = still_open;
        budget = budget.saturating_mul(BUDGET_GROWTH).min(configurations_max);
    }
}

fn explain<M: Model>(object: &Object<M::Action>, search: &Search<'_, M>) -> Explanation {
    let (stuck, partial) = search.deepest();
    let partial = partial
        .into_iter()
        .map(|(order, state)| Partial { order: order.into_iter().map(|index| object.indexes[index]).collect(), state });
    Explanation { object: object.name.clone(), stuck: object.indexes[stuck], partial: partial.collect() }
}
