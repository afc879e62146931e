//! Log entries at which every member takes a view of its state, so that members can compare rows without revisions.
//!
//! A marker is a part without a member and without commands. It has no effect on the state, so it needs no feature
//! level. Apply ends its engine write at a marker, and waits only until the view is taken.

use std::sync::Arc;

use holdfast_proto::log::{Batch, Part};
use holdfast_store::state::{CommittedEntry, CommittedPayload};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Connects apply with the one task that waits for markers. Cheap to clone.
#[derive(Clone, Default)]
pub struct Markers {
    waiter: Arc<Mutex<Option<oneshot::Sender<MarkerPause>>>>,
}

/// The state is at a marker. Apply continues when this is dropped.
pub struct MarkerPause {
    pub index: u64,
    _resume: oneshot::Sender<()>,
}

/// A marker for which a task waits.
pub(super) struct AwaitedMarker {
    index: u64,
    waiter: oneshot::Sender<MarkerPause>,
}

impl Markers {
    /// The batch that makes its log entry a marker.
    pub fn batch() -> Batch {
        Batch { parts: vec![Part::default()], ..Batch::default() }
    }

    /// Waits for the next marker. Apply passes over markers while no task waits here.
    pub async fn next(&self) -> MarkerPause {
        loop {
            let (waiter, reached) = oneshot::channel();
            *self.waiter.lock() = Some(waiter);
            // Fails if the entry could not be applied.
            if let Ok(pause) = reached.await {
                return pause;
            }
        }
    }

    /// Whether the task has finished with all earlier markers.
    pub fn is_idle(&self) -> bool {
        self.waiter.lock().is_some()
    }

    /// Removes the entries after the first marker, if a task waits for one.
    pub(super) fn truncate_after_first(&self, entries: &mut Vec<CommittedEntry>) -> Option<AwaitedMarker> {
        let position = entries.iter().position(is_marker)?;
        let waiter = self.waiter.lock().take()?;
        entries.truncate(position + 1);
        Some(AwaitedMarker { index: entries[position].log_id.index, waiter })
    }
}

impl AwaitedMarker {
    /// Call it after the marker is applied. Resolves when apply may continue.
    pub async fn pause(self) {
        let (resume, resumed) = oneshot::channel();
        drop(self.waiter.send(MarkerPause { index: self.index, _resume: resume }));
        let _dropped = resumed.await;
    }
}

fn is_marker(entry: &CommittedEntry) -> bool {
    matches!(&entry.payload, CommittedPayload::Commands(batch) if batch.parts.contains(&Part::default()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use holdfast_base::types::LogId;

    use super::*;

    /// Entries 1 to 4, of which 2 and 4 are markers.
    fn entries() -> Vec<CommittedEntry> {
        let batch = |index| if index % 2 == 0 { Markers::batch() } else { Batch::default() };
        let entry = |index| CommittedEntry {
            log_id: LogId { term: 1, index },
            payload: CommittedPayload::Commands(batch(index)),
        };
        (1..=4).map(entry).collect()
    }

    #[test]
    fn apply_waits_at_the_first_marker_until_the_pause_is_dropped() {
        let (markers, mut entries) = (Markers::default(), entries());
        let mut next = pin!(markers.next());
        assert!(next.as_mut().now_or_never().is_none());
        let mut paused = pin!(markers.truncate_after_first(&mut entries).unwrap().pause());
        assert!(paused.as_mut().now_or_never().is_none());
        let pause = next.now_or_never().unwrap();
        assert_eq!((pause.index, entries.len(), markers.is_idle()), (2, 2, false));
        drop(pause);
        assert!(paused.now_or_never().is_some());
    }

    #[test]
    fn apply_does_not_wait_for_a_busy_or_ended_task() {
        let markers = Markers::default();
        assert!(markers.truncate_after_first(&mut entries()).is_none());
        assert!(markers.next().now_or_never().is_none());
        assert!(markers.truncate_after_first(&mut entries()).unwrap().pause().now_or_never().is_some());
    }
}
