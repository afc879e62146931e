//! Tests mvcc, lease and state together, through log entries.
//!
//! ```text
//! script.rs    golden scripts: tests/scripts/{mvcc,txn,lease}/*.txt, commands with their output
//! fixture.rs     fixture for scripts: a state, a state machine, a lease table, a clock
//! parse.rs     commands to requests        show.rs    responses to text
//! model.rs     a simple reference store    random_commands.rs   random commands
//! against_model.rs, grouping.rs, duplicates.rs        seeded property tests
//! idempotency.rs, policy.rs    keyed writes, limits and switches, on a `member.rs`
//! ```

mod against_model;
mod duplicates;
mod extended_puts;
mod fixture;
mod grouping;
mod idempotency;
mod machine;
pub(crate) mod member;
mod model;
mod overlaps;
mod parse;
mod policy;
pub(crate) mod random_commands;
mod script;
mod show;

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::log::Outcome;
use holdfast_proto::log::outcome::Result as Answer;

use crate::storage::{Column, Scan, View};

/// Sorted.
pub(crate) fn rows(view: &dyn View, column: Column) -> Vec<(Bytes, Bytes)> {
    let mut rows = Vec::new();
    view.scan(column, Scan { from: b"", to: None, backwards: false }, &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        ControlFlow::Continue(())
    })
    .unwrap();
    rows
}

/// The outcome with its deferred ranges.
fn completed(view: &dyn View, outcome: &Outcome) -> Outcome {
    let Some(Answer::DeferredTxn(txn)) = &outcome.result else { return outcome.clone() };
    Outcome { result: Some(Answer::Txn(super::read_deferred(view, Default::default(), txn).unwrap())), ..*outcome }
}
