//! Reads a range in chunks, all at one revision.
//!
//! Each chunk uses its own view, so slow clients keep no engine resources. If the revision is compacted meanwhile, the
//! next chunk fails.
//!
//! Only the last chunk has the total count. A range is sorted only if it has one chunk.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, Revision};
use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use super::counts::RangeCounts;
use super::range::range_counted_by;
use super::scan::scan_keys;
use crate::mvcc::error::ReadError;
use crate::mvcc::revision_bounds::RevisionBounds;
use crate::mvcc::value::read_value;
use crate::storage::View;

/// Target size of a chunk. The last value may exceed it.
const CHUNK_BYTES: usize = 512 * 1024;
/// Charged per key in addition to key and value.
const KEY_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Debug)]
pub struct RangeChunks {
    request: RangeRequest,
    /// First key of the next chunk.
    next_key: Bytes,
    pinned: Option<Pinned>,
    /// Keys read so far.
    count: i64,
}

#[derive(Clone, Copy, Debug)]
struct Pinned {
    at: Revision,
    /// The newest revision at the start.
    newest: Revision,
}

impl RangeChunks {
    /// Without sort order and revision filters.
    pub fn new(request: RangeRequest) -> Self {
        let next_key = request.key.clone();
        Self { request, next_key, pinned: None, count: 0 }
    }

    /// Whether the request has another order than that of the chunks, and so must end with the first.
    pub fn needs_sorting(&self) -> bool {
        self.request.sort_target() != SortTarget::Key
    }

    /// A request for the keys that were not read yet, for any member. Pass its chunks to [`Self::complete`].
    pub fn remainder(&self) -> RangeRequest {
        let Some(pinned) = self.pinned else { return self.request.clone() };
        // A chunk ends early only below the limit, so the rest is never 0, which would mean no limit.
        let limit = if self.request.limit > 0 { self.request.limit - self.count } else { 0 };
        // Linearizable, because the other member may not have the revision yet.
        let (key, serializable) = (self.next_key.clone(), false);
        RangeRequest { key, revision: pinned.at.0, limit, serializable, ..self.request.clone() }
    }

    /// Turns a chunk of the [`Self::remainder`] into one of the whole range.
    pub fn complete(&self, chunk: &mut RangeResponse) {
        if let (Some(header), Some(pinned)) = (&mut chunk.header, self.pinned) {
            header.revision = pinned.newest.0;
            chunk.count += self.count;
        }
    }

    /// Only the last chunk has a header, with the revision.
    pub fn next(&mut self, view: &dyn View, counts: &RangeCounts) -> Result<RangeResponse, ReadError> {
        let bounds = RevisionBounds::load(view)?;
        let requested = Revision(self.request.revision);
        let pinned = *self.pinned.get_or_insert(Pinned {
            at: if requested.0 > 0 { requested } else { bounds.revision },
            newest: bounds.revision,
        });
        let at = bounds.resolve(pinned.at)?;
        let keys = KeyRange::from_wire(self.next_key.clone(), self.request.range_end.clone());
        let limit = if self.request.limit > 0 { self.request.limit } else { i64::MAX };
        let (mut kvs, mut bytes, mut behind) = (Vec::new(), 0, None);
        let is_complete = |count| self.request.count_only || count >= limit;
        scan_keys(view, &keys, at, &mut |key, meta| {
            if is_complete(self.count) || bytes >= CHUNK_BYTES {
                behind = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            let value = if self.request.keys_only { Bytes::new() } else { read_value(view, key, &meta)?.value };
            bytes += key.len() + value.len() + KEY_OVERHEAD_BYTES;
            self.count += 1;
            kvs.push(meta.to_key_value(Bytes::copy_from_slice(key), value));
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
        let more = behind.is_some() && !self.request.count_only;
        if let Some(behind) = behind {
            if !is_complete(self.count) {
                self.next_key = behind;
                return Ok(RangeResponse { kvs, ..RangeResponse::default() });
            }
            self.count += counts.count(view, &KeyRange::from_wire(behind, self.request.range_end.clone()), at)?;
        }
        if self.needs_sorting() {
            return range_counted_by(view, &self.request, |rest, at| counts.count(view, rest, at));
        }
        let header = Some(ResponseHeader { revision: pinned.newest.0, ..ResponseHeader::default() });
        Ok(RangeResponse { header, kvs, more, count: self.count })
    }
}
