//! `probe`: writes, reads, watches and locks like an application, again and again, and exports the results as metrics.
//!
//! A secondary accepts none of that. There it reads, and checks that the cluster follows its primary.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use futures::StreamExt as _;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{Client, Update};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use prometheus::{GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, TextEncoder};
use tokio::net::TcpListener;
use tokio::time::{MissedTickBehavior, timeout};

use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::interruption::Interruptions;
use crate::output::{self, go};
use crate::session::Session;

/// Keys of a probe that has ended disappear after this time.
const LEASE_TTL_S: i64 = 30;
const ROLE_TIMEOUT: Duration = Duration::from_secs(1);
const SCRAPES_MAX: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct ProbeArgs {
    /// Run one round, print its results, and exit: with code 11 if a check failed
    #[arg(long)]
    once: bool,
    /// Time from one round to the next
    #[arg(long, default_value = "5s", value_parser = positive_duration)]
    interval: Duration,
    /// The address of /metrics
    #[arg(long, default_value = "127.0.0.1:9379", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Of the probe's keys. Its user needs to read and write them
    #[arg(long, default_value = "/holdfast/probe/")]
    prefix: String,
}

#[derive(Clone, Copy)]
enum Check {
    Write,
    Read,
    Watch,
    Lock,
    SerializableRead,
    Follow,
}

type CheckError = Box<dyn std::error::Error>;

impl Check {
    const OF_PRIMARY: &[(Self, &str)] =
        &[(Self::Write, "write"), (Self::Read, "read"), (Self::Watch, "watch"), (Self::Lock, "lock")];
    const OF_SECONDARY: &[(Self, &str)] = &[(Self::SerializableRead, "read"), (Self::Follow, "follow")];
}

struct Prober {
    client: Client,
    /// Each probe has its own, so that several can run.
    key: String,
    time_limit: Duration,
    /// Of the key. Granted again after a failure, because it may have expired.
    lease: Option<holdfast_client::Session>,
    /// The revision of the last write that was acknowledged, while its lease lives.
    written: Option<i64>,
    is_secondary: bool,
}

impl Prober {
    /// The checks of the next round. The role stays as it was if no member reports it.
    async fn checks(&mut self) -> &'static [(Check, &'static str)] {
        if let Ok(status) = self.client.with_timeout(ROLE_TIMEOUT).replication_status_serializable().await {
            self.is_secondary = status.role() != Role::Primary;
        }
        if self.is_secondary {
            (self.lease, self.written) = (None, None);
            return Check::OF_SECONDARY;
        }
        Check::OF_PRIMARY
    }

    async fn follow(&self) -> Result<(), CheckError> {
        let problems = self.client.replication_status().await?.warnings;
        problems.into_iter().next().map_or(Ok(()), |problem| Err(problem.into()))
    }

    async fn write(&mut self) -> Result<i64, CheckError> {
        self.written = None;
        let lease = match self.lease.take() {
            Some(lease) => lease,
            None => self.client.session(LEASE_TTL_S).await?,
        };
        let revision = self.client.put(&*self.key, "").lease(lease.lease()).await?.header.unwrap_or_default().revision;
        (self.lease, self.written) = (Some(lease), Some(revision));
        Ok(revision)
    }

    async fn read(&self) -> Result<(), CheckError> {
        let found = self.client.get(&*self.key).await?.kvs.first().map(|kv| kv.mod_revision);
        match self.written {
            Some(written) if found < Some(written) => {
                Err(format!("stale read: {found:?} after a write at {written}").into())
            }
            _ => Ok(()),
        }
    }

    async fn watch(&mut self) -> Result<(), CheckError> {
        let mut watch = self.client.watch(&*self.key).await?;
        let written = self.write().await?;
        while let Some(update) = watch.next().await {
            let Update::Events { events, .. } = update? else { continue };
            if events.iter().filter_map(|event| event.kv.as_ref()).any(|kv| kv.mod_revision == written) {
                return Ok(());
            }
        }
        Err("watch ended".into())
    }

    /// A new name each time, so that a lock that was not released fails only one round.
    async fn lock(&self) -> Result<(), CheckError> {
        let name = format!("{}-lock-{:x}", self.key, rand::random::<u32>());
        Ok(self.client.lock(name, LEASE_TTL_S).await?.unlock().await?)
    }

    async fn run(&mut self, check: Check) -> Result<Duration, String> {
        let (begun, time_limit) = (Instant::now(), self.time_limit);
        let checked = async {
            match check {
                Check::Write => self.write().await.map(drop),
                Check::Read => self.read().await,
                Check::Watch => self.watch().await,
                Check::Lock => self.lock().await,
                Check::SerializableRead => Ok(self.client.get(&*self.key).serializable().await.map(drop)?),
                Check::Follow => self.follow().await,
            }
        };
        // A little longer than one request, whose own error is more useful.
        match timeout(time_limit.mul_f64(1.1), checked).await {
            Ok(result) => result.map(|()| begun.elapsed()).map_err(|error| error.to_string()),
            Err(_elapsed) => Err(format!("no result within {}", go::duration(time_limit))),
        }
    }
}

struct Metrics {
    registry: Registry,
    runs: IntCounterVec,
    seconds: HistogramVec,
    success: GaugeVec,
    last_success: GaugeVec,
}

impl Metrics {
    fn new() -> prometheus::Result<Self> {
        let opts = |name, help| Opts::new(name, help).namespace("holdfast_probe");
        let seconds = HistogramOpts::from(opts("duration_seconds", "Duration of the checks that succeeded."));
        let metrics = Self {
            registry: Registry::new(),
            runs: IntCounterVec::new(opts("checks_total", "Checks, by their result."), &["check", "result"])?,
            seconds: HistogramVec::new(seconds.buckets(prometheus::exponential_buckets(0.001, 2.0, 14)?), &["check"])?,
            success: GaugeVec::new(opts("success", "Whether the last check succeeded."), &["check"])?,
            last_success: GaugeVec::new(opts("last_success_timestamp_seconds", "When it last did."), &["check"])?,
        };
        metrics.registry.register(Box::new(metrics.runs.clone()))?;
        metrics.registry.register(Box::new(metrics.seconds.clone()))?;
        metrics.registry.register(Box::new(metrics.success.clone()))?;
        metrics.registry.register(Box::new(metrics.last_success.clone()))?;
        Ok(metrics)
    }

    fn record(&self, check: &str, took: Option<Duration>) {
        self.runs.with_label_values(&[check, "ok"]).inc_by(took.is_some().into());
        self.runs.with_label_values(&[check, "failed"]).inc_by(took.is_none().into());
        self.success.with_label_values(&[check]).set(took.map_or(0.0, |_| 1.0));
        if let Some(took) = took {
            self.seconds.with_label_values(&[check]).observe(took.as_secs_f64());
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.last_success.with_label_values(&[check]).set(now.as_secs() as f64);
        }
    }

    fn respond(&self, path: &str) -> http::Result<http::Response<String>> {
        let response = http::Response::builder().header("content-type", "text/plain; version=0.0.4; charset=utf-8");
        match path {
            "/metrics" => {
                response.body(TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default())
            }
            _ => response.status(404).body("not found: see /metrics\n".to_owned()),
        }
    }

    async fn serve(&self, listener: TcpListener) {
        let connections = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let answer = async |stream| {
            let Ok(stream) = stream else { return tokio::time::sleep(Duration::from_millis(100)).await };
            let service = hyper::service::service_fn(|request| std::future::ready(self.respond(request.uri().path())));
            let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
            // The scraper sees the failure.
            let _failed = timeout(SCRAPE_TIMEOUT, connection).await;
        };
        connections.for_each_concurrent(SCRAPES_MAX, answer).await;
    }
}

/// Logs a check only when its result changes.
async fn repeat(prober: &mut Prober, interval: Duration, metrics: &Metrics) -> Infallible {
    let (mut ticks, mut is_failing) = (tokio::time::interval(interval), [false; Check::OF_PRIMARY.len()]);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let was_secondary = prober.is_secondary;
        let checks = prober.checks().await;
        if prober.is_secondary != was_secondary {
            warn(if was_secondary { "The cluster is the primary" } else { "The cluster is not a primary" });
            // Checks that no longer run must not keep their last result.
            metrics.success.reset();
            metrics.last_success.reset();
            is_failing.fill(false);
        }
        for (&(check, name), is_failing) in checks.iter().zip(&mut is_failing) {
            let result = prober.run(check).await;
            metrics.record(name, result.as_ref().ok().copied());
            if std::mem::replace(is_failing, result.is_err()) != result.is_err() {
                warn(&describe(name, &result));
            }
        }
    }
}

fn describe(name: &str, result: &Result<Duration, String>) -> String {
    match result {
        Ok(took) => format!("{name}: ok, {took:.1?}"),
        Err(error) => format!("{name}: FAILED: {error}"),
    }
}

pub(crate) async fn probe(session: &Session, args: ProbeArgs) -> Result<(), Failure> {
    let (client, key) = (session.client.clone(), format!("{}{:016x}", args.prefix, rand::random::<u64>()));
    let time_limit = session.options.request_timeout;
    let mut prober = Prober { client, key, time_limit, lease: None, written: None, is_secondary: false };
    let mut outcome = Ok(());
    if args.once {
        for &(check, name) in prober.checks().await {
            let result = prober.run(check).await;
            output::line(&describe(name, &result))?;
            outcome = outcome.and(result.map(drop).map_err(|_| Failure::unavailable()));
        }
    } else {
        let listener = TcpListener::bind(args.listen).await;
        let listener = listener.map_err(|error| Failure::file(&format!("listen failed: {}", args.listen), &error))?;
        let metrics = Metrics::new().expect("the names and labels are constants that Prometheus takes");
        let mut interruptions = Interruptions::listen()?;
        warn(&format!("Probing; metrics at http://{}/metrics", listener.local_addr().unwrap_or(args.listen)));
        tokio::select! {
            biased;
            _ = interruptions.next() => {}
            () = metrics.serve(listener) => {}
            never = repeat(&mut prober, args.interval, &metrics) => match never {},
        }
    }
    if let Some(lease) = prober.lease {
        // The lease expires otherwise.
        let _revoked = lease.close().await;
    }
    outcome
}
