//! A local copy of a prefix that follows the cluster.
//!
//! ```text
//!   read the prefix --> watch from the next revision --> apply each revision as a whole
//!        ^--------------- compacted ---'
//! ```
//!
//! A silent watch does not show that nothing has changed: its member may be cut off. So each second, a linearizable
//! read gets the cluster's revision. When the watch has reached it, the copy has all writes from before that read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use holdfast_proto::mvccpb::Event;
use holdfast_proto::mvccpb::event::EventType;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::retry::Backoff;
use crate::{Client, Entry, Error, ErrorKind, Revision, Update, Watch, rt};

/// Between two reads of the cluster's revision.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(1);
/// Longest backoff between two attempts to read the prefix again.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The keys of a prefix at one revision. Cheap to clone, and it never changes. While one is kept, the next change makes
/// its [`LiveCopy`] copy the list of keys, though not the values.
#[derive(Clone, Debug, Default)]
pub struct PrefixState {
    entries: Arc<BTreeMap<Bytes, Entry>>,
    revision: Revision,
}

impl PrefixState {
    /// `key` is the whole key, with the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Entry> {
        self.entries.get(key.as_ref())
    }

    /// The value of `key`, read as JSON.
    ///
    /// # Errors
    /// As for [`Entry::json`].
    pub fn json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.get(key).map(Entry::json).transpose()
    }

    /// In the order of the keys.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.values()
    }

    /// The entries with a longer prefix, in the order of their keys.
    pub fn below(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = &Entry> + Clone {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let from_prefix = self.entries.range(prefix.clone()..).map(|(_, entry)| entry);
        from_prefix.take_while(move |entry| entry.key.starts_with(&prefix))
    }

    /// The state has all changes up to this revision, and no later one.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    fn apply(&mut self, event: Event) {
        let is_deletion = event.r#type() == EventType::Delete;
        let entry = Entry::from(event.kv.unwrap_or_default());
        self.revision = self.revision.max(entry.revision);
        let entries = Arc::make_mut(&mut self.entries);
        if is_deletion {
            entries.remove(&entry.key);
        } else {
            // The key is copied, because a slice would keep the whole message of its first event in memory.
            entries.insert(Bytes::copy_from_slice(&entry.key), entry);
        }
    }
}

/// A local copy of a prefix. It follows the cluster in the background, through failovers, outages and compactions,
/// until its last clone is dropped. It never shows a part of a transaction.
///
/// Old versions of etcd report the progress of a watch ahead of its events. With those, [`staleness`](Self::staleness)
/// and [`reached`](Self::reached) may miss a change that is on its way.
#[derive(Clone, Debug)]
pub struct LiveCopy {
    progress: watch::Receiver<Progress>,
    /// As of the last call of `changed`.
    seen_changes: u64,
    _follower: Arc<rt::Task>,
}

#[derive(Debug)]
struct Progress {
    state: PrefixState,
    /// Counts the changes of the entries.
    changes: u64,
    /// The state has all writes that were acknowledged before this time.
    confirmed_at: rt::Instant,
    /// Why the copy no longer follows.
    failure: Option<Error>,
}

impl Client {
    /// Reads the keys of `prefix`, and keeps the copy up to date. The prefix must fit into one response.
    pub async fn live_copy(&self, prefix: impl Into<Vec<u8>>) -> Result<LiveCopy, Error> {
        let prefix: Vec<u8> = prefix.into();
        let confirmed_at = rt::Instant::now();
        let state = read_prefix(self, &prefix).await?;
        let (sender, progress) = watch::channel(Progress { state, changes: 1, confirmed_at, failure: None });
        let follower = Follower { client: self.long_lived(), prefix, progress: sender };
        Ok(LiveCopy { progress, seen_changes: 0, _follower: Arc::new(rt::spawn(follower.run())) })
    }
}

impl LiveCopy {
    /// The newest state that has arrived. It needs no request, so it is there during an outage too.
    #[must_use]
    pub fn state(&self) -> PrefixState {
        self.progress.borrow().state.clone()
    }

    /// The copy may lack the writes of this last span of time, and lacks no earlier one. About a second while the
    /// cluster is reached; otherwise it grows.
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.progress.borrow().confirmed_at.elapsed()
    }

    /// The first call returns the present state. Each later one waits until a key has changed since the call before it.
    /// Changes in quick succession may come as one.
    ///
    /// # Errors
    /// If the user has lost its login or its permission. The copy then stays as it is.
    pub async fn changed(&mut self) -> Result<PrefixState, Error> {
        let seen = self.seen_changes;
        let (state, changes) = self.wait_for(|progress| progress.changes > seen).await?;
        self.seen_changes = changes;
        Ok(state)
    }

    /// Waits until the copy has all changes up to `revision`, for example that of the caller's own write.
    ///
    /// # Errors
    /// As for [`changed`](Self::changed).
    pub async fn reached(&self, revision: impl Into<Revision>) -> Result<PrefixState, Error> {
        let revision = revision.into();
        Ok(self.wait_for(|progress| progress.state.revision >= revision).await?.0)
    }

    async fn wait_for(&self, is_met: impl Fn(&Progress) -> bool) -> Result<(PrefixState, u64), Error> {
        let mut receiver = self.progress.clone();
        let ended = receiver.wait_for(|progress| is_met(progress) || progress.failure.is_some()).await;
        let progress =
            ended.map_err(|_| Error::WatchCanceled { reason: "the runtime of the copy has ended".into() })?;
        match &progress.failure {
            Some(error) if !is_met(&progress) => Err(error.clone()),
            _ => Ok((progress.state.clone(), progress.changes)),
        }
    }
}

async fn read_prefix(client: &Client, prefix: &[u8]) -> Result<PrefixState, Error> {
    let response = client.get(prefix).prefix().await?;
    let entries = response.kvs.into_iter().map(|kv| (Bytes::copy_from_slice(&kv.key), Entry::from(kv)));
    let revision = Revision(response.header.unwrap_or_default().revision);
    Ok(PrefixState { entries: Arc::new(entries.collect()), revision })
}

struct Follower {
    client: Client,
    prefix: Vec<u8>,
    progress: watch::Sender<Progress>,
}

/// The cluster had this revision at this time or later.
#[derive(Clone, Copy)]
struct Confirmation {
    revision: Revision,
    sent_at: rt::Instant,
}

impl Follower {
    async fn run(self) {
        let mut backoff = Backoff::new(BACKOFF_MAX);
        let failure = loop {
            let attempt = match self.follow(&mut backoff).await {
                // After a compaction, or while a switch rejects the watch.
                Err(error) if error.kind() != ErrorKind::Unavailable => self.read_again().await,
                ended => ended,
            };
            match attempt {
                Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unauthenticated) => {
                    break error;
                }
                Ok(()) | Err(_) => rt::sleep(backoff.step()).await,
            }
        };
        tracing::warn!(error = %failure, prefix = %self.prefix.escape_ascii(), "live copy ended");
        self.progress.send_modify(|progress| progress.failure = Some(failure));
    }

    async fn read_again(&self) -> Result<(), Error> {
        let sent_at = rt::Instant::now();
        let state = read_prefix(&self.client, &self.prefix).await?;
        self.progress.send_modify(|progress| {
            progress.changes += u64::from(progress.state.entries != state.entries);
            progress.state = state;
            progress.confirmed_at = sent_at;
        });
        Ok(())
    }

    /// Returns when the watch ends.
    async fn follow(&self, backoff: &mut Backoff) -> Result<(), Error> {
        let mut watch: Watch =
            self.client.watch(self.prefix.clone()).prefix().start_revision(self.revision().next()).await?;
        let mut confirmations = futures::stream::repeat(()).then(|()| self.next_confirmation()).boxed();
        // The oldest one that the watch has not reached.
        let mut awaited: Option<Confirmation> = None;
        loop {
            tokio::select! {
                biased;
                Some(confirmation) = confirmations.next() => {
                    if awaited.get_or_insert(confirmation?).revision > self.revision() {
                        watch.request_progress();
                    }
                }
                update = watch.next() => {
                    let Some(update) = update else { return Ok(()) };
                    self.apply(update?);
                }
            }
            if let Some(reached) = awaited.take_if(|awaited| awaited.revision <= self.revision()) {
                self.progress.send_modify(|progress| progress.confirmed_at = reached.sent_at);
                backoff.reset();
            }
        }
    }

    fn apply(&self, update: Update) {
        self.progress.send_modify(|progress| match update {
            Update::Events { events, .. } => {
                progress.changes += 1;
                events.into_iter().for_each(|event| progress.state.apply(event));
            }
            Update::Progress { header } => {
                progress.state.revision = progress.state.revision.max(Revision(header.revision));
            }
        });
    }

    async fn next_confirmation(&self) -> Result<Confirmation, Error> {
        // A key that a reader of the prefix may read. The protocol has no empty one.
        let key = if self.prefix.is_empty() { vec![0] } else { self.prefix.clone() };
        loop {
            rt::sleep(CONFIRMATION_INTERVAL).await;
            let sent_at = rt::Instant::now();
            match self.client.get(key.clone()).count_only().await {
                Err(Error::Unavailable { .. }) => {}
                read => {
                    return Ok(Confirmation { revision: Revision(read?.header.unwrap_or_default().revision), sent_at });
                }
            }
        }
    }

    fn revision(&self) -> Revision {
        self.progress.borrow().state.revision
    }
}
