//! Hundreds of clients that each read a million keys at once, and what happens to locks and leases meanwhile.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use serde::Serialize;
use tokio::time::sleep;
use tonic::Request;

use super::{
    Counts, DATA, Essential, OverloadArgs, call_failed, connect, essential_calls, fill, on_own_thread, p99_text,
    peak_memory,
};
use crate::bench::cluster::BenchCluster;
use crate::bench::error::BenchError;

const KEYS: u32 = 1_000_000;
/// One scan takes seconds on a small machine.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

#[derive(Serialize)]
pub(super) struct Scans {
    scanners: usize,
    seconds: u64,
    counts: Counts,
    unloaded: Essential,
    loaded: Essential,
    has_leader_changed: bool,
    resident_bytes_max: u64,
}

pub(super) async fn measure(cluster: &BenchCluster, args: &OverloadArgs) -> Result<Scans, BenchError> {
    let leader = cluster.wait_replicated().await?.leader;
    let (urls, duration, scanners) = (cluster.urls(leader), Duration::from_secs(args.seconds), args.scanners);
    eprintln!("bench: {scanners} clients scan {KEYS} keys");
    let channels = connect(&urls, urls.len())?;
    fill(&channels[0], KEYS).await.map_err(call_failed("fill", &urls))?;
    let unloaded = essential_calls(&urls, duration).await.map_err(call_failed("lease grant", &urls))?;
    // On a thread of its own, because decoding a response takes long.
    let scanned_urls = urls.clone();
    let scanning = on_own_thread(async move || scan(&scanned_urls, scanners, duration).await);
    let (counts, loaded, resident_bytes_max) =
        tokio::join!(scanning, essential_calls(&urls, duration), peak_memory(cluster, duration));
    Ok(Scans {
        scanners,
        seconds: args.seconds,
        counts: counts?,
        unloaded,
        loaded: loaded.map_err(call_failed("lease grant", &urls))?,
        has_leader_changed: !cluster.wait_replicated().await.is_ok_and(|state| state.leader == leader),
        resident_bytes_max,
    })
}

async fn scan(urls: &[String], scanners: usize, duration: Duration) -> Result<Counts, BenchError> {
    let (begun, counts) = (Instant::now(), RefCell::new(Counts::default()));
    let scanner = async |channel| {
        let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
        while begun.elapsed() < duration {
            let all = RangeRequest { key: DATA.0.into(), range_end: DATA.1.into(), ..RangeRequest::default() };
            let mut request = Request::new(all);
            request.set_timeout(SCAN_TIMEOUT);
            let result = kv.range(request).await.map(drop);
            counts.borrow_mut().add(&result);
            if result.is_err() {
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    };
    join_all(connect(urls, scanners)?.into_iter().map(scanner)).await;
    Ok(counts.into_inner())
}

impl Scans {
    pub(super) fn render(&self) -> String {
        let Self { scanners, seconds, counts: Counts { served, rejected, failed }, unloaded, loaded, .. } = self;
        format!(
            "\n{scanners} clients scan a million keys on Holdfast for {seconds} s: {served} scans served, {rejected} \
             rejected, {failed} timed out.\nRenewal p99 {}, lock p99 {}, {} lost leases, {} leader, {} MiB.\n",
            p99_text(loaded.renewal_p99_us, unloaded.renewal_p99_us),
            p99_text(loaded.lock_p99_us, unloaded.lock_p99_us),
            loaded.lost_leases,
            if self.has_leader_changed { "a new" } else { "the same" },
            self.resident_bytes_max >> 20,
        )
    }
}
