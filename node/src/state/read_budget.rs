//! Limits what the ranges of transactions read into memory.
//!
//! Ranges of one transaction may overlap: a request of a kilobyte could return the whole state a hundred times.

use std::cell::Cell;

use holdfast_proto::etcdserverpb::RangeResponse;
use holdfast_proto::mvccpb::KeyValue;
use prost::Message as _;

/// A range is read only if earlier ones took less. So a single range may return everything, as it may outside of a
/// transaction.
const READ_BYTES_MAX: usize = if cfg!(test) { 1024 * 1024 } else { 256 * 1024 * 1024 };

/// For commands whose responses are in memory at the same time.
#[derive(Debug, Default)]
pub(super) struct ReadBudget {
    used_bytes: Cell<usize>,
    is_incomplete: Cell<bool>,
}

impl ReadBudget {
    /// Reads a range, or returns nothing and marks the response as incomplete.
    pub fn read<E>(&self, range: impl FnOnce() -> Result<RangeResponse, E>) -> Result<RangeResponse, E> {
        if self.used_bytes.get() >= READ_BYTES_MAX {
            self.is_incomplete.set(true);
            return Ok(RangeResponse::default());
        }
        let response = range()?;
        let bytes = response.encoded_len() + response.kvs.len() * size_of::<KeyValue>();
        self.used_bytes.set(self.used_bytes.get() + bytes);
        Ok(response)
    }

    /// Marks the response as incomplete.
    pub fn skip(&self) {
        self.is_incomplete.set(true);
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Whether everything was read since `used_before`. Otherwise the caller must drop the incomplete response.
    pub fn end_response(&self, used_before: usize) -> bool {
        let is_complete = !self.is_incomplete.take();
        if !is_complete {
            self.used_bytes.set(used_before);
        }
        is_complete
    }
}
