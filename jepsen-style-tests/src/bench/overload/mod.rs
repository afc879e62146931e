//! Open-loop load beyond capacity: what is still served, and what happens to locks and leases meanwhile.
//!
//! Each request counts the keys of a range, so that capacity is small, and the generator needs little of the machine.

mod generator;
mod probe;
mod report;

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{ValueEnum, value_parser};
use futures::FutureExt as _;
use futures::future::{OptionFuture, try_join_all};
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{Compare, DefragmentRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use holdfast_proto::v1::InjectFaultRequest;
use holdfast_proto::v1::inject_fault_request::Fault;
use holdfast_proto::v1::operations_client::OperationsClient;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use self::generator::{Counts, Generator, KvRequest};
use self::probe::{Essential, essential_calls};
use super::args::BenchSetup;
use super::cluster::{BenchCluster, endpoint};
use super::error::BenchError;
use super::host::{machine, proc_stat};
use super::print_results;
use super::runner::create_data_folder;
use super::target::{BenchKind, BenchTarget, Ceiling};

const DATA: (&str, &str) = ("data/", "data0");
const PUTS_IN_A_TXN: u32 = 100;
const SCANNED_KEYS: u32 = 1_000_000;
/// The calls of P0 begin after this time, in which the scanners connect.
const SCANNERS_START: Duration = Duration::from_millis(1500);
/// Of each request of an open loop.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The same in a closed loop. One scan takes seconds on a small machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const FAULT_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Closed-loop clients that measure the capacity. Enough to saturate a server.
const CAPACITY_CLIENTS: usize = 96;
const CONNECTIONS_PER_MEMBER: usize = 4;
/// A normal request takes at most as long as an unloaded lock, and this many requests at full capacity.
const NORMAL_BACKLOG: f64 = 9.0;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(clap::Args, Clone)]
pub struct OverloadArgs {
    /// Kinds of load
    #[arg(long = "load", value_delimiter = ',', default_value = "writes,reads,scans")]
    loads: Vec<Load>,
    /// Multiples of the capacity
    #[arg(long, value_delimiter = ',', default_value = "1,2,5,10", value_parser = value_parser!(u32).range(1..=100))]
    factors: Vec<u32>,
    /// Keys that each write passes over; the default costs each member about 1 ms. A read has those of all members
    #[arg(long, default_value_t = 2_500, value_parser = value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Each 100 keys also make a request wait this long on Holdfast. Unlike many keys, that takes no processor time
    /// from the other members. Use with `--only holdfast` and few `--keys`
    #[arg(long, value_name = "MS", value_parser = value_parser!(u32).range(1..=1000))]
    scan_delay_ms: Option<u32>,
    /// Each sync of Holdfast's log takes this much longer too
    #[arg(long, value_name = "MS", requires = "scan_delay_ms", value_parser = value_parser!(u32).range(1..=1000))]
    sync_delay_ms: Option<u32>,
    /// Seconds of each phase
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Each round measures the unloaded cluster, its capacity, and all factors
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Clients of the load `scans`
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u16).range(1..))]
    scanners: u16,
    #[command(flatten)]
    pub setup: BenchSetup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
enum Load {
    /// Transactions that compare all keys, and put one
    Writes,
    /// Ranges that search all keys for the newest one
    Reads,
    /// Clients that read all of a million keys, again and again. Not on etcd, which would take all memory
    Scans,
}

impl Load {
    fn request(self) -> KvRequest {
        let (key, range_end) = (DATA.0.into(), DATA.1.into());
        if self != Self::Writes {
            let mut range = RangeRequest { key, range_end, ..RangeRequest::default() };
            if self == Self::Reads {
                range.limit = 1;
                range.set_sort_target(SortTarget::Mod);
                range.set_sort_order(SortOrder::Descend);
            }
            return KvRequest::new("Range", &range);
        }
        let (result, target) = (CompareResult::Greater.into(), CompareTarget::Version.into());
        let all_exist = Compare { result, target, key, range_end, target_union: Some(TargetUnion::Version(0)) };
        let txn = TxnRequest { compare: vec![all_exist], success: vec![put_op("out".into())], failure: vec![] };
        KvRequest::new("Txn", &txn)
    }
}

/// What the phases of a round are compared with.
#[derive(Clone, Copy, Serialize)]
struct Baseline {
    unloaded: Essential,
    /// Requests per second.
    capacity: f64,
}

#[derive(Serialize)]
struct Phase {
    server: String,
    load: Load,
    /// `None` for scans.
    factor: Option<u32>,
    baseline: Baseline,
    counts: Counts,
    loaded: Essential,
    has_leader_changed: bool,
    resident_bytes_max: u64,
    /// From the end of the last request. `None` if the cluster did not become normal.
    recovery_s: Option<f64>,
    /// Of all cores.
    generator_share: f64,
    members_share: f64,
}

/// Returns 0, because failed requests are what it measures.
pub async fn measure(args: OverloadArgs) -> Result<u64, BenchError> {
    let folder = create_data_folder(&args.setup)?;
    let mut phases = Vec::new();
    let sync_ms = args.sync_delay_ms.unwrap_or(0);
    let fault = args.scan_delay_ms.map(|ms| InjectFaultRequest { fault: Fault::Scan.into(), ms, sync_ms });
    for mut target in BenchTarget::all(&args.setup, Ceiling::Omitted)? {
        let is_holdfast = target.kind == BenchKind::Holdfast;
        target.flags.extend(fault.filter(|_| is_holdfast).map(|_| "--allow-gameday".to_owned()));
        for (number, &load) in args.loads.iter().filter(|load| is_holdfast || **load != Load::Scans).enumerate() {
            let folder = folder.path().join(format!("{}-{number}", target.kind));
            let cluster = BenchCluster::start(&target, &folder).await?;
            let urls = cluster.urls(cluster.wait_replicated().await?.leader);
            let injecting =
                fault.filter(|_| is_holdfast && load != Load::Scans).map(|fault| keep_injected(&urls, fault));
            let trial = Trial { cluster: &cluster, urls: &urls, load, args: &args };
            tokio::select! {
                biased;
                Some(error) = OptionFuture::from(injecting) => return Err(error),
                measured = trial.run() => phases.extend(measured?),
            }
        }
    }
    print_results(&args.setup, &report::render(&phases, &args), &phases)?;
    Ok(0)
}

/// Renews the fault on all members, until that fails.
async fn keep_injected(urls: &[String], request: InjectFaultRequest) -> BenchError {
    let channels = match connect(urls) {
        Ok(channels) => channels,
        Err(error) => return error,
    };
    let inject = async |channel: &Channel| OperationsClient::new(channel.clone()).inject_fault(request).await;
    loop {
        if let Err(status) = try_join_all(channels.iter().map(inject)).await {
            return call_failed("fault injection", urls)(status);
        }
        sleep(FAULT_RENEWAL_INTERVAL).await;
    }
}

/// One kind of load on one cluster.
struct Trial<'a> {
    cluster: &'a BenchCluster,
    urls: &'a [String],
    load: Load,
    args: &'a OverloadArgs,
}

impl Trial<'_> {
    async fn run(&self) -> Result<Vec<Phase>, BenchError> {
        self.prepare().await?;
        let factors = match self.load {
            Load::Scans => vec![None],
            Load::Writes | Load::Reads => self.args.factors.iter().copied().map(Some).collect(),
        };
        let mut phases: Vec<Phase> = Vec::new();
        for _ in 0..self.args.rounds {
            let baseline = self.baseline().await?;
            for &factor in &factors {
                phases.push(self.phase(baseline, factor).await?);
                if phases.iter().any(|phase| phase.recovery_s.is_none()) {
                    return Ok(phases);
                }
            }
        }
        Ok(phases)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.args.seconds)
    }

    async fn prepare(&self) -> Result<(), BenchError> {
        let channels = connect(self.urls)?;
        let keys = match self.load {
            Load::Writes => self.args.keys,
            // A read runs on one member only. With as many keys, its capacity would be too high for the generator.
            Load::Reads => self.args.keys * self.urls.len() as u32,
            Load::Scans => SCANNED_KEYS,
        };
        fill(&channels[0], keys).await.map_err(call_failed("fill", self.urls))?;
        self.cluster.wait_replicated().await?;
        // Moves the keys into files. Otherwise the capacity would halve at some point of the run.
        for channel in channels {
            let moved = MaintenanceClient::new(channel).defragment(DefragmentRequest {}).await;
            moved.map_err(call_failed("defragment", self.urls))?;
        }
        Ok(())
    }

    /// Runs the generator on a thread of its own. Also returns its share of all cores.
    async fn generate(
        &self,
        connections: usize,
        send: impl AsyncFnOnce(Generator) -> Counts + Send + 'static,
    ) -> Result<(Counts, f64), BenchError> {
        let (urls, request) = (self.urls.to_vec(), self.load.request());
        on_own_thread(async move || {
            let generator = Generator::connect(&urls, connections, &request).await?;
            Ok(with_cpu_share(proc_stat::cpu_of_this_thread, send(generator)).await)
        })
        .await
    }

    async fn baseline(&self) -> Result<Baseline, BenchError> {
        let unloaded = essential_calls(self.urls, self.duration()).await?;
        let (clients, duration) =
            (if self.load == Load::Scans { self.urls.len() } else { CAPACITY_CLIENTS }, self.duration());
        let send = async move |generator: Generator| {
            generator.closed_loop(clients, duration, LONG_TIMEOUT, TIMEOUT / 10).await
        };
        // Beside the calls of P0, as in the phases.
        let saturating = self.generate(CONNECTIONS_PER_MEMBER * self.urls.len(), send);
        let ((counts, _), _) = tokio::try_join!(saturating, essential_calls(self.urls, duration))?;
        if counts.served == 0 {
            return Err(call_failed("capacity", self.urls)(Status::unavailable("no request was served")));
        }
        Ok(Baseline { unloaded, capacity: counts.served_per_s() })
    }

    async fn phase(&self, baseline: Baseline, factor: Option<u32>) -> Result<Phase, BenchError> {
        let (&Self { cluster, urls, load, args }, duration) = (self, self.duration());
        let (leader, scanners) = (cluster.wait_replicated().await?.leader, args.scanners.into());
        let send = async move |generator: Generator| {
            // The leases are granted first.
            sleep(TIMEOUT / 5).await;
            match factor {
                Some(factor) => generator.open_loop(baseline.capacity * f64::from(factor), duration, TIMEOUT).await,
                None => generator.closed_loop(scanners, duration, LONG_TIMEOUT, TIMEOUT).await,
            }
        };
        let (generated, loaded, (resident_bytes_max, members_share)) = tokio::join!(
            self.generate(factor.map_or(scanners, |_| CONNECTIONS_PER_MEMBER * urls.len()), send),
            OptionFuture::from(factor.is_none().then(|| sleep(SCANNERS_START)))
                .then(|_| essential_calls(urls, duration)),
            with_cpu_share(|| proc_stat::cpu(&cluster.pids()), peak_memory(cluster, duration)),
        );
        let ((counts, generator_share), loaded, server) = (generated?, loaded?, cluster.contender.label.clone());
        let Counts { served, rejected, failed, .. } = counts;
        eprintln!("bench: {server}, {load:?}: {served} served, {rejected} rejected, {failed} failed");
        Ok(Phase {
            server,
            load,
            factor,
            baseline,
            counts,
            loaded,
            resident_bytes_max,
            recovery_s: self.recovery(baseline).await?.map(|time| time.as_secs_f64()),
            has_leader_changed: !cluster.wait_replicated().await.is_ok_and(|state| state.leader == leader),
            generator_share,
            members_share,
        })
    }

    /// `None` if the cluster does not become normal. After scans, a read of one key shows whether it is.
    async fn recovery(&self, baseline: Baseline) -> Result<Option<Duration>, BenchError> {
        let (request, backlog_s) = match self.load {
            Load::Scans => (KvRequest::new("Range", &RangeRequest { key: DATA.0.into(), ..Default::default() }), 0.0),
            load => (load.request(), NORMAL_BACKLOG / baseline.capacity),
        };
        let normal = Duration::from_micros(baseline.unloaded.locks.p50_us.into()) + Duration::from_secs_f64(backlog_s);
        let generator = Generator::connect(self.urls, self.urls.len(), &request).await?;
        Ok(timeout(RECOVERY_TIMEOUT, generator.recovery(normal, TIMEOUT)).await.ok())
    }
}

/// Also returns the share of all cores by which `cpu` has grown meanwhile.
async fn with_cpu_share<T>(cpu: impl Fn() -> proc_stat::Cpu, work: impl Future<Output = T>) -> (T, f64) {
    let (begun, before) = (Instant::now(), cpu());
    let result = work.await;
    (result, (cpu() - before).duration().div_duration_f64(begun.elapsed()) / machine::cores() as f64)
}

fn connect(urls: &[String]) -> Result<Vec<Channel>, BenchError> {
    urls.iter().map(|url| Ok(endpoint(url)?.connect_lazy())).collect()
}

fn call_failed(what: &'static str, urls: &[String]) -> impl FnOnce(Status) -> BenchError + use<> {
    let url = urls[0].clone();
    move |status| BenchError::Call { what, url, why: status.to_string() }
}

fn put_op(key: Bytes) -> RequestOp {
    RequestOp { request: Some(Op::RequestPut(PutRequest { key, value: "v".into(), ..PutRequest::default() })) }
}

async fn fill(channel: &Channel, keys: u32) -> Result<(), Status> {
    for first in (0..keys).step_by(PUTS_IN_A_TXN as usize) {
        let puts = (first..keys.min(first + PUTS_IN_A_TXN)).map(|key| put_op(format!("{}{key:07}", DATA.0).into()));
        KvClient::new(channel.clone()).txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
    }
    Ok(())
}

async fn peak_memory(cluster: &BenchCluster, duration: Duration) -> u64 {
    let (begun, mut peak) = (Instant::now(), 0);
    while begun.elapsed() < duration {
        peak = cluster.pids().iter().map(|pid| proc_stat::resident_bytes(&[*pid])).fold(peak, u64::max);
        sleep(TIMEOUT / 2).await;
    }
    peak
}

async fn on_own_thread<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> T {
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work());
    tokio::task::spawn_blocking(run).await.expect("the work does not panic")
}
