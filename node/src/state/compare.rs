//! Compares of transactions.
//!
//! All compares of a transaction, also the nested ones, see the state before it. So one sweep over their keys decides
//! them all, and reads each key and value once. One by one, a request with overlapping ranges could stall apply on
//! every member for hours.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{Compare, TxnRequest};

use crate::mvcc::{self, AsOf, KeyMeta, ReadError};
use crate::storage::View;
use crate::types::KeyRange;

/// The results for a transaction, and for those in all its branches.
#[derive(Default)]
pub struct CompareResults {
    /// By address, because nested transactions have no other identity.
    failed: BTreeSet<*const TxnRequest>,
}

impl CompareResults {
    /// A compare must succeed for each key of its range. Without keys, numbers are compared with 0, and values never
    /// match.
    pub fn evaluate(view: &dyn View, txn: &TxnRequest) -> Result<Self, ReadError> {
        let mut sweep = Sweep::default();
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

    /// `txn` is the evaluated request or a part of it, and no copy.
    pub(super) fn has_succeeded(&self, txn: &TxnRequest) -> bool {
        !self.failed.contains(&std::ptr::from_ref(txn))
    }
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
        for op in txn.success.iter().chain(&txn.failure) {
            if let Some(Op::RequestTxn(nested)) = &op.request {
                self.add(nested);
            }
        }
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
        let is_met_without_keys = matches!(operand, Operand::Number(number) if operator.accepts(0.cmp(number)));
        if earlier_keys == self.visited_keys && !is_met_without_keys {
            self.results.failed.insert(txn);
        }
    }

    /// Fails the conditions that the key does not meet. Breaks if none is left.
    fn visit(&mut self, view: &dyn View, key: &[u8], meta: &KeyMeta) -> Result<ControlFlow<()>, ReadError> {
        self.visited_keys += 1;
        let needs_value = self.active.keys().any(|operator| operator.target == Some(CompareTarget::Value));
        let value = if needs_value { mvcc::read_value(view, key, meta)?.value } else { Bytes::new() };
        self.active.retain(|operator, operands| {
            let actual = operator.operand_of_key(meta, &value);
            while let Some(unmet) = operator.find_unmet(&actual, operands) {
                operands.remove(&unmet);
                self.results.failed.insert(self.conditions[unmet.1].txn);
            }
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

    /// Only the order counts, so the smallest operand, the largest and an equal one stand for all.
    fn find_unmet(self, actual: &Operand, operands: &BTreeSet<(Operand, usize)>) -> Option<(Operand, usize)> {
        let candidates = [operands.first(), operands.last(), operands.range((actual.clone(), 0)..).next()];
        candidates.into_iter().flatten().find(|(operand, _)| !self.accepts(actual.cmp(operand))).cloned()
    }
}
