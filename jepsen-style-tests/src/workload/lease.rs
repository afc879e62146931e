//! Leases: granted, attached to a key, renewed for a while, then left to expire or revoked, and checked all the time.
//! Some are granted in groups, each renewed at about its expiry. Some get the ID of one that is just ending.
//! Two more clients hold leases that are long enough to get checkpoints.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use parking_lot::Mutex;
use tonic::{Response, Status};

use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::checker::lease::{self, LeaseHistory, LeaseObservation, TtlGrant};
use crate::history::{Completion, OperationCounts};
use crate::report::{Count, Violation};

const NAME: &str = "lease";
/// In seconds.
const TTL_LEAST: u64 = 2;
const TTL_MOST: u64 = 6;
/// The shortest that gets checkpoints.
const TTL_LONG: u64 = 10;
const LONG_LEASE_CLIENTS: u64 = 2;
/// Checks and renewals of one lease.
const VISITS_MAX: u64 = 20;
/// Leaders check for expired leases every 100 ms.
const LATE_MS_MAX: u64 = 150;
const NEAR_EXPIRY_LEASES: u64 = 10;
/// Grants of an ID whose lease is about to end.
const REUSE_ATTEMPTS: u64 = 20;
/// Time for an election, and the next check for expired leases.
const GRACE: Duration = Duration::from_secs(15);

pub struct Lease {
    record: Arc<Mutex<Record>>,
    clock_drift_ppm: u64,
}

#[derive(Default)]
struct Record {
    leases: Vec<LeaseHistory>,
    counts: OperationCounts,
    all_expired_at: Option<Duration>,
}

impl Lease {
    pub fn new(context: &WorkloadContext) -> Self {
        Self { record: Arc::default(), clock_drift_ppm: context.clock_drift_ppm }
    }
}

impl Workload for Lease {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| -> BoxFuture<'static, ()> {
            let holder = Holder { client: Client::new(context, number), record: Arc::clone(&self.record) };
            if number < context.clients { Box::pin(holder.run()) } else { Box::pin(holder.run_long_leases()) }
        };
        (0..context.clients + LONG_LEASE_CLIENTS).map(client).collect()
    }

    /// After the last lease must have expired.
    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let (record, context) = (Arc::clone(&self.record), context.clone());
        Box::pin(async move {
            rt::sleep(Duration::from_secs(TTL_LONG) + GRACE).await;
            let over_by = context.timeline.now();
            let mut client = Client::new(&context, context.clients + LONG_LEASE_CLIENTS);
            let mut lease_histories = std::mem::take(&mut record.lock().leases);
            for lease_history in &mut lease_histories {
                let _unanswered = read_lease_key(&mut client, lease_history).await;
            }
            let mut record = record.lock();
            (record.leases, record.all_expired_at) = (lease_histories, Some(over_by));
        })
    }

    fn check(&self) -> Vec<Violation> {
        let record = self.record.lock();
        let fast_ppm = u32::try_from(self.clock_drift_ppm).expect("far below one");
        let over_by = record.all_expired_at.unwrap_or(Duration::MAX);
        let found = lease::check(&record.leases, fast_ppm, over_by);
        found.iter().map(|violation| Violation::of(NAME, violation)).collect()
    }

    fn operation_counts(&self) -> OperationCounts {
        self.record.lock().counts
    }

    fn counts(&self) -> Vec<Count> {
        let record = self.record.lock();
        let ended = record
            .leases
            .iter()
            .filter(|lease_history| lease_history.observations.iter().any(|observation| !observation.is_alive))
            .count();
        vec![Count::of("leases", record.leases.len()), Count::of("leases seen to end", ended)]
    }
}

struct Holder {
    client: Client,
    record: Arc<Mutex<Record>>,
}

impl Holder {
    async fn run(mut self) {
        while !self.client.context().is_over() {
            let lease_histories = match self.client.below(6) {
                0 | 1 => self.renew_near_expiry().await,
                2 => self.reuse_id().await,
                _ => self.one_lease().await.into_iter().collect(),
            };
            self.record.lock().leases.extend(lease_histories);
            self.client.context().pause_randomly().await;
        }
    }

    /// Renews seldom, so that most renewals must take back a checkpoint, and checks often.
    async fn run_long_leases(mut self) {
        while !self.client.context().is_over() {
            self.client.context().pause_randomly().await;
            let Some(mut lease_history) = self.grant(TTL_LONG).await else { continue };
            let mut is_alive = self.attach(&mut lease_history).await;
            while is_alive && !self.client.context().is_over() {
                rt::sleep(Duration::from_millis(self.client.below(1000))).await;
                is_alive = match self.client.below(15) {
                    0 => self.renew(&mut lease_history).await,
                    _ => self.observe(&mut lease_history).await != Some(false),
                };
            }
            self.record.lock().leases.push(lease_history);
        }
    }

    /// Renews leases while their expiry is being proposed: such a renewal must hold too. A single lease rarely hits
    /// that moment.
    async fn renew_near_expiry(&mut self) -> Vec<LeaseHistory> {
        let (mut held, mut lease_histories) = (Vec::new(), Vec::new());
        for _ in 0..NEAR_EXPIRY_LEASES {
            if self.client.context().is_over() {
                break;
            }
            let Some(mut lease_history) = self.grant(TTL_LEAST).await else { continue };
            if self.attach(&mut lease_history).await {
                held.push(lease_history);
            } else {
                lease_histories.push(lease_history);
            }
        }
        for lease_history in &mut held {
            if self.client.context().is_over() {
                break;
            }
            let ends = lease_history.grants.last().map_or(Duration::ZERO, |grant| grant.answered_at + grant.ttl);
            let late = Duration::from_millis(self.client.below(LATE_MS_MAX));
            rt::sleep((ends + late).saturating_sub(self.client.context().timeline.now())).await;
            self.renew(lease_history).await;
        }
        rt::sleep(Duration::from_millis(self.client.below(500))).await;
        for lease_history in &mut held {
            self.observe(lease_history).await;
        }
        lease_histories.extend(held);
        lease_histories
    }

    /// Grants an ID again as soon as its lease has ended. An expiry of the old lease must not end the new one. Only the
    /// new one has a key, and a history.
    async fn reuse_id(&mut self) -> Vec<LeaseHistory> {
        let Some(mut old) = self.grant(TTL_LEAST).await else { return Vec::new() };
        rt::sleep(Duration::from_secs(TTL_LEAST) - Duration::from_millis(self.client.below(LATE_MS_MAX))).await;
        // A revocation or a grant with an unknown outcome could take effect at any later time.
        if self.client.below(2) == 0 && self.revoke(&mut old).await == Completion::Unknown {
            return Vec::new();
        }
        for _ in 0..REUSE_ATTEMPTS {
            match self.grant_id(old.id, TTL_LEAST).await {
                Ok(mut new) => {
                    if self.attach(&mut new).await {
                        rt::sleep(Duration::from_millis(self.client.below(1500))).await;
                        self.renew(&mut new).await;
                        rt::sleep(Duration::from_secs(1)).await;
                        self.observe(&mut new).await;
                    }
                    return vec![new];
                }
                Err(Completion::Failed) if !self.client.context().is_over() => {}
                Err(_) => break,
            }
            rt::sleep(Duration::from_millis(self.client.below(50))).await;
        }
        Vec::new()
    }

    fn log(&self, what: impl Into<String>) -> Duration {
        self.client.context().timeline.record(&format!("{NAME} {}", self.client.process.0), what)
    }

    fn count(&self, completion: Completion) {
        let mut record = self.record.lock();
        record.counts = record.counts.and(OperationCounts::of([completion]));
    }

    /// `None` if it was not granted, or the outcome is unknown.
    async fn one_lease(&mut self) -> Option<LeaseHistory> {
        let ttl = TTL_LEAST + self.client.below(TTL_MOST - TTL_LEAST + 1);
        let mut lease_history = self.grant(ttl).await?;
        if !self.attach(&mut lease_history).await {
            return Some(lease_history);
        }
        if self.client.below(2) == 0 && !self.renew_late(&mut lease_history).await {
            return Some(lease_history);
        }
        let renewals = self.client.below(6);
        for visit in 0..VISITS_MAX {
            rt::sleep(Duration::from_millis(50 + self.client.below(800))).await;
            if visit < renewals && !self.renew(&mut lease_history).await {
                break;
            }
            if visit == renewals && self.client.below(4) == 0 {
                self.revoke(&mut lease_history).await;
            }
            if self.observe(&mut lease_history).await == Some(false) || self.client.context().is_over() {
                break;
            }
        }
        Some(lease_history)
    }

    /// `None` if it was not granted, or the outcome is unknown.
    async fn grant(&mut self, ttl: u64) -> Option<LeaseHistory> {
        self.grant_id(0, ttl).await.ok()
    }

    /// With 0, the server chooses the ID.
    async fn grant_id(&mut self, id: i64, ttl: u64) -> Result<LeaseHistory, Completion> {
        let requested = self.log(format!("grant {ttl} s ..."));
        let grant = LeaseGrantRequest { ttl: i64::try_from(ttl).expect("small"), id };
        let granted = await_response(LeaseClient::new(self.client.random_channel()).lease_grant(grant)).await;
        self.count(completion_of(&granted));
        let CallResult::Ok(granted) = granted else { return Err(completion_of(&granted)) };
        let answered = self.log(format!("granted {:x} for {} s", granted.id, granted.ttl));
        let grant = TtlGrant { requested_at: requested, answered_at: answered, ttl: seconds(granted.ttl) };
        let wanted = Duration::from_secs(ttl);
        Ok(LeaseHistory { id: granted.id, requested_ttl: wanted, grants: vec![grant], ..LeaseHistory::default() })
    }

    /// Returns whether the key has the lease.
    async fn attach(&mut self, lease_history: &mut LeaseHistory) -> bool {
        let put = PutRequest { key: key_of(lease_history.id), lease: lease_history.id, ..PutRequest::default() };
        let requested = self.client.context().timeline.now();
        match await_response(KvClient::new(self.client.random_channel()).put(put)).await {
            CallResult::Ok(_) => true,
            CallResult::Failed(why) if why.contains("lease not found") => {
                let answered = self.log(format!("{:x} has no lease any more", lease_history.id));
                lease_history.observations.push(LeaseObservation {
                    requested_at: requested,
                    answered_at: answered,
                    is_alive: false,
                });
                false
            }
            CallResult::Failed(_) | CallResult::Unknown(_) | CallResult::Unexpected(_) => {
                // The key may appear later or never, so it cannot be checked.
                lease_history.id = 0;
                false
            }
        }
    }

    /// Renews at about the time of expiry. Returns whether the lease may still be alive.
    async fn renew_late(&mut self, lease_history: &mut LeaseHistory) -> bool {
        let ttl = lease_history.grants.last().map_or(Duration::ZERO, |grant| grant.ttl);
        rt::sleep(ttl + Duration::from_millis(self.client.below(LATE_MS_MAX))).await;
        self.renew(lease_history).await
    }

    /// Returns whether the lease may still be alive.
    async fn renew(&mut self, lease_history: &mut LeaseHistory) -> bool {
        let requested = self.log(format!("renew {:x} ...", lease_history.id));
        let id = lease_history.id;
        let answer = await_response(keep_alive(LeaseClient::new(self.client.random_channel()), id)).await;
        self.count(completion_of(&answer));
        let CallResult::Ok(answer) = answer else { return true };
        let answered = self.log(format!("renewed {id:x}: {} s", answer.ttl));
        if answer.ttl > 0 {
            lease_history.grants.push(TtlGrant {
                requested_at: requested,
                answered_at: answered,
                ttl: seconds(answer.ttl),
            });
        } else {
            lease_history.observations.push(LeaseObservation {
                requested_at: requested,
                answered_at: answered,
                is_alive: false,
            });
        }
        answer.ttl > 0
    }

    async fn revoke(&mut self, lease_history: &mut LeaseHistory) -> Completion {
        lease_history.revoked = Some(self.log(format!("revoke {:x} ...", lease_history.id)));
        let answer = await_response(
            LeaseClient::new(self.client.random_channel()).lease_revoke(LeaseRevokeRequest { id: lease_history.id }),
        )
        .await;
        self.count(completion_of(&answer));
        completion_of(&answer)
    }

    async fn observe(&mut self, lease_history: &mut LeaseHistory) -> Option<bool> {
        let seen = read_lease_key(&mut self.client, lease_history).await;
        self.count(if seen.is_some() { Completion::Ok } else { Completion::Failed });
        if seen == Some(false) {
            self.log(format!("{:x} has ended", lease_history.id));
        }
        seen
    }
}

async fn read_lease_key(client: &mut Client, lease_history: &mut LeaseHistory) -> Option<bool> {
    if lease_history.id == 0 {
        return None;
    }
    let requested = client.context().timeline.now();
    let get = RangeRequest { key: key_of(lease_history.id), ..RangeRequest::default() };
    let answer = await_response(KvClient::new(client.random_channel()).range(get)).await.ok()?;
    let is_alive = answer.count > 0;
    lease_history.observations.push(LeaseObservation {
        requested_at: requested,
        answered_at: client.context().timeline.now(),
        is_alive,
    });
    Some(is_alive)
}

/// One renewal on its own stream.
pub async fn keep_alive(
    mut client: LeaseClient<net::Channel>,
    id: i64,
) -> Result<Response<LeaseKeepAliveResponse>, Status> {
    let requests = futures::stream::iter([LeaseKeepAliveRequest { id }]);
    let mut answers = client.lease_keep_alive(requests).await?.into_inner();
    match answers.message().await? {
        Some(answer) => Ok(Response::new(answer)),
        None => Err(Status::unavailable("the stream ended without an answer")),
    }
}

fn key_of(id: i64) -> Bytes {
    Bytes::from(format!("{NAME}/{id:x}"))
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn completion_of<T>(answer: &CallResult<T>) -> Completion {
    match answer {
        CallResult::Ok(_) => Completion::Ok,
        CallResult::Failed(_) => Completion::Failed,
        CallResult::Unknown(_) | CallResult::Unexpected(_) => Completion::Unknown,
    }
}
