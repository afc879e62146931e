//! Registers: clients put, get, delete and compare-and-set a few keys, each through any node.
//!
//! Each key is checked against `history/versioned.rs`. Over all keys, the store's revision must be one linearizable
//! counter.

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse, request_op, response_op,
};
use holdfast_proto::mvccpb::KeyValue;

use super::keys::Keys;
use super::wire::{bytes_of, equal, operation, revision, value_of};
use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::checker::linearizable::{self, CONFIGURATIONS_MAX};
use crate::checker::revisions::{self, Stamp};
use crate::history::versioned::{Action, CasResult, Expected, Found, KeyedAction, ReadResult, Versioned, resolve};
use crate::history::{Completion, Operation, OperationCounts, Recorder};
use crate::report::{Violation, linearizability_violation};

const SLOTS: usize = 4;
/// Longer histories take too long to check.
const KEY_OPERATIONS_MAX: u32 = 400;

pub struct Register {
    recorder: Recorder<KeyedAction>,
    keys: Keys,
}

impl Register {
    pub fn new(context: &WorkloadContext) -> Self {
        Self {
            recorder: Recorder::new("register", &context.timeline),
            keys: Keys::new("register", SLOTS, KEY_OPERATIONS_MAX),
        }
    }
}

impl Workload for Register {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let (recorder, keys, context) = (self.recorder.clone(), self.keys.clone(), context.clone());
            let user = User { client: Client::new(&context, number), recorder, keys, last: vec![None; SLOTS] };
            Box::pin(user.run()) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn check(&self) -> Vec<Violation> {
        check_operations(self.recorder.history().operations)
    }

    fn operation_counts(&self) -> OperationCounts {
        self.recorder.operation_counts()
    }
}

struct User {
    client: Client,
    recorder: Recorder<KeyedAction>,
    keys: Keys,
    /// In each slot: the key, and what was read last.
    last: Vec<Option<(String, Found)>>,
}

impl User {
    async fn run(mut self) {
        while !self.client.context().is_over() {
            let slot = self.client.index(self.keys.slots());
            let key = self.keys.take(slot);
            let action = self.choose(slot, &key);
            self.act(slot, key, action).await;
            self.client.context().pause_randomly().await;
        }
    }

    fn choose(&mut self, slot: usize, key: &str) -> Action {
        match self.client.below(10) {
            0..=3 => Action::Get(None),
            4..=6 => Action::Put { value: self.client.unique(), at: None },
            7 if self.client.below(2) == 0 => Action::Delete(None),
            _ => {
                let last = self.last[slot].as_ref().filter(|(seen, _)| seen == key).map(|(_, found)| *found);
                let expected = match last {
                    Some(found) if self.client.below(2) == 0 => Expected::Value(found.value),
                    Some(found) => Expected::Modified(found.modified),
                    None => Expected::Absent,
                };
                Action::Cas { expected, new: self.client.unique(), answer: None }
            }
        }
    }

    async fn act(&mut self, slot: usize, key: String, action: Action) {
        let kv = KvClient::new(self.client.random_channel());
        let open = self.recorder.begin(self.client.process, KeyedAction { key: key.clone(), action: action.clone() });
        match carry_out(kv, &key, &action).await {
            CallResult::Ok(answered) => {
                self.record_result(slot, &key, &answered);
                open.ok(KeyedAction { key, action: answered });
            }
            CallResult::Failed(why) => open.failed(&why),
            CallResult::Unexpected(what) => {
                self.client.context().report_bad_response(&what);
                open.unknown(&what);
            }
            // It changed nothing, so it counts as failed.
            CallResult::Unknown(why) if matches!(action, Action::Get(_)) => open.failed(&why),
            CallResult::Unknown(why) => {
                self.keys.note_unknown(slot);
                if matches!(action, Action::Delete(_)) {
                    self.client.context().acknowledged_writes.lock().maybe_removed(&key);
                }
                open.unknown(&why);
            }
        }
    }

    fn record_result(&mut self, slot: usize, key: &str, answered: &Action) {
        let mut acknowledged = self.client.context().acknowledged_writes.lock();
        let seen = match answered {
            Action::Get(Some(read)) | Action::Cas { answer: Some(CasResult::Rejected(read)), .. } => read.found,
            Action::Put { value, at: Some(at) }
            | Action::Cas { new: value, answer: Some(CasResult::Done { at }), .. } => {
                acknowledged.written(key, *at, *value);
                // The next comparison needs only the revision or the value.
                Some(Found { value: *value, version: 0, created: 0, modified: *at })
            }
            Action::Delete(Some((true, at))) => {
                acknowledged.removed(key, *at);
                None
            }
            _ => None,
        };
        self.last[slot] = seen.map(|found| (key.to_owned(), found));
    }
}

async fn carry_out(mut kv: KvClient<holdfast_node::net::Channel>, key: &str, action: &Action) -> CallResult<Action> {
    let name = Bytes::copy_from_slice(key.as_bytes());
    match *action {
        Action::Get(_) => {
            let request = RangeRequest { key: name, ..RangeRequest::default() };
            await_response(kv.range(request)).await.and_then(|answer| match parse_read(&answer) {
                Ok(read) => CallResult::Ok(Action::Get(Some(read))),
                Err(what) => CallResult::Unexpected(what),
            })
        }
        Action::Put { value, .. } => {
            let put = PutRequest { key: name, value: bytes_of(value), ..PutRequest::default() };
            await_response(kv.put(put))
                .await
                .map(|answer| Action::Put { value, at: Some(revision(answer.header.as_ref())) })
        }
        Action::Delete(_) => {
            let delete = DeleteRangeRequest { key: name, ..DeleteRangeRequest::default() };
            let answer = await_response(kv.delete_range(delete)).await;
            answer.map(|answer| Action::Delete(Some((answer.deleted == 1, revision(answer.header.as_ref())))))
        }
        Action::Cas { expected, new, .. } => {
            let answer = await_response(kv.txn(compare_and_set(name, expected, new))).await;
            answer.and_then(|answer| match swapped(&answer) {
                Ok(swap) => CallResult::Ok(Action::Cas { expected, new, answer: Some(swap) }),
                Err(what) => CallResult::Unexpected(what),
            })
        }
    }
}

fn compare_and_set(key: Bytes, expected: Expected, new: u64) -> TxnRequest {
    let (target, union) = match expected {
        Expected::Absent => (CompareTarget::Version, TargetUnion::Version(0)),
        Expected::Value(value) => (CompareTarget::Value, TargetUnion::Value(bytes_of(value))),
        Expected::Modified(at) => (CompareTarget::Mod, TargetUnion::ModRevision(at)),
    };
    let put = PutRequest { key: key.clone(), value: bytes_of(new), ..PutRequest::default() };
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![equal(key, target, union)],
        success: vec![operation(request_op::Request::RequestPut(put))],
        failure: vec![operation(request_op::Request::RequestRange(get))],
    }
}

fn swapped(answer: &TxnResponse) -> Result<CasResult, String> {
    if answer.succeeded {
        return Ok(CasResult::Done { at: revision(answer.header.as_ref()) });
    }
    match answer.responses.first().and_then(|first| first.response.as_ref()) {
        Some(response_op::Response::ResponseRange(range)) => {
            let mut read = parse_read(range)?;
            read.revision = revision(answer.header.as_ref());
            Ok(CasResult::Rejected(read))
        }
        other => Err(format!("unexpected answer of a rejected transaction: {other:?}")),
    }
}

fn parse_read(answer: &RangeResponse) -> Result<ReadResult, String> {
    let found = answer.kvs.first().map(found).transpose()?;
    Ok(ReadResult { found, revision: revision(answer.header.as_ref()) })
}

fn found(kv: &KeyValue) -> Result<Found, String> {
    Ok(Found { value: value_of(kv)?, version: kv.version, created: kv.create_revision, modified: kv.mod_revision })
}

pub fn check_operations(mut operations: Vec<Operation<KeyedAction>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    if let Err(what) = resolve(&mut operations) {
        violations.push(Violation::of("revisions", what));
    }
    let split = |one: &KeyedAction| (one.key.clone(), one.action.clone());
    let check = |operations: &[_]| linearizable::check_by_key(&Versioned, operations, split, CONFIGURATIONS_MAX);
    violations.extend(linearizability_violation(&operations, |one| &one.key, check));
    violations.extend(revisions::check(&stamps(&operations)).iter().map(|one| Violation::of("revisions", one)));
    violations
}

fn stamps(operations: &[Operation<KeyedAction>]) -> Vec<Stamp> {
    let answered = operations.iter().filter(|one| one.completion == Completion::Ok);
    let stamp = |one: &Operation<KeyedAction>| {
        let (revision, wrote) = one.action.action.revision()?;
        Some(Stamp { called: one.called, returned: one.returned?, revision, wrote })
    };
    answered.filter_map(stamp).collect()
}
