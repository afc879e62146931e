//! Events: changes of keys.

use bytes::Bytes;
use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::mvccpb;

use super::rows::{EventKind, EventRevision, HistoryRow, KeyMeta};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub rev: EventRevision,
    pub kind: EventKind,
    pub key: Bytes,
    /// Empty for a deletion.
    pub value: Bytes,
    /// 0 for a deletion.
    pub create_revision: Revision,
    /// 0 for a deletion.
    pub version: i64,
    pub lease: Option<LeaseId>,
    /// The replaced live version. It may be compacted, so read it with [`prev_kv`](super::prev_kv).
    pub prev: Option<EventRevision>,
}

impl Event {
    /// Shares memory with the encoded row.
    pub(super) fn of_row(row: &HistoryRow<'_>, encoded: &Bytes) -> Self {
        let (key, value) = row.key_and_value_in(encoded);
        Self {
            rev: row.meta.mod_rev,
            kind: row.kind,
            key,
            value,
            create_revision: row.meta.create_revision,
            version: row.meta.version,
            lease: row.meta.lease,
            prev: row.prev,
        }
    }

    /// As in etcd, a deletion has only the key and the mod revision.
    pub fn to_key_value(&self) -> mvccpb::KeyValue {
        let meta = KeyMeta {
            mod_rev: self.rev,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
        };
        meta.to_key_value(self.key.clone(), self.value.clone())
    }
}

/// Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    pub revision: Revision,
    pub events: Vec<Event>,
}
