//! Limits what commands read for their responses.
//!
//! All writes wait for apply, so it reads only small ranges and defers the others (`deferred.rs`). Outside of apply the
//! limit is memory: ranges may overlap, so a request of a kilobyte could return the whole state a hundred times.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};
use holdfast_proto::log::DeferredRange;
use holdfast_proto::mvccpb::KeyValue;

use crate::mvcc::{self, AsOf, RangeCounts, RangeLimits, ReadError};
use crate::state::idempotency::OUTCOME_BYTES_MAX;
use crate::storage::View;

/// For the responses of one engine write, or one response outside of apply. There, a range is read whole if the earlier
/// ones took less. So a single range may return everything, as it may outside of a transaction.
const READ_BYTES_MAX: usize = if cfg!(test) { 1024 * 1024 } else { 256 * 1024 * 1024 };
/// For one response in apply.
const SMALL_RESPONSE_BYTES_MAX: usize = READ_BYTES_MAX / 128;
/// Keys in the ranges of one command that apply passes over. Decides what members store, so it must not change.
const APPLY_KEYS_MAX: i64 = if cfg!(test) { 3 } else { 10_000 };
/// Keys that apply passes over only to count them. A deferred range counts more of them faster.
const COUNTED_KEYS_MAX: i64 = 512;

/// What the response of a command is for. If for nothing, what only the response needs is not read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResponseUse {
    /// A caller on this member waits for it.
    pub is_awaited: bool,
    /// All members store it for repetitions, if it is small enough.
    pub is_stored: bool,
}

/// For commands whose responses are in memory at the same time.
#[derive(Debug, Default)]
pub(crate) struct ReadBudget {
    /// `None` in apply.
    counts: Option<Arc<RangeCounts>>,
    /// Of the earlier responses. Each counts as a small one at most, so that it does not defer its neighbours.
    kept_bytes: usize,
    current: Response,
}

#[derive(Debug, Default)]
struct Response {
    used_for: ResponseUse,
    /// Keys and values. The encoded response is larger.
    content_bytes: Cell<usize>,
    rows: Cell<usize>,
    /// In its ranges, whether returned or not.
    keys: Cell<i64>,
    is_incomplete: Cell<bool>,
    deferred: RefCell<Vec<DeferredRange>>,
}

impl Response {
    fn memory_bytes(&self) -> usize {
        self.content_bytes.get() + self.rows.get() * size_of::<KeyValue>()
    }
}

impl ReadBudget {
    /// For one response that is read on a thread for clients.
    pub fn outside_apply(counts: Arc<RangeCounts>) -> Self {
        Self { counts: Some(counts), ..Self::default() }
    }

    pub fn is_in_apply(&self) -> bool {
        self.counts.is_none()
    }

    pub fn begin_response(&mut self, used_for: ResponseUse) {
        self.current = Response { used_for, ..Response::default() };
    }

    /// Reads a range, without a header. `None` if the response may not take that much.
    pub fn read_range(
        &self,
        view: &dyn View,
        at: AsOf,
        request: &RangeRequest,
    ) -> Result<Option<RangeResponse>, ReadError> {
        let current = &self.current;
        let response = match &self.counts {
            Some(_) if current.memory_bytes() >= READ_BYTES_MAX => None,
            Some(counts) => Some(mvcc::range_at(view, at, request, counts)?),
            None => match self.limits_in_apply(request) {
                Some(limits) => mvcc::range_up_to(view, at, request, limits)?,
                None => None,
            },
        };
        if let Some(response) = &response {
            current.keys.set(current.keys.get().saturating_add(response.count));
            self.count(&response.kvs);
        }
        Ok(response)
    }

    /// `None` after a range that was not read, so deferred ranges are the last ones.
    fn limits_in_apply(&self, request: &RangeRequest) -> Option<RangeLimits> {
        let current = &self.current;
        if request.sort_target() == SortTarget::Value {
            // Sorting holds the values of all keys in memory.
            current.keys.set(i64::MAX);
        }
        let bytes_max = self.guaranteed_bytes_left().filter(|_| self.is_storable())?;
        let mut keys_max = APPLY_KEYS_MAX - current.keys.get();
        // What members store must not change.
        if !current.used_for.is_stored {
            // Such a range also passes over keys that did not exist at its revision, and that no limit counts.
            if request.revision > 0 && !request.range_end.is_empty() {
                return None;
            }
            if let Some(needed) = mvcc::keys_needed(request) {
                keys_max = keys_max.min(needed.saturating_add(COUNTED_KEYS_MAX));
            }
        }
        Some(RangeLimits { bytes_max, keys_max })
    }

    /// For a range that was not read: defers it if a caller waits. Otherwise the response is incomplete.
    pub fn defer_or_omit(&self, range: impl FnOnce() -> DeferredRange) {
        if self.current.used_for.is_awaited {
            self.current.deferred.borrow_mut().push(range());
        } else {
            self.current.is_incomplete.set(true);
        }
    }

    /// Calls `read` with the bytes left for previous values. If they do not suffice, the response is incomplete. A
    /// waiting caller gets all, because no later read can return them for certain.
    pub fn read_previous<T, E>(&self, read: impl FnOnce(usize) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
        let bytes_left = if self.current.used_for.is_awaited { Some(usize::MAX) } else { self.guaranteed_bytes_left() };
        let found = bytes_left.filter(|_| self.is_complete()).map(read).transpose()?.flatten();
        self.current.is_incomplete.set(found.is_none());
        Ok(found)
    }

    fn guaranteed_bytes_left(&self) -> Option<usize> {
        let ResponseUse { is_awaited, is_stored } = self.current.used_for;
        let for_caller = (is_awaited && self.kept_bytes < READ_BYTES_MAX).then_some(SMALL_RESPONSE_BYTES_MAX);
        let for_record = is_stored.then_some(OUTCOME_BYTES_MAX);
        for_caller.max(for_record)?.checked_sub(self.current.content_bytes.get())
    }

    /// Counts rows that were read for the response.
    pub fn count(&self, kvs: &[KeyValue]) {
        let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.current.content_bytes.set(self.current.content_bytes.get() + bytes);
        self.current.rows.set(self.current.rows.get() + kvs.len());
    }

    /// Whether everything was read or deferred for the current response.
    pub fn is_complete(&self) -> bool {
        !self.current.is_incomplete.get()
    }

    /// Whether a record may keep the current response, unless it is larger than [`OUTCOME_BYTES_MAX`]. Members decide
    /// alike: where it is incomplete or deferred, it has too many bytes or keys.
    pub fn is_storable(&self) -> bool {
        self.is_complete() && self.current.deferred.borrow().is_empty() && self.current.keys.get() <= APPLY_KEYS_MAX
    }

    /// Counts the current response as one that stays in memory. Returns its deferred ranges.
    pub fn keep_response(&mut self) -> Vec<DeferredRange> {
        self.kept_bytes += self.current.memory_bytes().min(SMALL_RESPONSE_BYTES_MAX);
        self.current.deferred.take()
    }
}
