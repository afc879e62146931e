//! Compares of transactions.
//!
//! Compares are evaluated in order, up to the first that fails, and only in the selected branches. But that way a
//! request with many overlapping ranges could stall apply on every member for hours. So after a few of those, one sweep
//! decides the compares of all branches, and reads each key and value once. All see the state before the transaction.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::mvcc::{self, AsOf, KeyMeta, ReadError};
use crate::storage::View;

/// Compares of ranges or values that are evaluated before the sweep takes over.
const COSTLY_IN_ORDER_MAX: usize = 3;

/// The results for a transaction, and for those in its selected branches.
#[derive(Default)]
pub(super) struct CompareResults {
    /// By address, because nested transactions have no other identity.
    failed: BTreeSet<*const TxnRequest>,
}

impl CompareResults {
    /// A compare must succeed for each key of its range. Without keys, numbers are compared with 0, and values never
    /// match.
    pub fn evaluate(view: &dyn View, txn: &TxnRequest) -> Result<Self, ReadError> {
        let (mut results, mut costly, mut selected) = (Self::default(), 0, vec![txn]);
        while let Some(next) = selected.pop() {
            for compare in &next.compare {
                costly += usize::from(!compare.range_end.is_empty() || compare.target() == CompareTarget::Value);
                if costly > COSTLY_IN_ORDER_MAX {
                    return Sweep::run(view, txn);
                }
                if !is_met(view, compare)? {
                    results.failed.insert(next);
                    break;
                }
            }
            selected.extend(nested(if results.has_succeeded(next) { &next.success } else { &next.failure }));
        }
        Ok(results)
    }

    /// `txn` is the evaluated request or a part of it, and no copy.
    pub fn has_succeeded(&self, txn: &TxnRequest) -> bool {
        !self.failed.contains(&std::ptr::from_ref(txn))
    }
}

fn nested(ops: &[RequestOp]) -> impl Iterator<Item = &TxnRequest> {
    ops.iter().filter_map(|op| match &op.request {
        Some(Op::RequestTxn(txn)) => Some(txn),
        _ => None,
    })
}

fn is_met(view: &dyn View, compare: &Compare) -> Result<bool, ReadError> {
    let (operator, keys) = (Operator::of(compare), KeyRange::from_wire(compare.key.clone(), compare.range_end.clone()));
    let operand = operator.operand_in(compare);
    let mut is_met = operator.accepts_no_keys(&operand);
    mvcc::scan_keys(view, &keys, AsOf::Newest, &mut |key, meta| {
        let value = if operator.needs_value() { mvcc::read_value(view, key, &meta)?.value } else { Bytes::new() };
        is_met = operator.accepts(operator.operand_of_key(&meta, &value).cmp(&operand));
        Ok::<_, ReadError>(if is_met { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(is_met)
}

/// A limit of the range of the condition with this index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    End(usize),
    Start(usize),
}

#[derive(Default)]
struct Sweep<'r> {
    conditions: Vec<Condition<'r>>,
    edges: Vec<(Bytes, Edge)>,
    /// The conditions on the current key that all keys have met so far, with their indexes. No set is empty.
    active: BTreeMap<Operator, BTreeSet<(Operand, usize)>>,
    visited_keys: u64,
    results: CompareResults,
}

struct Condition<'r> {
    txn: &'r TxnRequest,
    operator: Operator,
    operand: Operand,
    /// [`Sweep::visited_keys`] at the start of its range.
    earlier_keys: u64,
}

impl<'r> Sweep<'r> {
    fn run(view: &dyn View, txn: &'r TxnRequest) -> Result<CompareResults, ReadError> {
        let mut sweep = Self::default();
        sweep.add(txn);
        let mut edges = std::mem::take(&mut sweep.edges);
        edges.sort_unstable();
        for (position, (key, edge)) in edges.iter().enumerate() {
            match *edge {
                Edge::Start(index) => sweep.start(index),
                Edge::End(index) => sweep.end(index),
            }
            if !sweep.active.is_empty() {
                let keys = KeyRange::between(key.clone(), edges.get(position + 1).map(|(next, _)| next.clone()));
                mvcc::scan_keys(view, &keys, AsOf::Newest, &mut |key, meta| sweep.visit(view, key, &meta))?;
            }
        }
        // Those without an end.
        for (_, index) in std::mem::take(&mut sweep.active).into_values().flatten() {
            sweep.end(index);
        }
        Ok(sweep.results)
    }

    fn add(&mut self, txn: &'r TxnRequest) {
        for compare in &txn.compare {
            let (index, operator) = (self.conditions.len(), Operator::of(compare));
            self.conditions.push(Condition { txn, operator, operand: operator.operand_in(compare), earlier_keys: 0 });
            let keys = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
            if keys.is_empty() {
                self.end(index);
            } else {
                self.edges.extend(keys.excluded_end().map(|end| (end, Edge::End(index))));
                self.edges.push((keys.start, Edge::Start(index)));
            }
        }
        nested(&txn.success).chain(nested(&txn.failure)).for_each(|inner| self.add(inner));
    }

    fn start(&mut self, index: usize) {
        let condition = &mut self.conditions[index];
        condition.earlier_keys = self.visited_keys;
        if self.results.has_succeeded(condition.txn) {
            self.active.entry(condition.operator).or_default().insert((condition.operand.clone(), index));
        }
    }

    fn end(&mut self, index: usize) {
        let Condition { txn, operator, ref operand, earlier_keys } = self.conditions[index];
        if let Some(operands) = self.active.get_mut(&operator) {
            operands.remove(&(operand.clone(), index));
        }
        self.active.retain(|_, operands| !operands.is_empty());
        if earlier_keys == self.visited_keys && !operator.accepts_no_keys(operand) {
            self.results.failed.insert(txn);
        }
    }

    /// Fails the conditions that the key does not meet. Breaks if none is left.
    fn visit(&mut self, view: &dyn View, key: &[u8], meta: &KeyMeta) -> Result<ControlFlow<()>, ReadError> {
        self.visited_keys += 1;
        let needs_value = self.active.keys().any(|operator| operator.needs_value());
        let value = if needs_value { mvcc::read_value(view, key, meta)?.value } else { Bytes::new() };
        self.active.retain(|operator, operands| {
            let unmet = operator.take_unmet(operator.operand_of_key(meta, &value), operands);
            self.results.failed.extend(unmet.iter().map(|(_, index)| std::ptr::from_ref(self.conditions[*index].txn)));
            !operands.is_empty()
        });
        Ok(if self.active.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Operand {
    Number(i64),
    Value(Bytes),
}

/// As in etcd, unknown targets are equal, and unknown results accept every order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Operator {
    target: Option<CompareTarget>,
    result: Option<CompareResult>,
}

impl Operator {
    fn of(compare: &Compare) -> Self {
        Self { target: compare.target.try_into().ok(), result: compare.result.try_into().ok() }
    }

    fn needs_value(self) -> bool {
        self.target == Some(CompareTarget::Value)
    }

    /// 0 or empty if its type does not match the target.
    fn operand_in(self, compare: &Compare) -> Operand {
        match (self.target, &compare.target_union) {
            (Some(CompareTarget::Version), Some(TargetUnion::Version(number)))
            | (Some(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
            | (Some(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
            | (Some(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => Operand::Number(*number),
            (Some(CompareTarget::Value), Some(TargetUnion::Value(value))) => Operand::Value(value.clone()),
            (Some(CompareTarget::Value), _) => Operand::Value(Bytes::new()),
            _ => Operand::Number(0),
        }
    }

    fn operand_of_key(self, meta: &KeyMeta, value: &Bytes) -> Operand {
        match self.target {
            Some(CompareTarget::Version) => Operand::Number(meta.version),
            Some(CompareTarget::Create) => Operand::Number(meta.create_revision.0),
            Some(CompareTarget::Mod) => Operand::Number(meta.mod_rev.main.0),
            Some(CompareTarget::Lease) => Operand::Number(meta.lease.map_or(0, |lease| lease.0)),
            Some(CompareTarget::Value) => Operand::Value(value.clone()),
            None => Operand::Number(0),
        }
    }

    fn accepts(self, order: Ordering) -> bool {
        match self.result {
            Some(CompareResult::Equal) => order.is_eq(),
            Some(CompareResult::NotEqual) => order.is_ne(),
            Some(CompareResult::Greater) => order.is_gt(),
            Some(CompareResult::Less) => order.is_lt(),
            None => true,
        }
    }

    fn accepts_no_keys(self, operand: &Operand) -> bool {
        matches!(operand, Operand::Number(number) if self.accepts(0.cmp(number)))
    }

    /// Removes the operands that `actual` does not meet. Does not pass over the others, which may be many and large.
    fn take_unmet(self, actual: Operand, operands: &mut BTreeSet<(Operand, usize)>) -> Vec<(Operand, usize)> {
        let (first_equal, after_equal) = ((actual.clone(), 0), (actual, usize::MAX));
        let by_order = [
            (Ordering::Greater, (Unbounded, Excluded(&first_equal))),
            (Ordering::Equal, (Included(&first_equal), Excluded(&after_equal))),
            (Ordering::Less, (Included(&after_equal), Unbounded)),
        ];
        let rejected = by_order.into_iter().filter(|(order, _)| !self.accepts(*order));
        let unmet: Vec<_> = rejected.flat_map(|(_, range)| operands.range(range)).cloned().collect();
        for operand in &unmet {
            operands.remove(operand);
        }
        unmet
    }
}
