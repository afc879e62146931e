//! The history of one object as the search needs it: the returns in order, with the operations open at each.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Completion, Operation};

/// An operation that happened or may have happened.
pub struct OpenOperation {
    /// Index in the given operations.
    pub index: usize,
    /// Equal actions share a number.
    pub action: usize,
    /// Bit in a configuration. Operations that return share bits if they are never open together.
    pub bit: usize,
    /// Position after which it cannot happen; `None` if its outcome is unknown.
    pub deadline: Option<usize>,
}

/// An operation must be linearized by its return.
pub struct Return {
    /// Index in `Timeline::open`.
    pub ending: usize,
    /// Including the ending one, in the order in which they are tried: by return, those with unknown outcome last.
    pub open: Vec<usize>,
}

pub struct OperationTimeline<A> {
    pub actions: Vec<A>,
    pub open: Vec<OpenOperation>,
    pub returns: Vec<Return>,
    pub returning_bits: usize,
    pub unknown_bits: usize,
}

impl<A: Clone + Eq + std::hash::Hash> OperationTimeline<A> {
    pub fn new(operations: &[Operation<A>]) -> Self {
        let mut timeline =
            Self { actions: Vec::new(), open: Vec::new(), returns: Vec::new(), returning_bits: 0, unknown_bits: 0 };
        let counted = operations.iter().enumerate().filter(|(_, operation)| operation.completion != Completion::Failed);
        let mut numbers: HashMap<A, usize> = HashMap::new();
        // By position; each holds one event.
        let mut events: BTreeMap<usize, (usize, bool)> = BTreeMap::new();
        for (index, operation) in counted {
            let next = numbers.len();
            let action = *numbers.entry(operation.action.clone()).or_insert_with(|| {
                timeline.actions.push(operation.action.clone());
                next
            });
            let deadline = operation.deadline();
            let at = timeline.open.len();
            events.insert(operation.called, (at, false));
            if let Some(position) = deadline {
                events.insert(position, (at, true));
            }
            timeline.open.push(OpenOperation { index, action, bit: 0, deadline });
        }
        timeline.walk(&events);
        timeline
    }

    fn walk(&mut self, events: &BTreeMap<usize, (usize, bool)>) {
        let mut free: Vec<usize> = Vec::new();
        let mut now: Vec<usize> = Vec::new();
        for &(at, returns) in events.values() {
            if returns {
                let mut open = now.clone();
                open.sort_by_key(|&other| (self.open[other].deadline.unwrap_or(usize::MAX), other));
                self.returns.push(Return { ending: at, open });
                now.retain(|&other| other != at);
                free.push(self.open[at].bit);
                continue;
            }
            now.push(at);
            if self.open[at].deadline.is_none() {
                self.open[at].bit = self.unknown_bits;
                self.unknown_bits += 1;
            } else {
                self.open[at].bit = free.pop().unwrap_or_else(|| {
                    self.returning_bits += 1;
                    self.returning_bits - 1
                });
            }
        }
    }
}
