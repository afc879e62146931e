//! Watches keys from inside the node, for locks and elections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::{KeyRange, Priority};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_store::watch::{Step, StreamOptions, WatchStream, watched_range};
use tokio::sync::Notify;

use crate::member::RequestError;
use crate::requests::Reads;

/// Internal watchers request no progress notices.
const NO_PROGRESS: Duration = Duration::from_secs(3600);

/// Internal watchers, canceled on drop.
pub struct InternalWatch {
    reads: Arc<Reads>,
    /// `None` only while another thread uses them.
    watchers: Option<WatchStream>,
    woken: Arc<Notify>,
    received: VecDeque<WatchResponse>,
    priority: Priority,
    ranges: Vec<KeyRange>,
}

impl InternalWatch {
    pub fn open(reads: &Arc<Reads>, what: Vec<WatchCreateRequest>) -> Result<Self, RequestError> {
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let options = StreamOptions::new(reads.member.limits(), NO_PROGRESS);
        let mut watchers = reads.member.hub().open(options, Arc::new(move || wake.notify_one()));
        let mut arrived = VecDeque::new();
        let engine = reads.member.store().engine();
        let ranges = what.iter().map(watched_range).collect();
        for create in what {
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let reply = watchers.handle(request, &engine, Duration::ZERO)?;
            arrived.extend(reply.filter(|reply| reply.canceled));
        }
        Ok(Self {
            reads: reads.clone(),
            watchers: Some(watchers),
            woken,
            received: arrived,
            priority: Priority::P1,
            ranges,
        })
    }

    /// For the waiter of a lock. It reads a few revisions of history at most, and must not wait behind other watchers.
    #[must_use]
    pub fn essential(self) -> Self {
        Self { priority: Priority::P0, ..self }
    }

    /// Waits for events, or for cancellation because of compacted history. Fails once the keys have moved to another
    /// cluster. Not cancel-safe.
    pub async fn next(&mut self) -> Result<WatchResponse, RequestError> {
        loop {
            if let Some(response) = self.received.pop_front() {
                return Ok(response);
            }
            self.ranges.iter().try_for_each(|keys| self.reads.member.check_not_moved(keys))?;
            match self.step().await? {
                Step::Responses(responses) => self.received.extend(responses),
                Step::Reading => {}
                Step::Idle { wake_at: _ } => self.woken.notified().await,
            }
        }
    }

    async fn step(&mut self) -> Result<Step, RequestError> {
        self.reads.step_watchers(&mut self.watchers, self.priority, || Duration::ZERO).await
    }
}
