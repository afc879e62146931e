//! Open-loop load beyond capacity: what is still served, and what happens to locks and leases meanwhile.
//!
//! Each request counts the keys of a range, so that capacity is small, and the generator needs little of the machine.

mod scans;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{ValueEnum, value_parser};
use futures::future::{OptionFuture, join_all, try_join_all};
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{
    Compare, DefragmentRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use holdfast_proto::v1::InjectFaultRequest;
use holdfast_proto::v1::inject_fault_request::Fault;
use holdfast_proto::v1::operations_client::OperationsClient;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::args::BenchSetup;
use super::campaign::create_data_folder;
use super::cluster::{BenchCluster, endpoint};
use super::error::BenchError;
use super::latency::Latencies;
use super::process::Ports;
use super::table::{Table, ms, number};
use super::target::{BenchKind, BenchTarget, Ceiling};
use super::{BenchOutput, machine, proc_stat};

const DATA: (&str, &str) = ("data/", "data0");
const PUTS_IN_A_TXN: u32 = 100;
/// Of each request of the load, and of each call of P0.
const TIMEOUT: Duration = Duration::from_secs(1);
const P0_TIMEOUT: Duration = Duration::from_secs(5);
const P0_INTERVAL: Duration = Duration::from_millis(20);
const FAULT_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const LEASE_TTL_S: i64 = 3;
/// Closed-loop clients that measure the capacity. Enough to saturate a server, and with a timeout that none reaches.
const CAPACITY_CLIENTS: usize = 96;
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTIONS_PER_MEMBER: usize = 4;
const TICK: Duration = Duration::from_millis(2);
/// The cluster is normal again from the first of this many requests in a row that take at most as long as
/// `NORMAL_BACKLOG` requests at full capacity.
const NORMAL_REQUESTS: usize = 20;
const NORMAL_BACKLOG: f64 = 9.0;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(clap::Args, Clone)]
pub struct OverloadArgs {
    /// Kinds of load
    #[arg(long = "load", value_delimiter = ',', default_value = "writes,reads")]
    loads: Vec<Load>,
    /// Multiples of the capacity
    #[arg(long, value_delimiter = ',', default_value = "1,2,5,10", value_parser = value_parser!(u32).range(1..=100))]
    factors: Vec<u32>,
    /// Keys that each write passes over; the default costs each member about 1 ms. A read has those of all members
    #[arg(long, default_value_t = 2_500, value_parser = value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Each 100 keys also make a request wait this long on Holdfast. Unlike many keys, that takes no processor time
    /// from the other members. Use with `--only holdfast` and few `--keys`
    #[arg(long, value_name = "MS", value_parser = value_parser!(u64).range(1..=1000))]
    scan_delay_ms: Option<u64>,
    /// Seconds of each load
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Clients that then read all of a million keys, again and again. Not on etcd, which would take all memory
    #[arg(long, default_value_t = 600)]
    scanners: usize,
    #[command(flatten)]
    pub setup: BenchSetup,
}

#[derive(Clone, Copy, Debug, ValueEnum, Serialize)]
enum Load {
    /// Transactions that compare all keys, and put one
    Writes,
    /// Ranges that count all keys
    Reads,
}

#[derive(Default, Serialize)]
struct Counts {
    served: u64,
    rejected: u64,
    /// Timeouts, and all other errors.
    failed: u64,
}

impl Counts {
    fn add(&mut self, result: &Result<(), Status>) {
        match result {
            Ok(()) => self.served += 1,
            Err(status) if status.code() == Code::ResourceExhausted => self.rejected += 1,
            Err(_) => self.failed += 1,
        }
    }
}

/// The calls of P0 during one phase.
#[derive(Serialize)]
struct Essential {
    renewal_p99_us: u32,
    lock_p99_us: u32,
    lost_leases: usize,
}

#[derive(Serialize)]
struct Phase {
    server: String,
    load: Load,
    capacity: f64,
    factor: u32,
    counts: Counts,
    seconds: f64,
    unloaded: Arc<Essential>,
    loaded: Essential,
    has_leader_changed: bool,
    resident_bytes_max: u64,
    /// `None` if the cluster did not become normal.
    recovery_s: Option<f64>,
    /// Of all cores.
    generator_share: f64,
}

/// Returns 0, because failed requests are what it measures.
pub async fn measure(args: OverloadArgs) -> Result<u64, BenchError> {
    let (output, folder) = (BenchOutput::open(&args.setup, "overload")?, create_data_folder(&args.setup)?);
    let (mut ports, mut phases, mut scans) = (Ports::new(), Vec::new(), None);
    for mut target in BenchTarget::all(&args.setup, Ceiling::Omitted)? {
        let delay = args.scan_delay_ms.filter(|_| target.kind == BenchKind::Holdfast).map(Duration::from_millis);
        target.flags.extend(delay.map(|_| "--allow-gameday".to_owned()));
        let mut start = async |name: String| {
            let folder = folder.path().join(format!("{}-{name}", target.kind));
            std::fs::create_dir(&folder).map_err(|source| BenchError::File { path: folder.clone(), source })?;
            BenchCluster::start(&target, &folder, &mut ports).await
        };
        for (number, load) in args.loads.iter().enumerate() {
            let cluster = start(number.to_string()).await?;
            let urls = cluster.urls(cluster.wait_replicated().await?.leader);
            tokio::select! {
                biased;
                Some(error) = OptionFuture::from(delay.map(|delay| slow_down_scans(&urls, delay))) => return Err(error),
                measured = measure_load(&cluster, *load, &args) => phases.extend(measured?),
            }
        }
        if target.kind == BenchKind::Holdfast && args.scanners > 0 {
            scans = Some(scans::measure(&start("scans".to_owned()).await?, &args).await?);
        }
    }
    let text = render(&phases, &args) + &scans.as_ref().map(scans::Scans::render).unwrap_or_default();
    output.write(&text, &(phases, scans))?;
    Ok(0)
}

/// Renews the fault on all members, until that fails.
async fn slow_down_scans(urls: &[String], delay: Duration) -> BenchError {
    let channels = match connect(urls, urls.len()) {
        Ok(channels) => channels,
        Err(error) => return error,
    };
    let request = InjectFaultRequest { fault: Fault::Scan.into(), ms: delay.as_millis() as u32 };
    let inject = async |channel: &Channel| OperationsClient::new(channel.clone()).inject_fault(request).await;
    loop {
        if let Err(status) = try_join_all(channels.iter().map(inject)).await {
            return call_failed("fault injection", urls)(status);
        }
        sleep(FAULT_RENEWAL_INTERVAL).await;
    }
}

async fn measure_load(cluster: &BenchCluster, load: Load, args: &OverloadArgs) -> Result<Vec<Phase>, BenchError> {
    let urls = cluster.urls(cluster.wait_replicated().await?.leader);
    let (channels, own_channels) = (connect(&urls, CONNECTIONS_PER_MEMBER * urls.len())?, connect(&urls, urls.len())?);
    let failed = |what| call_failed(what, &urls);
    // A read runs on one member only. With as many keys as a write, its capacity would be too high for the generator.
    let keys = if matches!(load, Load::Reads) { args.keys * urls.len() as u32 } else { args.keys };
    fill(&channels[0], keys).await.map_err(failed("fill"))?;
    cluster.wait_replicated().await?;
    // Moves the keys into files. Otherwise the capacity would halve at some point of the run.
    for channel in &own_channels {
        MaintenanceClient::new(channel.clone()).defragment(DefragmentRequest {}).await.map_err(failed("defragment"))?;
    }
    let duration = Duration::from_secs(args.seconds);
    let unloaded = Arc::new(essential_calls(&urls, duration).await.map_err(failed("lease grant"))?);
    // Beside the calls of P0, as in the phases.
    let (capacity, _) = tokio::join!(closed_loop(&channels, load, duration / 2), essential_calls(&urls, duration / 2));
    let (server, mut phases) = (&cluster.contender.label, Vec::new());
    for &factor in &args.factors {
        eprintln!("bench: {server}, {load:?}: {factor} times {capacity:.0} per second");
        let leader = cluster.wait_replicated().await?.leader;
        let cpu_before = proc_stat::cpu(&[std::process::id()]).duration();
        let offered = async {
            // The leases are granted first.
            sleep(TIMEOUT / 5).await;
            open_loop(&channels, load, capacity * f64::from(factor), duration).await
        };
        let (counts, loaded, resident_bytes_max) =
            tokio::join!(offered, essential_calls(&urls, duration), peak_memory(cluster, duration));
        let cpu = proc_stat::cpu(&[std::process::id()]).duration() - cpu_before;
        let recovery_s = timeout(RECOVERY_TIMEOUT, recovery(&own_channels, load, capacity)).await.ok();
        let is_same_leader = cluster.wait_replicated().await.is_ok_and(|state| state.leader == leader);
        phases.push(Phase {
            server: server.clone(),
            load,
            capacity,
            factor,
            counts,
            seconds: duration.as_secs_f64(),
            unloaded: Arc::clone(&unloaded),
            loaded: loaded.map_err(failed("lease grant"))?,
            has_leader_changed: !is_same_leader,
            resident_bytes_max,
            recovery_s,
            generator_share: cpu.div_duration_f64(duration) / machine::cores() as f64,
        });
        if recovery_s.is_none() {
            break;
        }
    }
    Ok(phases)
}

/// `count` connections, to the members in turn.
fn connect(urls: &[String], count: usize) -> Result<Vec<Channel>, BenchError> {
    urls.iter().cycle().take(count).map(|url| Ok(endpoint(url)?.connect_lazy())).collect()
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

async fn send(channel: Channel, load: Load, limit: Duration) -> Result<(), Status> {
    fn with_timeout<T>(message: T, limit: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(limit);
        request
    }
    let (mut kv, key, range_end) = (KvClient::new(channel), DATA.0.into(), DATA.1.into());
    let call = async {
        match load {
            Load::Reads => {
                let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
                kv.range(with_timeout(count, limit)).await.map(drop)
            }
            Load::Writes => {
                let (result, target) = (CompareResult::Greater.into(), CompareTarget::Version.into());
                let all_exist = Compare { result, target, key, range_end, target_union: Some(TargetUnion::Version(0)) };
                let txn = TxnRequest { compare: vec![all_exist], success: vec![put_op("out".into())], failure: vec![] };
                kv.txn(with_timeout(txn, limit)).await.map(drop)
            }
        }
    };
    timeout(limit, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}

/// Requests per second.
async fn closed_loop(channels: &[Channel], load: Load, duration: Duration) -> f64 {
    let begun = Instant::now();
    let client = async |channel: &Channel| {
        let mut served = 0_u32;
        while begun.elapsed() < duration {
            match send(channel.clone(), load, CAPACITY_TIMEOUT).await {
                Ok(()) => served += 1,
                Err(_) => sleep(TIMEOUT / 4).await,
            }
        }
        served
    };
    let served: u32 = join_all(channels.iter().cycle().take(CAPACITY_CLIENTS).map(client)).await.into_iter().sum();
    f64::from(served) / begun.elapsed().as_secs_f64()
}

/// Sends at the rate, whether or not earlier requests were answered. Returns when the last has ended.
async fn open_loop(channels: &[Channel], load: Load, rate: f64, duration: Duration) -> Counts {
    let (begun, counts, mut tasks) = (Instant::now(), Arc::new(Mutex::new(Counts::default())), Vec::new());
    while begun.elapsed() < duration {
        while (tasks.len() as f64) < rate * begun.elapsed().min(duration).as_secs_f64() {
            let (channel, counts) = (channels[tasks.len() % channels.len()].clone(), Arc::clone(&counts));
            tasks.push(tokio::spawn(async move {
                let result = send(channel, load, TIMEOUT).await;
                counts.lock().add(&result);
            }));
        }
        sleep(TICK).await;
    }
    join_all(tasks).await;
    std::mem::take(&mut counts.lock())
}

/// Seconds until the cluster answers normally.
async fn recovery(channels: &[Channel], load: Load, capacity: f64) -> f64 {
    let normal_s = NORMAL_BACKLOG / capacity;
    let (begun, mut normal_from, mut in_a_row) = (Instant::now(), Duration::ZERO, 0);
    for channel in channels.iter().cycle() {
        let sent = Instant::now();
        if send(channel.clone(), load, TIMEOUT).await.is_ok() && sent.elapsed().as_secs_f64() <= normal_s {
            in_a_row += 1;
        } else {
            sleep(TICK).await;
            (normal_from, in_a_row) = (begun.elapsed(), 0);
        }
        if in_a_row == NORMAL_REQUESTS {
            break;
        }
    }
    normal_from.as_secs_f64()
}

async fn peak_memory(cluster: &BenchCluster, duration: Duration) -> u64 {
    let (begun, mut peak) = (Instant::now(), 0);
    while begun.elapsed() < duration {
        peak = cluster.pids().iter().map(|pid| proc_stat::resident_bytes(&[*pid])).fold(peak, u64::max);
        sleep(TIMEOUT / 2).await;
    }
    peak
}

/// On a thread of its own, because the requests of the load would delay these calls inside this process.
async fn essential_calls(urls: &[String], duration: Duration) -> Result<Essential, Status> {
    let urls = urls.to_vec();
    let calls = async move || {
        let channels = connect(&urls, urls.len()).map_err(|error| Status::internal(error.to_string()))?;
        renew_and_lock(&channels, duration).await
    };
    on_own_thread(calls).await
}

async fn on_own_thread<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> T {
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work());
    tokio::task::spawn_blocking(run).await.expect("the work does not panic")
}

/// Through each member: renews a short lease, and takes and releases a lock. A failed call counts with its timeout.
async fn renew_and_lock(channels: &[Channel], duration: Duration) -> Result<Essential, Status> {
    let grant = async |channel: &Channel, ttl| {
        let granted = LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
        granted.map(|response| response.into_inner().id)
    };
    let of_member = async |channel: &Channel| {
        let (short, long) = (grant(channel, LEASE_TTL_S).await?, grant(channel, 3600).await?);
        let is_lost = std::sync::atomic::AtomicBool::new(false);
        let renew = async || {
            let renewal = futures::stream::iter([LeaseKeepAliveRequest { id: short }]);
            let mut answers = LeaseClient::new(channel.clone()).lease_keep_alive(renewal).await?.into_inner();
            let ttl = answers.message().await?.ok_or_else(|| Status::unavailable("no response"))?.ttl;
            is_lost.fetch_or(ttl <= 0, std::sync::atomic::Ordering::Relaxed);
            Ok(())
        };
        let lock = async || {
            let mut locks = LockClient::new(channel.clone());
            let key = locks.lock(LockRequest { name: format!("lock/{long}").into(), lease: long }).await?;
            locks.unlock(UnlockRequest { key: key.into_inner().key }).await.map(drop)
        };
        let (renewals, locks) = tokio::join!(repeat(duration, renew), repeat(duration, lock));
        Ok::<_, Status>((renewals, locks, is_lost.into_inner()))
    };
    let (mut renewals, mut locks, mut lost_leases) = (Latencies::default(), Latencies::default(), 0);
    for (of_renewals, of_locks, is_lost) in try_join_all(channels.iter().map(of_member)).await? {
        renewals.append(of_renewals);
        locks.append(of_locks);
        lost_leases += usize::from(is_lost);
    }
    Ok(Essential {
        renewal_p99_us: renewals.percentiles().p99_us,
        lock_p99_us: locks.percentiles().p99_us,
        lost_leases,
    })
}

async fn repeat(duration: Duration, call: impl AsyncFn() -> Result<(), Status>) -> Latencies {
    let (begun, mut latencies) = (Instant::now(), Latencies::default());
    while begun.elapsed() < duration {
        let sent = Instant::now();
        let is_served = matches!(timeout(P0_TIMEOUT, call()).await, Ok(Ok(())));
        latencies.push(if is_served { sent.elapsed() } else { P0_TIMEOUT });
        sleep(P0_INTERVAL).await;
    }
    latencies
}

fn p99_text(loaded_us: u32, unloaded_us: u32) -> String {
    format!("{} ms ({:.1}x)", number(ms(loaded_us), 1), ms(loaded_us) / ms(unloaded_us))
}

fn render(phases: &[Phase], args: &OverloadArgs) -> String {
    let columns = "server;load;capacity/s;offered;goodput;rejected;failed;renewal p99;lock p99;new leader;lost leases;\
                   MiB;normal after;generator";
    let mut table = Table::new(columns.split(';').map(str::to_owned).collect());
    let percent = |share: f64| format!("{:.0} %", share * 100.0);
    for phase in phases {
        let Counts { served, rejected, failed } = phase.counts;
        let of_offered = |count: u64| percent(count as f64 / (served + rejected + failed) as f64);
        let p99 = |of: fn(&Essential) -> u32| p99_text(of(&phase.loaded), of(&phase.unloaded));
        table.rows.push(vec![
            phase.server.clone(),
            format!("{:?}", phase.load).to_lowercase(),
            number(phase.capacity, 0),
            format!("{}x", phase.factor),
            percent(served as f64 / phase.seconds / phase.capacity),
            of_offered(rejected),
            of_offered(failed),
            p99(|calls| calls.renewal_p99_us),
            p99(|calls| calls.lock_p99_us),
            if phase.has_leader_changed { "yes" } else { "no" }.to_owned(),
            phase.loaded.lost_leases.to_string(),
            (phase.resident_bytes_max >> 20).to_string(),
            phase.recovery_s.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.1} s")),
            percent(phase.generator_share),
        ]);
    }
    let mut text = table.render();
    let _always_ok = write!(
        text,
        "\nA write passes over {} keys, a read over three times as many; {} s for each row.\n",
        args.keys, args.seconds
    );
    text.extend(args.scan_delay_ms.map(|ms| format!("On Holdfast, every 100 keys take {ms} ms longer.\n")));
    text
}
