//! A client's stream: handles requests. `step.rs`, `catch_up.rs` and `progress.rs` build the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::types::{Limits, Revision};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::filter::{WatchFilter, watched_range};
use super::hub::{StreamId, WatchHub};
use super::index::Subscription;
use super::progress::FollowingNotices;
use super::response::{self, FragmentLimit, PrevKvOption};
use super::shared_history::SharedHistory;
use super::state_source::StateSource;
use super::stream_queues::StreamQueues;
use super::watch_id::WatchId;
use crate::mvcc::{self, ReadError};

/// As in etcd, shorter intervals are raised to this.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct StreamOptions {
    /// Idle time before a progress notice. Add jitter, or clients that reconnected together are notified together.
    pub progress_interval: Duration,
    /// Maximum size of responses to clients that support fragments. There is no limit for others.
    pub fragment_bytes_max: usize,
    /// Bytes of responses per step, for synced and unsynced watchers each. A step may exceed this by one response, a
    /// response by one revision.
    pub step_bytes_max: usize,
    /// Bytes of history per step, for watchers of single keys and of ranges each. A single revision may exceed this.
    pub chunk_bytes_max: usize,
}

impl StreamOptions {
    /// etcd's default for `progress_interval` is 10 minutes.
    pub fn new(limits: &Limits, progress_interval: Duration) -> Self {
        /// As in etcd.
        const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;
        Self {
            progress_interval,
            fragment_bytes_max: limits.request_bytes_max + MESSAGE_OVERHEAD_BYTES,
            step_bytes_max: limits.watch_step_bytes_max,
            chunk_bytes_max: 256 * 1024,
        }
    }
}

/// This member failed to read its state.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    #[error("watch read failed: {0}")]
    State(#[from] ReadError),
}

impl From<crate::storage::EngineError> for WatchError {
    fn from(error: crate::storage::EngineError) -> Self {
        WatchError::State(error.into())
    }
}

/// The first three texts are those of etcd.
#[derive(Debug, thiserror::Error)]
enum CreateError {
    #[error("{}", response::COMPACTED)]
    StartBeforeHistory,
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    #[error("mvcc: watch ID {0} is negative: choose a positive one, or 0 to be given one")]
    NegativeId(WatchId),
    #[error("mvcc: this stream has its {0} watchers: cancel some, or open another stream")]
    TooManyWatchers(usize),
}

/// A client's watchers, canceled on drop.
///
/// Loop: [`handle`](WatchStream::handle) a request and send its reply, call [`next`](WatchStream::next) and send the
/// responses, sleep when idle.
pub struct WatchStream {
    pub(super) hub: Arc<WatchHub>,
    pub(super) queues: Arc<StreamQueues>,
    pub(super) options: StreamOptions,
    pub(super) watchers: BTreeMap<WatchId, Watcher>,
    /// Round-robin positions.
    pub(super) last_ready: Option<WatchId>,
    pub(super) last_unsynced: Option<WatchId>,
    pub(super) needs_disk: bool,
    /// Set while the stream has unsynced watchers.
    pub(super) history: Option<Arc<SharedHistory>>,
    /// When to check which watcher for a notice. May be early, never late.
    pub(super) due: BTreeSet<(Duration, WatchId)>,
    pub(super) progress_request: Option<ProgressRequest>,
    pub(super) following: Option<FollowingNotices>,
    /// The highest revision sent in a header.
    pub(super) newest_sent: Revision,
    /// When the hub wakes this stream even without events.
    wakeup_revision: Option<Revision>,
    id: StreamId,
    /// For automatic assignment.
    pub(super) next_id: WatchId,
}

pub(super) struct Watcher {
    pub subscription: Arc<Subscription>,
    pub prev_kv: PrevKvOption,
    pub fragment_limit: FragmentLimit,
    /// Set if it requested progress notices.
    pub progress_timer: Option<ProgressTimer>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ProgressTimer {
    /// Time of the last message, or of creation.
    pub quiet_since: Duration,
    /// Its entry in [`WatchStream::due`].
    pub due: Duration,
}

/// A pending progress request, or several.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProgressRequest {
    /// Published at the first request.
    pub earliest: Revision,
    /// Published at the last request.
    pub latest: Revision,
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStream").field("id", &self.id).field("queues", &self.queues).finish_non_exhaustive()
    }
}

impl WatchStream {
    pub(super) fn new(hub: Arc<WatchHub>, id: StreamId, queues: Arc<StreamQueues>, options: StreamOptions) -> Self {
        assert!(options.step_bytes_max > 0, "step_bytes_max must be positive");
        let progress_interval = options.progress_interval.max(PROGRESS_INTERVAL_MIN);
        Self {
            hub,
            queues,
            options: StreamOptions { progress_interval, ..options },
            watchers: BTreeMap::new(),
            last_ready: None,
            last_unsynced: None,
            needs_disk: false,
            history: None,
            due: BTreeSet::new(),
            progress_request: None,
            following: None,
            newest_sent: Revision::FIRST,
            wakeup_revision: None,
            id,
            next_id: WatchId(0),
        }
    }

    /// Send the reply before the responses of the next [`next`](WatchStream::next): `created` must precede the first
    /// event, and nothing may follow `canceled`.
    ///
    /// Check the permission for [`watched_range`] first, and call [`reject`](WatchStream::reject) if it is missing.
    pub fn handle(
        &mut self,
        request: WatchRequest,
        state: &dyn StateSource,
        now: Duration,
    ) -> Result<Option<WatchResponse>, WatchError> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let revision = self.record_sent(self.newest(state)?);
                Ok(Some(match self.create(&create, revision, now) {
                    Ok(id) => response::created(id, revision),
                    Err(error) => response::rejected(revision, error.to_string()),
                }))
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = WatchId(cancel.watch_id);
                if !self.watchers.contains_key(&id) {
                    return Ok(None);
                }
                let revision = self.newest(state)?;
                self.remove(id);
                Ok(Some(response::canceled(id, self.record_sent(revision))))
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.request_progress();
                self.following = Some(FollowingNotices::after_request(self.hub.published(), now));
                Ok(None)
            }
            None => Ok(None),
        }
    }

    pub(super) fn request_progress(&mut self) {
        let latest = self.hub.published();
        let earliest = self.progress_request.map_or(latest, |progress_request| progress_request.earliest);
        self.progress_request = Some(ProgressRequest { earliest, latest });
    }

    /// Reply to a create request that the caller rejects.
    pub fn reject(&mut self, reason: &str, state: &dyn StateSource) -> Result<WatchResponse, WatchError> {
        let revision = self.record_sent(self.newest(state)?);
        Ok(response::rejected(revision, reason.to_owned()))
    }

    /// Cancels a watcher on behalf of the server. `None` if the ID is unknown.
    pub fn revoke(
        &mut self,
        id: WatchId,
        reason: &str,
        state: &dyn StateSource,
    ) -> Result<Option<WatchResponse>, WatchError> {
        if !self.watchers.contains_key(&id) {
            return Ok(None);
        }
        let revision = self.newest(state)?;
        self.remove(id);
        Ok(Some(WatchResponse {
            cancel_reason: reason.to_owned(),
            ..response::canceled(id, self.record_sent(revision))
        }))
    }

    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Whether the next step reads history, which may take long.
    pub fn has_unsynced(&self) -> bool {
        self.queues.has_unsynced()
    }

    /// Whether the last step has stopped at a row that a [`CachedState`](super::CachedState) lacks.
    pub fn needs_disk(&self) -> bool {
        self.needs_disk
    }

    fn create(
        &mut self,
        request: &WatchCreateRequest,
        revision: Revision,
        now: Duration,
    ) -> Result<WatchId, CreateError> {
        let watchers_max = self.hub.limits().stream_watchers_max;
        if request.start_revision < 0 {
            return Err(CreateError::StartBeforeHistory);
        }
        if watched_range(request).is_empty() {
            return Err(CreateError::EmptyRange);
        }
        if self.watchers.len() >= watchers_max {
            return Err(CreateError::TooManyWatchers(watchers_max));
        }
        let id = self.assign_id(WatchId(request.watch_id))?;
        let from = if request.start_revision == 0 { revision.next() } else { Revision(request.start_revision) };
        let from = if mutant_active!(WatchResumesLate) && from <= revision { from.next() } else { from };
        self.insert(id, request, from, now);
        Ok(id)
    }

    pub(super) fn insert(&mut self, id: WatchId, request: &WatchCreateRequest, from: Revision, now: Duration) {
        let subscription = self.hub.subscribe(&self.queues, id, WatchFilter::of(request), from);
        let due = now + self.options.progress_interval;
        let watcher = Watcher {
            subscription,
            prev_kv: if request.prev_kv { PrevKvOption::Attach } else { PrevKvOption::Omit },
            fragment_limit: if request.fragment {
                FragmentLimit::At { bytes_max: self.options.fragment_bytes_max }
            } else {
                FragmentLimit::Never
            },
            progress_timer: request.progress_notify.then_some(ProgressTimer { quiet_since: now, due }),
        };
        if request.progress_notify {
            self.due.insert((due, id));
        }
        self.watchers.insert(id, watcher);
    }

    /// The requested ID, or the next unused one.
    fn assign_id(&mut self, wanted: WatchId) -> Result<WatchId, CreateError> {
        if wanted.0 < 0 {
            return Err(CreateError::NegativeId(wanted));
        }
        if wanted.0 > 0 {
            let taken = self.watchers.contains_key(&wanted);
            return if taken { Err(CreateError::DuplicateId) } else { Ok(wanted) };
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id.0 += 1;
        }
        let id = self.next_id;
        self.next_id.0 += 1;
        Ok(id)
    }

    pub(super) fn remove(&mut self, id: WatchId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            if let Some(progress_timer) = watcher.progress_timer {
                self.due.remove(&(progress_timer.due, id));
            }
            self.hub.unsubscribe(&watcher.subscription);
        }
    }

    /// The newest revision that a client may have seen: reads may be ahead of the last publish.
    fn newest(&self, state: &dyn StateSource) -> Result<Revision, WatchError> {
        // Read this first, or a concurrent publish could make it the newer one.
        let published = self.hub.published();
        Ok(mvcc::revision(&*state.view())?.max(published))
    }

    pub(super) fn record_sent(&mut self, revision: Revision) -> Revision {
        self.newest_sent = self.newest_sent.max(revision);
        revision
    }

    pub(super) fn wake_at(&mut self, revision: Revision) {
        self.hub.wake_at(revision, self.id, self.wakeup_revision, &self.queues);
        self.wakeup_revision = Some(revision);
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let subscriptions = self.watchers.values().map(|watcher| &*watcher.subscription);
        self.hub.close(self.id, self.wakeup_revision, subscriptions);
    }
}
