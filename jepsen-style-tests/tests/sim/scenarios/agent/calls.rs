//! Calls through the agent: none fails while a quorum lives, and no write is executed twice.

use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::Options;
use holdfast_client::retry::{FailureKind, classify};
use holdfast_jepsen::testbed::sim::{SimAgent, SimCluster, Trace};
use holdfast_node::net::Channel;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    AuthenticateRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use holdfast_proto::metadata::IDEMPOTENCY_KEY;
use madsim::time::{sleep, timeout};
use tonic::Code;

use super::outages::{Outage, Outages};
use super::{expect_answer, get, pause_randomly, put, run, with_metadata};
use crate::scenarios::archive::regions::{enable_auth, root};
use crate::scenarios::basic::wait_calm;
use crate::scenarios::client::connect;
use crate::under_many_seeds;

const RANGE: &str = "/etcdserverpb.KV/Range";
/// Each may use the keys that begin with the name.
const USERS: [&str; 3] = ["alice", "bob", "carol"];
const PASSWORD: &str = "secret";
/// Of the agent for a call without a deadline, and a margin.
const ERROR_TIMEOUT: Duration = Duration::from_secs(7);

/// Takes one key through its life. The answer to each write would show a second execution.
pub(super) async fn write_and_delete(channel: Channel, key: &str) {
    let mut kv = KvClient::new(channel);
    let created = expect_answer("a put", kv.put(PutRequest { prev_kv: true, ..put(key) })).await;
    assert_eq!(created.prev_kv, None, "a put was executed twice");
    pause_randomly(200).await;

    let is_first_version = Compare {
        key: key.to_owned().into(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put(key))) }];
    let txn = TxnRequest { compare: vec![is_first_version], success, failure: Vec::new() };
    assert!(expect_answer("a transaction", kv.txn(txn)).await.succeeded, "a write was executed twice");
    let read = expect_answer("a read", kv.range(get(key))).await;
    assert_eq!(read.kvs[0].version, 2, "a write was executed twice");
    pause_randomly(200).await;

    let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    assert_eq!(expect_answer("a deletion", kv.delete_range(delete)).await.deleted, 1, "a deletion was executed twice");
}

/// A second grant would leave a lease behind, and a second revocation would fail.
async fn grant_and_revoke(channel: Channel) {
    let mut leases = LeaseClient::new(channel);
    let id = expect_answer("a grant", leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 })).await.id;
    let query = LeaseTimeToLiveRequest { id, keys: false };
    assert!(expect_answer("a query of a lease", leases.lease_time_to_live(query)).await.ttl > 0);
    pause_randomly(200).await;
    expect_answer("a revocation", leases.lease_revoke(LeaseRevokeRequest { id })).await;
}

/// Runs an application for each of [`USERS`], with the channel of the same index.
async fn call_during_outages(cluster: &SimCluster, agent: &SimAgent, channels: &[Channel], kinds: &[Outage]) {
    let outages = Outages::new(cluster, agent);
    let application = async |(key, channel): (&str, &Channel)| {
        while !outages.is_over() {
            write_and_delete(channel.clone(), key).await;
            grant_and_revoke(channel.clone()).await;
        }
    };
    futures::join!(join_all(USERS.into_iter().zip(channels).map(application)), outages.run(kinds, RANGE));
}

/// Some applications send a deadline with their calls, and some do not.
pub async fn calls_survive_outages(trace: Trace) {
    run(trace, async |cluster, agent| {
        let channels = [agent.channel(), agent.channel(), with_metadata(agent.channel(), "grpc-timeout", "3S")];
        call_during_outages(cluster, agent, &channels, &Outage::ALL).await;
        let left = expect_answer("a list", LeaseClient::new(agent.channel()).lease_leases(LeaseLeasesRequest {})).await;
        assert_eq!(left.leases, [], "a grant was executed twice");
    })
    .await;
}

async fn add_users(cluster: &SimCluster) {
    enable_auth(&connect(0..cluster.len(), Options::default())).await;
    let admin = connect(0..cluster.len(), Options { login: Some(root()), ..Options::default() });
    for user in USERS {
        admin.role_add(user).await.expect("a role");
        admin.role_grant_permission(user, Access::Readwrite, PermittedKeys::prefix(user)).await.expect("a permission");
        admin.user_add(user, Some(PASSWORD)).await.expect("a user");
        admin.user_grant_role(user, user).await.expect("a grant");
    }
}

async fn log_in(agent: &SimAgent, user: &str) -> Channel {
    let request = AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
    let token = expect_answer("a login", AuthClient::new(agent.channel()).authenticate(request)).await.token;
    with_metadata(agent.channel(), "token", &token)
}

/// The cluster keeps the outcomes of keys for each user. Each call has the permissions of its own token.
async fn users_survive_outages(trace: Trace) {
    run(trace, async |cluster, agent| {
        add_users(cluster).await;
        let channels = join_all(USERS.map(|user| log_in(agent, user))).await;
        call_during_outages(cluster, agent, &channels, &[Outage::Frozen, Outage::ResponsesLost]).await;

        let denied = KvClient::new(channels[0].clone()).put(put(USERS[1])).await.expect_err("another user's key");
        assert_eq!((denied.code(), denied.message()), (Code::PermissionDenied, "etcdserver: permission denied"));
        let anonymous = KvClient::new(agent.channel()).put(put(USERS[0])).await.expect_err("no token");
        assert_eq!(anonymous.message(), "etcdserver: user name is empty");

        // An application's own key is passed on.
        for (user, channel) in USERS.into_iter().zip(channels) {
            let mut kv = KvClient::new(with_metadata(channel.clone(), IDEMPOTENCY_KEY, "order-17"));
            for _ in 0..2 {
                expect_answer("a put with a key", kv.put(put(user))).await;
            }
            assert_eq!(expect_answer("a read", KvClient::new(channel).range(get(user))).await.kvs[0].version, 1);
        }
    })
    .await;
}

/// Without a quorum, calls that have no deadline end with an error that names the cause. Once a call has failed so, a
/// write has no unknown outcome. Serializable reads go on, and all calls work again when the quorum is back.
async fn calls_without_quorum(trace: Trace) {
    run(trace, async |cluster, agent| {
        let mut kv = KvClient::new(agent.channel());
        expect_answer("a put", kv.put(put("before"))).await;
        cluster.converge().await;
        let leader = cluster.wait_leader(None).await;
        cluster.kill(leader);
        cluster.pause((leader + 1) % 3);
        sleep(Duration::from_secs(3)).await;

        let read = timeout(ERROR_TIMEOUT, kv.range(get("before"))).await.expect("the read ends").map(drop);
        let write = timeout(ERROR_TIMEOUT, kv.put(put("during"))).await.expect("the write ends").map(drop);
        let [read, write] = [read, write].map(|result| result.expect_err("there is no quorum"));
        for error in [&read, &write] {
            assert_eq!(error.code(), Code::Unavailable, "{error:?}");
            assert!(error.message().contains("no leader"), "the error does not name the cause: {error:?}");
        }
        let stale = RangeRequest { serializable: true, ..get("before") };
        assert_eq!(expect_answer("a serializable read", kv.range(stale)).await.count, 1);

        cluster.restart(leader);
        cluster.resume((leader + 1) % 3);
        wait_calm(cluster).await;
        write_and_delete(agent.channel(), "after").await;
        assert_eq!(classify(&write), FailureKind::NotExecuted);
        assert_eq!(expect_answer("a read", kv.range(get("during"))).await.count, 0, "executed despite {write:?}");
    })
    .await;
}

#[test]
fn calls_survive_outages_under_many_seeds() {
    under_many_seeds(calls_survive_outages);
}

#[test]
fn users_survive_outages_under_many_seeds() {
    under_many_seeds(users_survive_outages);
}

#[test]
fn calls_without_quorum_under_many_seeds() {
    under_many_seeds(calls_without_quorum);
}
