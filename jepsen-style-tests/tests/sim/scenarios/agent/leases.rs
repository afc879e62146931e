//! Leases and locks through the agent: they last as long as their application, and no longer.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{Either, select};
use holdfast_jepsen::testbed::sim::{SimAgent, Trace};
use holdfast_node::net::Channel;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest};
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::{sleep, timeout};

use super::outages::{Outage, Outages};
use super::watches::WATCH;
use super::{CALL_TIMEOUT, expect_answer, get, pause_randomly, put, run, with_metadata};
use crate::under_many_seeds;

const TTL: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const GUARDED_KEY: &str = "guarded";

pub(super) async fn grant(agent: &SimAgent, ttl: Duration) -> i64 {
    let request = LeaseGrantRequest { ttl: ttl.as_secs().cast_signed(), id: 0 };
    expect_answer("a grant", LeaseClient::new(agent.channel()).lease_grant(request)).await.id
}

/// Renews the leases on one stream, for ever.
async fn keep_renewing(channel: Channel, ids: Vec<i64>) {
    let (requests, sent) = mpsc::unbounded();
    let mut answers = expect_answer("a stream of renewals", LeaseClient::new(channel).lease_keep_alive(sent)).await;
    loop {
        for id in &ids {
            requests.unbounded_send(LeaseKeepAliveRequest { id: *id }).expect("the stream is open");
        }
        for id in &ids {
            let answer = timeout(CALL_TIMEOUT, answers.message()).await.expect("a renewal is answered");
            let answer = answer.expect("the stream works").expect("the stream is open");
            assert_eq!(answer.id, *id, "renewals are answered once each, and in order");
            assert!(answer.ttl > 0, "lease {id:x} is lost");
        }
        sleep(RENEWAL_INTERVAL).await;
    }
}

/// Runs `work` while the leases are renewed.
pub(super) async fn with_renewals(agent: &SimAgent, ids: Vec<i64>, work: impl Future<Output = ()>) {
    select(Box::pin(keep_renewing(agent.channel(), ids)), Box::pin(work)).await;
}

struct HeldLock {
    key: Bytes,
    token: i64,
}

impl HeldLock {
    async fn acquire(agent: &SimAgent, lease: i64) -> Self {
        let request = LockRequest { name: "jobs".into(), lease };
        let locked = LockClient::new(agent.channel()).lock(request).await.expect("the wait for a lock does not fail");
        let token = locked.metadata().get("holdfast-fencing-token").and_then(|token| token.to_str().ok()?.parse().ok());
        Self { token: token.expect("a fencing token"), key: locked.into_inner().key }
    }

    /// Its writes have the lock as their guard.
    fn guarded(&self, agent: &SimAgent) -> KvClient<Channel> {
        let channel = with_metadata(agent.channel(), "holdfast-guard-key", &String::from_utf8_lossy(&self.key));
        KvClient::new(with_metadata(channel, "holdfast-guard-token", &self.token.to_string()))
    }
}

/// One application holds a lock and writes under it, and another one waits for it all the time.
async fn locks_survive_outages(trace: Trace) {
    run(trace, async |cluster, agent| {
        let leases = vec![grant(agent, TTL).await, grant(agent, TTL).await];
        let work = async {
            let first = HeldLock::acquire(agent, leases[0]).await;
            let (outages, mut writes) = (Outages::new(cluster, agent), 0);
            let holder = async {
                while !outages.is_over() {
                    expect_answer("a guarded put", first.guarded(agent).put(put(GUARDED_KEY))).await;
                    writes += 1;
                    pause_randomly(1_000).await;
                }
            };
            let holding = Box::pin(async { futures::join!(holder, outages.run(&Outage::ALL, WATCH)) });
            let waiting = match select(holding, Box::pin(HeldLock::acquire(agent, leases[1]))).await {
                Either::Left((_, waiting)) => waiting,
                Either::Right(_) => panic!("two applications hold the lock"),
            };

            let unlock = UnlockRequest { key: first.key.clone() };
            expect_answer("a release", LockClient::new(agent.channel()).unlock(unlock)).await;
            let second = timeout(CALL_TIMEOUT, waiting).await.expect("the next application gets the lock");
            assert!(second.token > first.token);
            let rejection = first.guarded(agent).put(put(GUARDED_KEY)).await.expect_err("the guard is passed on");
            assert!(rejection.message().contains("fencing token rejected"), "{rejection:?}");
            expect_answer("a guarded put", second.guarded(agent).put(put(GUARDED_KEY))).await;
            let read = expect_answer("a read", KvClient::new(agent.channel()).range(get(GUARDED_KEY))).await;
            assert_eq!(read.kvs[0].version, writes + 1);
        };
        with_renewals(agent, leases.clone(), work).await;
    })
    .await;
}

/// Starts an application on a machine of its own, which renews a new lease.
async fn start_holder(agent: &SimAgent, number: u8) -> NodeId {
    let address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 101 + number));
    let machine = Handle::current().create_node().name(format!("holder{number}")).ip(address).build();
    machine.spawn(keep_renewing(agent.channel(), vec![grant(agent, TTL).await]));
    machine.id()
}

async fn count_leases(agent: &SimAgent) -> usize {
    expect_answer("a list", LeaseClient::new(agent.channel()).lease_leases(LeaseLeasesRequest {})).await.leases.len()
}

/// One application is killed, and one freezes with its stream open. Their leases expire after the TTL, and the lease of
/// a third application stays.
pub async fn stopped_applications_lose_leases(trace: Trace) {
    run(trace, async |_, agent| {
        let [killed, frozen] = [start_holder(agent, 0).await, start_holder(agent, 1).await];
        let work = async {
            sleep(2 * TTL).await;
            pause_randomly(500).await;
            assert_eq!(count_leases(agent).await, 3);
            Handle::current().kill(killed);
            Handle::current().pause(frozen);
            sleep(TTL + Duration::from_secs(1)).await;
            assert_eq!(count_leases(agent).await, 1, "a lease outlives its application");
        };
        with_renewals(agent, vec![grant(agent, TTL).await], work).await;
        Handle::current().kill(frozen);
    })
    .await;
}

#[test]
fn locks_survive_outages_under_many_seeds() {
    under_many_seeds(locks_survive_outages);
}

#[test]
fn stopped_applications_lose_leases_under_many_seeds() {
    under_many_seeds(stopped_applications_lose_leases);
}
