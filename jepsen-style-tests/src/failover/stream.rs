//! Calls at a constant rate, each in its own task, so that a slow call does not delay the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::gaps::Gaps;
use super::record::CallCounts;
use super::writer::Caller;
use crate::testbed::process::{WAIT_TIMEOUT, until};

const KEYS: u64 = 1000;
/// More than a call's timeout times the highest rate.
const IN_FLIGHT_MAX: u32 = 16_384;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallMix {
    Writes,
    /// A linearizable read beside each write.
    WritesAndReads,
}

/// Stops sending when dropped.
pub(super) struct WriteStream {
    shared: Arc<Shared>,
    sender: AbortHandle,
}

struct Shared {
    every: Duration,
    acknowledged: AtomicU64,
    write_gaps: Mutex<Gaps>,
    send_gaps: Mutex<Gaps>,
    /// For calls sent from now on.
    counts: Mutex<Arc<Mutex<CallCounts>>>,
    permits: Arc<Semaphore>,
}

impl Drop for WriteStream {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

impl WriteStream {
    /// Uses the callers in turn.
    pub fn start(callers: Vec<Caller>, every: Duration, mix: CallMix) -> Self {
        let gaps = Gaps::new(Instant::now(), every);
        let shared = Arc::new(Shared {
            every,
            acknowledged: AtomicU64::new(0),
            write_gaps: Mutex::new(gaps),
            send_gaps: Mutex::new(gaps),
            counts: Mutex::default(),
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize)),
        });
        let sender = tokio::spawn(send(callers, mix, Arc::clone(&shared))).abort_handle();
        Self { shared, sender }
    }

    /// Ends the warm-up. Only calls sent from now on are counted.
    pub fn begin(&self) {
        let gaps = Gaps::new(Instant::now(), self.shared.every);
        *self.shared.counts.lock() = Arc::default();
        *self.shared.write_gaps.lock() = gaps;
        *self.shared.send_gaps.lock() = gaps;
    }

    /// Between acknowledged writes, including the current gap.
    pub fn write_gaps(&self) -> Gaps {
        self.shared.write_gaps.lock().ended_at(Instant::now())
    }

    /// Between sent writes. The machine causes these, not the cluster.
    pub fn send_gaps(&self) -> Gaps {
        self.shared.send_gaps.lock().ended_at(Instant::now())
    }

    /// Waits until this many more writes are acknowledged.
    ///
    /// # Panics
    /// After [`WAIT_TIMEOUT`].
    pub async fn wait_writes(&self, writes: u64) {
        let target = self.shared.acknowledged.load(Ordering::Relaxed) + writes;
        until(WAIT_TIMEOUT, "progress of the writes", || async {
            let now = self.shared.acknowledged.load(Ordering::Relaxed);
            if now >= target { Ok(()) } else { Err(format!("{now} of {target} are acknowledged")) }
        })
        .await;
    }

    /// Stops sending, and waits for all calls; each ends within its timeout.
    pub async fn drain(self) -> CallCounts {
        self.sender.abort();
        let drained = tokio::time::timeout(WAIT_TIMEOUT, self.shared.permits.acquire_many(IN_FLIGHT_MAX)).await;
        let _all_permits = drained.expect("a call has no end").expect("the semaphore is not closed");
        *self.shared.counts.lock().lock()
    }
}

async fn send(callers: Vec<Caller>, mix: CallMix, shared: Arc<Shared>) {
    // Makes up for late ticks, which keeps the rate constant.
    let mut clock = tokio::time::interval(shared.every);
    for (number, caller) in (0u64..).zip(callers.iter().cycle()) {
        clock.tick().await;
        Shared::end_gap(&shared.send_gaps);
        let key = format!("failover/{:04}", number % KEYS);
        if mix == CallMix::WritesAndReads {
            shared.spawn_call(caller.clone().get(key.clone())).await;
        }
        let put = Arc::clone(&shared).write(caller.clone(), key);
        shared.spawn_call(put).await;
    }
}

impl Shared {
    async fn write(self: Arc<Self>, caller: Caller, key: String) -> bool {
        let is_acknowledged = caller.put(key).await;
        if is_acknowledged {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            Self::end_gap(&self.write_gaps);
        }
        is_acknowledged
    }

    async fn spawn_call(&self, call: impl Future<Output = bool> + Send + 'static) {
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("the semaphore is not closed");
        let counts = Arc::clone(&self.counts.lock());
        tokio::spawn(async move {
            let _permit = permit;
            let sent = Instant::now();
            let is_success = call.await;
            let slowest_ms = u64::try_from(sent.elapsed().as_millis()).unwrap_or(u64::MAX);
            let mut counts = counts.lock();
            *counts = counts.merge(CallCounts { sent: 1, failed: u64::from(!is_success), slowest_ms });
        });
    }

    fn end_gap(gaps: &Mutex<Gaps>) {
        let mut gaps = gaps.lock();
        *gaps = gaps.ended_at(Instant::now());
    }
}
