//! The calls of P0 beside the load: renewals of leases, and locks.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{call_failed, connect, on_own_thread};
use crate::bench::error::BenchError;
use crate::bench::latency::{Latencies, Percentiles};

const P0_TIMEOUT: Duration = Duration::from_secs(5);
const P0_INTERVAL: Duration = Duration::from_millis(20);
const LEASE_TTL_S: i64 = 3;

/// The calls during one phase.
#[derive(Clone, Copy, Serialize)]
pub struct Essential {
    pub renewals: Percentiles,
    /// Each with its release.
    pub locks: Percentiles,
    pub lost_leases: usize,
}

/// On a thread of its own, because the requests of the load would delay these calls inside this process.
pub async fn essential_calls(urls: &[String], duration: Duration) -> Result<Essential, BenchError> {
    let urls = urls.to_vec();
    on_own_thread(async move || {
        renew_and_lock(&connect(&urls)?, duration).await.map_err(call_failed("lease grant", &urls))
    })
    .await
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
    Ok(Essential { renewals: renewals.percentiles(), locks: locks.percentiles(), lost_leases })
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
