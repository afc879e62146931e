//! One run: sends the scheduled requests to one cluster, even if the server does not keep up.
//!
//! ```text
//!   run_start      from                        to
//!     |-- warm-up --|---------- window ----------|-- last changes of pods, stragglers --|
//!                   cpu                          cpu, memory
//! ```
//!
//! Latencies are those of requests due in the window. Errors count in every phase.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_proto::etcdserverpb::TxnRequest;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::api_server::{ApiServer, timeout_error};
use super::args::KubernetesPlan;
use super::requests::{self, EVENT_BYTES, LEASE_BYTES, NAMESPACES, RandomValues, WatchPrefix};
use super::schedule::{Action, MeasuredOperation, Schedule, ScheduledRequest, WriteKind};
use super::watches::{MeasurementWindow, OpenWatches, WatchTotals};
use crate::bench::error::BenchError;
use crate::bench::host::proc_stat;
use crate::bench::latency::{Latencies, Percentiles};
use crate::bench::load::{ErrorCount, RequestError, add_errors};

/// Shorter than that of Kubernetes, to bound the number of requests in flight.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

pub struct KubernetesLoad<'a> {
    pub plan: &'a KubernetesPlan,
    pub schedule: Schedule,
    pub window: Duration,
    /// Part of the names of this run's pods, different for each run.
    pub group: String,
    pub values: Arc<RandomValues>,
    /// One for each API server, the leader's first.
    pub urls: Vec<String>,
    pub start_revision: i64,
    pub pids: Vec<u32>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct KubernetesMeasurements {
    pub operations: Vec<OperationLatency>,
    /// All write operations together.
    pub writes: Percentiles,
    /// Of the whole run.
    pub acknowledged_writes: u64,
    pub watch_events: u64,
    /// Time between the due time of a request and when the generator sent it.
    pub send_delay: Percentiles,
    pub window_s: f64,
    pub server_cpu_s: f64,
    pub generator_cpu_s: f64,
    /// Sum of all members.
    pub server_resident_bytes: u64,
    pub errors: BTreeMap<String, ErrorCount>,
}

#[derive(Clone, Debug, Serialize)]
pub struct OperationLatency {
    pub operation: MeasuredOperation,
    pub count: usize,
    pub latency: Percentiles,
}

impl KubernetesMeasurements {
    pub fn of(&self, operation: MeasuredOperation) -> Option<&OperationLatency> {
        self.operations.iter().find(|one| one.operation == operation)
    }

    /// CPU time of all members per second.
    pub fn server_cores(&self) -> f64 {
        self.server_cpu_s / self.window_s
    }

    pub fn error_count(&self) -> u64 {
        self.errors.values().map(|errors| errors.count).sum()
    }
}

pub async fn run(load: KubernetesLoad<'_>) -> Result<KubernetesMeasurements, BenchError> {
    let mut servers = Vec::new();
    for url in &load.urls {
        servers.push(Arc::new(ApiServer::connect(url).await?));
    }
    let lease_revisions = servers[0].lease_revisions(load.plan.nodes).await?;
    let watches = OpenWatches::open(&servers, load.plan.watches, load.start_revision).await?;
    let run_start = Instant::now();
    let window = MeasurementWindow { run_start, from: load.plan.warm_up, to: load.plan.warm_up + load.window };
    let readers = watches.start_readers(window);
    let sender = Arc::new(RequestSender {
        run_start,
        servers,
        group: load.group,
        lease_revisions: lease_revisions.into_iter().map(Mutex::new).collect(),
        pod_revisions: (0..load.schedule.pods).map(|_| Mutex::new(0)).collect(),
        values: load.values,
        pod_bytes: load.plan.pod_bytes,
        page: load.plan.page,
    });

    let requests = dispatch(load.schedule.requests, run_start);
    let (requests, usage) = tokio::join!(send_all(&sender, requests, window), measure_usage(window, load.pids));
    let requests = requests?;
    let watches = readers.wait_complete(&requests.written).await;
    for server in &sender.servers {
        server.revoke_event_leases().await?;
    }
    Ok(summary(requests, watches, usage))
}

/// Passes on each request when it is due. Uses a thread, because timers of the runtime are up to 1 ms late. The thread
/// ends when the receiver is dropped.
fn dispatch(requests: Vec<ScheduledRequest>, run_start: Instant) -> mpsc::UnboundedReceiver<ScheduledRequest> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for request in requests {
            let wait = (run_start + request.due).saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                std::thread::sleep(wait);
            }
            if sender.send(request).is_err() {
                return;
            }
        }
    });
    receiver
}

struct ResourceUsage {
    window_s: f64,
    server_cpu_s: f64,
    generator_cpu_s: f64,
    server_resident_bytes: u64,
}

async fn measure_usage(window: MeasurementWindow, pids: Vec<u32>) -> ResourceUsage {
    let own = [std::process::id()];
    let sample = async |at: Duration| {
        tokio::time::sleep_until((window.run_start + at).into()).await;
        (Instant::now(), proc_stat::cpu(&pids), proc_stat::cpu(&own))
    };
    let before = sample(window.from).await;
    let after = sample(window.to).await;
    ResourceUsage {
        window_s: (after.0 - before.0).as_secs_f64(),
        server_cpu_s: (after.1 - before.1).duration().as_secs_f64(),
        generator_cpu_s: (after.2 - before.2).duration().as_secs_f64(),
        server_resident_bytes: proc_stat::resident_bytes(&pids),
    }
}

#[derive(Default)]
struct RequestTotals {
    latencies: BTreeMap<MeasuredOperation, Latencies>,
    writes: Latencies,
    send_delay: Latencies,
    acknowledged_writes: u64,
    written: BTreeMap<WatchPrefix, u64>,
    errors: BTreeMap<String, ErrorCount>,
}

struct CompletedRequest {
    request: ScheduledRequest,
    send_delay: Duration,
    /// Since the request was due.
    latency: Duration,
    outcome: Result<RequestOutcome, RequestError>,
}

enum RequestOutcome {
    Written,
    /// Latency of each page.
    Paged(Vec<Duration>),
    Streamed,
}

async fn send_all(
    sender: &Arc<RequestSender>,
    mut requests: mpsc::UnboundedReceiver<ScheduledRequest>,
    window: MeasurementWindow,
) -> Result<RequestTotals, BenchError> {
    let mut totals = RequestTotals::default();
    let mut in_flight = JoinSet::new();
    let mut is_open = true;
    while is_open || !in_flight.is_empty() {
        tokio::select! {
            biased;
            request = requests.recv(), if is_open => match request {
                Some(request) => {
                    in_flight.spawn(Arc::clone(sender).send(request));
                }
                None => is_open = false,
            },
            Some(completed) = in_flight.join_next() => totals.add(completed?, &window),
        }
    }
    Ok(totals)
}

impl RequestTotals {
    fn add(&mut self, completed: CompletedRequest, window: &MeasurementWindow) {
        let outcome = match completed.outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                let (kind, example) = error.describe();
                return add_errors(&mut self.errors, &kind, ErrorCount { count: 1, example });
            }
        };
        if let Action::Write { write, object, .. } = completed.request.action {
            self.acknowledged_writes += 1;
            for prefix in watched_prefixes(write, object) {
                *self.written.entry(prefix).or_default() += 1;
            }
        }
        if !window.contains(completed.request.due) {
            return;
        }
        self.send_delay.push(completed.send_delay);
        let operation = match (completed.request.action, outcome) {
            (Action::Write { write, .. }, _) => {
                self.writes.push(completed.latency);
                MeasuredOperation::Write(write)
            }
            (Action::List { .. }, RequestOutcome::Paged(pages)) => {
                let each_page = self.latencies.entry(MeasuredOperation::ListPage).or_default();
                pages.into_iter().for_each(|page| each_page.push(page));
                MeasuredOperation::List
            }
            (Action::List { .. }, _) => MeasuredOperation::StreamedList,
        };
        self.latencies.entry(operation).or_default().push(completed.latency);
    }
}

/// Prefixes of the watches that receive this write.
fn watched_prefixes(write: WriteKind, object: u32) -> Vec<WatchPrefix> {
    match write {
        WriteKind::RenewLease => vec![WatchPrefix::Leases],
        WriteKind::CreateEvent => vec![WatchPrefix::Events],
        WriteKind::CreatePod | WriteKind::UpdatePod | WriteKind::DeletePod => {
            vec![WatchPrefix::Pods, WatchPrefix::PodsOf { namespace: object % NAMESPACES }]
        }
    }
}

struct RequestSender {
    run_start: Instant,
    servers: Vec<Arc<ApiServer>>,
    group: String,
    /// Revision of the Lease of each node.
    lease_revisions: Vec<Mutex<i64>>,
    pod_revisions: Vec<Mutex<i64>>,
    values: Arc<RandomValues>,
    pod_bytes: u32,
    page: u32,
}

impl RequestSender {
    async fn send(self: Arc<Self>, request: ScheduledRequest) -> CompletedRequest {
        let send_delay = self.run_start.elapsed().saturating_sub(request.due);
        let outcome = match request.action {
            Action::Write { write, object, step } => {
                let writing = timeout(WRITE_TIMEOUT, self.write(write, object, step, request.due));
                writing.await.unwrap_or_else(|_| Err(timeout_error(WRITE_TIMEOUT))).map(|()| RequestOutcome::Written)
            }
            Action::List { number } => {
                let listing = timeout(LIST_TIMEOUT, self.list(number));
                listing.await.unwrap_or_else(|_| Err(timeout_error(LIST_TIMEOUT)))
            }
        };
        CompletedRequest { request, send_delay, latency: self.run_start.elapsed().saturating_sub(request.due), outcome }
    }

    /// Alternates between pages and a stream.
    async fn list(&self, number: u32) -> Result<RequestOutcome, RequestError> {
        let server = &self.servers[number as usize % self.servers.len()];
        if !number.is_multiple_of(2) && server.stream_pods().await? {
            return Ok(RequestOutcome::Streamed);
        }
        server.list_pods(self.page).await.map(RequestOutcome::Paged)
    }

    async fn write(&self, write: WriteKind, object: u32, step: u32, due: Duration) -> Result<(), RequestError> {
        let server = &self.servers[object as usize % self.servers.len()];
        let value = |size| self.values.value(object, size, due);
        let pod_key = requests::pod_key(&self.group, object);
        match write {
            WriteKind::RenewLease => {
                let key = requests::lease_key(object);
                let renew = |revision| requests::update(key, value(LEASE_BYTES), revision);
                write_in_order(server, &self.lease_revisions[object as usize], renew).await
            }
            WriteKind::CreateEvent => {
                let lease = server.event_lease().await?;
                let key = requests::event_key(&self.group, object, step);
                server.write(requests::create(key, value(EVENT_BYTES), lease), &mut 0).await
            }
            WriteKind::CreatePod => {
                let create = |_| requests::create(pod_key, value(self.pod_bytes), 0);
                write_in_order(server, &self.pod_revisions[object as usize], create).await
            }
            WriteKind::UpdatePod => {
                let update = |revision| requests::update(pod_key, value(self.pod_bytes), revision);
                write_in_order(server, &self.pod_revisions[object as usize], update).await
            }
            WriteKind::DeletePod => {
                let delete = |revision| requests::delete(pod_key, revision);
                write_in_order(server, &self.pod_revisions[object as usize], delete).await
            }
        }
    }
}

/// Waits for the previous write to the same object, because the transaction compares its revision.
async fn write_in_order(
    server: &ApiServer,
    revision: &Mutex<i64>,
    txn: impl FnOnce(i64) -> TxnRequest,
) -> Result<(), RequestError> {
    let mut revision = revision.lock().await;
    server.write(txn(*revision), &mut revision).await
}

fn summary(requests: RequestTotals, watches: WatchTotals, usage: ResourceUsage) -> KubernetesMeasurements {
    let mut latencies = requests.latencies;
    latencies.insert(MeasuredOperation::WatchEvent, watches.lags);
    let operations = latencies.into_iter().map(|(operation, latencies)| OperationLatency {
        operation,
        count: latencies.len(),
        latency: latencies.percentiles(),
    });
    let mut measured = KubernetesMeasurements {
        operations: operations.collect(),
        writes: requests.writes.percentiles(),
        acknowledged_writes: requests.acknowledged_writes,
        watch_events: watches.events,
        send_delay: requests.send_delay.percentiles(),
        window_s: usage.window_s,
        server_cpu_s: usage.server_cpu_s,
        generator_cpu_s: usage.generator_cpu_s,
        server_resident_bytes: usage.server_resident_bytes,
        errors: requests.errors,
    };
    for error in watches.errors {
        add_errors(&mut measured.errors, "watch", ErrorCount { count: 1, example: error });
    }
    measured
}
