//! Transactions whose large ranges apply leaves to the pool for reads (`state/txn/deferred.rs`).
//!
//! An executed write can no longer be rejected. So while a member has such reads, it tries the ranges of further
//! transactions before it proposes them (`cost.rs`). Those with large ranges take turns, and under overload are
//! rejected there.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt::{self, ResponseKind};
use holdfast_base::types::RequestClass;
use holdfast_proto::etcdserverpb::TxnResponse;
use holdfast_proto::log::DeferredTxn;
use holdfast_store::state::read_deferred;
use holdfast_store::storage::CountedView;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::wire::response_memory::check_memory;
use crate::member::Deadline;
use crate::requests::{Tenants, range_kind, read_kind};

/// Transactions with large ranges between their proposal and their response, and those that wait for that.
const RUNNING_MAX: usize = 4;
const WAITING_MAX: usize = 128;
/// Ranges are tried for this long after the last deferred read, because the next ones may be on their way to the log.
const BUSY_TIME: Duration = Duration::from_secs(2);
/// The wait for the pool, if the client has set no shorter timeout.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// An outcome of up to this size may wait for its ranges although the memory for responses is full.
const SMALL_OUTCOME_BYTES_MAX: usize = 16 * 1024;

pub struct LargeTxns {
    /// When the last deferred read ended. Each unfinished one holds a clone.
    read_at: Arc<Mutex<Option<rt::Instant>>>,
    running: Semaphore,
    waiting: Semaphore,
}

struct UnfinishedRead(Arc<Mutex<Option<rt::Instant>>>);

impl Drop for UnfinishedRead {
    fn drop(&mut self) {
        *self.0.lock() = Some(rt::now());
    }
}

impl LargeTxns {
    pub fn new() -> Self {
        Self { read_at: Arc::default(), running: Semaphore::new(RUNNING_MAX), waiting: Semaphore::new(WAITING_MAX) }
    }

    /// Whether transactions must [wait for their turn](Self::wait_for_turn).
    pub fn is_busy(&self) -> bool {
        Arc::strong_count(&self.read_at) > 1 || self.read_at.lock().is_some_and(|at| rt::elapsed_since(at) < BUSY_TIME)
    }

    /// Waits for a quarter of the time at most, because the transaction then waits for the other running ones too.
    pub async fn wait_for_turn(&self, deadline: Deadline) -> Option<SemaphorePermit<'_>> {
        let _place = self.waiting.try_acquire().ok()?;
        rt::timeout(deadline.remaining() / 4, self.running.acquire()).await.ok()?.ok()
    }
}

/// Reads the deferred ranges, for which apply has checked the permissions. Any failure is an unknown outcome, because
/// clients and `proxy/` repeat a write that was rejected.
pub async fn complete_txn(
    context: &ApiContext,
    txn: DeferredTxn,
    tenants: Tenants,
    call: &CallContext,
) -> Result<TxnResponse, Status> {
    sometimes!(RangesDeferred);
    let (deadline, bytes) = (call.outcome_by.unwrap_or(call.deadline), txn.encoded_len());
    let _unfinished = UnfinishedRead(Arc::clone(&context.large_txns().read_at));
    let kind = read_kind(txn.ranges.iter().flat_map(|range| &range.request).map(range_kind).collect::<Vec<_>>());
    let completing = async {
        if bytes > SMALL_OUTCOME_BYTES_MAX {
            check_memory(ResponseKind::Write)?;
        }
        let held = rt::response_memory(ResponseKind::Write).reserve(bytes);
        // The outcome may be the leader's.
        let revision = txn.response.as_ref().and_then(|response| response.header).unwrap_or_default().revision;
        if context.member().revision()?.0 < revision {
            context.reads().read_barrier(deadline).await?;
        }
        let class = if call.class == RequestClass::Essential { call.class } else { RequestClass::Completion };
        let reads = Arc::clone(context.reads());
        let read = move |view: &CountedView<'_>| {
            let _until_read = &held;
            tenants.count_response_if_ok(read_deferred(view, reads.range_counts(), &txn).or_status()?, Ok)
        };
        context
            .reads()
            .read(kind, class, deadline.max(call.long_deadline.min(Deadline::after(START_TIMEOUT))), read)
            .await
    };
    completing.await.map_err(|status: Status| {
        context.record_damage(&status);
        tracing::debug!(error = status.message(), "deferred range failed");
        grpc_status::outcome_unknown()
    })
}
