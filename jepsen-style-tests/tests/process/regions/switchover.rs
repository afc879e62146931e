//! Planned switches.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{AttachedKeys, Switchover, Update};
use holdfast_jepsen::testbed::process::WAIT_TIMEOUT;

use super::fixture::{Region, pair};
use crate::archive::fixture::{Store, expect};

#[tokio::test(flavor = "multi_thread")]
async fn switchover_there_and_back_keeps_revisions_leases_and_watches() {
    let (east, west) = pair(1).await;
    let client = east.cluster.client();
    let lease = client.lease_grant(600).await.unwrap().id;
    let first = client.put("leased", "value").lease(lease).await.unwrap().header.unwrap().revision;
    let mut watch = client.watch("key").await.unwrap();

    for (epoch, from, to) in [(1, &east, &west), (2, &west, &east)] {
        // The second run finds that all is done.
        (0..2).for_each(|_| expect(&from.switch_to(to), 0, &[]));
        assert_eq!(to.put("key", "value").await, first + epoch);
        from.expect_rejection("put key wrong", to);
        assert!(to.cluster.client().lease_time_to_live(lease, AttachedKeys::Skip).await.unwrap().ttl > 0);
        from.wait_equal(to).await;
        assert_eq!(from.wait_role(Role::Secondary).await.epoch, epoch as u64);
        to.wait_probes(200).await;
        from.wait_probes(503).await;
        match tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap() {
            Update::Events { events, .. } => assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, first + epoch),
            Update::Progress { .. } => panic!("progress was not requested"),
        }
    }
    client.lease_revoke(lease).await.unwrap();
    assert_eq!(east.keys("leased").await, []);
    west.wait_equal(&east).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_expires_only_on_the_primary() {
    let (east, west) = pair(1).await;
    let client = east.cluster.client();
    let lease = client.lease_grant(10).await.unwrap().id;
    client.put("leased", "value").lease(lease).await.unwrap();
    expect(&east.ctl(&format!("replication demote --to {}", west.urls())), 0, &[]);
    tokio::time::sleep(Duration::from_secs(12)).await;
    for region in [&east, &west] {
        expect(&region.ctl("get leased --consistency s"), 0, &["value"]);
    }
    expect(&west.ctl("replication promote"), 0, &[]);
    west.wait_ctl("lease list", 0, "found 0 leases").await;
    east.wait_equal(&west).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_switchover_is_completed_by_the_next() {
    let (mut east, mut west) = pair(1).await;
    let revision = east.put("key", "first").await;
    expect(&east.ctl(&format!("replication demote --to {}", west.urls())), 0, &[]);
    west.kill();
    east.kill();
    east.spawn();
    east.wait_for("demotion", |status| status.successor.is_some()).await;
    assert_ne!(east.switch_to(&west).code, Some(0));
    east.expect_rejection("put key wrong", &west);
    east.wait_probes(503).await;

    west.spawn();
    west.wait_for("start", |_| true).await;
    expect(&east.switch_to(&west), 0, &[]);
    assert_eq!(west.put("key", "second").await, revision + 1);
    east.wait_equal(&west).await;
}

/// As when a client repeats a demotion that is slow.
#[tokio::test(flavor = "multi_thread")]
async fn overlapping_demotions_all_succeed() {
    let (east, west) = pair(1).await;
    let (from, to) = (east.cluster.client(), west.cluster.client());
    let switchover = Switchover::new(&from, &to);
    for demoted in futures::future::join_all((0..8).map(|_| switchover.demote(|_| {}))).await {
        assert!(demoted.unwrap().is_demoted());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn switchover_goes_back_if_the_successor_cannot_read_the_demotion() {
    let east = Region::primary(Store::directory(), 1).await;
    let mut west = Region::secondary("west", 1, &east).await;
    let status = west.wait_role(Role::Secondary).await;
    west.kill();
    east.demote(status).await;
    east.hide_archive();
    west.spawn();
    west.wait_for("start", |_| true).await;
    assert_ne!(east.switch_to(&west).code, Some(0));
    east.put("key", "value").await;

    east.return_archive();
    expect(&west.ctl("replication promote"), 1, &[]);
    west.wait_equal(&east).await;
    expect(&east.switch_to(&west), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_secondaries_only_the_successor_is_promoted() {
    let (east, west) = pair(1).await;
    let north = Region::secondary("north", 1, &east).await;
    expect(&east.ctl(&format!("replication demote --to {}", west.urls())), 0, &[]);
    north.wait_for("demotion", |status| status.successor.is_some()).await;
    expect(&north.ctl("replication promote"), 1, &["west"]);
    expect(&east.switch_to(&north), 1, &["west"]);

    expect(&east.ctl(&format!("replication promote --back-from {}", west.urls())), 0, &[]);
    expect(&west.ctl("replication promote"), 1, &[]);
    for (from, to, other) in [(&east, &north, &west), (&north, &west, &east)] {
        expect(&from.switch_to(to), 0, &[]);
        to.put("key", "value").await;
        for secondary in [from, other] {
            secondary.wait_equal(to).await;
            secondary.expect_rejection("put key wrong", to);
        }
    }
}
