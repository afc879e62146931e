//! Tests of the transaction model: correct responses, and an incorrect one for each rule.

use super::*;
use crate::checker::linearizable::{CheckResult, check};
use crate::history::Process;

fn found(value: u64, version: i64, created: i64, modified: i64) -> Outcome {
    Outcome::Got(Some(Found { value, version, created, modified }))
}

fn put(key: Key, value: u64, at: i64) -> Action {
    let txn = Txn { success: vec![Op::Put(key, value)], ..Txn::default() };
    Action { txn, at: Some(at), answer: Some(Answer { succeeded: true, outcomes: vec![Outcome::Put] }) }
}

fn test(key: Key, sign: CompareOperator, subject: CompareOperand) -> Comparison {
    Comparison { key, operator: sign, operand: subject }
}

/// Reads key 0 if the test passes, and puts key 1 otherwise.
fn answered(of: Comparison, succeeded: bool, outcome: Outcome, at: i64) -> Action {
    let txn = Txn { comparisons: vec![of], success: vec![Op::Get(0)], failure: vec![Op::Put(1, 99)] };
    Action { txn, at: Some(at), answer: Some(Answer { succeeded, outcomes: vec![outcome] }) }
}

fn is_right(actions: Vec<Action>) -> bool {
    let operation = |(at, action): (usize, Action)| {
        let (called, returned) = (2 * at, Some(2 * at + 1));
        Operation { process: Process(0), action, completion: Completion::Ok, called, returned, line: at }
    };
    let operations: Vec<_> = actions.into_iter().enumerate().map(operation).collect();
    check(&Transactions, &operations, 10_000) == CheckResult::Linearizable
}

#[test]
fn comparisons_cover_value_version_and_revision() {
    let read = || found(7, 1, 5, 5);
    for right in [
        test(0, CompareOperator::Equal, CompareOperand::Value(7)),
        test(0, CompareOperator::NotEqual, CompareOperand::Value(8)),
        test(0, CompareOperator::Greater, CompareOperand::Version(0)),
        test(0, CompareOperator::Less, CompareOperand::Version(2)),
        test(0, CompareOperator::Equal, CompareOperand::Modified(5)),
        test(1, CompareOperator::Equal, CompareOperand::Version(0)),
        test(1, CompareOperator::Equal, CompareOperand::Modified(0)),
    ] {
        assert!(is_right(vec![put(0, 7, 5), answered(right, true, read(), 5)]), "{right}");
        assert!(!is_right(vec![put(0, 7, 5), answered(right, false, Outcome::Put, 6)]), "not {right}");
    }
    // A missing key has no value: neither comparison succeeds.
    for wrong in [
        test(1, CompareOperator::Equal, CompareOperand::Value(7)),
        test(1, CompareOperator::NotEqual, CompareOperand::Value(7)),
    ] {
        assert!(is_right(vec![put(0, 7, 5), answered(wrong, false, Outcome::Put, 6)]), "{wrong}");
    }
}

#[test]
fn txn_read_must_match_value_and_revision() {
    let always = test(2, CompareOperator::Equal, CompareOperand::Version(0));
    let read = |outcome, at| is_right(vec![put(0, 7, 5), answered(always, true, outcome, at)]);
    assert!(read(found(7, 1, 5, 5), 5) && read(found(7, 1, 5, 5), 8));
    assert!(!read(found(8, 1, 5, 5), 5) && !read(found(7, 2, 5, 5), 5));
    assert!(!read(found(7, 1, 4, 5), 5) && !read(found(7, 1, 5, 6), 6) && !read(Outcome::Got(None), 5));
    assert!(!read(found(7, 1, 5, 5), 4), "the store is behind its key");
    assert!(!is_right(vec![put(0, 7, 5), put(1, 8, 5)]), "a revision twice");
}

#[test]
fn nested_txn_compares_prior_state_and_reads_own_writes() {
    let nested = Txn {
        comparisons: vec![test(0, CompareOperator::Equal, CompareOperand::Version(0))],
        success: vec![Op::Get(0)],
        failure: vec![Op::Delete(1)],
    };
    let txn = Txn { success: vec![Op::Put(0, 7), Op::Nested(Box::new(nested))], ..Txn::default() };
    let action = |succeeded, outcome| {
        let inner = Answer { succeeded, outcomes: vec![outcome] };
        let answer = Answer { succeeded: true, outcomes: vec![Outcome::Put, Outcome::Nested(inner)] };
        vec![Action { txn: txn.clone(), at: Some(5), answer: Some(answer) }]
    };
    assert!(is_right(action(true, found(7, 1, 5, 5))));
    assert!(!is_right(action(true, Outcome::Got(None))), "an operation sees those before it");
    assert!(!is_right(action(false, Outcome::Deleted(false))), "a comparison does not");
}

#[test]
fn unknown_txn_is_resolved_by_later_reads() {
    let write = Txn { success: vec![Op::Put(0, 7), Op::Put(1, 8)], ..Txn::default() };
    let read = Txn { success: vec![Op::Get(1)], ..Txn::default() };
    let answer = Answer { succeeded: true, outcomes: vec![found(8, 1, 6, 6)] };
    let of = |action, completion, called| {
        let action = ObjectAction { object: "o".to_owned(), action };
        Operation { process: Process(0), action, completion, called, returned: Some(called + 1), line: 0 }
    };
    let mut operations = [
        of(Action { txn: write, at: None, answer: None }, Completion::Unknown, 0),
        of(Action { txn: read, at: Some(6), answer: Some(answer) }, Completion::Ok, 2),
    ];
    resolve(&mut operations).expect("no value is read at two revisions");
    assert_eq!(operations[0].action.action.at, Some(6));
}
