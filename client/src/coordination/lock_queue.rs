//! Queue keys, on which locks and elections are built.
//!
//! ```text
//!   jobs/7a @12   jobs/9c @15   jobs/31 @19        name/lease @create revision
//!      holds   <--- watches  <--- watches
//! ```
//!
//! The keys are those of etcd's recipes, so etcd's clients, the servers' Lock and Election services and this library
//! share one queue. The smallest create revision holds the lock. Any other key below the name blocks those clients
//! until it is deleted, so a waiter fails instead of waiting for it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{ResponseHeader, TxnResponse};
use holdfast_proto::mvccpb::KeyValue;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::coordination::queue_place::QueuePlace;
use crate::coordination::retry_queue::{RetryQueue, Schedule};
use crate::rt::Instant;
use crate::{Client, Compare, Delete, Error, ExecutionStatus, Get, Order, Priority, Put, Session, SortBy, Txn, rt};

/// Interval between two attempts while no server answers, and between checks for due removals. Each attempt has the
/// timeout of a request.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Whether only the key is deleted at the end, or the session too, because it was made for this key alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionOwner {
    Key,
    Session,
}

/// Counts the handles to a session's keys in queues, so that the end of one does not delete a key that another uses.
#[derive(Debug, Default)]
pub(crate) struct SessionKeys {
    /// By key and create revision. 0 while the key is being deleted.
    handles: Mutex<BTreeMap<(Vec<u8>, i64), usize>>,
    deleted: Notify,
    orphans: Mutex<Orphans>,
}

/// Keys that may exist without a handle, because a request has failed.
#[derive(Debug, Default)]
struct Orphans {
    /// With the create revision, if it is known.
    waiting: RetryQueue<(Vec<u8>, Option<i64>)>,
    /// Their deletion may be executed at any time, so they must not hold a lock again.
    abandoned: BTreeSet<(Vec<u8>, i64)>,
    is_task_running: bool,
    has_task_ever_run: bool,
}

impl SessionKeys {
    /// Returns false if the key was being deleted, after that has ended.
    async fn add_handle(&self, key: &[u8], created: i64) -> bool {
        let deleted = self.deleted.notified();
        match self.handles.lock().entry((key.to_vec(), created)) {
            Entry::Occupied(handles) if *handles.get() == 0 => {}
            handles => {
                *handles.or_insert(0) += 1;
                return true;
            }
        }
        deleted.await;
        false
    }

    /// Returns whether it was the last one, and the key must be deleted.
    fn remove_handle(&self, key: &[u8], created: i64) -> bool {
        let mut handles = self.handles.lock();
        let count = handles.get_mut(&(key.to_vec(), created)).expect("handles are counted");
        *count -= 1;
        *count == 0
    }

    /// Returns whether the task ends, because it has no orphans left. The next one then starts a new task.
    fn end_task_if_idle(&self) -> bool {
        let mut orphans = self.orphans.lock();
        orphans.is_task_running = !orphans.waiting.is_empty();
        !orphans.is_task_running
    }

    fn end_deletion(&self, key: &[u8], created: i64) {
        self.handles.lock().remove(&(key.to_vec(), created));
        self.deleted.notify_waiters();
    }
}

/// A handle to a key in a queue. Dropping the last one deletes the key.
#[derive(Debug)]
pub(crate) struct QueuedKey {
    pub(crate) session: Session,
    queue: Vec<u8>,
    pub(crate) key: Vec<u8>,
    /// The fencing token.
    pub(crate) created: i64,
    session_owner: SessionOwner,
    is_released: bool,
}

/// A queue key that was created now, or existed before.
pub(crate) struct EnqueuedKey {
    pub(crate) queued_key: QueuedKey,
    pub(crate) header: ResponseHeader,
    /// The present key and value, if the session already had a key in the queue.
    pub(crate) existing: Option<KeyValue>,
}

pub(crate) fn queue_prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Fails unless the key is named after its lease. It may belong to a lock with a longer name, which ends by itself.
pub(crate) fn require_queue_key(kv: &KeyValue) -> Result<(), Error> {
    let sign = if kv.lease < 0 { "-" } else { "" };
    if kv.lease != 0 && kv.key.ends_with(format!("/{sign}{:x}", kv.lease.unsigned_abs()).as_bytes()) {
        return Ok(());
    }
    Err(Error::LockBlocked { key: kv.key.escape_ascii().to_string() })
}

/// Creates a key in the queue. If the caller stops waiting, the key is deleted again.
pub(crate) async fn enqueue(
    session: Session,
    name: Vec<u8>,
    value: Vec<u8>,
    session_owner: SessionOwner,
) -> Result<EnqueuedKey, Error> {
    let (answer, answered) = oneshot::channel();
    let id = session.lease();
    // Own task: the request may succeed after the caller gave up; dropping the key then deletes it.
    rt::spawn_detached(async move {
        let _unwanted = answer.send(create_key(session, &name, value, session_owner).await);
    });
    answered.await.unwrap_or(Err(Error::LeaseGone { id }))
}

async fn create_key(
    session: Session,
    name: &[u8],
    value: Vec<u8>,
    session_owner: SessionOwner,
) -> Result<EnqueuedKey, Error> {
    let queue = queue_prefix(name);
    let key = [queue.as_slice(), format!("{:x}", session.lease()).as_bytes()].concat();
    let txn = Txn::new()
        .when(Compare::create_revision(key.clone()).equal(0))
        .then(Put::new(key.clone(), value).lease(session.lease()))
        .otherwise(Get::new(key.clone()));
    loop {
        // Idempotent: a second attempt finds the key of the first.
        let answer = retry_within_session(&session, || txn.clone().with(session.client()).into_future()).await;
        if answer.as_ref().is_err_and(|error| error.execution_status() != ExecutionStatus::NotExecuted) {
            remove_later(&session, key.clone(), None);
        }
        let answer = answer?;
        let header = answer.header.unwrap_or_default();
        let existing = first_read(answer);
        let created = existing.as_ref().map_or(header.revision, |kv| kv.create_revision);
        if session.keys().add_handle(&key, created).await {
            let (session, queue, key) = (session.clone(), queue.clone(), key.clone());
            let queued_key = QueuedKey { session, queue, key, created, session_owner, is_released: false };
            // An earlier handle, or the removal of an orphan, may have deleted the key before this one was counted.
            let may_be_deleted = existing.is_some() || queued_key.session.keys().orphans.lock().has_task_ever_run;
            if queued_key.is_abandoned() {
                queued_key.leave().await?;
            } else if !may_be_deleted || queued_key.exists().await? {
                return Ok(EnqueuedKey { queued_key, header, existing });
            }
        }
    }
}

fn first_read(answer: TxnResponse) -> Option<KeyValue> {
    answer.responses.into_iter().find_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    })
}

/// Repeats an idempotent request as long as the session may last.
async fn retry_within_session<A, F>(session: &Session, attempt: impl Fn() -> F) -> Result<A, Error>
where
    F: Future<Output = Result<A, Error>>,
{
    let mut earlier = None;
    loop {
        match attempt().await {
            Err(error) if is_transient(&error) && session.keep_alive().is_within_ttl() => {
                earlier = Some(error.after(earlier));
                rt::sleep(RETRY_INTERVAL).await;
            }
            answer => return answer.map_err(|error| error.after(earlier)),
        }
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error, Error::OutcomeUnknown { .. } | Error::Unavailable { .. } | Error::ResponseLost { .. })
}

/// Deletes a key once the cluster accepts that. A new leader restarts the TTL, so a session outlives an outage of any
/// length, and its key would block the queue. Without `created`, the key stays if it has a handle by then.
fn remove_later(session: &Session, key: Vec<u8>, created: Option<i64>) {
    let mut orphans = session.keys().orphans.lock();
    orphans.abandoned.extend(created.map(|created| (key.clone(), created)));
    orphans.waiting.push((key, created), Schedule::new(Instant::now()));
    if !std::mem::replace(&mut orphans.is_task_running, true) {
        orphans.has_task_ever_run = true;
        rt::spawn_detached(remove_orphans(session.downgrade()));
    }
}

/// Holds the session only during one request, so that its owner can still end it.
async fn remove_orphans(session: impl Fn() -> Option<Session>) {
    loop {
        rt::sleep(RETRY_INTERVAL).await;
        let Some(session) = session() else { return };
        if session.keys().end_task_if_idle() {
            return;
        }
        let orphans = &session.keys().orphans;
        let Some(((key, created), schedule)) = orphans.lock().waiting.pop_due(Instant::now()) else { continue };
        let result = match created {
            Some(created) => delete_key(&session, &key, created).await,
            None => abandon_if_unused(&session, &key).await,
        };
        let schedule = match result {
            Ok(()) => continue,
            Err(error) if is_transient(&error) => schedule.after_failure(Instant::now()),
            // The keys of a lost session end with its lease.
            Err(_) if session.keep_alive().ended().now_or_never().is_some() => continue,
            Err(error) => {
                if !schedule.was_rejected() {
                    tracing::warn!(%error, key = %key.escape_ascii(), "lock key removal rejected, retrying");
                }
                schedule.after_rejection(Instant::now())
            }
        };
        orphans.lock().waiting.push((key, created), schedule);
    }
}

/// Reads the key in a write, which cannot overtake a creation that is in the log. One that has not even reached the
/// leader stays until the session ends, unless its idempotency key rejects it.
async fn abandon_if_unused(session: &Session, key: &[u8]) -> Result<(), Error> {
    let txn = session.client().txn().when(Compare::create_revision(key).equal(0));
    let Some(found) = first_read(txn.then(Delete::new(key)).otherwise(Get::new(key)).await?) else { return Ok(()) };
    let handles = session.keys().handles.lock();
    if !handles.contains_key(&(key.to_vec(), found.create_revision)) {
        remove_later(session, key.to_vec(), Some(found.create_revision));
    }
    Ok(())
}

/// Compares the create revision: another holder may use the same key by now.
async fn delete_key(session: &Session, key: &[u8], created: i64) -> Result<(), Error> {
    session.client().txn().when(Compare::create_revision(key).equal(created)).then(Delete::new(key)).await?;
    session.keys().orphans.lock().abandoned.remove(&(key.to_vec(), created));
    Ok(())
}

impl QueuedKey {
    /// Waits until the key is the oldest, and its lease was renewed recently. Returns the header of the read that shows
    /// it. A waiter holds nothing, so it keeps its place through an outage if its lease does.
    pub(crate) async fn wait_until_first(&self) -> Result<ResponseHeader, Error> {
        tokio::select! {
            biased;
            why = self.session.keep_alive().ended() => Err(why),
            waited = self.wait() => waited,
        }
    }

    async fn wait(&self) -> Result<ResponseHeader, Error> {
        loop {
            let header = self.place().wait_until_first().await?;
            if self.session.keep_alive().is_fresh() {
                return Ok(header);
            }
            self.session.keep_alive().wait_until_fresh().await;
        }
    }

    fn place(&self) -> QueuePlace<'_> {
        QueuePlace { client: self.session.client(), queue: &self.queue, key: &self.key, created: self.created }
    }

    async fn exists(&self) -> Result<bool, Error> {
        let place = self.place();
        let answer = retry_within_session(&self.session, || place.read_queue()).await?;
        Ok(place.is_in(&answer.kvs))
    }

    fn is_abandoned(&self) -> bool {
        self.session.keys().orphans.lock().abandoned.contains(&(self.key.clone(), self.created))
    }

    /// Deletes the key, unless the session has another handle to it. Continues if the caller stops waiting.
    pub(crate) async fn leave(mut self) -> Result<(), Error> {
        let Some(deletion) = self.release() else { return Ok(()) };
        let id = self.session.lease();
        rt::spawn_and_wait(deletion.run()).await.unwrap_or(Err(Error::LeaseGone { id }))
    }

    fn release(&mut self) -> Option<Deletion> {
        if std::mem::replace(&mut self.is_released, true) {
            return None;
        }
        let Self { session, key, created, session_owner, .. } = &*self;
        let is_last = session.keys().remove_handle(key, *created);
        is_last.then(|| Deletion {
            session: session.clone(),
            key: key.clone(),
            created: *created,
            session_owner: *session_owner,
        })
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        let Some(deletion) = self.release() else { return };
        rt::spawn_if_running(async move {
            if let Err(error) = deletion.run().await {
                tracing::debug!(%error, "lock key removal failed");
            }
        });
    }
}

/// Deletes a key that has no more handles.
struct Deletion {
    session: Session,
    key: Vec<u8>,
    created: i64,
    session_owner: SessionOwner,
}

impl Deletion {
    async fn run(self) -> Result<(), Error> {
        let Self { session, key, created, session_owner } = &self;
        let deleted = match session_owner {
            SessionOwner::Session => retry_within_session(session, || session.revoke()).await,
            SessionOwner::Key => retry_within_session(session, || delete_key(session, key, *created)).await,
        };
        if deleted.is_err() {
            remove_later(session, key.clone(), Some(*created));
        }
        deleted
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        self.session.keys().end_deletion(&self.key, self.created);
    }
}

impl Client {
    /// The oldest key of a queue.
    pub(crate) async fn queue_holder(&self, name: &[u8]) -> Result<(ResponseHeader, Option<KeyValue>), Error> {
        let queue = self.with_priority(Priority::P0).get(queue_prefix(name)).prefix().limit(1);
        let answer = queue.sort(SortBy::CreateRevision, Order::Ascending).await?;
        answer.kvs.iter().try_for_each(require_queue_key)?;
        Ok((answer.header.unwrap_or_default(), answer.kvs.into_iter().next()))
    }
}
