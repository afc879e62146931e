//! Clients beside the workload: two that never leave the source, and one that changes users and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserDeleteRequest, AuthUserListRequest, LeaseGrantRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};
use madsim::rand::seq::IteratorRandom as _;
use madsim::rand::{Rng as _, thread_rng};

use super::may_be_fenced;
use crate::campaign::regions::{log, random_duration};
use crate::testbed::sim::migration::{Migration, SOURCE, TARGET};
use crate::workload::{CallResult, Client, WorkloadContext, await_response, keep_alive};

const SHORT_TTL: Duration = Duration::from_secs(5);
/// Longer than a campaign.
const LONG_TTL_S: i64 = 9_000;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// The lease is renewed for so long after the cut-over.
const RENEWALS_AFTER_CUTOVER: Duration = Duration::from_secs(12);
const MILLION: u32 = 1_000_000;

/// Also during and after the cut-over; the history shows whether one of these writes was too late. Some keys are
/// outside a prefix, and make gaps in the target's revisions.
pub(super) async fn write_at_source(migration: &Migration, context: &WorkloadContext) {
    while !context.is_over() {
        let key = if thread_rng().gen_ratio(1, 3) { "other".into() } else { migration.key("late") };
        let _any_outcome = rt::timeout(Duration::from_millis(500), migration.put(SOURCE, key)).await;
        rt::sleep(random_duration(if migration.has_moved() { 1_000 } else { 200 })).await;
    }
}

/// Holds one lease after the other, and renews them only at the source. The target must keep their keys.
pub(super) async fn renew_at_source(migration: &Migration, context: &WorkloadContext) {
    while !migration.has_moved() {
        let _lost = hold_lease(migration, context).await;
        rt::sleep(RENEWAL_INTERVAL).await;
    }
}

/// Ends once the lease may have expired: a fenced source cannot revoke it, and its next leader would renew it again.
async fn hold_lease(migration: &Migration, context: &WorkloadContext) -> Option<()> {
    let ttl = SHORT_TTL * MILLION / (MILLION + u32::try_from(context.clock_drift_ppm).expect("far below one"));
    let mut promised_until = rt::now() + ttl;
    let grant = LeaseGrantRequest { ttl: SHORT_TTL.as_secs().cast_signed(), id: 0 };
    let lease = await_response(LeaseClient::new(migration.channel(SOURCE)).lease_grant(grant)).await.ok()?.id;
    let key = migration.key(&format!("held/{lease:x}"));
    let put = PutRequest { key: key.clone(), lease, ..PutRequest::default() };
    await_response(KvClient::new(migration.channel(SOURCE)).put(put)).await.ok()?;
    let mut last_renewal = rt::now() + RENEWALS_AFTER_CUTOVER;
    while rt::now() < promised_until.min(last_renewal) {
        let (requested, has_begun) = (rt::now(), migration.row().generation != 0);
        if !migration.has_moved() {
            last_renewal = requested + RENEWALS_AFTER_CUTOVER;
        }
        let renewal = rt::timeout(RENEWAL_INTERVAL, keep_alive(LeaseClient::new(migration.channel(SOURCE)), lease));
        if matches!(renewal.await, Ok(Ok(it)) if it.get_ref().ttl > 0) && rt::now() < promised_until {
            promised_until = requested + ttl;
        }
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let read = rt::timeout(RENEWAL_INTERVAL, KvClient::new(migration.channel(TARGET)).range(get)).await;
        if has_begun && matches!(read, Ok(Ok(it)) if it.get_ref().count == 0) && rt::now() < promised_until {
            context.report_bad_response(&format!("the target has ended lease {lease:x}, which the source renews"));
            return None;
        }
        rt::sleep(RENEWAL_INTERVAL).await;
    }
    Some(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    User(i64),
    Lease(i64),
}

/// Creates and deletes users and long leases. These make no events, so the target must find them by other means.
pub(super) struct Administrator {
    client: Client,
    /// Whether each exists. Without those whose last change has an unknown outcome.
    objects: BTreeMap<Object, bool>,
}

impl Administrator {
    pub fn new(context: &WorkloadContext) -> Self {
        Self { client: Client::new(context, 0), objects: BTreeMap::new() }
    }

    pub async fn run(&mut self, migration: &Migration) {
        for number in 1.. {
            rt::sleep(random_duration(3_000)).await;
            if self.client.context().is_over() {
                return;
            }
            let existing = self.objects.iter().filter(|(_, exists)| **exists).choose(&mut thread_rng());
            let (object, creates) = match (existing, thread_rng().gen_range(0..10)) {
                (Some((object, _)), 0..=2) => (*object, false),
                (_, 3) => (Object::User(number), true),
                _ => (Object::Lease(number), true),
            };
            // The source of a prefix keeps its own users and leases afterwards.
            if may_be_fenced(migration) {
                continue;
            }
            let result = self.change(object, creates).await;
            log(self.client.context(), "administrator", format!("{object:?} shall exist: {creates}; {result:?}"));
            match result {
                CallResult::Ok(()) => drop(self.objects.insert(object, creates)),
                CallResult::Failed(_) => {}
                CallResult::Unknown(_) | CallResult::Unexpected(_) => drop(self.objects.remove(&object)),
            }
        }
    }

    async fn change(&mut self, object: Object, creates: bool) -> CallResult<()> {
        let channel = self.client.random_channel();
        let (mut users, mut leases) = (AuthClient::new(channel.clone()), LeaseClient::new(channel));
        match object {
            Object::User(number) if creates => {
                let request =
                    AuthUserAddRequest { name: number.to_string(), password: "x".into(), ..Default::default() };
                await_response(users.user_add(request)).await.map(drop)
            }
            Object::User(number) => {
                await_response(users.user_delete(AuthUserDeleteRequest { name: number.to_string() })).await.map(drop)
            }
            Object::Lease(id) if creates => {
                await_response(leases.lease_grant(LeaseGrantRequest { id, ttl: LONG_TTL_S })).await.map(drop)
            }
            Object::Lease(id) => await_response(leases.lease_revoke(LeaseRevokeRequest { id })).await.map(drop),
        }
    }

    /// On the target, after the cut-over.
    pub async fn check(&self, migration: &Migration) -> Result<(), String> {
        let channel = migration.channel(TARGET);
        let users = await_response(AuthClient::new(channel.clone()).user_list(AuthUserListRequest {})).await;
        let users = users.ok().ok_or("no list of users")?.users;
        for (object, exists) in &self.objects {
            let is_found = match *object {
                Object::User(number) => users.contains(&number.to_string()),
                Object::Lease(id) => {
                    let request = LeaseTimeToLiveRequest { id, keys: false };
                    let lease = await_response(LeaseClient::new(channel.clone()).lease_time_to_live(request)).await;
                    lease.ok().ok_or("no answer about a lease")?.granted_ttl == LONG_TTL_S
                }
            };
            if is_found != *exists {
                return Err(format!("{object:?} {}", if *exists { "is missing" } else { "was deleted, but exists" }));
            }
        }
        Ok(())
    }
}
