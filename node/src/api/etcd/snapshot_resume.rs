//! Keeps interrupted snapshots for a while, so that their clients can resume them.
//!
//! The client chooses an id, and sends it with the number of bytes that it has. Other clients of etcd send neither.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::metadata::{SNAPSHOT_ID, SNAPSHOT_OFFSET};
use parking_lot::Mutex;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Each has an open engine, and keeps files that the state has replaced.
const KEPT_MAX: usize = 2;
/// After the last stream has ended.
const KEEP_TIME: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct Resume {
    pub id: u64,
    pub offset: u64,
}

impl Resume {
    pub fn from_metadata(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let number = |key| metadata.get(key).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
        match (number(SNAPSHOT_ID), number(SNAPSHOT_OFFSET)) {
            (None, None) => Ok(None),
            (Some(Some(id)), Some(Some(offset))) => Ok(Some(Self { id, offset })),
            _ => Err(Status::invalid_argument(format!(
                "holdfast: {SNAPSHOT_ID} and {SNAPSHOT_OFFSET} must both be decimal numbers"
            ))),
        }
    }
}

type Kept<T> = VecDeque<(u64, Arc<T>, rt::Instant)>;

/// Cheap to clone; clones share the snapshots.
pub struct KeptSnapshots<T> {
    /// Oldest first: id, snapshot, and when a stream last used it.
    kept: Arc<Mutex<Kept<T>>>,
}

impl<T> Clone for KeptSnapshots<T> {
    fn clone(&self) -> Self {
        Self { kept: Arc::clone(&self.kept) }
    }
}

impl<T: Send + Sync + 'static> KeptSnapshots<T> {
    /// Also returns the task that drops expired snapshots. It ends with the last clone.
    pub fn new() -> (Self, impl Future<Output = ()> + Send + 'static) {
        let kept = Arc::new(Mutex::new(Kept::<T>::new()));
        let watched = Arc::downgrade(&kept);
        let expiry = async move {
            loop {
                rt::sleep(POLL_INTERVAL).await;
                let Some(kept) = watched.upgrade() else { return };
                kept.lock().retain_mut(|(_, snapshot, used_at)| {
                    if Arc::strong_count(snapshot) > 1 {
                        *used_at = rt::now();
                    }
                    rt::elapsed_since(*used_at) < KEEP_TIME
                });
            }
        };
        (Self { kept }, expiry)
    }

    pub fn keep(&self, id: u64, snapshot: &Arc<T>) {
        self.remove(id);
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((id, Arc::clone(snapshot), rt::now()));
    }

    pub fn get(&self, id: u64) -> Option<Arc<T>> {
        self.kept.lock().iter().find(|(kept, ..)| *kept == id).map(|(_, snapshot, _)| Arc::clone(snapshot))
    }

    pub fn remove(&self, id: u64) {
        self.kept.lock().retain(|(kept, ..)| *kept != id);
    }
}
