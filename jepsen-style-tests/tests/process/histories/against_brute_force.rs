//! Compares the linearizability search with a checker that tries every order, on small histories.

use holdfast_base::rt::TestRng;
use holdfast_jepsen::checker::linearizable::{CONFIGURATIONS_MAX, CheckResult, Explanation, check};
use holdfast_jepsen::checker::model::Model as _;
use holdfast_jepsen::history::register::{Content, RegisterAction, RegisterModel};
use holdfast_jepsen::history::{Completion, Operation, Process};

const HISTORIES: u64 = 4000;

fn history(seed: u64) -> Vec<Operation<RegisterAction>> {
    let mut rng = TestRng::new(seed);
    let mut operations: Vec<Operation<RegisterAction>> = Vec::new();
    let mut open: Vec<usize> = Vec::new();
    for position in 0..18 {
        if !open.is_empty() && (open.len() == 4 || rng.below(2) == 0) {
            let at = open.swap_remove(rng.index(open.len()));
            operations[at].returned = Some(position);
            operations[at].completion = match rng.below(8) {
                0 => Completion::Unknown,
                1 => Completion::Failed,
                _ => Completion::Ok,
            };
            continue;
        }
        let value = |rng: &mut TestRng| Some(i64::try_from(rng.below(3)).expect("small"));
        let action = match rng.below(5) {
            0 | 1 => RegisterAction::Read(Some(value(&mut rng))),
            2 | 3 => RegisterAction::Write(value(&mut rng)),
            _ => RegisterAction::CompareAndSet { expected: value(&mut rng), new: value(&mut rng) },
        };
        open.push(operations.len());
        let process = Process(operations.len() as u64);
        operations.push(Operation {
            process,
            action,
            completion: Completion::Unknown,
            called: position,
            returned: None,
            line: 0,
        });
    }
    operations
}

/// Recursively takes any operation that no other one must precede.
fn some_order(operations: &[Operation<RegisterAction>], left: u32, state: Content) -> bool {
    let is_left = |index: &usize| left & (1 << index) != 0;
    let all = 0..operations.len();
    let deadline = all.clone().filter(is_left).filter_map(|index| operations[index].deadline()).min();
    let Some(deadline) = deadline else { return true };
    all.filter(is_left).any(|index| {
        let operation = &operations[index];
        let next = RegisterModel { initial: None }.step(&state, &operation.action);
        operation.completion != Completion::Failed
            && operation.called < deadline
            && next.is_some_and(|next| some_order(operations, left & !(1 << index), next))
    })
}

#[test]
fn search_agrees_with_brute_force() {
    let mut counts = [0_u64; 2];
    for seed in 0..HISTORIES {
        let operations = history(seed);
        let expected = some_order(&operations, (1 << operations.len()) - 1, Some(0));
        let result = check(&RegisterModel { initial: Some(0) }, &operations, CONFIGURATIONS_MAX);
        assert_eq!(result == CheckResult::Linearizable, expected, "seed {seed}: {result:?}\n{operations:#?}");
        counts[usize::from(expected)] += 1;
        if let CheckResult::NotLinearizable(explanation) = result {
            explained(&operations, &explanation, seed);
        }
    }
    assert!(counts.iter().all(|count| *count > HISTORIES / 10), "one-sided: {counts:?}");
}

/// Up to just before the stuck operation's return there must be an order, up to its return none, and the partial orders
/// must be valid.
fn explained(operations: &[Operation<RegisterAction>], explanation: &Explanation, seed: u64) {
    let end = operations[explanation.stuck].returned.expect("only what returned can be stuck");
    let up_to = |end: usize| -> Vec<_> {
        let mut before = operations.to_vec();
        before.retain(|operation| operation.called <= end);
        for operation in &mut before {
            // Failed operations stay failed.
            if operation.completion == Completion::Ok && operation.returned.is_some_and(|returned| returned > end) {
                operation.completion = Completion::Unknown;
            }
        }
        before
    };
    for (end, expected) in [(end - 1, true), (end, false)] {
        let part = up_to(end);
        assert_eq!(some_order(&part, (1 << part.len()) - 1, Some(0)), expected, "seed {seed}, up to {end}");
    }
    assert!(!explanation.partial.is_empty(), "seed {seed}");
    for partial in &explanation.partial {
        let mut state = Some(0);
        for &index in &partial.order {
            let next = RegisterModel { initial: None }.step(&state, &operations[index].action);
            state = next.unwrap_or_else(|| panic!("seed {seed}: {partial:?} is no order"));
        }
    }
}

#[test]
fn history_over_budget_is_undecided() {
    let mut operations = history(1);
    for operation in &mut operations {
        operation.action = RegisterAction::Write(Some(1));
        operation.completion = Completion::Ok;
        operation.returned.get_or_insert(40);
    }
    for (at, operation) in operations.iter_mut().enumerate() {
        operation.returned = operation.returned.map(|position| if position == 40 { 40 + at } else { position });
    }
    let register = RegisterModel { initial: Some(0) };
    assert_eq!(check(&register, &operations, 2), CheckResult::Undecided { configurations: 2 });
    assert_eq!(check(&register, &operations, 1000), CheckResult::Linearizable);
}
