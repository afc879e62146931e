//! The state of a witness: the log position, members, users, alarms, the feature level and the cluster's role, but
//! no keys and no leases.
//!
//! None of these depends on keys, so a witness computes the same as the other members.
//!
//! A witness still has the whole log. With only the positions of entries, it would acknowledge writes that exist on one
//! other member only. So it is an ordinary voter to Raft. As leader it accepts no writes, and transfers leadership as
//! soon as a member with data has its log.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::log::command::Request;

use super::{alarm, meta, replication};
use crate::mvcc::Overlay;
use crate::storage::{Batch, Column, EngineError, FORMAT_ROW, Scan, View};

/// An empty row in [`Column::Meta`], which keeps a data member from serving such a state.
const MARKER: &[u8] = b"witness";

/// Whether a witness executes the command.
pub(super) fn executes(request: &Request) -> bool {
    matches!(
        request,
        Request::AuthChange(_) | Request::Alarm(_) | Request::RaiseFeatureLevel(_) | Request::ReplicationChange(_)
    )
}

pub(super) fn mark(overlay: &mut Overlay<'_>) {
    overlay.put(Column::Meta, MARKER, Bytes::new());
}

pub fn is_of_witness(view: &dyn View) -> Result<bool, EngineError> {
    Ok(view.get(Column::Meta, MARKER)?.is_some())
}

/// The rows that a witness has at the position of this state.
pub fn witness_rows(view: &dyn View) -> Result<Batch, EngineError> {
    let mut batch = Batch::default();
    batch.put(Column::Meta, MARKER, Bytes::new());
    for key in [FORMAT_ROW, meta::APPLIED, meta::MEMBERSHIP, meta::LEADER_TIME, replication::ROW] {
        if let Some(value) = view.get(Column::Meta, key)? {
            batch.put(Column::Meta, key, value);
        }
    }
    for (column, from, to) in [(Column::Meta, alarm::PREFIX, Some(alarm::PREFIX_END)), (Column::Auth, &[], None)] {
        view.scan(column, Scan { from, to, backwards: false }, &mut |key, value| {
            batch.put(column, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            ControlFlow::Continue(())
        })?;
    }
    Ok(batch)
}
