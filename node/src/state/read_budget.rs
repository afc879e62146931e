//! Limits what commands read into memory for their responses.
//!
//! Ranges of one transaction may overlap: a request of a kilobyte could return the whole state a hundred times.

use std::cell::Cell;

use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};
use holdfast_proto::mvccpb::KeyValue;

use super::idempotency::OUTCOME_BYTES_MAX;
use crate::mvcc::RangeLimits;

/// For large responses, and again for small ones. A range is read whole if the large ones took less. So a single range
/// may return everything, as it may outside of a transaction.
const READ_BYTES_MAX: usize = if cfg!(test) { 1024 * 1024 } else { 256 * 1024 * 1024 };
/// Responses up to this size do not depend on the large ones of other commands.
const SMALL_RESPONSE_BYTES_MAX: usize = READ_BYTES_MAX / 128;
/// Keys in the ranges of a response that is stored whole. Every member passes over them.
const STORED_KEYS_MAX: i64 = if cfg!(test) { 3 } else { 10_000 };

/// What the response of a command is for. If for nothing, what only the response needs is not read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResponseUse {
    /// A caller on this member waits for it.
    pub is_awaited: bool,
    /// All members store it for repetitions, if it is small enough.
    pub is_stored: bool,
}

/// For commands whose responses are in memory at the same time.
#[derive(Debug, Default)]
pub(super) struct ReadBudget {
    large_bytes: usize,
    small_bytes: usize,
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
}

impl Response {
    fn memory_bytes(&self) -> usize {
        self.content_bytes.get() + self.rows.get() * size_of::<KeyValue>()
    }
}

impl ReadBudget {
    pub fn begin_response(&mut self, used_for: ResponseUse) {
        self.current = Response { used_for, ..Response::default() };
    }

    /// Calls `read` with what the response may still take. If that does not suffice, `read` returns `None`, and the
    /// response is incomplete.
    pub fn read_range<E>(
        &self,
        request: &RangeRequest,
        read: impl FnOnce(RangeLimits) -> Result<Option<RangeResponse>, E>,
    ) -> Result<Option<RangeResponse>, E> {
        let (current, is_awaited) = (&self.current, self.current.used_for.is_awaited);
        if request.sort_target() == SortTarget::Value {
            // Sorting holds the values of all keys in memory.
            current.keys.set(i64::MAX);
        }
        let keys_max = if is_awaited { i64::MAX } else { STORED_KEYS_MAX - current.keys.get() };
        let is_unlimited = is_awaited && self.large_bytes + current.memory_bytes() < READ_BYTES_MAX;
        let read = |bytes_max| if keys_max < 0 { Ok(None) } else { read(RangeLimits { bytes_max, keys_max }) };
        let response = self.read(is_unlimited, read)?;
        if let Some(response) = &response {
            current.keys.set(current.keys.get().saturating_add(response.count));
            self.count(&response.kvs);
        }
        Ok(response)
    }

    /// The same with the bytes left for previous values. A waiting caller gets all, because no later read can return
    /// them for certain.
    pub fn read_previous<T, E>(&self, read: impl FnOnce(usize) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
        self.read(self.current.used_for.is_awaited, read)
    }

    fn read<T, E>(&self, is_unlimited: bool, read: impl FnOnce(usize) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
        let bytes_left = if is_unlimited { Some(usize::MAX) } else { self.guaranteed_bytes_left() };
        let found = match bytes_left {
            Some(bytes_left) if !self.current.is_incomplete.get() => read(bytes_left)?,
            Some(_) | None => None,
        };
        self.current.is_incomplete.set(found.is_none());
        Ok(found)
    }

    fn guaranteed_bytes_left(&self) -> Option<usize> {
        let ResponseUse { is_awaited, is_stored } = self.current.used_for;
        let for_caller = (is_awaited && self.small_bytes < READ_BYTES_MAX).then_some(SMALL_RESPONSE_BYTES_MAX);
        let for_record = is_stored.then_some(OUTCOME_BYTES_MAX);
        for_caller.max(for_record)?.checked_sub(self.current.content_bytes.get())
    }

    /// Counts rows that were read for the response.
    pub fn count(&self, kvs: &[KeyValue]) {
        let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.current.content_bytes.set(self.current.content_bytes.get() + bytes);
        self.current.rows.set(self.current.rows.get() + kvs.len());
    }

    /// Whether everything was read for the current response.
    pub fn is_complete(&self) -> bool {
        !self.current.is_incomplete.get()
    }

    /// Whether a record may keep the current response, unless it is larger than [`OUTCOME_BYTES_MAX`]. Members decide
    /// alike: where it is incomplete, it has too many bytes or keys.
    pub fn is_storable(&self) -> bool {
        self.is_complete() && self.current.keys.get() <= STORED_KEYS_MAX
    }

    /// Counts the current response as one that stays in memory.
    pub fn keep_response(&mut self) {
        match self.current.memory_bytes() {
            bytes if bytes <= SMALL_RESPONSE_BYTES_MAX => self.small_bytes += bytes,
            bytes => self.large_bytes += bytes,
        }
    }
}
