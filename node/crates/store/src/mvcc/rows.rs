//! Row formats. `storage/column.rs` documents them.
//!
//! Rows that cannot be decoded are [`EngineError::Corrupt`].

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::mvccpb;

use crate::storage::{Column, EngineError};

/// Position of an event in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventRevision {
    pub main: Revision,
    /// Index within the revision, from 0.
    pub sub: u64,
}

impl EventRevision {
    pub const BYTES: usize = 16;

    pub fn start_of(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// Big-endian also in values, so that it can be used as a key of History.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&(self.main.0 as u64).to_be_bytes());
        bytes[8..].copy_from_slice(&self.sub.to_be_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, sub) = bytes.split_at_checked(8)?;
        let main = u64::from_be_bytes(main.try_into().ok()?);
        Some(Self { main: Revision(main as i64), sub: u64::from_be_bytes(sub.try_into().ok()?) })
    }
}

impl fmt::Display for EventRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

impl EventKind {
    fn encode(self) -> u8 {
        match self {
            EventKind::Put => 0,
            EventKind::Delete => 1,
        }
    }

    fn decode(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(EventKind::Put),
            1 => Some(EventKind::Delete),
            _ => None,
        }
    }
}

/// Row of Current: a live key without its value. For deletions, all fields except the first are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// Position of the value in History.
    pub mod_rev: EventRevision,
    /// The revision at which the key was created.
    pub create_revision: Revision,
    /// Number of puts since then, from 1.
    pub version: i64,
    pub lease: Option<LeaseId>,
}

impl KeyMeta {
    pub fn to_key_value(self, key: Bytes, value: Bytes) -> mvccpb::KeyValue {
        mvccpb::KeyValue {
            key,
            create_revision: self.create_revision.0,
            mod_revision: self.mod_rev.main.0,
            version: self.version,
            value,
            lease: self.lease.map_or(0, |lease| lease.0),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(EventRevision::BYTES + KEY_META_BYTES);
        self.encode_to(&mut bytes);
        bytes.freeze()
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        bytes.put_slice(&self.mod_rev.encode());
        encode_key_meta(bytes, self);
    }

    pub(super) fn decode(key: &[u8], row: &[u8]) -> Result<Self, EngineError> {
        let mut row = Fields(row);
        let meta = row.rev().and_then(|mod_rev| row.key_meta(mod_rev));
        meta.filter(|_| row.0.is_empty()).ok_or_else(|| corrupt_row(Column::Current, key))
    }
}

/// Row of History: an event with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HistoryRow<'a> {
    pub kind: EventKind,
    pub meta: KeyMeta,
    /// The replaced live version.
    pub prev: Option<EventRevision>,
    /// [`holdfast_base::types::value_checksum`], computed when the request was received.
    pub checksum: u32,
    /// See `author.rs`. Empty if unknown, and `None` below [`holdfast_base::types::FeatureLevel::AUTHORS`].
    pub author: Option<&'a [u8]>,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// Length without author, key and value.
const HISTORY_HEADER_BYTES: usize = 1 + KEY_META_BYTES + EventRevision::BYTES + 4 + 4;
/// Added to the kind of a row of History.
const HAS_AUTHOR: u8 = 2;

impl<'a> HistoryRow<'a> {
    fn encode_to(&self, bytes: &mut BytesMut) {
        bytes.put_u8(self.kind.encode() | self.author.map_or(0, |_| HAS_AUTHOR));
        encode_key_meta(bytes, &self.meta);
        bytes.put_slice(&self.prev.map_or([0; EventRevision::BYTES], EventRevision::encode));
        bytes.put_u32_le(self.checksum);
        bytes.put_u32_le(u32::try_from(self.key.len()).expect("a request is far below 4 GiB"));
        if let Some(author) = self.author {
            bytes.put_u8(u8::try_from(author.len()).expect("an author has a limited length"));
            bytes.put_slice(author);
        }
        bytes.put_slice(self.key);
        bytes.put_slice(self.value);
    }

    pub fn decode(rev_key: &[u8], row: &'a [u8]) -> Result<Self, EngineError> {
        Self::parse(rev_key, row).ok_or_else(|| corrupt_row(Column::History, rev_key))
    }

    fn parse(rev_key: &[u8], row: &'a [u8]) -> Option<Self> {
        let mut row = Fields(row);
        let flags = row.u8()?;
        let kind = EventKind::decode(flags & !HAS_AUTHOR)?;
        let meta = row.key_meta(EventRevision::decode(rev_key)?)?;
        let prev = row.rev().map(|prev| (prev.main.0 != 0).then_some(prev))?;
        let checksum = row.u32()?;
        let key_bytes = row.u32()? as usize;
        let author = match flags & HAS_AUTHOR {
            0 => None,
            _ => Some(row.u8().and_then(|bytes| row.take(bytes.into()))?),
        };
        let key = row.take(key_bytes)?;
        Some(Self { kind, meta, prev, checksum, author, key, value: row.0 })
    }

    /// Slices of `encoded`, which is this row, not copies.
    pub fn key_and_value_in(&self, encoded: &Bytes) -> (Bytes, Bytes) {
        let value_at = encoded.len() - self.value.len();
        (encoded.slice(value_at - self.key.len()..value_at), encoded.slice(value_at..))
    }
}

/// Row of Versions: an event without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRow {
    pub kind: EventKind,
    pub meta: KeyMeta,
    pub checksum: u32,
    /// Present if the row of History has an author, known or not.
    pub value_bytes: Option<u32>,
}

impl VersionRow {
    /// Length without `value_bytes`.
    pub(super) const BASIC_BYTES: usize = 1 + KEY_META_BYTES + 4;

    pub(super) fn of(event: &HistoryRow<'_>) -> Self {
        let value_bytes = event.author.map(|_| event.value.len() as u32);
        Self { kind: event.kind, meta: event.meta, checksum: event.checksum, value_bytes }
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        bytes.put_u8(self.kind.encode());
        encode_key_meta(bytes, &self.meta);
        bytes.put_u32_le(self.checksum);
        self.value_bytes.into_iter().for_each(|value_bytes| bytes.put_u32_le(value_bytes));
    }

    pub(super) fn decode(row_key: &[u8], row: &[u8]) -> Result<Self, EngineError> {
        Self::parse(row_key, row).ok_or_else(|| corrupt_row(Column::Versions, row_key))
    }

    fn parse(row_key: &[u8], row: &[u8]) -> Option<Self> {
        let mut row = Fields(row);
        let kind = EventKind::decode(row.u8()?)?;
        let rev =
            row_key.len().checked_sub(EventRevision::BYTES).and_then(|at| EventRevision::decode(&row_key[at..]))?;
        let meta = row.key_meta(rev)?;
        let (checksum, value_bytes) = (row.u32()?, row.u32());
        row.0.is_empty().then_some(Self { kind, meta, checksum, value_bytes })
    }
}

/// The rows of an event. They share one allocation, because each write needs them all.
pub(super) struct EventRows {
    /// The revision, then the event with its value.
    pub history: (Bytes, Bytes),
    /// The key and revision, then the event without its value.
    pub versions: (Bytes, Bytes),
    /// The metadata that Current has after a put.
    pub current: Bytes,
}

impl EventRows {
    pub fn encode(event: &HistoryRow<'_>) -> Self {
        let HistoryRow { meta, author, key, value, .. } = *event;
        let version_bytes = VersionRow::BASIC_BYTES + size_of::<u32>();
        let capacity = HISTORY_HEADER_BYTES
            + author.map_or(0, |author| 1 + author.len())
            + key.len()
            + value.len()
            + escaped_len(key)
            + EventRevision::BYTES
            + version_bytes
            + EventRevision::BYTES
            + KEY_META_BYTES;
        let mut bytes = BytesMut::with_capacity(capacity);
        event.encode_to(&mut bytes);
        let history_end = bytes.len();
        escape_key(key, &mut bytes);
        bytes.put_slice(&meta.mod_rev.encode());
        let version_key_end = bytes.len();
        VersionRow::of(event).encode_to(&mut bytes);
        let version_end = bytes.len();
        meta.encode_to(&mut bytes);
        let bytes = bytes.freeze();
        Self {
            history: (bytes.slice(version_key_end - EventRevision::BYTES..version_key_end), bytes.slice(..history_end)),
            versions: (bytes.slice(history_end..version_key_end), bytes.slice(version_key_end..version_end)),
            current: bytes.slice(version_end..),
        }
    }
}

/// Length of create revision, version and lease.
const KEY_META_BYTES: usize = 3 * 8;

fn encode_key_meta(bytes: &mut BytesMut, meta: &KeyMeta) {
    bytes.put_i64_le(meta.create_revision.0);
    bytes.put_i64_le(meta.version);
    bytes.put_i64_le(meta.lease.map_or(0, |lease| lease.0));
}

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (field, rest) = self.0.split_at_checked(bytes)?;
        self.0 = rest;
        Some(field)
    }

    fn rev(&mut self) -> Option<EventRevision> {
        EventRevision::decode(self.take(EventRevision::BYTES)?)
    }

    fn u8(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    fn i64(&mut self) -> Option<i64> {
        Some(i64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn key_meta(&mut self, mod_rev: EventRevision) -> Option<KeyMeta> {
        let create_revision = Revision(self.i64()?);
        let version = self.i64()?;
        let lease = self.i64()?;
        Some(KeyMeta { mod_rev, create_revision, version, lease: (lease != 0).then_some(LeaseId(lease)) })
    }
}

/// Encodes a key for Versions: escapes zero bytes and appends a terminator that sorts before any continuation.
pub(super) fn encode_key(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(escaped_len(key) + EventRevision::BYTES);
    escape_key(key, &mut escaped);
    escaped
}

fn escaped_len(key: &[u8]) -> usize {
    key.len() + key.iter().filter(|byte| **byte == 0).count() + 2
}

fn escape_key(key: &[u8], escaped: &mut impl BufMut) {
    for (position, part) in key.split(|byte| *byte == 0).enumerate() {
        if position > 0 {
            escaped.put_slice(&[0, 0xFF]);
        }
        escaped.put_slice(part);
    }
    escaped.put_slice(&[0, 1]);
}

pub(super) fn version_key(key: &[u8], rev: EventRevision) -> Vec<u8> {
    let mut row_key = encode_key(key);
    row_key.extend_from_slice(&rev.encode());
    row_key
}

/// Decodes the key in a key of Versions.
pub(super) fn decode_key(row_key: &[u8]) -> Result<Bytes, EngineError> {
    let mut key = Vec::with_capacity(row_key.len());
    decode_key_into(row_key, &mut key).map(|()| key.into())
}

/// The same, replacing the content of `key`.
pub(super) fn decode_key_into(row_key: &[u8], key: &mut Vec<u8>) -> Result<(), EngineError> {
    key.clear();
    let mut rest = row_key;
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        key.extend_from_slice(&rest[..zero]);
        match rest.get(zero + 1) {
            Some(1) => return Ok(()),
            Some(0xFF) => key.push(0),
            _ => break,
        }
        rest = &rest[zero + 2..];
    }
    Err(corrupt_row(Column::Versions, row_key))
}

pub(super) fn corrupt_row(column: Column, key: &[u8]) -> EngineError {
    let detail = format!("invalid row: column {}, key {}", column.name(), key.escape_ascii());
    EngineError::Corrupt { detail }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head() -> KeyMeta {
        KeyMeta {
            mod_rev: EventRevision { main: Revision(9), sub: 2 },
            create_revision: Revision(4),
            version: 3,
            lease: Some(LeaseId(-7)),
        }
    }

    #[test]
    fn rows_round_trip() {
        for (author, value_bytes) in [(None, None), (Some(&b""[..]), Some(5)), (Some(b"author"), Some(5))] {
            let (kind, prev) = (EventKind::Put, Some(EventRevision { main: Revision(8), sub: 0 }));
            let row = HistoryRow { kind, meta: head(), prev, checksum: 77, author, key: b"k\0", value: b"value" };
            let EventRows { history: (rev, history), versions: (row_key, version), current } = EventRows::encode(&row);
            assert_eq!(KeyMeta::decode(b"k", &current).unwrap(), head());
            assert_eq!(HistoryRow::decode(&rev, &history).unwrap(), row);
            let shared = row.key_and_value_in(&history);
            assert_eq!((shared.0.as_ref(), shared.1.as_ref()), (row.key, row.value));

            let row = VersionRow { kind, meta: head(), checksum: 77, value_bytes };
            assert_eq!(VersionRow::decode(&row_key, &version).unwrap(), row);
            assert_eq!(row_key, version_key(b"k\0", head().mod_rev));
            assert_eq!(decode_key(&row_key).unwrap().as_ref(), b"k\0");
        }
    }

    /// The format must stay readable: a put of `k` = `v` in its first version.
    #[test]
    fn history_row_encoding_is_stable() {
        let meta = KeyMeta {
            mod_rev: EventRevision { main: Revision(2), sub: 0 },
            create_revision: Revision(2),
            version: 1,
            lease: None,
        };
        let (kind, checksum) = (EventKind::Put, 0xAABB_CCDD);
        let row = HistoryRow { kind, meta, prev: None, checksum, author: None, key: b"k", value: b"v" };
        let mut expected = vec![0];
        expected.extend([2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([0; 16]);
        expected.extend([0xDD, 0xCC, 0xBB, 0xAA, 1, 0, 0, 0, b'k', b'v']);
        assert_eq!(EventRows::encode(&row).history.1.as_ref(), expected);
        expected[0] = 2;
        expected.splice(HISTORY_HEADER_BYTES..HISTORY_HEADER_BYTES, *b"\x03ann");
        assert_eq!(EventRows::encode(&HistoryRow { author: Some(b"ann"), ..row }).history.1.as_ref(), expected);
        assert_eq!(meta.mod_rev.encode(), [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn corrupt_row_error_names_column_and_key() {
        let mut encoded = BytesMut::new();
        head().encode_to(&mut encoded);
        let short = &encoded[..30];
        let error = KeyMeta::decode(b"k\x01", short).unwrap_err().to_string();
        assert_eq!(error, "storage corrupt: invalid row: column current, key k\\x01");
        assert!(HistoryRow::decode(&head().mod_rev.encode(), &[7; 80]).is_err(), "there is no kind 7");
        assert!(VersionRow::decode(b"short", &[0; 29]).is_err());
        assert!(decode_key(b"no end").is_err() && decode_key(b"bad\0\x02").is_err());
    }

    #[test]
    fn encoded_keys_keep_order_and_are_prefix_free() {
        let keys: &[&[u8]] =
            &[b"", b"\0", b"\0\0", b"\0\x01", b"\0\xFF", b"\x01", b"a", b"a\0", b"a\0b", b"a\x01", b"b"];
        let newest = EventRevision { main: Revision(i64::MAX), sub: u64::MAX };
        for pair in keys.windows(2) {
            assert!(
                version_key(pair[0], newest) < version_key(pair[1], EventRevision::start_of(Revision(0))),
                "{pair:?}"
            );
        }
        for key in keys {
            assert_eq!(decode_key(&encode_key(key)).unwrap().as_ref(), *key);
        }
    }
}
