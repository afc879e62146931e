//! One step of a stream.

use std::time::Duration;

use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::WatchResponse;

use super::catch_up::CatchUpResult;
use super::response::{LazyView, PrevKvOption, ResponseBuffer, ResponseBuilder, Sent};
use super::state_source::StateSource;
use super::stream::{WatchError, WatchStream};
use super::stream_queues::PopResult;
use super::watch_id::WatchId;
use crate::mvcc::ReadError;
use crate::storage::EngineError;

/// Synced watchers per step.
const STEP_WATCHERS_MAX: usize = 4096;

#[derive(Debug, PartialEq)]
pub enum Step {
    /// Send these in order, then call again.
    Responses(Vec<WatchResponse>),
    /// History had no events for these watchers, or a row was not cached. Yield, then call again.
    Reading,
    /// Sleep until woken or until `wake_at`, then call again.
    Idle { wake_at: Option<Duration> },
}

impl WatchStream {
    /// `state` must be the current one: get it from the store for each call.
    ///
    /// Serves synced watchers, then a chunk of history, then progress notices. Separate budgets keep the first two from
    /// blocking each other. An error loses no event: [`position`](WatchStream::position) stays exact.
    pub fn next(&mut self, state: &dyn StateSource, now: Duration) -> Result<Step, WatchError> {
        // Up to this revision the queues are complete, and views opened from here on contain the replaced versions.
        let published = self.hub.published();
        let mut out = ResponseBuffer::default();
        out.set_budget(self.options.step_bytes_max);
        let reading = self.serve_ready(published, state, now, &mut out).and_then(|()| {
            out.set_budget(self.options.step_bytes_max);
            self.catch_up(state, now, &mut out)
        });
        self.needs_disk = matches!(reading, Err(WatchError::State(ReadError::Engine(EngineError::NotCached))));
        let reading = if self.needs_disk { Ok(CatchUpResult::More) } else { reading };
        self.record_sent(out.newest());
        out.set_budget(self.options.step_bytes_max);
        let wake_at = self.report_progress(published, now, &mut out);

        let responses = out.into_responses();
        // Also after an error, because their watchers have advanced. A later step repeats the read that failed.
        if !responses.is_empty() {
            return Ok(Step::Responses(responses));
        }
        Ok(match reading? {
            CatchUpResult::More => Step::Reading,
            // Newer events in the queues will still cause a wakeup.
            CatchUpResult::Done | CatchUpResult::BehindHub => Step::Idle { wake_at },
        })
    }

    fn serve_ready(
        &mut self,
        published: Revision,
        state: &dyn StateSource,
        now: Duration,
        out: &mut ResponseBuffer,
    ) -> Result<(), WatchError> {
        let mut view = LazyView::new(state);
        for id in self.queues.ready(self.last_ready, published, STEP_WATCHERS_MAX) {
            if !out.has_space() {
                break;
            }
            self.serve(id, published, &mut view, now, out)?;
            // Not after an error, so that the next step begins with this watcher.
            self.last_ready = Some(id);
        }
        Ok(())
    }

    /// Sends a watcher's queue in one response, as far as the budget allows.
    fn serve(
        &mut self,
        id: WatchId,
        published: Revision,
        view: &mut LazyView<'_>,
        now: Duration,
        out: &mut ResponseBuffer,
    ) -> Result<(), WatchError> {
        let watcher = self.watchers.get_mut(&id).expect("a queue has a watcher");
        let mut builder = ResponseBuilder::new(watcher.prev_kv);
        let (mut taken, mut through) = (Vec::new(), Revision(0));
        while builder.bytes() < out.free_bytes() {
            match self.queues.pop(id, published) {
                PopResult::Batch(batch) => {
                    let added = batch.events.iter().try_for_each(|event| builder.add(event, view));
                    through = batch.revision;
                    // Only reads of previous values can fail.
                    taken.extend(matches!(watcher.prev_kv, PrevKvOption::Attach).then_some(batch));
                    if added.is_err() {
                        self.queues.put_back(id, taken, self.hub.limits());
                        return added;
                    }
                }
                PopResult::Drained => {
                    through = published;
                    break;
                }
                PopResult::FellBehind => break,
            }
        }
        if builder.send(id, through, watcher.fragment_limit, out) == Sent::Events {
            watcher.note_sent(now);
        }
        Ok(())
    }
}
