//! Follows the source with a watch of all keys. Every revision has an event, so a missing revision shows at once. That
//! is why a prefix is filtered here, and not by the source.

use std::pin::pin;
use std::time::Duration;

use futures::channel::mpsc;
use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_proto::log::migration_change::{Change, Events};
use holdfast_proto::mvccpb::Event;
use prost::Message as _;
use tonic::{Request, Status, Streaming};

use super::leader::{Leader, Task};
use super::source::{Connection, RESPONSE_BYTES_MAX, within};
use super::{CALL_TIMEOUT, MigrationError};
use crate::member::Deadline;

/// A command takes no further revision beyond this size.
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// A revision is one command, which must fit into a message between members.
const REVISION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Counted for each event, so that small ones count too.
const EVENT_BYTES: usize = 32;
/// Then the source's member is probed.
const SILENCE: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first watch and the next ones wait for a revision that their member has. Then the source is copied.
const MISS_TIMEOUTS: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(20)];

/// How many watches have not delivered a revision.
#[derive(Default)]
pub(super) struct Misses {
    revision: i64,
    count: usize,
}

struct EventStream<'a> {
    leader: &'a Leader<'a>,
    connection: Connection,
    responses: Streaming<WatchResponse>,
    /// Its drop ends the requests. Otherwise the stream would stay open, and with it the connection.
    _requests: mpsc::UnboundedSender<WatchRequest>,
    /// The revisions that are complete and not proposed.
    batch: Events,
    batch_bytes: usize,
    partial: Partial,
}

/// The revision whose events arrive at present, or else the last one of the batch.
#[derive(Default)]
struct Partial {
    revision: i64,
    events: Vec<Event>,
    bytes: usize,
}

impl Leader<'_> {
    /// Applies the source's events until it has the revision that `last` resolves to. Returns the cluster's revision.
    pub async fn follow_until(&self, last: impl Future<Output = i64>) -> Result<i64, MigrationError> {
        // A proposal of an earlier attempt may have been applied since.
        self.migrator.deps.reads.read_barrier(Deadline::after(CALL_TIMEOUT)).await?;
        let (mut events, mut last) = (EventStream::open(self).await?, pin!(last));
        let last = loop {
            tokio::select! {
                biased;
                last = &mut last => break last,
                received = events.receive() => received?,
            }
            events.propose().await?;
        };
        while events.batch.after_revision < last && !mutant_active!(CutoverWithoutDrain) {
            events.receive().await?;
            events.propose().await?;
        }
        Ok(events.batch.after_revision)
    }
}

impl<'a> EventStream<'a> {
    async fn open(leader: &'a Leader<'a>) -> Result<Self, MigrationError> {
        let (connection, revision) = (leader.source.connect().await?, leader.migrator.member().revision()?.0);
        // Not from the next one: a watch from exactly the compacted revision lacks its deletions, in older etcds.
        let (key, range_end) = ("\0".into(), "\0".into());
        let create =
            WatchCreateRequest { key, range_end, start_revision: revision, fragment: true, ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (requests, further) = mpsc::unbounded();
        let request = connection.request(Request::new(stream::iter([create]).chain(further)));
        let mut client = WatchClient::new(connection.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = within(Deadline::after(CALL_TIMEOUT), client.watch(request).boxed()).await?.into_inner();
        leader.progress.lock().watched_endpoint = connection.endpoint.to_string();
        let batch = Events { after_revision: revision, events: Vec::new(), revision };
        let partial = Partial { revision, ..Partial::default() };
        Ok(Self { leader, connection, responses, _requests: requests, batch, batch_bytes: 0, partial })
    }

    /// Waits until the batch has a revision, and adds those that have arrived too. May be canceled.
    async fn receive(&mut self) -> Result<(), MigrationError> {
        while self.batch.revision == self.batch.after_revision {
            let response = self.next_response().await?;
            self.add(response)?;
        }
        while self.batch_bytes < BATCH_BYTES
            && let Some(response) = self.responses.message().now_or_never()
        {
            self.add(response?)?;
        }
        Ok(())
    }

    async fn next_response(&mut self) -> Result<Option<WatchResponse>, MigrationError> {
        let (source, connection, revision) = (&self.leader.source, &self.connection, self.batch.revision);
        let timeout = MISS_TIMEOUTS[self.leader.misses.lock().of(revision + 1)];
        let overdue = async {
            loop {
                rt::sleep(SILENCE).await;
                if source.probe(connection, Deadline::after(PROBE_TIMEOUT)).await?.revision > revision {
                    rt::sleep(timeout).await;
                    return Ok::<_, MigrationError>(());
                }
            }
        };
        tokio::select! {
            biased;
            response = self.responses.message() => return Ok(response?),
            overdue = overdue => overdue?,
        }
        Err(self.record_miss())
    }

    fn add(&mut self, response: Option<WatchResponse>) -> Result<(), MigrationError> {
        let response = response.ok_or_else(|| Status::unavailable("the watch has ended"))?;
        self.connection.check_cluster(response.header)?;
        if response.compact_revision > 0 {
            let (compacted, own) = (response.compact_revision, self.batch.revision);
            return Err(MigrationError::Gap(format!(
                "the source has compacted revision {compacted}, and this cluster had only {own}"
            )));
        }
        if response.canceled {
            return Err(Status::unavailable(format!("the watch was canceled: {}", response.cancel_reason)).into());
        }
        for event in response.events {
            let kv = event.kv.as_ref().filter(|kv| !kv.key.is_empty());
            let kv = kv.ok_or_else(|| Status::unavailable("an event has no key"))?;
            if kv.mod_revision <= self.batch.revision {
                continue;
            }
            if kv.mod_revision != self.partial.revision {
                self.complete_revision();
                if kv.mod_revision != self.batch.revision + 1 {
                    return Err(self.record_miss());
                }
                self.partial.revision = kv.mod_revision;
            }
            if kv.key.starts_with(&self.leader.source.settings.prefix) {
                self.partial.bytes += event.encoded_len() + EVENT_BYTES;
                self.partial.events.push(event);
            }
            if self.partial.bytes > REVISION_BYTES_MAX {
                return Err(MigrationError::Gap(format!("revision {} is too large to follow", self.partial.revision)));
            }
        }
        if !response.fragment {
            self.complete_revision();
        }
        Ok(())
    }

    fn complete_revision(&mut self) {
        self.batch.events.append(&mut self.partial.events);
        self.batch.revision = self.partial.revision;
        self.batch_bytes += std::mem::take(&mut self.partial.bytes);
    }

    /// Another watch may have the revision.
    fn record_miss(&self) -> MigrationError {
        let (mut misses, revision) = (self.leader.misses.lock(), self.batch.revision + 1);
        let (count, text) = (misses.of(revision) + 1, format!("the source's watch lacks revision {revision}"));
        if count == MISS_TIMEOUTS.len() {
            return MigrationError::Gap(text);
        }
        *misses = Misses { revision, count };
        Status::unavailable(text).into()
    }

    async fn propose(&mut self) -> Result<(), MigrationError> {
        let revision = self.batch.revision;
        let batch =
            std::mem::replace(&mut self.batch, Events { after_revision: revision, events: Vec::new(), revision });
        self.batch_bytes = 0;
        self.leader.propose(Change::Events(batch)).await?;
        self.leader.record_success(Task::Events);
        Ok(())
    }
}

impl Misses {
    fn of(&self, revision: i64) -> usize {
        if self.revision == revision { self.count } else { 0 }
    }
}
