//! Converts the result of a linearizability check to a violation, with a diagram of the object.

use std::fmt;

use super::Violation;
use crate::checker::linearizable::{CheckResult, Explanation};
use crate::history::{Operation, timeline_svg};

const PROPERTY: &str = "linearizable";

/// `object` returns the object of an action, `check` runs the checker; undecided counts as a
/// violation.
pub fn linearizability_violation<A: Clone + fmt::Display>(
    operations: &[Operation<A>],
    object: impl Fn(&A) -> &str,
    check: impl Fn(&[Operation<A>]) -> CheckResult,
) -> Option<Violation> {
    match check(operations) {
        CheckResult::Linearizable => None,
        CheckResult::Undecided { configurations } => {
            let what = format!("undecided after {configurations} configurations of one object");
            Some(Violation::of(PROPERTY, what))
        }
        CheckResult::NotLinearizable(explanation) => {
            let stuck = &operations[explanation.stuck];
            let name = object(&stuck.action);
            // Only this object, for the diagram.
            let alone: Vec<Operation<A>> =
                operations.iter().filter(|one| object(&one.action) == name).cloned().collect();
            let picture = timeline_svg::svg(name, &alone, &check(&alone));
            let mut violation = Violation::of(PROPERTY, describe(stuck, &explanation));
            violation.picture = Some(picture);
            Some(violation)
        }
    }
}

fn describe<A: fmt::Display>(stuck: &Operation<A>, explanation: &Explanation) -> String {
    let mut states: Vec<&str> = explanation.partial.iter().map(|partial| &*partial.state).collect();
    states.sort_unstable();
    states.dedup();
    let there = states.join(", or ");
    format!("not linearizable: `{}` of client {}; the value was {there}", stuck.action, stuck.process.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::linearizable::check;
    use crate::history::register::{RegisterAction, RegisterModel};
    use crate::history::{Completion, Process};

    fn operation(at: usize, action: RegisterAction) -> Operation<RegisterAction> {
        let (called, returned) = (2 * at, Some(2 * at + 1));
        Operation { process: Process(7), action, completion: Completion::Ok, called, returned, line: 0 }
    }

    #[test]
    fn non_linearizable_and_undecided_histories_are_violations() {
        let history = [RegisterAction::Write(Some(1)), RegisterAction::Read(Some(Some(2)))];
        let history: Vec<_> = history.into_iter().enumerate().map(|(at, action)| operation(at, action)).collect();
        let check_history =
            |budget| move |operations: &[_]| check(&RegisterModel { initial: None }, operations, budget);
        let found = linearizability_violation(&history, |_| "r", check_history(100)).expect("it is not linearizable");
        assert_eq!(found.what, "not linearizable: `read 2` of client 7; the value was 1");
        assert!(found.picture.is_some_and(|picture| picture.contains("</svg>")));
        assert_eq!(linearizability_violation(&history[..1], |_| "r", check_history(100)), None);
        let undecided =
            linearizability_violation(&history, |_| "r", check_history(0)).expect("undecided is a violation");
        assert!(undecided.what.starts_with("undecided"), "{undecided}");
    }
}
