//! Writes at a constant rate, each in its own task, so that a slow write does not delay the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_client::{Client, ExecutionStatus};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::record::FailoverRound;
use crate::testbed::process::{ProcessCluster, WAIT_TIMEOUT, until};

const CLIENTS: usize = 8;
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 100;
/// More than a client's longest timeout times any rate used here.
const IN_FLIGHT_MAX: usize = 8192;
/// A request that takes longer counts as hung.
pub const HUNG_AFTER: Duration = Duration::from_millis(2500);

/// Stops sending when dropped.
pub(super) struct WriteStream {
    shared: Arc<Shared>,
    sender: AbortHandle,
}

struct Shared {
    acknowledged: AtomicU64,
    write_gap: Mutex<WriteGap>,
    /// For requests sent from now on.
    round: Mutex<Arc<Mutex<FailoverRound>>>,
    permits: Arc<Semaphore>,
}

struct WriteGap {
    last: Instant,
    longest: Duration,
}

impl Drop for WriteStream {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

impl WriteStream {
    pub fn start(cluster: &ProcessCluster, every: Duration) -> Self {
        let shared = Arc::new(Shared {
            acknowledged: AtomicU64::new(0),
            write_gap: Mutex::new(WriteGap { last: Instant::now(), longest: Duration::ZERO }),
            round: Mutex::default(),
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
        });
        let clients: Vec<Client> = (0..CLIENTS).map(|_| cluster.client()).collect();
        let sender = tokio::spawn(send(clients, every, Arc::clone(&shared))).abort_handle();
        Self { shared, sender }
    }

    /// Requests sent from now on count for this round, even if they end later.
    pub fn begin(&self) -> Arc<Mutex<FailoverRound>> {
        let round = Arc::new(Mutex::new(FailoverRound::default()));
        *self.shared.round.lock() = Arc::clone(&round);
        *self.shared.write_gap.lock() = WriteGap { last: Instant::now(), longest: Duration::ZERO };
        round
    }

    /// Since the round began, including the current one.
    pub fn longest_write_gap(&self) -> Duration {
        let silence = self.shared.write_gap.lock();
        silence.longest.max(silence.last.elapsed())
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

    pub fn stop(&self) {
        self.sender.abort();
    }

    /// Waits for all requests; each ends within its client's timeout.
    pub async fn drain(self) {
        self.stop();
        let all = u32::try_from(IN_FLIGHT_MAX).unwrap_or(u32::MAX);
        let drained = tokio::time::timeout(WAIT_TIMEOUT, self.shared.permits.acquire_many(all)).await;
        let _all_seats = drained.expect("a client's request has no end").expect("seats are not closed");
    }
}

async fn send(clients: Vec<Client>, every: Duration, shared: Arc<Shared>) {
    // Makes up for late ticks, which keeps the rate constant.
    let mut clock = tokio::time::interval(every);
    let value = "v".repeat(VALUE_BYTES);
    for (number, client) in (0u64..).zip(clients.iter().cycle()) {
        clock.tick().await;
        let Ok(permit) = Arc::clone(&shared.permits).acquire_owned().await else { return };
        let put = client.put(format!("failover/{:04}", number % KEYS), value.as_str());
        let (shared, round) = (Arc::clone(&shared), shared.round.lock().clone());
        tokio::spawn(async move {
            let _seat = permit;
            let sent = Instant::now();
            let execution = put.await.map(drop).map_err(|error| error.execution_status());
            let took = sent.elapsed();
            if execution.is_ok() {
                shared.acknowledge();
            }
            let mut round = round.lock();
            match execution {
                Ok(()) | Err(ExecutionStatus::Executed) => round.acknowledged += 1,
                Err(ExecutionStatus::NotExecuted) => round.failed += 1,
                Err(ExecutionStatus::Unknown) => round.unknown += 1,
            }
            round.hung += u64::from(took > HUNG_AFTER);
            round.slowest_ms = round.slowest_ms.max(u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
        });
    }
}

impl Shared {
    fn acknowledge(&self) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        let mut silence = self.write_gap.lock();
        let now = Instant::now();
        silence.longest = silence.longest.max(now - silence.last);
        silence.last = now;
    }
}
