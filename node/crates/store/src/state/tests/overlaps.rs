//! Transactions with many overlapping ranges: their results, and the rows that apply reads for them.

use std::cell::Cell;

use bytes::Bytes;
use holdfast_base::rt::TestRng;
use holdfast_base::types::LogId;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{RequestOp, TxnRequest};
use holdfast_proto::log::Batch;

use super::member::{Member, put};
use super::parse::txn_of;
use super::random_commands::RandomRequests as _;
use crate::state::{CommittedEntry, CommittedPayload, StateMachine, command, read_txn};
use crate::storage::{Column, EngineError, Scan, ScanStep, View};

const KEYS: usize = 1000;

struct RowCounter<'a> {
    view: &'a dyn View,
    rows: Cell<usize>,
}

impl View for RowCounter<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.rows.update(|rows| rows + 1);
        self.view.get(column, key)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.view.seek_scan(column, scan, &mut |key, value| {
            self.rows.update(|rows| rows + 1);
            visit(key, value)
        })
    }
}

/// Applies `earlier` and a transaction with 100 operations in one entry, to the keys from `k000`.
fn rows_read(earlier: &str, operation: impl Fn(usize) -> String) -> usize {
    let mut member = Member::new();
    member.apply_all((0..KEYS).map(|number| put(&format!("k{number:03}"), 1)).collect());
    let texts = [earlier.to_owned(), (0..100).map(operation).collect::<Vec<_>>().join("; ")];
    let commands = texts.map(|text| command::txn(txn_of(&format!("txn then {text}")))).into();
    let payload = CommittedPayload::Commands(Batch { commands, ..Batch::default() });
    let view = member.engine.view();
    let counter = RowCounter { view: &*view, rows: Cell::new(0) };
    StateMachine::default()
        .apply(&counter, &[CommittedEntry { log_id: LogId { term: 1, index: 2 }, payload }])
        .unwrap();
    counter.rows.get()
}

#[test]
fn overlapping_compares_share_one_sweep() {
    let of_ranges = rows_read("get a", |number| format!("{{ if value(k{number:03}..l)!={number} then get a }}"));
    assert!(of_ranges < 9 * KEYS, "keys and values, three times in order and once in the sweep: {of_ranges}");
    let of_one_key = rows_read("get a", |number| format!("{{ if value(k000)={number} then get a }}"));
    assert!(of_one_key < 50, "{of_one_key}");
}

#[test]
fn compares_after_a_failure_or_in_another_branch_read_nothing() {
    let txn = "{ if version(z)=1 and version(k..l)=1 then { if version(k..l)=1 then get a } }";
    assert!(rows_read("get a", |_| txn.to_owned()) < KEYS);
}

#[test]
fn overlapping_deletions_and_ranges_skip_deleted_keys() {
    assert_eq!(rows_read("get a", |number| format!("del k{:03}..l", 100 - number)) / KEYS, 1);
    assert_eq!(
        rows_read("del k..l", |number| format!("get k{number:03}..l")) / KEYS,
        4,
        "the deletion, and three ranges"
    );
}

/// Alone they are evaluated in order, and together by the sweep.
#[test]
fn compares_have_the_same_results_together_as_alone() {
    let nesting = |txns: &[TxnRequest]| TxnRequest {
        success: txns.iter().map(|txn| RequestOp { request: Some(Op::RequestTxn(txn.clone())) }).collect(),
        ..TxnRequest::default()
    };
    let (mut rng, mut member) = (TestRng::new(1), Member::new());
    for _ in 0..300 {
        member.apply(command::txn(rng.txn(member.revision(), 0)));
        let compares = |_| TxnRequest { compare: rng.txn(member.revision(), 0).compare, ..TxnRequest::default() };
        let txns: Vec<_> = (0..100).map(compares).collect();
        let responses = |txns| read_txn(&*member.engine.view(), Default::default(), &nesting(txns)).unwrap().responses;
        assert_eq!(responses(&txns), txns.chunks(1).flat_map(responses).collect::<Vec<_>>());
    }
}
