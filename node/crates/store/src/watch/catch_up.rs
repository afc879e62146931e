//! Reads history for unsynced watchers.
//!
//! ```text
//!   a watcher of one key    reads only that key's events, through an index
//!   a watcher of a range    reads chunks of history that are shared by all unsynced streams of the node
//! ```
//!
//! Each step reads a bounded chunk for all watchers that need it. At the end of history the hub marks them as synced,
//! unless new events were published meanwhile. Writers never wait for readers of history.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::{RangeEnd, Revision};

use super::filter::WatchFilter;
use super::response::{self, LazyView, ResponseBuffer, ResponseBuilder, Sent};
use super::shared_history::SharedHistory;
use super::state_source::StateSource;
use super::stream::{WatchError, WatchStream};
use super::stream_queues::UnsyncedWatcher;
use super::watch_id::WatchId;
use crate::mvcc::{Event, history, history_of_key};

/// Unsynced watchers per step.
const STEP_READERS_MAX: usize = 512;
/// Cached chunks that one watcher may read per step.
const STEP_CHUNKS_MAX: usize = 16;
/// Bytes charged for looking up the events of one key.
const SEEK_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUpResult {
    /// All watchers are synced.
    Done,
    More,
    /// The state is older than the last publish: it is being replaced, and the hub's reset will wake the stream.
    ///
    /// There is no other cause. The watcher's next revision was committed before it fell behind, or published when the
    /// hub could not mark it as synced. Both were in the engine before this step opened its view.
    BehindHub,
}

struct Budget {
    shared: Arc<SharedHistory>,
    newest: Revision,
    bytes: usize,
}

struct Sink<'o> {
    out: &'o mut ResponseBuffer,
    now: Duration,
}

impl WatchStream {
    /// Advances unsynced watchers by one chunk, or marks them as synced at the end of history.
    pub(super) fn catch_up(
        &mut self,
        state: &dyn StateSource,
        now: Duration,
        out: &mut ResponseBuffer,
    ) -> Result<CatchUpResult, WatchError> {
        let readers = self.queues.unsynced_watchers(self.last_unsynced, STEP_READERS_MAX);
        if readers.is_empty() {
            self.history = None;
            return Ok(CatchUpResult::Done);
        }
        // The shared history would block too, because another stream locks it while it reads.
        if !state.may_block() {
            return Ok(CatchUpResult::More);
        }
        let mut view = LazyView::new(state);
        let (_, bounds) = view.open()?;
        let (oldest, newest) = (bounds.oldest(), bounds.revision);
        let (overtaken, readers): (Vec<_>, Vec<_>) = readers.into_iter().partition(|reader| reader.next < oldest);
        for reader in &overtaken {
            sometimes!(WatcherCompacted);
            if mutant_active!(WatchSkipsCompacted) {
                self.queues.advance(reader.id, oldest);
                continue;
            }
            self.remove(reader.id);
            out.push(response::canceled_by_compaction(reader.id, oldest));
        }
        let is_behind_hub = overtaken.is_empty() && readers.iter().all(|reader| reader.next > newest);
        self.read_round_robin(&readers, newest, &mut view, now, out)?;
        drop(view);
        let ids: Vec<WatchId> = readers.iter().map(|reader| reader.id).collect();
        self.hub.mark_synced(&self.queues, &ids);
        Ok(if !self.queues.has_unsynced() {
            self.history = None;
            CatchUpResult::Done
        } else if is_behind_hub {
            CatchUpResult::BehindHub
        } else {
            CatchUpResult::More
        })
    }

    /// Advances each watcher as far as the budget allows. The next step starts with the first one not served.
    fn read_round_robin(
        &mut self,
        readers: &[UnsyncedWatcher],
        newest: Revision,
        view: &mut LazyView<'_>,
        now: Duration,
        out: &mut ResponseBuffer,
    ) -> Result<(), WatchError> {
        let shared = self.history.get_or_insert_with(|| self.hub.shared_history()).clone();
        let mut budget = Budget { shared, newest, bytes: self.options.chunk_bytes_max };
        let mut sink = Sink { now, out };
        let mut has_unserved = false;
        for reader in readers.iter().filter(|reader| reader.next <= newest) {
            if !sink.out.has_space() {
                break;
            }
            let subscription = self.watchers[&reader.id].subscription.clone();
            let reached = if subscription.filter.range.end == RangeEnd::Single {
                self.read_key(*reader, &subscription.filter, &mut budget, view, &mut sink)?
            } else {
                self.read_range(*reader, &subscription.filter, &mut budget, view, &mut sink)?
            };
            has_unserved |= reached == reader.next;
            if !has_unserved {
                self.last_unsynced = Some(reader.id);
            }
        }
        Ok(())
    }

    /// Reads the events of one key. Returns the watcher's next revision.
    fn read_key(
        &mut self,
        reader: UnsyncedWatcher,
        filter: &WatchFilter,
        budget: &mut Budget,
        view: &mut LazyView<'_>,
        sink: &mut Sink<'_>,
    ) -> Result<Revision, WatchError> {
        if budget.bytes == 0 {
            return Ok(reader.next);
        }
        let (key, includes) = (&filter.range.start, |kind| filter.event_types.include(kind));
        let read = history_of_key(view.open()?.0, key, &includes, reader.next, budget.newest, budget.bytes)?;
        budget.bytes = budget.bytes.saturating_sub(read.bytes + SEEK_BYTES);
        self.send_events(reader, &mut read.events.iter(), read.next, view, sink)
    }

    /// Reads any number of cached chunks and at most one new one. Returns the watcher's next revision.
    fn read_range(
        &mut self,
        mut reader: UnsyncedWatcher,
        filter: &WatchFilter,
        budget: &mut Budget,
        view: &mut LazyView<'_>,
        sink: &mut Sink<'_>,
    ) -> Result<Revision, WatchError> {
        for _ in 0..STEP_CHUNKS_MAX {
            if reader.next > budget.newest || !sink.out.has_space() {
                break;
            }
            let chunk = match budget.shared.find(reader.next) {
                Some(chunk) => chunk,
                None if budget.bytes == 0 => break,
                None => {
                    budget.bytes = 0;
                    let (state, bytes_max) = (view.open()?.0, self.options.chunk_bytes_max);
                    let read = || history(state, reader.next, budget.newest, bytes_max);
                    budget.shared.find_or_read(reader.next, read)?
                }
            };
            // Another stream may have read the chunk from a newer view.
            let end = chunk.end.min(budget.newest.next());
            reader.next = self.send_events(reader, &mut chunk.within(&filter.range), end, view, sink)?;
        }
        Ok(reader.next)
    }

    /// Sends events before revision `end` in one response, as far as the budget allows. Returns the watcher's next
    /// revision.
    fn send_events(
        &mut self,
        UnsyncedWatcher { id, next }: UnsyncedWatcher,
        events: &mut dyn Iterator<Item = &Event>,
        end: Revision,
        view: &mut LazyView<'_>,
        sink: &mut Sink<'_>,
    ) -> Result<Revision, WatchError> {
        let watcher = self.watchers.get_mut(&id).expect("a queue has a watcher");
        let kinds = watcher.subscription.filter.event_types;
        let mut builder = ResponseBuilder::new(watcher.prev_kv);
        let mut in_draft = next;
        let mut reached = end;
        for event in events.take_while(|event| event.rev.main < end) {
            let revision = event.rev.main;
            if revision < next || !kinds.include(event.kind) {
                continue;
            }
            if revision > in_draft && builder.bytes() >= sink.out.free_bytes() {
                reached = revision;
                break;
            }
            builder.add(event, view)?;
            in_draft = revision;
        }
        if builder.send(id, Revision(reached.0 - 1), watcher.fragment_limit, sink.out) == Sent::Events {
            watcher.note_sent(sink.now);
        }
        self.queues.advance(id, reached);
        Ok(reached)
    }
}
