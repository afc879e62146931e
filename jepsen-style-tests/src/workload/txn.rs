//! Transactions with comparisons of all kinds, nested ones too, checked against `history/transaction/mod.rs`.

use std::fmt::Display;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op,
    response_op,
};

use super::keys::Keys;
use super::wire::{bytes_of, operation, revision, value_of};
use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::checker::linearizable::{self, CONFIGURATIONS_MAX};
use crate::history::transaction::{
    Action, Answer, CompareOperand, CompareOperator, Comparison, KEYS, Key, ObjectAction, Op, Outcome, Transactions,
    Txn, resolve,
};
use crate::history::versioned::Found;
use crate::history::{OperationCounts, Recorder};
use crate::report::{Violation, linearizability_violation};

const NAME: &str = "txn";
const OBJECTS: usize = 2;
const TRANSACTIONS_MAX: u32 = 200;

pub struct Transact {
    recorder: Recorder<ObjectAction>,
    objects: Keys,
}

impl Transact {
    pub fn new(context: &WorkloadContext) -> Self {
        let objects = Keys::new(NAME, OBJECTS, TRANSACTIONS_MAX);
        Self { recorder: Recorder::new(NAME, &context.timeline), objects }
    }
}

impl Workload for Transact {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let (recorder, objects) = (self.recorder.clone(), self.objects.clone());
            let user = User { client: Client::new(context, number), recorder, objects, last: Vec::new() };
            Box::pin(user.run()) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn check(&self) -> Vec<Violation> {
        let mut operations = self.recorder.history().operations;
        let mut violations = Vec::new();
        if let Err(what) = resolve(&mut operations) {
            violations.push(Violation::of("revisions", what));
        }
        let split = |one: &ObjectAction| (one.object.clone(), one.action.clone());
        let check = |operations: &[_]| linearizable::check_by_key(&Transactions, operations, split, CONFIGURATIONS_MAX);
        violations.extend(linearizability_violation(&operations, |one| &one.object, check));
        violations
    }

    fn operation_counts(&self) -> OperationCounts {
        self.recorder.operation_counts()
    }
}

struct User {
    client: Client,
    recorder: Recorder<ObjectAction>,
    objects: Keys,
    /// So that some comparisons succeed.
    last: Vec<Found>,
}

impl User {
    async fn run(mut self) {
        while !self.client.context().is_over() {
            let slot = self.client.index(OBJECTS);
            let object = self.objects.take(slot);
            let txn = self.transaction();
            let action = Action { txn, at: None, answer: None };
            let mut kv = KvClient::new(self.client.random_channel());
            let request = request(&object, &action.txn);
            let open = self
                .recorder
                .begin(self.client.process, ObjectAction { object: object.clone(), action: action.clone() });
            let reply = await_response(kv.txn(request)).await.and_then(|reply| match answer(&reply) {
                Ok(answer) => CallResult::Ok((revision(reply.header.as_ref()), answer)),
                Err(what) => CallResult::Unexpected(what),
            });
            match reply {
                CallResult::Ok((at, answer)) => {
                    self.remember_reads(&answer);
                    let action = Action { at: Some(at), answer: Some(answer), ..action };
                    open.ok(ObjectAction { object, action });
                }
                CallResult::Failed(why) => open.failed(&why),
                CallResult::Unknown(why) => {
                    self.objects.note_unknown(slot);
                    open.unknown(&why);
                }
                CallResult::Unexpected(what) => {
                    self.client.context().report_bad_response(&what);
                    open.unknown(&what);
                }
            }
            self.client.context().pause_randomly().await;
        }
    }

    fn remember_reads(&mut self, answer: &Answer) {
        let seen = answer.seen();
        if !seen.is_empty() {
            self.last = seen;
        }
    }

    /// Writes each key at most once, as the store rejects duplicates.
    fn transaction(&mut self) -> Txn {
        let nests = self.client.below(3) == 0;
        let nested_key = if nests { Some(self.client.index(KEYS)) } else { None };
        let tests = (0..self.client.below(3)).map(|_| self.test()).collect();
        let (mut success, failure) = (self.ops(nested_key), self.ops(nested_key));
        if let Some(key) = nested_key {
            let tests = vec![self.test()];
            let (one, other) = (self.write(key), self.write(key));
            let nested = Txn { comparisons: tests, success: vec![one], failure: vec![Op::Get(key), other] };
            success.push(Op::Nested(Box::new(nested)));
        }
        // An empty transaction is answered from a member's own state, as in etcd, which may be stale.
        if success.is_empty() && failure.is_empty() {
            success.push(Op::Get(0));
        }
        Txn { comparisons: tests, success, failure }
    }

    fn ops(&mut self, without: Option<Key>) -> Vec<Op> {
        let mut ops = Vec::new();
        for key in 0..KEYS {
            match self.client.below(4) {
                0 => ops.push(Op::Get(key)),
                1 if Some(key) != without => {
                    let write = self.write(key);
                    ops.push(write);
                    ops.push(Op::Get(key));
                }
                _ => {}
            }
        }
        ops
    }

    fn write(&mut self, key: Key) -> Op {
        if self.client.below(4) == 0 { Op::Delete(key) } else { Op::Put(key, self.client.unique()) }
    }

    fn test(&mut self) -> Comparison {
        let key = self.client.index(KEYS);
        let known = if self.last.is_empty() { None } else { Some(self.last[self.client.index(self.last.len())]) };
        let equality = if self.client.below(3) == 0 { CompareOperator::NotEqual } else { CompareOperator::Equal };
        match (self.client.below(3), known) {
            (0, Some(found)) => Comparison { key, operator: equality, operand: CompareOperand::Value(found.value) },
            (1, Some(found)) => {
                Comparison { key, operator: equality, operand: CompareOperand::Modified(found.modified) }
            }
            _ => {
                let signs = [
                    CompareOperator::Equal,
                    CompareOperator::NotEqual,
                    CompareOperator::Greater,
                    CompareOperator::Less,
                ];
                let sign = signs[self.client.index(signs.len())];
                let number = i64::try_from(self.client.below(4)).expect("small");
                Comparison { key, operator: sign, operand: CompareOperand::Version(number) }
            }
        }
    }
}

fn name(object: &str, key: impl Display) -> Bytes {
    Bytes::from(format!("{object}/{key}"))
}

fn request(object: &str, txn: &Txn) -> TxnRequest {
    TxnRequest {
        compare: txn.comparisons.iter().map(|test| compare(object, test)).collect(),
        success: txn.success.iter().map(|op| to_request_op(object, op)).collect(),
        failure: txn.failure.iter().map(|op| to_request_op(object, op)).collect(),
    }
}

fn compare(object: &str, test: &Comparison) -> Compare {
    let result = match test.operator {
        CompareOperator::Equal => CompareResult::Equal,
        CompareOperator::NotEqual => CompareResult::NotEqual,
        CompareOperator::Greater => CompareResult::Greater,
        CompareOperator::Less => CompareResult::Less,
    };
    let (target, union) = match test.operand {
        CompareOperand::Value(value) => (CompareTarget::Value, TargetUnion::Value(bytes_of(value))),
        CompareOperand::Version(number) => (CompareTarget::Version, TargetUnion::Version(number)),
        CompareOperand::Modified(at) => (CompareTarget::Mod, TargetUnion::ModRevision(at)),
    };
    Compare {
        result: result.into(),
        target: target.into(),
        key: name(object, test.key),
        target_union: Some(union),
        ..Compare::default()
    }
}

fn to_request_op(object: &str, op: &Op) -> RequestOp {
    operation(match op {
        Op::Get(key) => {
            // Sorting one key changes no answer, but apply defers this range and the later ones.
            let sort_target = if *key == 1 { SortTarget::Value } else { SortTarget::Key }.into();
            request_op::Request::RequestRange(RangeRequest {
                key: name(object, key),
                sort_target,
                ..RangeRequest::default()
            })
        }
        Op::Put(key, value) => {
            let put = PutRequest { key: name(object, key), value: bytes_of(*value), ..PutRequest::default() };
            request_op::Request::RequestPut(put)
        }
        Op::Delete(key) => {
            let delete = DeleteRangeRequest { key: name(object, key), ..DeleteRangeRequest::default() };
            request_op::Request::RequestDeleteRange(delete)
        }
        Op::Nested(txn) => request_op::Request::RequestTxn(request(object, txn)),
    })
}

fn answer(reply: &TxnResponse) -> Result<Answer, String> {
    let outcomes: Result<Vec<Outcome>, String> = reply.responses.iter().map(outcome).collect();
    Ok(Answer { succeeded: reply.succeeded, outcomes: outcomes? })
}

fn outcome(response: &ResponseOp) -> Result<Outcome, String> {
    match &response.response {
        Some(response_op::Response::ResponseRange(range)) => {
            let found = |kv: &holdfast_proto::mvccpb::KeyValue| {
                let (version, created, modified) = (kv.version, kv.create_revision, kv.mod_revision);
                Ok::<_, String>(Found { value: value_of(kv)?, version, created, modified })
            };
            range.kvs.first().map(found).transpose().map(Outcome::Got)
        }
        Some(response_op::Response::ResponsePut(_)) => Ok(Outcome::Put),
        Some(response_op::Response::ResponseDeleteRange(deleted)) => Ok(Outcome::Deleted(deleted.deleted > 0)),
        Some(response_op::Response::ResponseTxn(txn)) => answer(txn).map(Outcome::Nested),
        None => Err("operation without an answer".to_owned()),
    }
}
