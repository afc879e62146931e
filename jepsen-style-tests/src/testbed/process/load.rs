//! Continuous writers, and the outages they see.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_client::{Client, ExecutionStatus};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

use super::cluster::ProcessCluster;
use super::wait::WAIT_TIMEOUT;
use super::write_log::{AckedWrite, KeyHistory, WriteLog};

/// Then the writer uses a new key.
const VERSIONS_PER_KEY: usize = 200;
/// The client's default timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Additional writes during an outage.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// After a write that certainly did not happen.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The endpoints of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterEndpoints {
    /// The client connects to the leader.
    All,
    /// A different node for each writer; followers forward the writes.
    One,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteAvailability {
    /// Longest time without any acknowledged write.
    pub longest_gap: Duration,
    /// Longest duration of one write.
    pub latency_max: Duration,
}

/// Each client has its own keys, and writes one at a time.
pub struct Load {
    stop: Arc<AtomicBool>,
    /// For additional writes during an outage.
    prober: Client,
    outages: Arc<Outages>,
    writers: Vec<JoinHandle<WriteLog>>,
}

impl Load {
    /// Keys begin with `prefix`; values are padded to `value_bytes`.
    pub fn start(cluster: &ProcessCluster, prefix: &str, writers: usize, value_bytes: usize) -> Self {
        Self::start_with_endpoints(cluster, WriterEndpoints::All, prefix, writers, value_bytes)
    }

    pub fn start_with_endpoints(
        cluster: &ProcessCluster,
        reach: WriterEndpoints,
        prefix: &str,
        writers: usize,
        value_bytes: usize,
    ) -> Self {
        let clients = (0..writers).map(|number| match reach {
            WriterEndpoints::All => cluster.client(),
            WriterEndpoints::One => cluster.client_of(number % cluster.len(), REQUEST_TIMEOUT),
        });
        Self::start_with_clients(clients.collect(), cluster.client(), prefix, value_bytes)
    }

    /// One writer for each of `clients`. `prober` is for [`Self::outage`].
    pub fn start_with_clients(clients: Vec<Client>, prober: Client, prefix: &str, value_bytes: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let outages = Arc::new(Outages::default());
        let writers = clients.into_iter().enumerate().map(|(number, client)| {
            let writer = Writer {
                client,
                prefix: format!("{prefix}{number}/"),
                value_bytes,
                stop: Arc::clone(&stop),
                outages: Arc::clone(&outages),
            };
            tokio::spawn(writer.run())
        });
        Self { writers: writers.collect(), prober, stop, outages }
    }

    /// Returns the time from the start of `act` until a write sent after it is acknowledged.
    ///
    /// A writer that waits for a lost response would hide that the cluster is available again. So additional writes are
    /// sent every `PROBE_INTERVAL`, to a key that is not checked.
    ///
    /// # Panics
    /// If no write is acknowledged within [`WAIT_TIMEOUT`].
    pub async fn outage(&self, act: impl FnOnce()) -> Duration {
        let begun = Instant::now();
        act();
        let done = Instant::now();
        let acknowledged = tokio::select! {
            biased;
            at = self.outages.first_acknowledged(done) => at,
            at = self.probe() => at,
            () = tokio::time::sleep(WAIT_TIMEOUT) => {
                panic!("no write acknowledged for {WAIT_TIMEOUT:?}; last error: {}", self.last_failure())
            }
        };
        acknowledged - begun
    }

    async fn probe(&self) -> Instant {
        let mut under_way = JoinSet::new();
        let mut clock = tokio::time::interval(PROBE_INTERVAL);
        loop {
            tokio::select! {
                biased;
                Some(Ok(Some(at))) = under_way.join_next() => return at,
                _ = clock.tick() => {
                    let put = self.prober.put("probe", "");
                    under_way.spawn(async move { put.await.ok().map(|_| Instant::now()) });
                }
            }
        }
    }

    /// Resets [`Self::availability`].
    pub fn reset_availability(&self) {
        let mut state = self.outages.state.lock();
        state.seen = WriteAvailability::default();
        state.measured_since = Some(Instant::now());
    }

    /// Since [`Self::reset_availability`].
    pub fn availability(&self) -> WriteAvailability {
        self.outages.state.lock().seen
    }

    /// Waits for this many more acknowledged writes.
    pub async fn wait_writes(&self, writes: u64) {
        let target = self.outages.state.lock().acknowledged + writes;
        let done = self.outages.wait(|state| (state.acknowledged >= target).then_some(()));
        if tokio::time::timeout(WAIT_TIMEOUT, done).await.is_err() {
            let failure = self.last_failure();
            panic!("{writes} more writes not acknowledged after {WAIT_TIMEOUT:?}; last error: {failure}");
        }
    }

    pub fn acknowledged(&self) -> u64 {
        self.outages.state.lock().acknowledged
    }

    pub fn last_failure(&self) -> String {
        self.outages.state.lock().last_failure.clone().unwrap_or_else(|| "none".to_owned())
    }

    pub async fn stop(self) -> WriteLog {
        self.stop.store(true, Ordering::Relaxed);
        let ended = tokio::time::timeout(WAIT_TIMEOUT, join_all(self.writers)).await.expect("a writer hangs");
        let mut all = WriteLog::default();
        ended.into_iter().for_each(|write_log| all.merge(write_log.expect("a writer does not panic")));
        all
    }
}

#[derive(Debug, Default)]
pub struct Outages {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    acknowledged: u64,
    /// By the time of sending.
    newest: Option<Acknowledged>,
    last_failure: Option<String>,
    seen: WriteAvailability,
    /// Last acknowledged write, or start of the measurement.
    measured_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    sent: Instant,
    at: Instant,
}

impl Outages {
    fn acknowledge(&self, sent: Instant) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.acknowledged += 1;
        let silence = state.measured_since.replace(now).map_or(Duration::ZERO, |before| now - before);
        state.seen.longest_gap = state.seen.longest_gap.max(silence);
        state.seen.latency_max = state.seen.latency_max.max(now - sent);
        if state.newest.is_none_or(|newest| newest.sent < sent) {
            state.newest = Some(Acknowledged { sent, at: now });
        }
        drop(state);
        self.changed.notify_waiters();
    }

    fn fail(&self, why: String) {
        self.state.lock().last_failure = Some(why);
    }

    async fn first_acknowledged(&self, sent_after: Instant) -> Instant {
        self.wait(|state| state.newest.filter(|newest| newest.sent > sent_after).map(|newest| newest.at)).await
    }

    async fn wait<T>(&self, answer: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(answer) = answer(&self.state.lock()) {
                return answer;
            }
            changed.await;
        }
    }
}

struct Writer {
    client: Client,
    prefix: String,
    value_bytes: usize,
    stop: Arc<AtomicBool>,
    outages: Arc<Outages>,
}

impl Writer {
    async fn run(self) -> WriteLog {
        let mut write_log = WriteLog::default();
        while !self.stop.load(Ordering::Relaxed) {
            let key = format!("{}{:06}", self.prefix, write_log.keys.len());
            let history = self.write_key(key, &mut write_log.failed).await;
            write_log.keys.push(history);
        }
        write_log
    }

    /// A write with unknown outcome may take effect much later, so the key is not used again after one.
    async fn write_key(&self, key: String, failed: &mut u64) -> KeyHistory {
        let mut history = KeyHistory { key, ..KeyHistory::default() };
        let mut number = 0u64;
        while history.acked.len() < VERSIONS_PER_KEY && !self.stop.load(Ordering::Relaxed) {
            number += 1;
            let value = format!("{number:<width$}", width = self.value_bytes);
            let sent = Instant::now();
            match self.client.put(history.key.as_str(), value.as_str()).await {
                Ok(answer) => {
                    self.outages.acknowledge(sent);
                    let revision = answer.header.unwrap_or_default().revision;
                    history.acked.push(AckedWrite { number, revision });
                }
                Err(error) if error.execution_status() == ExecutionStatus::Unknown => {
                    self.outages.fail(error.to_string());
                    history.unknown = Some(number);
                    return history;
                }
                Err(error) => {
                    self.outages.fail(error.to_string());
                    *failed += 1;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        history
    }
}
