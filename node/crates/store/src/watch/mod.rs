//! Watch: delivers events to clients exactly once, in order and without gaps.
//!
//! ```text
//!   apply/                                                              api/etcd/watch/, a task per stream
//!   ------                                                              -----------------------------------
//!   engine.write(batch)                                                   handle(request) -> reply
//!        |                                                                next(state, now) -> Step
//!        v                                                                     |
//!   WatchHub::publish(revisions)                                               |
//!        |  index: exact keys, ranges                                          |
//!        |                                                                     v
//!        +--> StreamQueues                                                 WatchStream
//!        |      queue of watcher 0   Synced   [7][9][12] ------- pop --------> one answer
//!        |      queue of watcher 1   Synced   []                               |
//!        |      queue of watcher 2   Unsynced next=4 <---- reads history <-----+
//!        +--> wake()
//! ```
//!
//! *Synced* watchers get events from a queue, *unsynced* ones from history. A full queue is dropped, and
//! its watcher reads history from there. If that was compacted, the watcher is canceled with the compact revision. So
//! memory is bounded, writers never wait, and no events are lost silently.
//!
//! Invariants:
//! - No gaps or duplicates between history and queue: see `watcher_queue.rs`. Watchers become synced only in
//!   [`WatchHub`]'s `mark_synced` and `subscribe`, under the hub's lock, which excludes partial publishes.
//! - Responses contain whole revisions, unless the client requested fragments, because queue entries and chunks do.
//! - Progress notices never precede an event: a step reads `published`, drains the queues up to it, and reports
//!   progress last.
//! - Clients can resume from `header.revision` of any response with events.
//! - Events are queued after the commit, so a view opened after reading `published` contains them.
//!
//! Lock order: a view of the state, the hub's registry, the queues of a stream. `wake` is called without the last two.

mod catch_up;
mod filter;
mod fragment;
mod hub;
mod index;
mod indexed_history;
mod interval;
mod position;
mod progress;
mod response;
mod shared_history;
mod state_source;
mod step;
mod stream;
mod stream_queues;
mod watch_id;
mod watcher_queue;

#[cfg(test)]
mod tests;

pub use filter::watched_range;
pub use hub::{WatchClient, WatchCounts, WatchHub, WatcherLag};
pub use state_source::{CachedState, StateSource};
pub use step::Step;
pub use stream::{PROGRESS_INTERVAL_MIN, StreamOptions, WatchError, WatchStream};
pub use stream_queues::Wake;
pub use watch_id::WatchId;
