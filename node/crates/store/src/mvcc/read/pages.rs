//! Pages of a range at one revision, as Kubernetes lists objects.
//!
//! Each response has the number of all keys up to the end of the range. Counting them for each page would make a list
//! quadratic. But the keys at a revision never change, so a page subtracts from the count of an earlier page.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};
use parking_lot::Mutex;

use super::range::{range, select};
use super::scan::scan_keys;
use super::select::KeySelector;
use crate::mvcc::error::ReadError;
use crate::mvcc::revision_bounds::RevisionBounds;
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
    /// The same response as [`range()`]. `view` must show committed revisions only. `state_id` must change when
    /// the state is replaced, because a repair changes the keys of earlier revisions.
    pub fn range(&self, view: &dyn View, state_id: u64, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        if !KeySelector::new(request).is_page() || request.key.len() + request.range_end.len() > BOUNDS_BYTES_MAX {
            return range(view, request);
        }
        let response = match self.nearest_before(state_id, request) {
            Some(earlier) => page_after(view, request, earlier)?,
            None => range(view, request)?,
        };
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

fn page_after(view: &dyn View, request: &RangeRequest, earlier: Count) -> Result<RangeResponse, ReadError> {
    let bounds = RevisionBounds::load(view)?;
    // One key more than the limit shows whether there are more.
    let mut response = select(view, &bounds, request, request.limit.saturating_add(1))?;
    if response.more {
        response.count = earlier.keys;
        let passed = KeyRange { start: earlier.start, end: RangeEnd::Before(request.key.clone()) };
        scan_keys(view, &passed, bounds.resolve(Revision(request.revision))?, &mut |_, _| {
            response.count -= 1;
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
    }
    Ok(response)
}
