//! Clients write, read old revisions, watch from them, and compact.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use parking_lot::Mutex;

use super::wire::{bytes_of, revision, value_of};
use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::checker::historical_reads::{self, Compaction, ObservedValue, Read, ResumedWatch, RevisionWrite};
use crate::history::{Completion, OperationCounts};
use crate::report::{Count, Violation};

const NAME: &str = "compaction";
const KEYS: u64 = 4;
/// How far back reads, watches and compactions go, in writes.
const BACK: u64 = 60;
const FIRST_MESSAGE: Duration = Duration::from_secs(2);
const COMPACTED: &str = "required revision has been compacted";

pub struct Compact {
    record: Arc<Mutex<Record>>,
}

#[derive(Default)]
struct Record {
    /// Number of events so far, which is the position of the next one.
    position: usize,
    writes: Vec<RevisionWrite>,
    reads: Vec<Read>,
    compactions: Vec<Compaction>,
    watches: Vec<ResumedWatch>,
    counts: OperationCounts,
}

impl Record {
    fn next_position(&mut self) -> usize {
        self.position += 1;
        self.position
    }

    fn recent(&self, client: &Client) -> Option<i64> {
        self.recent_write(client).map(|write| write.revision)
    }

    fn recent_write(&self, client: &Client) -> Option<&RevisionWrite> {
        let back = usize::try_from(client.below(BACK)).expect("small");
        self.writes.get(self.writes.len().checked_sub(1 + back)?)
    }

    fn count(&mut self, completion: Completion) {
        self.counts = self.counts.and(OperationCounts::of([completion]));
    }
}

impl Compact {
    pub fn new() -> Self {
        Self { record: Arc::default() }
    }
}

impl Workload for Compact {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let (client, record) = (Client::new(context, number), Arc::clone(&self.record));
            Box::pin(work(client, record)) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn check(&self) -> Vec<Violation> {
        let record = self.record.lock();
        let found = historical_reads::check(&record.writes, &record.compactions, &record.reads);
        let describe = |violation: &historical_reads::Violation| {
            let of = match violation {
                historical_reads::Violation::Lost { read, .. }
                | historical_reads::Violation::WrongValue { read }
                | historical_reads::Violation::Inconsistent { reads: [_, read] }
                | historical_reads::Violation::ReadAfterCompaction { read, .. }
                | historical_reads::Violation::FalselyCompacted { read } => &record.reads[*read],
            };
            Violation::of("past", format!("{violation}: {of:?}"))
        };
        let watches =
            historical_reads::check_watches(&record.compactions, &record.watches).into_iter().map(|violation| {
                let (historical_reads::WatchViolation::Skipped { watch }
                | historical_reads::WatchViolation::FalselyCompacted { watch }) = violation;
                Violation::of("past", format!("{violation}: {:?}", record.watches[watch]))
            });
        found.iter().map(describe).chain(watches).take(10).collect()
    }

    fn operation_counts(&self) -> OperationCounts {
        self.record.lock().counts
    }

    fn counts(&self) -> Vec<Count> {
        let record = self.record.lock();
        let rejected = record.reads.iter().filter(|read| read.seen == ObservedValue::Compacted).count();
        vec![
            Count::of("historical reads", record.reads.len()),
            Count::of("rejected as compacted", rejected),
            Count::of("compactions", record.compactions.len()),
        ]
    }
}

async fn work(mut client: Client, record: Arc<Mutex<Record>>) {
    while !client.context().is_over() {
        match client.below(20) {
            0..=8 => write(&mut client, &record).await,
            9..=16 => read(&mut client, &record).await,
            17..=18 => watch(&mut client, &record).await,
            _ => compact(&mut client, &record).await,
        }
        client.context().pause_randomly().await;
    }
}

fn log(client: &Client, what: impl Into<String>) {
    client.context().timeline.record(&format!("{NAME} {}", client.process.0), what);
}

fn any_key(client: &Client) -> String {
    format!("{NAME}/{}", client.below(KEYS))
}

async fn write(client: &mut Client, record: &Mutex<Record>) {
    let (key, value) = (any_key(client), client.unique());
    let put = PutRequest { key: Bytes::from(key.clone()), value: bytes_of(value), ..PutRequest::default() };
    let completion = match await_response(KvClient::new(client.random_channel()).put(put)).await {
        CallResult::Ok(answer) => {
            let revision = revision(answer.header.as_ref());
            log(client, format!("put {key} {value}: at {revision}"));
            client.context().acknowledged_writes.lock().written(&key, revision, value);
            record.lock().writes.push(RevisionWrite { key, revision, value });
            Completion::Ok
        }
        CallResult::Failed(_) => Completion::Failed,
        CallResult::Unknown(_) | CallResult::Unexpected(_) => Completion::Unknown,
    };
    record.lock().count(completion);
}

async fn read(client: &mut Client, record: &Mutex<Record>) {
    let Some(at) = record.lock().recent(client) else { return };
    let key = any_key(client);
    let get = RangeRequest { key: Bytes::from(key.clone()), revision: at, ..RangeRequest::default() };
    let called = record.lock().next_position();
    let answer = await_response(KvClient::new(client.random_channel()).range(get)).await;
    let mut record = record.lock();
    let returned = record.next_position();
    let seen = match answer {
        CallResult::Ok(answer) => match answer.kvs.first() {
            None => ObservedValue::Absent,
            Some(kv) => match value_of(kv) {
                Ok(value) => ObservedValue::Value { value, modified: kv.mod_revision },
                Err(what) => return client.context().report_bad_response(&what),
            },
        },
        CallResult::Failed(why) if why.contains(COMPACTED) => ObservedValue::Compacted,
        CallResult::Failed(_) | CallResult::Unknown(_) | CallResult::Unexpected(_) => {
            return record.count(Completion::Failed);
        }
    };
    log(client, format!("read {key} at {at}: {seen:?}"));
    record.reads.push(Read { key, at, called, returned, seen });
    record.count(Completion::Ok);
}

/// Records the first event of a watch from an acknowledged write on.
async fn watch(client: &mut Client, record: &Mutex<Record>) {
    let Some(RevisionWrite { key, revision: at, .. }) = record.lock().recent_write(client).cloned() else { return };
    let create =
        WatchCreateRequest { key: Bytes::from(key.clone()), start_revision: at, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The end of the request stream would end the watch.
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut watches = WatchClient::new(client.random_channel());
    let first = rt::timeout(FIRST_MESSAGE, async move {
        let mut answers = watches.watch(requests).await.ok()?.into_inner();
        while let Ok(Some(answer)) = answers.message().await {
            if answer.canceled {
                return (answer.compact_revision > 0).then_some(Ok(ObservedValue::Compacted));
            }
            if let Some(kv) = answer.events.first().and_then(|event| event.kv.as_ref()) {
                let seen = |value| ObservedValue::Value { value, modified: kv.mod_revision };
                return Some(value_of(kv).map(seen));
            }
        }
        None
    });
    let Ok(Some(first)) = first.await else { return record.lock().count(Completion::Failed) };
    let first = match first {
        Ok(first) => first,
        Err(what) => return client.context().report_bad_response(&what),
    };
    log(client, format!("watch {key} from {at}: {first:?}"));
    let mut record = record.lock();
    let returned = record.next_position();
    record.watches.push(ResumedWatch { key, at, returned, first });
    record.count(Completion::Ok);
}

async fn compact(client: &mut Client, record: &Mutex<Record>) {
    let Some(revision) = record.lock().recent(client) else { return };
    let request = CompactionRequest { revision, physical: client.below(2) == 0 };
    let index = {
        let mut record = record.lock();
        let called = record.next_position();
        record.compactions.push(Compaction { revision, called, acknowledged: None });
        record.compactions.len() - 1
    };
    log(client, format!("compact to {revision} ..."));
    let answer = await_response(KvClient::new(client.random_channel()).compact(request)).await;
    let mut record = record.lock();
    match answer {
        CallResult::Ok(_) => {
            log(client, format!("compacted to {revision}"));
            let returned = record.next_position();
            record.compactions[index].acknowledged = Some(returned);
            record.count(Completion::Ok);
        }
        CallResult::Failed(_) => record.count(Completion::Failed),
        CallResult::Unknown(_) | CallResult::Unexpected(_) => record.count(Completion::Unknown),
    }
}
