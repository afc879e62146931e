//! Elections: a lock whose holder, the leader, publishes a value that all observers see.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::mvccpb::{Event, KeyValue};
use tonic::Code;

use crate::coordination::key_monitor::KeyMonitor;
use crate::coordination::lock_queue::{self, QueuedKey, SessionOwner, queue_prefix, require_queue_key};
use crate::{Client, Compare, Error, Guard, GuardedClient, Priority, Put, Reason, Session, Ttl, Txn, Update, Watch};

/// A leadership. Dropping it resigns, in the background. The notes on pauses at [`Lock`](crate::Lock) apply here too.
#[derive(Debug)]
#[must_use = "the leadership is given up when this is dropped"]
pub struct Leadership {
    monitor: KeyMonitor,
    queued_key: QueuedKey,
    header: ResponseHeader,
}

impl Client {
    /// Waits until it is elected in the election `name`, in a session of its own that ends with the leadership.
    ///
    /// # Errors
    /// As for [`Client::lock`].
    pub async fn campaign(
        &self,
        name: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: impl Into<Ttl>,
    ) -> Result<Leadership, Error> {
        run_campaign(self.session(ttl).await?, name.into(), value.into(), SessionOwner::Session).await
    }

    /// Waits until it is elected, runs `work`, and resigns. Cancels the work like [`under_lock`](Self::under_lock).
    ///
    /// # Errors
    /// As for [`under_lock`](Self::under_lock).
    pub async fn as_leader<T, E: From<Error>>(
        &self,
        name: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: impl Into<Ttl>,
        work: impl AsyncFnOnce(&Leadership) -> Result<T, E>,
    ) -> Result<T, E> {
        let leadership = self.campaign(name, value, ttl).await?;
        let result = leadership.monitor.unless_lost(work(&leadership)).await?;
        let _ends_with_its_lease = leadership.resign().await;
        result
    }

    /// The leader of the election `name`: its key, and as value its latest proclamation. `None` without a leader.
    ///
    /// # Errors
    /// [`Error::LockBlocked`] if the oldest key below the name is an ordinary one.
    pub async fn leader(&self, name: impl Into<Vec<u8>>) -> Result<Option<KeyValue>, Error> {
        Ok(self.queue_holder(&name.into()).await?.1)
    }

    /// The current leader, its later proclamations, and each following leader. Ends with the first error.
    pub fn observe(&self, name: impl Into<Vec<u8>>) -> BoxStream<'static, Result<KeyValue, Error>> {
        let observer = Observer {
            client: self.long_lived().with_priority(Priority::P0),
            name: name.into(),
            state: ObserverState::Unread,
            pending: Vec::new(),
        };
        let proclaimed = futures::stream::unfold(Some(observer), |observer| async move {
            let mut observer = observer?;
            match observer.next().await {
                Ok(leader) => Some((Ok(leader), Some(observer))),
                Err(error) => Some((Err(error), None)),
            }
        });
        proclaimed.boxed()
    }
}

impl Session {
    /// Waits until it is elected in the election `name`. If this session already leads, proclaims `value`.
    ///
    /// # Errors
    /// As for [`Client::lock`].
    pub async fn campaign(&self, name: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Leadership, Error> {
        run_campaign(self.clone(), name.into(), value.into(), SessionOwner::Key).await
    }
}

async fn run_campaign(
    session: Session,
    name: Vec<u8>,
    value: Vec<u8>,
    session_owner: SessionOwner,
) -> Result<Leadership, Error> {
    let entered = lock_queue::enqueue(session, name, value.clone(), session_owner).await?;
    if entered.existing.is_some_and(|kv| kv.value != value) {
        proclaim(&entered.queued_key, value).await?;
    }
    let elected = entered.queued_key.wait_until_first().await?;
    let monitor = KeyMonitor::start(&entered.queued_key, elected.revision);
    Ok(Leadership { monitor, queued_key: entered.queued_key, header: entered.header })
}

async fn proclaim(candidate: &QueuedKey, value: Vec<u8>) -> Result<(), Error> {
    let QueuedKey { session, key, created, .. } = candidate;
    let put = Put::new(key.clone(), value).lease(session.lease());
    let txn = Txn::new().when(Compare::create_revision(key.clone()).equal(*created)).then(put);
    if txn.with(session.client()).await?.succeeded {
        return Ok(());
    }
    Err(Error::Rejected { code: Code::FailedPrecondition, message: Reason::NotElectionLeader.text().to_owned() })
}

impl Leadership {
    /// The key that exists as long as the leadership.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.queued_key.key
    }

    /// The fencing token: greater than that of every earlier leader.
    #[must_use]
    pub fn token(&self) -> i64 {
        self.queued_key.created
    }

    /// The response header of the candidacy.
    #[must_use]
    pub fn header(&self) -> &ResponseHeader {
        &self.header
    }

    /// The session whose lease holds the leadership.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.queued_key.session
    }

    /// How long the leadership certainly lasts. Zero means that it may be lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.monitor.remaining()
    }

    /// Waits until the leadership is lost or its lease is about to expire; see [`Lock::lost`](crate::Lock::lost).
    pub async fn lost(&self) -> Error {
        self.monitor.lost().await
    }

    /// A guard that holds as long as this leadership.
    #[must_use]
    pub fn guard(&self) -> Guard {
        Guard::key(self.key(), self.token())
    }

    /// A client whose writes are rejected once the leadership is lost.
    #[must_use]
    pub fn guarded(&self) -> GuardedClient {
        self.queued_key.session.guarded(self.guard())
    }

    /// Publishes a new value to all observers.
    ///
    /// # Errors
    /// [`Error::Rejected`] with `election: not leader` if the leadership is lost.
    pub async fn proclaim(&self, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        proclaim(&self.queued_key, value.into()).await
    }

    /// Resigns.
    ///
    /// # Errors
    /// As for [`Lock::unlock`](crate::Lock::unlock).
    pub async fn resign(self) -> Result<(), Error> {
        self.queued_key.leave().await
    }
}

enum ObserverState {
    Unread,
    /// There is no leader: the next key created is the leader's.
    NoLeader(Watch),
    /// A key is the leader's until it is deleted.
    Leader(Watch),
}

struct Observer {
    client: Client,
    name: Vec<u8>,
    state: ObserverState,
    /// Values not returned yet, the oldest last.
    pending: Vec<KeyValue>,
}

impl Observer {
    async fn next(&mut self) -> Result<KeyValue, Error> {
        loop {
            if let Some(leader) = self.pending.pop() {
                return Ok(leader);
            }
            match &mut self.state {
                ObserverState::Unread => self.read_leader().await?,
                ObserverState::NoLeader(watch) => {
                    let come = events(watch).await?.and_then(|events| events.into_iter().find_map(put_of));
                    self.state = ObserverState::Unread;
                    if let Some(leader) = come {
                        require_queue_key(&leader)?;
                        self.watch_leader(leader.clone(), leader.mod_revision).await?;
                    }
                }
                ObserverState::Leader(watch) => {
                    let Some(events) = events(watch).await? else {
                        self.state = ObserverState::Unread;
                        continue;
                    };
                    let is_over = events.iter().any(is_delete);
                    self.pending =
                        events.into_iter().take_while(|event| !is_delete(event)).filter_map(put_of).collect();
                    self.pending.reverse();
                    if is_over {
                        self.state = ObserverState::Unread;
                    }
                }
            }
        }
    }

    async fn read_leader(&mut self) -> Result<(), Error> {
        let (header, leader) = self.client.queue_holder(&self.name).await?;
        match leader {
            Some(leader) => self.watch_leader(leader, header.revision).await,
            None => {
                let watch = self.client.watch(queue_prefix(&self.name)).prefix().without_deletes();
                self.state = ObserverState::NoLeader(watch.start_revision(header.revision + 1).await?);
                Ok(())
            }
        }
    }

    async fn watch_leader(&mut self, leader: KeyValue, revision: i64) -> Result<(), Error> {
        let watch = self.client.watch(leader.key.clone()).start_revision(revision + 1);
        self.state = ObserverState::Leader(watch.await?);
        self.pending = vec![leader];
        Ok(())
    }
}

/// The next events. `None` if the watcher fell behind compaction and the leader must be read again.
async fn events(watch: &mut Watch) -> Result<Option<Vec<Event>>, Error> {
    loop {
        match watch.next().await {
            Some(Ok(Update::Events { events, .. })) => return Ok(Some(events)),
            Some(Ok(Update::Progress { .. })) => {}
            Some(Err(Error::Compacted { .. })) | None => return Ok(None),
            Some(Err(error)) => return Err(error),
        }
    }
}

fn is_delete(event: &Event) -> bool {
    event.r#type() == EventType::Delete
}

fn put_of(event: Event) -> Option<KeyValue> {
    if is_delete(&event) { None } else { event.kv }
}
