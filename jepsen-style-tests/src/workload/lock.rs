//! A register that several clients change under a lock, as applications do: lock, read, pause, write. Some pauses are
//! longer than the lease's TTL.
//!
//! With guarded writes no acknowledged mark may be lost. Losses of plain writes are counted, and show that the test
//! creates conflicts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest};
use holdfast_proto::v1::guard::Held;
use holdfast_proto::v1::guarded_kv_client::GuardedKvClient;
use holdfast_proto::v1::{Guard, GuardedPutRequest};
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use parking_lot::Mutex;

use super::rpc::from_status;
use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::checker::lock::{self, Mark, Update, Violation as Finding};
use crate::history::{Completion, OperationCounts};
use crate::report::{Count, Violation};

/// The shortest that a server grants.
const TTL_S: i64 = 2;
/// Timeout for acquiring the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const FINAL_READ_ATTEMPTS: usize = 100;

/// With or without the fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    Guarded,
    Plain,
}

impl Writes {
    pub fn name(self) -> &'static str {
        match self {
            Self::Guarded => "lock",
            Self::Plain => "plain-lock",
        }
    }
}

pub struct Lock {
    writes: Writes,
    record: Arc<Mutex<Record>>,
}

#[derive(Default)]
struct Record {
    updates: Vec<Update>,
    /// Rejected, as another client has the lock by now.
    fenced: usize,
    content: Option<Vec<Mark>>,
}

impl Lock {
    pub fn new(writes: Writes) -> Self {
        Self { writes, record: Arc::default() }
    }
}

impl Workload for Lock {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let record = Arc::clone(&self.record);
            let holder = Holder { client: Client::new(context, number), writes: self.writes, record };
            Box::pin(holder.run()) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let (mut client, record) = (Client::new(context, context.clients), Arc::clone(&self.record));
        let key = register(self.writes);
        Box::pin(async move {
            for _ in 0..FINAL_READ_ATTEMPTS {
                if let CallResult::Ok(content) = read(&mut client, key.clone()).await {
                    record.lock().content = Some(content);
                    return;
                }
                rt::sleep(Duration::from_millis(100)).await;
            }
        })
    }

    fn check(&self) -> Vec<Violation> {
        let record = self.record.lock();
        let property = self.writes.name();
        let Some(content) = &record.content else {
            return vec![Violation::of(property, "final read of the register failed")];
        };
        let found = lock::check(&record.updates, content).into_iter().filter(|finding| match (self.writes, finding) {
            (Writes::Plain, Finding::Lost { .. } | Finding::FencingViolated { .. }) => false,
            (Writes::Guarded | Writes::Plain, _) => true,
        });
        found.map(|finding| Violation::of(property, finding)).collect()
    }

    fn operation_counts(&self) -> OperationCounts {
        OperationCounts::of(self.record.lock().updates.iter().map(|update| update.completion))
    }

    fn counts(&self) -> Vec<Count> {
        let record = self.record.lock();
        let found = lock::check(&record.updates, record.content.as_deref().unwrap_or_default());
        let lost = found.iter().filter(|finding| matches!(finding, Finding::Lost { .. })).count();
        vec![
            Count::of("updates under the lock", record.updates.len()),
            Count::of("fenced updates", record.fenced),
            Count::of("lost updates", lost),
        ]
    }
}

fn register(writes: Writes) -> Bytes {
    Bytes::from(format!("{}-register", writes.name()))
}

struct Holder {
    client: Client,
    writes: Writes,
    record: Arc<Mutex<Record>>,
}

impl Holder {
    async fn run(mut self) {
        while !self.client.context().is_over() {
            // The next round follows anyway.
            let _given_up = self.one_round().await;
            self.client.context().pause_randomly().await;
        }
    }

    fn log(&self, what: impl Into<String>) {
        self.client.context().timeline.record(&format!("{} {}", self.writes.name(), self.client.process.0), what);
    }

    /// `None` if one of the steps failed.
    async fn one_round(&mut self) -> Option<()> {
        let grant = LeaseGrantRequest { ttl: TTL_S, id: 0 };
        let lease = await_response(LeaseClient::new(self.client.random_channel()).lease_grant(grant)).await.ok()?.id;
        let done = self.with_lease(lease).await;
        let revoke = LeaseRevokeRequest { id: lease };
        // Otherwise the lease expires by itself.
        let _tried = await_response(LeaseClient::new(self.client.random_channel()).lease_revoke(revoke)).await;
        done
    }

    async fn with_lease(&mut self, lease: i64) -> Option<()> {
        let (key, token) = self.acquire(lease).await?;
        self.log(format!("holds the lock, token {token}"));
        let mut content = read(&mut self.client, register(self.writes)).await.ok()?;
        let thinks_ms =
            if self.client.below(4) == 0 { 1_500 + self.client.below(4_000) } else { self.client.below(100) };
        rt::sleep(Duration::from_millis(thinks_ms)).await;
        let mark = self.client.unique();
        content.push(mark);
        self.log(format!("writes {mark}, token {token} ..."));
        let written = self.write(&content, key.clone(), token).await;
        let completion = match &written {
            CallResult::Ok(()) => Completion::Ok,
            CallResult::Failed(_) => Completion::Failed,
            CallResult::Unknown(_) | CallResult::Unexpected(_) => Completion::Unknown,
        };
        self.log(format!("wrote {mark}: {completion:?}"));
        let was_fenced = matches!(&written, CallResult::Failed(why) if why.contains("fencing token rejected"));
        self.note(Update { mark, token, completion }, usize::from(was_fenced));
        await_response(LockClient::new(self.client.random_channel()).unlock(UnlockRequest { key })).await.ok().map(drop)
    }

    fn note(&self, update: Update, fenced: usize) {
        let mut record = self.record.lock();
        record.updates.push(update);
        record.fenced += fenced;
    }

    /// Key and fencing token.
    async fn acquire(&mut self, lease: i64) -> Option<(Bytes, i64)> {
        let request = LockRequest { name: Bytes::from(self.writes.name()), lease };
        let mut client = LockClient::new(self.client.random_channel());
        let locked = match rt::timeout(LOCK_TIMEOUT, client.lock(request)).await {
            Ok(Ok(locked)) => locked,
            Ok(Err(status)) => {
                let answer: CallResult<()> = from_status(&status);
                self.log(format!("no lock: {answer:?}"));
                return None;
            }
            Err(_) => return None,
        };
        let token = locked.metadata().get("holdfast-fencing-token").and_then(|token| token.to_str().ok()?.parse().ok());
        let Some(token) = token else {
            self.client.context().report_bad_response("lock without a fencing token");
            return None;
        };
        Some((locked.into_inner().key, token))
    }

    async fn write(&mut self, content: &[Mark], key: Bytes, token: i64) -> CallResult<()> {
        let marks: Vec<String> = content.iter().map(Mark::to_string).collect();
        let value = Bytes::from(marks.join(","));
        let put = PutRequest { key: register(self.writes), value, ..PutRequest::default() };
        match self.writes {
            Writes::Guarded => {
                let guard = Some(Guard { held: Some(Held::Key(key)), token });
                let request = GuardedPutRequest { guard, put: Some(put) };
                await_response(GuardedKvClient::new(self.client.random_channel()).put(request)).await.map(drop)
            }
            Writes::Plain => await_response(KvClient::new(self.client.random_channel()).put(put)).await.map(drop),
        }
    }
}

async fn read(client: &mut Client, key: Bytes) -> CallResult<Vec<Mark>> {
    let get = RangeRequest { key, ..RangeRequest::default() };
    await_response(KvClient::new(client.random_channel()).range(get)).await.and_then(|answer| {
        let Some(kv) = answer.kvs.first() else { return CallResult::Ok(Vec::new()) };
        let text = String::from_utf8_lossy(&kv.value);
        let marks: Result<Vec<Mark>, _> = text.split(',').map(str::parse).collect();
        marks.map_or_else(|_| CallResult::Unexpected(format!("unknown value: {text:?}")), CallResult::Ok)
    })
}
