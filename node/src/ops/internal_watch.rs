//! Watches keys from inside the node, for locks and elections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::{Notify, SemaphorePermit};

use super::{Ops, OpsError};
use crate::rt;
use crate::watch::{Step, StreamOptions, WatchError, WatchStream};

/// Internal watchers request no progress notices.
const NO_PROGRESS: Duration = Duration::from_secs(3600);

/// Watch streams that read history concurrently. After an outage hundreds of clients resume at once, and Raft needs the
/// CPU more.
pub(super) const HISTORY_READERS_MAX: usize = 2;

/// Internal watchers, canceled on drop.
pub struct InternalWatch {
    ops: Ops,
    /// `None` only while another thread uses them.
    watchers: Option<WatchStream>,
    woken: Arc<Notify>,
    received: VecDeque<WatchResponse>,
    is_essential: bool,
}

impl InternalWatch {
    pub fn open(ops: &Ops, what: Vec<WatchCreateRequest>) -> Result<Self, OpsError> {
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let options = StreamOptions::new(ops.limits(), NO_PROGRESS);
        let mut watchers = ops.hub().open(options, Arc::new(move || wake.notify_one()));
        let mut arrived = VecDeque::new();
        let engine = ops.store().engine();
        for create in what {
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let reply = watchers.handle(request, &engine, Duration::ZERO)?;
            arrived.extend(reply.filter(|reply| reply.canceled));
        }
        Ok(Self { ops: ops.clone(), watchers: Some(watchers), woken, received: arrived, is_essential: false })
    }

    /// For the waiter of a lock. It reads a few revisions of history at most, and must not wait behind other watchers.
    #[must_use]
    pub fn essential(self) -> Self {
        Self { is_essential: true, ..self }
    }

    /// Waits for events, or for cancellation because of compacted history. Not cancel-safe.
    pub async fn next(&mut self) -> Result<WatchResponse, OpsError> {
        loop {
            if let Some(response) = self.received.pop_front() {
                return Ok(response);
            }
            match self.step().await? {
                Step::Responses(responses) => self.received.extend(responses),
                Step::Reading => {}
                Step::Idle { wake_at: _ } => self.woken.notified().await,
            }
        }
    }

    /// Runs one step. Reading history runs on a thread for reads.
    async fn step(&mut self) -> Result<Step, OpsError> {
        let mut watchers = self.watchers.take().ok_or_else(|| OpsError::Stopped("the watchers are gone".to_owned()))?;
        let (watchers, step) = if watchers.has_unsynced() {
            let (pool, _permit) = if self.is_essential {
                (rt::essential_reads(), None)
            } else {
                (rt::reads(), self.ops.acquire_history_permit().await)
            };
            let engine = self.ops.store().engine();
            let work = move || {
                let step = watchers.next(&engine, Duration::ZERO);
                (watchers, step)
            };
            pool.run_step(work).await?
        } else {
            let step = watchers.next(&self.ops.store().engine(), Duration::ZERO);
            (watchers, step)
        };
        self.watchers = Some(watchers);
        Ok(step?)
    }
}

impl Ops {
    /// Waits for a permit to read history, in FIFO order.
    pub async fn acquire_history_permit(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed, and reading without a permit would be harmless.
        self.inner.history_readers.acquire().await.ok()
    }
}

impl From<WatchError> for OpsError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::State(error) => OpsError::Read(error),
        }
    }
}
