//! One run: closed-loop clients, each with one request in flight, against one cluster.
//!
//! ```text
//!   start          measure                      stop
//!     |-- warm-up --|---------- window ----------|-- stragglers, at most 10 s --|
//!                   cpu                          cpu
//! ```
//!
//! The rate counts answers inside the window, in which CPU is measured too. Requests in flight at its end still count
//! for the latencies, as the slowest would be missing otherwise. Errors count in every phase.
//!
//! Clients share connections, which go to the members in turn, the leader first.

mod counter;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse};
use holdfast_proto::metadata::{IDEMPOTENCY_KEY, IDEMPOTENCY_UNANSWERED};
use http::HeaderMap;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::bench::connection::{self, Caller, Connection};
use crate::bench::dataset::{BenchRequest, ClosedLoop, Dataset, Requests};
use crate::bench::error::BenchError;
use crate::bench::host::proc_stat::{self, ThreadTimes};
use crate::bench::latency::{Latencies, Percentiles};

const STRAGGLER_LIMIT: Duration = Duration::from_secs(10);
/// Without it, failing requests would become the load.
const AFTER_AN_ERROR: Duration = Duration::from_millis(10);

pub struct BenchLoad {
    pub case: ClosedLoop,
    pub round: u32,
    pub dataset: Arc<Dataset>,
    /// The leader's first.
    pub urls: Vec<String>,
    pub connections_max: u32,
    pub warm_up: Duration,
    pub window: Duration,
    pub pids: Vec<u32>,
    /// Whether puts have idempotency keys. Each client is a session, which is named after the round.
    pub is_keyed: bool,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Measured {
    pub operations: u64,
    pub window_s: f64,
    pub latency: Percentiles,
    pub put: Percentiles,
    pub get: Percentiles,
    pub server_cpu_s: f64,
    pub generator_cpu_s: f64,
    /// Sum of all members.
    pub server_resident_bytes: u64,
    /// In all phases.
    pub acknowledged_puts: u64,
    /// By gRPC code, or by what was wrong with the response.
    pub errors: BTreeMap<String, ErrorCount>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct ErrorCount {
    pub count: u64,
    pub example: String,
}

impl Measured {
    /// A window that ends now, with only the CPU time and the memory of the servers.
    pub fn cpu_since(before: &ThreadTimes, pids: &[u32]) -> Self {
        let after = ThreadTimes::sample(pids);
        Self {
            window_s: (after.at - before.at).as_secs_f64(),
            server_cpu_s: after.since(before).as_secs_f64(),
            server_resident_bytes: proc_stat::resident_bytes(pids),
            ..Self::default()
        }
    }

    pub fn rate(&self) -> f64 {
        self.operations as f64 / self.window_s
    }

    pub fn server_cpu_us(&self) -> f64 {
        per_operation_us(self.server_cpu_s, self.operations)
    }

    /// Of one core.
    pub fn server_cpu_percent(&self) -> f64 {
        self.server_cpu_s * 100.0 / self.window_s
    }

    pub fn generator_cpu_us(&self) -> f64 {
        per_operation_us(self.generator_cpu_s, self.operations)
    }

    pub fn error_count(&self) -> u64 {
        self.errors.values().map(|errors| errors.count).sum()
    }
}

fn per_operation_us(seconds: f64, operations: u64) -> f64 {
    if operations == 0 { 0.0 } else { seconds * 1e6 / operations as f64 }
}

pub fn add_errors(errors: &mut BTreeMap<String, ErrorCount>, kind: &str, more: ErrorCount) {
    let known = errors.entry(kind.to_owned()).or_insert_with(|| ErrorCount { count: 0, example: more.example });
    known.count += more.count;
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Phase {
    WarmUp,
    Window,
    Over,
}

struct Clock(AtomicU8);

impl Clock {
    fn set(&self, phase: Phase) {
        self.0.store(phase as u8, Ordering::Release);
    }

    fn phase(&self) -> Phase {
        match self.0.load(Ordering::Acquire) {
            0 => Phase::WarmUp,
            1 => Phase::Window,
            _ => Phase::Over,
        }
    }
}

#[derive(Default)]
struct ClientMeasurements {
    operations: u64,
    puts: Latencies,
    gets: Latencies,
    acknowledged_puts: u64,
    errors: BTreeMap<String, ErrorCount>,
}

impl ClientMeasurements {
    fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.puts.append(other.puts);
        self.gets.append(other.gets);
        self.acknowledged_puts += other.acknowledged_puts;
        for (kind, more) in other.errors {
            add_errors(&mut self.errors, &kind, more);
        }
    }
}

pub async fn run(load: BenchLoad) -> Result<Measured, BenchError> {
    let connections = connect(&load).await?;
    let clock = Arc::new(Clock(AtomicU8::new(Phase::WarmUp as u8)));
    let (mut clients, connection_count) = (JoinSet::new(), connections.len());
    for (first, (caller, connection)) in (0..).zip(connections) {
        let client = |number| {
            let requests = load.dataset.requests(&load.case, load.round, number);
            let session = load.is_keyed.then(|| format!("bench-{}-{number}", load.round));
            drive(caller.clone(), requests, session, Arc::clone(&clock))
        };
        let numbers = (first..load.case.clients).step_by(connection_count);
        clients.spawn(drive_connection(connection, numbers.map(client).collect()));
    }

    let own = [std::process::id()];
    sleep(load.warm_up).await;
    let (server_before, own_before) = (proc_stat::cpu(&load.pids), proc_stat::cpu(&own));
    let begun = Instant::now();
    clock.set(Phase::Window);
    sleep(load.window).await;
    clock.set(Phase::Over);
    let window_s = begun.elapsed().as_secs_f64();
    let (server_after, own_after) = (proc_stat::cpu(&load.pids), proc_stat::cpu(&own));
    let server_resident_bytes = proc_stat::resident_bytes(&load.pids);

    let tally = gather(clients).await?;
    let mut all = tally.puts.clone();
    all.append(tally.gets.clone());
    Ok(Measured {
        operations: tally.operations,
        window_s,
        latency: all.percentiles(),
        put: tally.puts.percentiles(),
        get: tally.gets.percentiles(),
        server_cpu_s: (server_after - server_before).duration().as_secs_f64(),
        generator_cpu_s: (own_after - own_before).duration().as_secs_f64(),
        server_resident_bytes,
        acknowledged_puts: tally.acknowledged_puts,
        errors: tally.errors,
    })
}

async fn connect(load: &BenchLoad) -> Result<Vec<(Caller, Connection)>, BenchError> {
    let count = load.case.clients.min(load.connections_max) as usize;
    let mut connections = Vec::with_capacity(count);
    for url in load.urls.iter().cycle().take(count) {
        connections.push(connection::connect(url).await?);
    }
    Ok(connections)
}

/// Runs a connection and its clients in one task, so that a call wakes no other thread.
async fn drive_connection(
    connection: Connection,
    clients: FuturesUnordered<impl Future<Output = ClientMeasurements>>,
) -> ClientMeasurements {
    let mut tally = std::pin::pin!(clients.fold(ClientMeasurements::default(), async |mut sum, client| {
        sum.add(client);
        sum
    }));
    tokio::select! {
        biased;
        // All further calls fail, and are counted.
        _closed = connection => {}
        tally = &mut tally => return tally,
    }
    tally.await
}

async fn gather(mut clients: JoinSet<ClientMeasurements>) -> Result<ClientMeasurements, BenchError> {
    let mut tally = ClientMeasurements::default();
    let joining = timeout(STRAGGLER_LIMIT, async {
        while let Some(client) = clients.join_next().await {
            tally.add(client?);
        }
        Ok::<(), BenchError>(())
    });
    match joining.await {
        Ok(joined) => joined?,
        Err(_) => {
            let example = format!("connections with an open call {} s after the window", STRAGGLER_LIMIT.as_secs());
            add_errors(&mut tally.errors, "unanswered", ErrorCount { count: clients.len() as u64, example });
        }
    }
    Ok(tally)
}

async fn drive(
    mut caller: Caller,
    mut requests: Requests,
    session: Option<String>,
    clock: Arc<Clock>,
) -> ClientMeasurements {
    let mut tally = ClientMeasurements::default();
    while clock.phase() != Phase::Over {
        let request = requests.draw();
        let is_put = matches!(request, BenchRequest::Put(_) | BenchRequest::Add);
        let begun = Instant::now();
        let metadata = session.as_ref().map(|session| key_metadata(session, tally.acknowledged_puts + 1));
        let answer = send_request(&mut caller, request, metadata.unwrap_or_default(), requests.dataset()).await;
        let took = begun.elapsed();
        if let Err(fault) = answer {
            let (kind, example) = fault.describe();
            add_errors(&mut tally.errors, &kind, ErrorCount { count: 1, example });
            sleep(AFTER_AN_ERROR).await;
            continue;
        }
        tally.acknowledged_puts += u64::from(is_put);
        let phase = clock.phase();
        if phase == Phase::WarmUp {
            continue;
        }
        tally.operations += u64::from(phase == Phase::Window);
        if is_put { tally.puts.push(took) } else { tally.gets.push(took) }
    }
    tally
}

pub enum RequestError {
    Rejected(Status),
    WrongAnswer(String),
}

impl From<Status> for RequestError {
    fn from(status: Status) -> Self {
        Self::Rejected(status)
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, example) = self.describe();
        write!(f, "{kind}: {example}")
    }
}

impl RequestError {
    /// Kind and example.
    pub fn describe(&self) -> (String, String) {
        match self {
            Self::Rejected(status) => (format!("{:?}", status.code()), status.message().to_owned()),
            Self::WrongAnswer(what) => ("wrong answer".to_owned(), what.clone()),
        }
    }
}

/// For a write after which all earlier ones of its session were answered.
fn key_metadata(session: &str, number: u64) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    metadata.insert(IDEMPOTENCY_KEY, format!("{session}/{number}").parse().expect("plain text"));
    metadata.insert(IDEMPOTENCY_UNANSWERED, number.into());
    metadata
}

async fn send_request(
    caller: &mut Caller,
    request: BenchRequest,
    metadata: HeaderMap,
    dataset: &Dataset,
) -> Result<(), RequestError> {
    let value_bytes = dataset.value_bytes as usize;
    match request {
        BenchRequest::Put(put) => {
            let answer: PutResponse = caller.call(caller.put.clone(), metadata, &put).await?;
            match answer.header {
                Some(header) if header.revision > 0 => Ok(()),
                _ => Err(RequestError::WrongAnswer("a put without a revision".to_owned())),
            }
        }
        BenchRequest::Add => Ok(counter::add(caller).await?),
        BenchRequest::Get(get) => {
            let answer: RangeResponse = caller.call(caller.range.clone(), metadata, &get).await?;
            let key = get.key;
            match answer.kvs.as_slice() {
                [kv] if kv.key == key && kv.value.len() == value_bytes => Ok(()),
                kvs => {
                    let sizes: Vec<_> = kvs.iter().map(|kv| kv.value.len()).collect();
                    Err(RequestError::WrongAnswer(format!(
                        "{key:?} of {value_bytes} bytes came back with sizes {sizes:?}"
                    )))
                }
            }
        }
        BenchRequest::Page(page, first) => {
            check_page(&page, &caller.call(caller.range.clone(), metadata, &page).await?, dataset, first)
        }
    }
}

/// Checks the count, the keys and the sizes of the values. `first` is the number of the first key.
pub fn check_page(
    request: &RangeRequest,
    answer: &RangeResponse,
    dataset: &Dataset,
    first: usize,
) -> Result<(), RequestError> {
    let rest = &dataset.keys()[first..];
    let page = &rest[..rest.len().min(request.limit as usize)];
    let RangeResponse { kvs, count, more, .. } = answer;
    let has_page = kvs.iter().map(|kv| &kv.key).eq(page);
    let has_values = kvs.iter().all(|kv| kv.value.len() == dataset.value_bytes as usize);
    if has_page && has_values && *count == rest.len() as i64 && *more == (page.len() < rest.len()) {
        return Ok(());
    }
    Err(RequestError::WrongAnswer(format!(
        "page from {:?}: count {count} of {}, more {more}, right keys {has_page}, right sizes {has_values}",
        request.key,
        rest.len(),
    )))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use bytes::Bytes;
    use holdfast_proto::mvccpb::KeyValue;

    use super::*;
    use crate::bench::dataset::BenchWorkload;
    use crate::bench::null_server;

    async fn run_against_nothing(workload: BenchWorkload, value_bytes: u32) -> Measured {
        let port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
        let server = tokio::spawn(null_server::answer(port));
        let url = format!("http://{port}");
        while connection::connect(&url).await.is_err() {
            tokio::task::yield_now().await;
        }
        let load = BenchLoad {
            case: ClosedLoop { workload, value_bytes, clients: 3 },
            round: 0,
            dataset: Dataset::new(10, value_bytes, 1),
            urls: vec![url],
            connections_max: 2,
            warm_up: Duration::ZERO,
            window: Duration::from_millis(100),
            pids: Vec::new(),
            is_keyed: false,
        };
        let measured = run(load).await.expect("it runs");
        server.abort();
        measured
    }

    #[tokio::test]
    async fn responses_are_counted_and_timed() {
        let measured = run_against_nothing(BenchWorkload::Mixed, 256).await;
        assert!(measured.operations > 0 && measured.errors.is_empty(), "{measured:?}");
        assert!(measured.acknowledged_puts > 0, "{measured:?}");
        assert!(measured.put.max_us > 0 && measured.get.max_us > 0, "{measured:?}");
        assert_eq!(measured.latency.max_us, measured.put.max_us.max(measured.get.max_us));
    }

    #[tokio::test]
    async fn value_of_wrong_size_counts_as_error() {
        let longer = u32::try_from(null_server::VALUE_BYTES_MAX).expect("small") + 1;
        let measured = run_against_nothing(BenchWorkload::Get, longer).await;
        assert_eq!(measured.operations, 0, "{measured:?}");
        assert!(measured.errors["wrong answer"].count > 0, "{measured:?}");
    }

    #[test]
    fn page_with_wrong_count_or_keys_is_an_error() {
        let dataset = Dataset::new(10, 1, 1);
        let is_right = |keys: std::ops::Range<usize>, count| {
            let kv = |key: &Bytes| KeyValue { key: key.clone(), value: "v".into(), ..KeyValue::default() };
            let kvs = dataset.keys()[keys].iter().map(kv).collect();
            let answer = RangeResponse { kvs, count, more: true, ..RangeResponse::default() };
            check_page(&dataset.page(3, 2), &answer, &dataset, 3).is_ok()
        };
        assert!(is_right(3..5, 7));
        assert!(!is_right(3..5, 6) && !is_right(3..4, 7) && !is_right(4..6, 7));
    }

    #[tokio::test]
    async fn lost_server_is_an_error_and_ends_run() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        let (caller, connection) = connection::connect(&url).await.expect("the kernel accepts it");
        drop(listener);
        let clock = Arc::new(Clock(AtomicU8::new(Phase::Window as u8)));
        let case = ClosedLoop { workload: BenchWorkload::Put, value_bytes: 1, clients: 1 };
        let client = drive(caller, Dataset::new(1, 1, 1).requests(&case, 0, 0), None, Arc::clone(&clock));
        let client = tokio::spawn(drive_connection(connection, FuturesUnordered::from_iter([client])));
        sleep(AFTER_AN_ERROR * 3).await;
        clock.set(Phase::Over);
        let tally = client.await.expect("it ends");
        assert_eq!((tally.operations, tally.acknowledged_puts), (0, 0));
        assert!(tally.errors["Unavailable"].count > 0, "{:?}", tally.errors);
    }
}
