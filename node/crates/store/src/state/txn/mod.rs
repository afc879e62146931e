//! Transactions: first all compares, then the operations of the selected branches.
//!
//! ```text
//!   TxnRequest --- plan: evaluate all compares against the state before the transaction -------> Plan
//!   Plan       --- check: can the puts, and then the ranges, be executed? ---------------------> the first error
//!   Plan       --- run: execute the steps in order, each seeing the writes of earlier ones ----> TxnResponse
//! ```
//!
//! If a step fails, the transaction is rolled back.

mod compare;
pub(super) mod deferred;
pub(super) mod fencing;
pub(super) mod read_budget;

use std::sync::Arc;

use compare::CompareResults;
use holdfast_base::env::mutant_active;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use read_budget::ReadBudget;

use super::command;
use super::command::context::CommandContext;
use super::command::error::CommandError;
use crate::mvcc::{Overlay, RangeCounts, ReadError, RevisionBounds};
use crate::storage::View;

/// The selected branches.
struct Plan<'r> {
    succeeded: bool,
    steps: Vec<Step<'r>>,
}

enum Step<'r> {
    Range(&'r RangeRequest),
    Put { request: &'r PutRequest, checksum: u32 },
    DeleteRange(&'r DeleteRangeRequest),
    Txn(Plan<'r>),
}

/// `checksums` has one per put, in all branches.
pub(super) fn run(
    context: &mut CommandContext<'_, '_>,
    txn: &TxnRequest,
    checksums: &[u32],
) -> Result<TxnResponse, CommandError> {
    let view: &dyn View = if mutant_active!(CompareBeforeBatch) { context.view().base() } else { context.view() };
    let plan = plan(&CompareResults::evaluate(view, txn)?, txn, checksums)?;
    check_puts(context, &plan)?;
    check_ranges(context, &plan)?;
    let mut response = run_plan(context, &plan)?;
    response.header = context.header();
    Ok(response)
}

fn plan<'r>(compares: &CompareResults, txn: &'r TxnRequest, checksums: &[u32]) -> Result<Plan<'r>, CommandError> {
    let succeeded = compares.has_succeeded(txn);
    let (of_success, of_failure) = checksums.split_at(command::puts_of_ops(&txn.success));
    let (ops, mut checksums) = if succeeded { (&txn.success, of_success) } else { (&txn.failure, of_failure) };
    let steps = ops.iter().map(|op| plan_step(compares, op, &mut checksums)).collect::<Result<_, _>>()?;
    Ok(Plan { succeeded, steps })
}

/// Takes the step's checksums from the front.
fn plan_step<'r>(
    compares: &CompareResults,
    op: &'r RequestOp,
    checksums: &mut &[u32],
) -> Result<Step<'r>, CommandError> {
    let mut take = |puts| {
        let (taken, rest) = checksums.split_at(puts);
        *checksums = rest;
        taken
    };
    match &op.request {
        Some(Op::RequestRange(request)) => Ok(Step::Range(request)),
        Some(Op::RequestPut(request)) => Ok(Step::Put { request, checksum: take(1)[0] }),
        Some(Op::RequestDeleteRange(request)) => Ok(Step::DeleteRange(request)),
        Some(Op::RequestTxn(txn)) => Ok(Step::Txn(plan(compares, txn, take(command::puts_of(txn)))?)),
        None => Err(CommandError::Unknown),
    }
}

/// As in etcd, reports the first failing put, or else the first range.
fn check_puts(context: &CommandContext<'_, '_>, plan: &Plan<'_>) -> Result<(), CommandError> {
    plan.steps.iter().try_for_each(|step| match step {
        Step::Put { request, .. } => context.check_put(request),
        Step::Txn(plan) => check_puts(context, plan),
        Step::Range(_) | Step::DeleteRange(_) => Ok(()),
    })
}

fn check_ranges(context: &CommandContext<'_, '_>, plan: &Plan<'_>) -> Result<(), CommandError> {
    plan.steps.iter().try_for_each(|step| match step {
        Step::Range(request) => context.check_range(request),
        Step::Txn(plan) => check_ranges(context, plan),
        Step::Put { .. } | Step::DeleteRange(_) => Ok(()),
    })
}

/// As in etcd, nested responses have no header.
fn run_plan(context: &mut CommandContext<'_, '_>, plan: &Plan<'_>) -> Result<TxnResponse, CommandError> {
    let mut responses = Vec::with_capacity(plan.steps.len());
    for step in &plan.steps {
        let response = match step {
            Step::Range(request) => Response::ResponseRange(context.range(request)?),
            Step::Put { request, checksum } => Response::ResponsePut(context.put(request, *checksum)?),
            Step::DeleteRange(request) => Response::ResponseDeleteRange(context.delete_range(request)?),
            Step::Txn(plan) => Response::ResponseTxn(run_plan(context, plan)?),
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded: plan.succeeded, responses })
}

#[derive(Debug, thiserror::Error)]
pub enum ReadTxnError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("response too large")]
    TooLarge,
    #[error("transaction is not read-only")]
    NotReadOnly,
}

/// Without the log. See [`super::validate::is_read_only`].
pub fn read_txn(view: &dyn View, counts: Arc<RangeCounts>, request: &TxnRequest) -> Result<TxnResponse, ReadTxnError> {
    if !super::validate::is_read_only(request) {
        return Err(ReadTxnError::NotReadOnly);
    }
    let bounds = RevisionBounds::load(view).map_err(ReadError::from)?;
    let (mut overlay, reads) = (Overlay::new(view), ReadBudget::outside_apply(counts));
    let response = run(&mut CommandContext::new(&mut overlay, bounds, &reads, None), request, &[]);
    if !reads.is_complete() {
        return Err(ReadTxnError::TooLarge);
    }
    response.map_err(|halt| match halt {
        CommandError::Read(error) => error.into(),
        _ => ReadTxnError::NotReadOnly,
    })
}
