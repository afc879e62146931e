//! Imports events from another store.

use holdfast_base::types::{LeaseId, Revision, value_checksum};
use holdfast_proto::mvccpb;

use super::error::ReadError;
use super::overlay::Overlay;
use super::read::scan::key_meta;
use super::rows::{EventKind, EventRevision, HistoryRow, KeyMeta};
use super::write::store_event;

/// Writes an event with its original revision and metadata. Events must be in order; those before the last compaction
/// may be missing. `author` is as in [`super::RevisionWriter::new`]. Returns the previous metadata of the key.
pub fn import_event(
    overlay: &mut Overlay<'_>,
    rev: EventRevision,
    kind: EventKind,
    kv: &mvccpb::KeyValue,
    author: Option<&[u8]>,
) -> Result<Option<KeyMeta>, ReadError> {
    let previous = key_meta(overlay, &kv.key)?;
    let (key, value): (&[u8], &[u8]) = match kind {
        EventKind::Put => (&kv.key, &kv.value),
        EventKind::Delete => (&kv.key, b""),
    };
    let meta = match kind {
        EventKind::Put => KeyMeta {
            mod_rev: rev,
            create_revision: Revision(kv.create_revision),
            version: kv.version,
            lease: (kv.lease != 0).then_some(LeaseId(kv.lease)),
        },
        EventKind::Delete => KeyMeta { mod_rev: rev, create_revision: Revision(0), version: 0, lease: None },
    };
    let prev = previous.map(|previous| previous.mod_rev);
    let checksum = value_checksum(key, value);
    store_event(overlay, &HistoryRow { kind, meta, prev, checksum, author, key, value });
    Ok(previous)
}
