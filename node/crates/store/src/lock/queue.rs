//! The order of a lock's keys in a state: the smallest create revision holds the lock.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::Revision;

use super::key;
use crate::mvcc::{self, AsOf, ReadError};
use crate::storage::View;

/// A key in the queue of a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedKey {
    pub key: Bytes,
    /// The fencing token.
    pub created: Revision,
}

/// The position of a key in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// The state's revision.
    pub revision: Revision,
    /// False if the key was deleted, or deleted and created again.
    pub exists: bool,
    /// The key before it; the holder has none.
    pub predecessor: Option<Bytes>,
    /// A key before it that belongs to no lock, so that no release will delete it.
    pub ordinary_key: Option<Bytes>,
}

/// The key that holds the lock, if any. `prefix` is from [`key::prefix_of_name`] or [`key::prefix_of_key`].
pub fn holder(view: &dyn View, prefix: &[u8]) -> Result<Option<QueuedKey>, ReadError> {
    let mut holder: Option<QueuedKey> = None;
    mvcc::scan_keys(view, &key::queue_range(prefix), AsOf::Newest, &mut |key, meta| {
        if holder.as_ref().is_none_or(|first| meta.create_revision < first.created) {
            holder = Some(QueuedKey { key: Bytes::copy_from_slice(key), created: meta.create_revision });
        }
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    Ok(holder)
}

/// The position of `waiter` among the keys with its `prefix`.
pub fn position(view: &dyn View, prefix: &[u8], waiter: &QueuedKey) -> Result<QueuePosition, ReadError> {
    let revision = mvcc::revision(view)?;
    let mut position = QueuePosition { revision, exists: false, predecessor: None, ordinary_key: None };
    let mut nearest = Revision(0);
    mvcc::scan_keys(view, &key::queue_range(prefix), AsOf::Newest, &mut |key, meta| {
        if key == waiter.key.as_ref() {
            position.exists = meta.create_revision == waiter.created;
        } else if meta.create_revision < waiter.created {
            if meta.create_revision > nearest {
                nearest = meta.create_revision;
                position.predecessor = Some(Bytes::copy_from_slice(key));
            }
            if !key::is_waiter_key(key, meta.lease) {
                position.ordinary_key.get_or_insert_with(|| Bytes::copy_from_slice(key));
            }
        }
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    Ok(position)
}
