//! Follows the source with a watch of all keys. Every revision has an event, so a missing revision shows at once. That
//! is why a prefix is filtered here, and not by the source.
//!
//! etcd cuts a response into fragments in quadratic time: minutes for the deletion of 100,000 keys. It goes on with
//! that after the watch is closed. So fragments are requested only to get past a response that was too large, and a
//! watch is replaced only when it is idle.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures::channel::mpsc;
use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use holdfast_proto::log::migration_change::{Change, Events};
use holdfast_proto::mvccpb::Event;
use prost::Message as _;
use tonic::{Code, Request, Status, Streaming};

use super::leader::{Leader, Task};
use super::source::{Connection, Source, within};
use super::{CALL_TIMEOUT, MigrationError};
use crate::member::Deadline;

/// A command takes no further revision beyond this size.
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// A revision is one command, which must fit into a message between members.
const REVISION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A response has up to 1,000 revisions. Decoded, small events take several times this size.
const RESPONSE_BYTES_MAX: usize = REVISION_BYTES_MAX;
/// Counted for each event, so that small ones count too.
const EVENT_BYTES: usize = 32;
/// Then the source's member is probed.
const SILENCE: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first watch and the next ones wait for a revision that their member has. Then the source is copied.
const MISS_TIMEOUTS: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(20)];
/// How long a watch may work on one response, during which it answers no request for progress.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);

/// How many watches have not delivered a revision.
#[derive(Default)]
pub(super) struct Misses {
    revision: i64,
    count: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Framing {
    Whole,
    /// Until the cluster has this revision.
    Fragments {
        until: i64,
    },
}

struct EventStream<'a> {
    leader: &'a Leader<'a>,
    connection: Connection,
    responses: Streaming<WatchResponse>,
    /// Its drop ends the requests. Otherwise the stream would stay open, and with it the connection.
    requests: mpsc::UnboundedSender<WatchRequest>,
    framing: Framing,
    /// The events of the last response that are in no batch yet.
    unread: VecDeque<Event>,
    /// Whether the next response continues the last one.
    is_fragment: bool,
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
        let mut events = EventStream::open(self, Framing::Whole).await?;
        let mut last = pin!(last);
        let last = loop {
            let received = tokio::select! {
                biased;
                last = &mut last => break last,
                received = events.receive() => received,
            };
            events = events.advance(received).await?;
        };
        while events.batch.after_revision < last && !mutant_active!(CutoverWithoutDrain) {
            let received = events.receive().await;
            events = events.advance(received).await?;
        }
        Ok(events.batch.after_revision)
    }
}

impl<'a> EventStream<'a> {
    async fn open(leader: &'a Leader<'a>, framing: Framing) -> Result<Self, MigrationError> {
        let connection = leader.source.connect().await?;
        let revision = leader.migrator.member().revision()?.0;
        let create = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            // Not from the next one: a watch from exactly the compacted revision lacks its deletions, in older etcds.
            start_revision: revision,
            fragment: framing != Framing::Whole,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (requests, further) = mpsc::unbounded();
        let request = connection.request(Request::new(stream::iter([create]).chain(further)));
        let mut client = WatchClient::new(connection.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = within(Deadline::after(CALL_TIMEOUT), client.watch(request).boxed()).await?.into_inner();
        leader.progress.lock().watched_endpoint = connection.endpoint.to_string();
        Ok(Self {
            leader,
            connection,
            responses,
            requests,
            framing,
            unread: VecDeque::new(),
            is_fragment: false,
            batch: Events { after_revision: revision, events: Vec::new(), revision },
            batch_bytes: 0,
            partial: Partial { revision, ..Partial::default() },
        })
    }

    /// Proposes what was received. Returns the stream to go on with, which is a new one if the framing must change.
    async fn advance(mut self, received: Result<(), MigrationError>) -> Result<Self, MigrationError> {
        let framing = match (received, self.framing) {
            // The code of this member's gRPC library for a message that is too large.
            (Err(MigrationError::Source(status)), Framing::Whole) if status.code() == Code::OutOfRange => {
                let newest = self.leader.source.revision(Deadline::after(CALL_TIMEOUT)).await?;
                // The cluster's own last revision may be the large one, and a new watch repeats it.
                Framing::Fragments { until: newest.max(self.batch.after_revision + 1) }
            }
            (Err(error), _) => return Err(error),
            (Ok(()), framing) => {
                self.propose().await?;
                match framing {
                    Framing::Fragments { until } if self.batch.after_revision >= until => Framing::Whole,
                    _ => return Ok(self),
                }
            }
        };
        let leader = self.leader;
        drop(self);
        Box::pin(Self::open(leader, framing)).await
    }

    /// Waits until the batch has a revision, and adds those that have arrived too. May be canceled.
    async fn receive(&mut self) -> Result<(), MigrationError> {
        self.fill_batch()?;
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
        let timeout = MISS_TIMEOUTS[self.leader.misses.lock().of(self.batch.revision + 1)];
        let mut overdue_since = None;
        loop {
            let overdue = wait_overdue(&self.leader.source, &self.connection, self.batch.revision, timeout);
            tokio::select! {
                biased;
                response = self.responses.message() => {
                    let response = response?;
                    // Responses are in order, so the watch has nothing more to send.
                    let is_idle = overdue_since.is_some() && response.as_ref().is_some_and(is_progress);
                    return if is_idle { Err(self.record_miss()) } else { Ok(response) };
                }
                overdue = overdue => overdue?,
            }
            if rt::elapsed_since(*overdue_since.get_or_insert_with(rt::now)) >= BUSY_TIMEOUT {
                return Err(match self.framing {
                    Framing::Whole => self.record_miss(),
                    // Another watch would repeat that work.
                    Framing::Fragments { .. } => MigrationError::Gap("the source's watch is too slow".to_owned()),
                });
            }
            // Each time, because etcd ignores the request while the watch reads history.
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            let _has_ended = self.requests.unbounded_send(WatchRequest { request_union: Some(progress) });
        }
    }

    /// All events of the last response must have been read.
    fn add(&mut self, response: Option<WatchResponse>) -> Result<(), MigrationError> {
        assert!(self.unread.is_empty(), "a batch that has space has taken all events");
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
        self.unread = response.events.into();
        self.is_fragment = response.fragment;
        self.fill_batch()
    }

    /// Takes the unread events, until the batch is full.
    fn fill_batch(&mut self) -> Result<(), MigrationError> {
        while let Some(event) = self.unread.pop_front() {
            let kv = event.kv.as_ref().filter(|kv| !kv.key.is_empty());
            let kv = kv.ok_or_else(|| Status::unavailable("an event has no key"))?;
            if kv.mod_revision <= self.batch.revision {
                continue;
            }
            if kv.mod_revision != self.partial.revision {
                self.complete_revision();
                if self.batch_bytes >= BATCH_BYTES {
                    self.unread.push_front(event);
                    return Ok(());
                }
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
        self.unread.shrink_to_fit();
        if !self.is_fragment {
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

/// Returns when the member of `connection` has had a later revision for `timeout`. Fails if it fails a probe.
async fn wait_overdue(
    source: &Source,
    connection: &Connection,
    revision: i64,
    timeout: Duration,
) -> Result<(), MigrationError> {
    loop {
        rt::sleep(SILENCE).await;
        if source.probe(connection, Deadline::after(PROBE_TIMEOUT)).await?.revision > revision {
            rt::sleep(timeout).await;
            return Ok(());
        }
    }
}

fn is_progress(response: &WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled && response.compact_revision == 0
}

impl Misses {
    fn of(&self, revision: i64) -> usize {
        if self.revision == revision { self.count } else { 0 }
    }
}
