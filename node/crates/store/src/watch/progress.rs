//! Progress notices.
//!
//! A notice with revision R guarantees that all events up to R were sent. So it is built last in a step, for the
//! revision published before any queue was read.
//!
//! A consistent read from the cache of Kubernetes' API server waits until its watch has reached a revision. The API
//! server requests progress at once, but then only every 100 ms. So for a while after a request, a stream gets a notice
//! for each new revision, at a limited rate. All its watchers must have `progress_notify`: other clients expect none.

use std::time::Duration;

use holdfast_base::types::Revision;

use super::response::{ResponseBuffer, progress};
use super::stream::{ProgressRequest, WatchStream, Watcher};
use super::stream_queues::StreamProgress;
use super::watch_id::WatchId;

/// How long a stream gets further notices after a request. Longer than the API server's pause.
const FOLLOW_TIME: Duration = Duration::from_millis(250);
/// The least time between two of those.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(4);

/// The notices that follow a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowingNotices {
    until: Duration,
    next_at: Duration,
    /// Published at the last notice.
    revision: Revision,
}

impl FollowingNotices {
    pub(super) fn after_request(published: Revision, now: Duration) -> Self {
        Self { until: now + FOLLOW_TIME, next_at: now + FOLLOW_INTERVAL, revision: published }
    }
}

impl Watcher {
    /// Restarts the progress interval.
    pub(super) fn note_sent(&mut self, now: Duration) {
        if let Some(progress_timer) = &mut self.progress_timer {
            progress_timer.quiet_since = now;
        }
    }
}

impl WatchStream {
    /// Adds due progress notices. Returns when to call again.
    pub(super) fn report_progress(
        &mut self,
        published: Revision,
        now: Duration,
        out: &mut ResponseBuffer,
    ) -> Option<Duration> {
        let follow_at = self.follow_request(published, now);
        self.answer_request(published, out);
        while let Some((when, id)) = self.due.first().copied()
            && when <= now
            && out.has_space()
        {
            self.due.pop_first();
            self.notify(id, published, now, out);
        }
        self.due.first().map(|(when, _)| *when).into_iter().chain(follow_at).min()
    }

    /// Repeats the last request if there is a new revision. Returns when the rate allows that, if it does not yet.
    fn follow_request(&mut self, published: Revision, now: Duration) -> Option<Duration> {
        let all_want_notices = self.due.len() == self.watchers.len();
        self.following.take_if(|following| following.until <= now || !all_want_notices);
        let following = self.following.filter(|_| self.progress_request.is_none())?;
        if published <= following.revision {
            self.wake_at(following.revision.next());
            return None;
        }
        if now < following.next_at {
            return Some(following.next_at);
        }
        self.following = Some(FollowingNotices { next_at: now + FOLLOW_INTERVAL, revision: published, ..following });
        self.progress_request = Some(ProgressRequest { earliest: published, latest: published });
        None
    }

    /// Answers a progress request once all watchers have received everything published at the request. One that starts
    /// in the future delays the answer until its start. As in etcd, there is no answer without watchers.
    fn answer_request(&mut self, published: Revision, out: &mut ResponseBuffer) {
        let Some(progress_request) = self.progress_request else { return };
        if self.watchers.is_empty() {
            self.progress_request = None;
            return;
        }
        let StreamProgress::Through { revision, start } = self.queues.progress(published) else { return };
        // Progress must not go back behind a revision that a read returned.
        let soonest = progress_request.earliest.max(self.newest_sent).max(Revision(start.0 - 1));
        if revision >= soonest {
            out.push(progress(WatchId::STREAM, revision));
            let unanswered = ProgressRequest { earliest: progress_request.latest, ..progress_request };
            self.progress_request = (revision < progress_request.latest).then_some(unanswered);
        } else if soonest > published {
            self.wake_at(soonest);
        }
    }

    /// Unsynced watchers get no notice, as they receive events.
    fn notify(&mut self, id: WatchId, published: Revision, now: Duration, out: &mut ResponseBuffer) {
        let watcher = self.watchers.get_mut(&id).expect("a watcher takes its entry along");
        let progress_timer = watcher.progress_timer.as_mut().expect("only those that want notices have an entry");
        if progress_timer.quiet_since + self.options.progress_interval <= now {
            if self.queues.is_up_to_date(id, published) && published >= self.newest_sent {
                out.push(progress(id, published));
            }
            progress_timer.quiet_since = now;
        }
        progress_timer.due = progress_timer.quiet_since + self.options.progress_interval;
        self.due.insert((progress_timer.due, id));
    }
}
