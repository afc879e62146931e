//! Pages of a range at one revision, as Kubernetes lists objects.
//!
//! Each response has the number of all keys up to the end of the range. [`RangeCounts`] needs longer for that the more
//! keys were created and deleted since the revision of the list. But the keys at a revision never change, so a page
//! subtracts from the count of an earlier page.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};
use parking_lot::Mutex;

use super::counts::RangeCounts;
use super::range::{range_counted_by, range_with};
use super::select::KeySelector;
use crate::mvcc::error::ReadError;
use crate::storage::View;

/// Counts that are kept. The oldest is dropped first.
const COUNTS_MAX: usize = 256;
/// Start and end of a range together. Longer ones are always counted.
const BOUNDS_BYTES_MAX: usize = 4096;

/// The number of keys from `start` to `end` at `revision`.
#[derive(Clone, Debug)]
struct Count {
    state_id: u64,
    revision: i64,
    start: Bytes,
    end: Bytes,
    keys: i64,
}

/// The counts of recent pages that had a successor.
#[derive(Debug, Default)]
pub struct PageCounts(Mutex<VecDeque<Count>>);

impl PageCounts {
    /// The same response as [`range()`](super::range::range). `view` must show committed revisions only. `state_id`
    /// must change when the state is replaced, because a repair changes the keys of earlier revisions.
    pub fn range(
        &self,
        view: &dyn View,
        state_id: u64,
        counts: &RangeCounts,
        request: &RangeRequest,
    ) -> Result<RangeResponse, ReadError> {
        let is_page = KeySelector::new(request).is_page();
        if !is_page || request.key.len() + request.range_end.len() > BOUNDS_BYTES_MAX {
            return range_with(view, counts, request);
        }
        let response = range_counted_by(view, request, |rest, at| match self.nearest_before(state_id, request) {
            Some(earlier) => {
                let passed = KeyRange::between(earlier.start, Some(request.key.clone()));
                // The page has read one key more than its limit.
                Ok(earlier.keys - counts.count(view, &passed, at)? - request.limit - 1)
            }
            None => counts.count(view, rest, at),
        })?;
        if let Some(header) = response.header.as_ref().filter(|_| response.more) {
            let revision = if request.revision > 0 { request.revision } else { header.revision };
            // Copied, because they are slices of the request's buffer.
            let (start, end) = (Bytes::copy_from_slice(&request.key), Bytes::copy_from_slice(&request.range_end));
            let mut counts = self.0.lock();
            counts.truncate(COUNTS_MAX - 1);
            counts.push_front(Count { state_id, revision, start, end, keys: response.count });
        }
        Ok(response)
    }

    /// Not always the page just before: clients spread their requests over the members.
    fn nearest_before(&self, state_id: u64, request: &RangeRequest) -> Option<Count> {
        let counts = self.0.lock();
        let same_list = counts.iter().filter(|count| {
            count.state_id == state_id && count.revision == request.revision && count.end == request.range_end
        });
        same_list.filter(|count| count.start <= request.key).max_by_key(|count| &count.start).cloned()
    }
}
