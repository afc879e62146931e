//! Joins each invocation with its end, and rejects impossible histories.

use std::collections::BTreeMap;

use super::{Completion, HistoryError, Operation, Phase, Process};

#[derive(Clone, Debug)]
pub struct Event<A> {
    pub process: Process,
    pub phase: Phase,
    pub action: A,
    pub line: usize,
}

pub trait Answered: Sized {
    /// The invocation with its result; an error if the two do not match.
    fn answered(&self, end: &Self) -> Result<Self, String>;
    fn unanswered(&self) -> Self;
}

pub fn pair<A: Answered + Clone>(events: &[Event<A>]) -> Result<Vec<Operation<A>>, HistoryError> {
    let mut operations: Vec<Operation<A>> = Vec::new();
    let mut open: BTreeMap<Process, usize> = BTreeMap::new();
    for (position, event) in events.iter().enumerate() {
        let Event { process, phase, ref action, line } = *event;
        if phase == Phase::Invoke {
            if let Some(&at) = open.get(&process) {
                return Err(HistoryError::Busy { line, process, pending: operations[at].line });
            }
            open.insert(process, operations.len());
            let action = action.unanswered();
            operations.push(Operation {
                process,
                action,
                completion: Completion::Unknown,
                called: position,
                returned: None,
                line,
            });
            continue;
        }
        let at = open.remove(&process).ok_or(HistoryError::NotInvoked { line, process })?;
        let operation = &mut operations[at];
        operation.returned = Some(position);
        match phase {
            Phase::Ok => {
                let pending = operation.line;
                let answered = operation.action.answered(action);
                operation.action = answered.map_err(|what| HistoryError::Different { line, process, pending, what })?;
                operation.completion = Completion::Ok;
            }
            Phase::Fail => operation.completion = Completion::Failed,
            Phase::Invoke | Phase::Unknown => {}
        }
    }
    if operations.is_empty() { Err(HistoryError::Empty) } else { Ok(operations) }
}
