//! Transactions whose large ranges apply leaves to the pool for reads (`state/deferred.rs`).
//!
//! An executed write can no longer be rejected. So transactions whose ranges were large the last time take turns before
//! they are proposed, and under overload they are rejected there. While such reads queue up, transactions
//! with unknown ranges take turns too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{TxnRequest, TxnResponse};
use holdfast_proto::log::DeferredTxn;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use super::grpc_status;
use super::response_memory::check_memory;
use super::rpc::{CallContext, RpcContext};
use crate::admission::Tenants;
use crate::env::sometimes;
use crate::ops::{Deadline, OpsError, range_kind, read_kind};
use crate::rt::{self, ResponseKind};
use crate::state::read_deferred;
use crate::storage::CountedView;
use crate::types::RequestClass;

/// Transactions of a large kind between their proposal and their response, and those that wait for that.
const RUNNING_MAX: usize = 4;
const WAITING_MAX: usize = 128;
const KINDS_MAX: usize = 4096;
/// A large read that starts while this many deferred reads are unfinished shows a congestion, which counts this long.
const CONGESTED_READS_MIN: usize = RUNNING_MAX - 1;
const CONGESTION_TIME: Duration = Duration::from_secs(5);
/// The wait for the pool, if the client has set no shorter timeout.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// An outcome of up to this size may wait for its ranges although the memory for responses is full.
const SMALL_OUTCOME_BYTES_MAX: usize = 16 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RangeSize {
    /// Read in apply, or as a short read.
    Small,
    Large,
}

pub struct LargeTxns {
    /// Of the last transaction of each kind.
    sizes: Mutex<BTreeMap<u64, RangeSize>>,
    congested_at: Mutex<Option<rt::Instant>>,
    /// Each unfinished read holds a clone.
    reads: Arc<()>,
    running: Semaphore,
    waiting: Semaphore,
}

impl LargeTxns {
    pub fn new() -> Self {
        let (sizes, congested_at, reads) = Default::default();
        Self { sizes, congested_at, reads, running: Semaphore::new(RUNNING_MAX), waiting: Semaphore::new(WAITING_MAX) }
    }

    /// Waits for a quarter of the time at most, because the transaction then waits for the other running ones too.
    pub async fn wait_for_turn(&self, kind: u64, deadline: Deadline) -> Result<Option<SemaphorePermit<'_>>, OpsError> {
        let is_congested = self.congested_at.lock().is_some_and(|at| rt::elapsed_since(at) < CONGESTION_TIME);
        if !self.sizes.lock().get(&kind).map_or(is_congested, |size| *size == RangeSize::Large) {
            return Ok(None);
        }
        let _place = self.waiting.try_acquire().map_err(|_full| OpsError::Overloaded)?;
        match rt::timeout(deadline.remaining() / 4, self.running.acquire()).await {
            Ok(Ok(turn)) => Ok(Some(turn)),
            Ok(Err(_)) | Err(_) => Err(OpsError::Overloaded),
        }
    }

    pub fn record(&self, kind: u64, size: RangeSize) {
        if size == RangeSize::Large && Arc::strong_count(&self.reads) > CONGESTED_READS_MIN {
            *self.congested_at.lock() = Some(rt::now());
        }
        let mut sizes = self.sizes.lock();
        if sizes.len() >= KINDS_MAX {
            sizes.clear();
        }
        sizes.insert(kind, size);
    }
}

/// Equal for transactions that read the same ranges. `None` for one that reads only single keys.
pub fn txn_kind(txn: &TxnRequest) -> Option<u64> {
    let kinds = txn.success.iter().chain(&txn.failure).filter_map(|op| match op.request.as_ref()? {
        Operation::RequestRange(range) if !range.range_end.is_empty() => range_kind(range),
        Operation::RequestTxn(inner) => txn_kind(inner),
        Operation::RequestRange(_) | Operation::RequestPut(_) | Operation::RequestDeleteRange(_) => None,
    });
    Some(kinds.collect::<Vec<_>>()).filter(|kinds| !kinds.is_empty()).and_then(read_kind)
}

/// Reads the deferred ranges, for which apply has checked the permissions. Any failure is an unknown outcome, because
/// clients and `proxy/` repeat a write that was rejected.
pub async fn complete_txn(
    context: &RpcContext,
    txn: DeferredTxn,
    kind: Option<u64>,
    tenants: Tenants,
    call: &CallContext,
) -> Result<TxnResponse, Status> {
    sometimes!(RangesDeferred);
    let (ops, deadline, bytes) = (context.ops(), call.outcome_by.unwrap_or(call.deadline), txn.encoded_len());
    let completing = async {
        if bytes > SMALL_OUTCOME_BYTES_MAX {
            check_memory(ResponseKind::Write)?;
        }
        let held = rt::response_memory(ResponseKind::Write).hold(bytes);
        // The outcome may be the leader's.
        let revision = txn.response.as_ref().and_then(|response| response.header).unwrap_or_default().revision;
        if ops.revision()?.0 < revision {
            ops.read_barrier(deadline).await?;
        }
        let class = if call.class == RequestClass::Essential { call.class } else { RequestClass::Completion };
        let (context, counted) = (context.clone(), Arc::clone(&context.large_txns().reads));
        let read = move |view: &CountedView<'_>| {
            let _until_read = (&held, &counted);
            let record = |size| kind.into_iter().for_each(|kind| context.large_txns().record(kind, size));
            if !view.is_short() {
                record(RangeSize::Large);
            }
            let response = read_deferred(view, &txn)?;
            if view.is_short() {
                record(RangeSize::Small);
            }
            tenants.count_response_if_ok(response, Ok)
        };
        ops.read(kind, class, deadline.max(call.long_deadline.min(Deadline::after(START_TIMEOUT))), read).await
    };
    completing.await.map_err(|status: Status| {
        context.record_damage(&status);
        tracing::debug!(error = status.message(), "deferred range failed");
        grpc_status::outcome_unknown()
    })
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_kinds_take_turns_and_unknown_ones_in_a_congestion() {
        let txns = LargeTxns::new();
        let turn = |kind| txns.wait_for_turn(kind, Deadline::after_ms(40));
        txns.record(1, RangeSize::Large);
        let mut running = futures::future::try_join_all([1; RUNNING_MAX].map(turn)).await.unwrap();
        assert!(matches!((turn(1).await, turn(2).await), (Err(OpsError::Overloaded), Ok(None))));
        running.pop();
        assert!(matches!(turn(1).await, Ok(Some(_))));
        let _unfinished = [(); CONGESTED_READS_MIN].map(|()| Arc::clone(&txns.reads));
        txns.record(1, RangeSize::Small);
        assert!(matches!((turn(1).await, turn(2).await), (Ok(None), Ok(None))));
        txns.record(3, RangeSize::Large);
        assert!(matches!((turn(1).await, turn(2).await), (Ok(None), Ok(Some(_)))));
    }
}
