//! Planned switches that are interrupted, repeated or undone, and a client that follows them.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Switchover, SwitchoverError};
use holdfast_base::env::CrashPolicy;
use holdfast_client::Client;
use holdfast_jepsen::testbed::sim::{Region, StoreFaults, Trace};
use holdfast_proto::v1::promote_request::Force;
use madsim::time::sleep;

use super::{EAST, PREFIX, WEST, follow, key, put_keys, run, single_members, switch, wait_equal, wait_status};
use crate::scenarios::client::assert_rejected;
use crate::under_many_seeds;

async fn put_revision(client: &Client) -> i64 {
    client.put(key(0), "").await.expect("the primary accepts writes").header.expect("a header").revision
}

/// The rejection of a write must name the cluster that accepts it.
async fn assert_points_to(client: &Client, primary: Region) {
    let error = client.put(key(0), "wrong").await.expect_err("a rejection").to_string();
    assert!(error.contains("not the primary") && error.contains(&primary.client_url(0)), "{error}");
}

/// A client with the endpoints of both clusters writes each key once and renews its lease, while the primary goes there
/// and back. It also finds a primary that was promoted by force.
async fn client_of_both_clusters(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        let both = regions.client(&[WEST, EAST], None).with_timeout(Duration::from_secs(60));
        let lease = both.lease_grant(10).await.expect("a lease").id;
        let mut renewals = both.lease_keep_alive(lease).await.expect("a renewal");
        let mut written = 0;
        for (from, to) in [(&east, &west), (&west, &east)] {
            let is_switched = Cell::new(false);
            let write = async {
                while !is_switched.get() {
                    put_keys(&both, written..written + 1).await;
                    written += 1;
                    sleep(Duration::from_millis(20)).await;
                }
            };
            futures::join!(write, async {
                switch(from, to).await;
                is_switched.set(true);
            });
            // The first may be from before the switch.
            for _ in 0..2 {
                renewals.renewed().await.expect("the lease lasts");
            }
        }
        let stored = both.get(PREFIX).prefix().await.expect("a read").kvs;
        assert_eq!(stored.iter().map(|kv| kv.version).collect::<Vec<_>>(), vec![1; written]);
        wait_equal(regions, &[EAST, WEST]).await;

        regions.cluster(EAST).kill(0);
        west.promote_by_force(2, Force::default()).await.expect("a forced promotion");
        both.put("after", "").await.expect("the client finds the new primary");
    })
    .await;
}

/// Both clusters lose power after the demotion. No cluster accepts writes until the successor is back, and a second run
/// completes the switch.
async fn interrupted_switchover(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        let revision = put_revision(&east).await;
        let switchover = Switchover::new(&east, &west);
        switchover.demote(|_| {}).await.expect("a demotion");
        for region in [EAST, WEST] {
            regions.cluster(region).crash(0, CrashPolicy::KeepSubset);
        }
        regions.cluster(EAST).restart(0);
        wait_status(&east, "the demotion", |status| status.successor.is_some()).await;
        switchover.run(|_| {}).await.expect_err("the successor is down");
        assert_points_to(&east, WEST).await;

        regions.cluster(WEST).restart(0);
        wait_status(&west, "a start", |_| true).await;
        switch(&east, &west).await;
        assert_eq!(put_revision(&west).await, revision + 1);
        wait_equal(regions, &[EAST, WEST]).await;
    })
    .await;
}

/// As when a client repeats a demotion that is slow: all of them succeed.
async fn overlapping_demotions(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        wait_equal(regions, &[EAST, WEST]).await;
        let switchover = Switchover::new(&east, &west);
        for demoted in join_all((0..8).map(|_| switchover.demote(|_| {}))).await {
            assert!(demoted.expect("a demotion").is_demoted());
        }
    })
    .await;
}

/// The successor cannot read the demotion, so the switch goes back. The successor is not promoted when it finds that
/// demotion later.
async fn unreadable_demotion(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        let ready = wait_status(&west, "a possible successor", |status| status.obstacle.is_empty()).await;
        regions.cluster(WEST).object_store_of(EAST).set_faults(StoreFaults::AWAY);
        east.demote(ready.epoch, ready.cluster.expect("its cluster")).await.expect("a demotion");
        regions.set_store_faults(EAST, StoreFaults::AWAY);
        let switched = Switchover::new(&east, &west).run(|_| {}).await;
        assert!(matches!(switched, Err(SwitchoverError::WentBack(_))), "{switched:?}");
        put_keys(&east, 0..1).await;

        regions.set_store_faults(EAST, StoreFaults::default());
        west.promote(ready.epoch).await.expect_err("a promotion after a decline");
        wait_equal(regions, &[EAST, WEST]).await;
        switch(&east, &west).await;
    })
    .await;
}

/// Of two secondaries, only the successor can be promoted. The other one follows each new primary.
async fn two_secondaries(trace: Trace) {
    const NORTH: Region = Region(2);
    run(trace, single_members::<3>(), async |regions| {
        let (east, west) = follow(regions).await;
        regions.init_secondary(NORTH, EAST, Duration::ZERO).await;
        let north = regions.client(&[NORTH], None);
        let to_west = Switchover::new(&east, &west);
        let epoch = to_west.demote(|_| {}).await.expect("a demotion").epoch;
        wait_status(&north, "the demotion", |status| status.successor.is_some()).await;
        assert_rejected(north.promote(epoch).await, &WEST.to_string());
        let to_north = Switchover::new(&east, &north).run(|_| {}).await.expect_err("another successor").to_string();
        assert!(to_north.contains(&WEST.to_string()), "{to_north}");
        to_west.go_back().await.expect("the old primary");
        west.promote(epoch).await.expect_err("a promotion after a decline");

        for (from, to, primary, other) in [(&east, &north, NORTH, &west), (&north, &west, WEST, &east)] {
            switch(from, to).await;
            put_keys(to, 0..1).await;
            wait_equal(regions, &[EAST, WEST, NORTH]).await;
            assert_points_to(from, primary).await;
            assert_points_to(other, primary).await;
        }
    })
    .await;
}

#[test]
fn client_of_both_clusters_under_many_seeds() {
    under_many_seeds(client_of_both_clusters);
}

#[test]
fn interrupted_switchover_under_many_seeds() {
    under_many_seeds(interrupted_switchover);
}

#[test]
fn overlapping_demotions_under_many_seeds() {
    under_many_seeds(overlapping_demotions);
}

#[test]
fn unreadable_demotion_under_many_seeds() {
    under_many_seeds(unreadable_demotion);
}

#[test]
fn two_secondaries_under_many_seeds() {
    under_many_seeds(two_secondaries);
}
