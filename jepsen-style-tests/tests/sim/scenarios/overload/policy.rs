//! Scenarios of limits, switches and reads with bounded staleness.

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt::nemesis;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use holdfast_proto::metadata::MAX_STALENESS_MS;
use holdfast_proto::v1::policy_client::PolicyClient;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{Limit, SetLimitRequest, SetSwitchRequest, Switch, Tenant, tenant};
use madsim::time::sleep;
use tonic::Request;

use super::{put, range, start};
use crate::scenarios::basic::{Acked, check_everything, put_without, read};
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(5);

fn prefix(prefix: &'static str) -> Option<Tenant> {
    Some(Tenant { tenant: Some(tenant::Tenant::Prefix(prefix.into())) })
}

/// Turns the prefix `off/` on or off.
async fn switch(cluster: &SimCluster, node: NodeIndex, is_on: bool) {
    let (feature, author, reason) = (Feature::Tenant.into(), "eve".into(), "incident".into());
    let switch = Some(Switch { feature, tenant: prefix("off/"), author, reason, ..Switch::default() });
    let call = async move {
        PolicyClient::new(SimCluster::channel(node)).set_switch(SetSwitchRequest { switch, is_on }).await
    };
    cluster.client().spawn(call).await.expect("the client runs").expect("a quorum answers");
}

/// A member that got its state as a snapshot enforces a switch and a limit of storage, also after the leader is lost.
pub async fn policy_in_snapshot(trace: Trace) {
    let (cluster, mut acked) = (start(&trace).await, Acked::new());
    let leader = cluster.wait_leader(None).await;
    let absent = (leader + 1) % cluster.len();
    cluster.crash(absent, CrashPolicy::LoseUnsynced);
    let limit = Some(Limit { tenant: prefix("app/"), keys: 2, ..Limit::default() });
    let call = async move { PolicyClient::new(SimCluster::channel(leader)).set_limit(SetLimitRequest { limit }).await };
    cluster.client().spawn(call).await.expect("the client runs").expect("two members are a quorum");
    switch(&cluster, leader, false).await;
    put(&cluster, leader, "app/1", &[], TIMEOUT).await.expect("the first key");
    put_without(&cluster, absent, 0..300, &mut acked).await;
    cluster.restart(absent);
    cluster.converge().await;
    cluster.crash(leader, CrashPolicy::LoseUnsynced);
    while read(&cluster, absent, "app/1".into()).await.is_none() {}
    put(&cluster, absent, "app/2", &[], TIMEOUT).await.expect("the second key");
    for (key, error) in [("app/3", "has 2 of 2 keys"), ("off/1", "switched off")] {
        let status = put(&cluster, absent, key, &[], TIMEOUT).await.map(drop).expect_err(error);
        assert!(status.message().contains(error), "{status}");
    }
    cluster.restart(leader);
    check_everything(&cluster, &trace, &acked).await;
}

/// The deletion of a key that a member has not applied yet does not pass its switch as the release of a lock.
pub async fn deletion_on_slow_member(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let slow = (leader + 1) % cluster.len();
    // Through this member, so that it has applied the switch.
    switch(&cluster, slow, false).await;
    nemesis::set_disk_stalled(cluster.machine_id(slow), true);
    switch(&cluster, leader, true).await;
    put(&cluster, leader, "off/123", &[], TIMEOUT).await.expect("it is on");
    switch(&cluster, leader, false).await;
    let delete = DeleteRangeRequest { key: "off/123".into(), ..DeleteRangeRequest::default() };
    let deleting = cluster.client().spawn(async move { SimCluster::kv(slow).delete_range(delete).await });
    sleep(Duration::from_millis(200)).await;
    nemesis::set_disk_stalled(cluster.machine_id(slow), false);
    deleting.await.expect("the client runs").expect_err("it is off");
    switch(&cluster, leader, true).await;
    assert_eq!(range(&cluster, "off/123", "").await.count, 1);
}

/// A member that is cut off answers within the bound of staleness, and never lacks an older write.
pub async fn bounded_staleness(trace: Trace) {
    const BOUND: Duration = Duration::from_secs(1);
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let node = (leader + 1) % cluster.len();
    let count = async || {
        let mut request = Request::new(RangeRequest { key: "key".into(), ..RangeRequest::default() });
        request.set_timeout(BOUND);
        request.metadata_mut().insert(MAX_STALENESS_MS, (BOUND.as_millis() as u64).into());
        let call = cluster.client().spawn(async move { SimCluster::kv(node).range(request).await });
        call.await.expect("the client runs").ok().map(|response| response.into_inner().count)
    };
    sleep(BOUND).await;
    assert_eq!(count().await, Some(0));
    cluster.isolate(node);
    put(&cluster, leader, "key", &[], TIMEOUT).await.expect("two members are a quorum");
    assert_eq!(count().await, Some(0), "a read within the bound needed the leader");
    sleep(BOUND).await;
    assert_eq!(count().await, None, "a read was staler than its bound");
}

#[test]
fn policy_in_snapshot_under_many_seeds() {
    under_many_seeds(policy_in_snapshot);
}

#[test]
fn deletion_on_slow_member_under_many_seeds() {
    under_many_seeds(deletion_on_slow_member);
}

#[test]
fn bounded_staleness_under_many_seeds() {
    under_many_seeds(bounded_staleness);
}
