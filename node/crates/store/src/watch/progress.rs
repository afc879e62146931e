//! Progress notices.
//!
//! A notice with revision R guarantees that all events up to R were sent. So it is built last in a step, for the
//! revision published before any queue was read.

use std::time::Duration;

use holdfast_base::types::Revision;

use super::response::{ResponseBuffer, progress};
use super::stream::{ProgressRequest, WatchStream, Watcher};
use super::stream_queues::StreamProgress;
use super::watch_id::WatchId;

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
        self.answer_request(published, out);
        while let Some((when, id)) = self.due.first().copied()
            && when <= now
            && out.has_space()
        {
            self.due.pop_first();
            self.notify(id, published, now, out);
        }
        self.due.first().map(|(when, _)| *when)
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
