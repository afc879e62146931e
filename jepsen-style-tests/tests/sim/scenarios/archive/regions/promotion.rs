//! Promotions in situations that the campaigns do not reach.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys, Switch, Switchover, SwitchoverError};
use holdfast_base::rt;
use holdfast_base::types::MemberRole;
use holdfast_client::{AttachedKeys, Login};
use holdfast_jepsen::testbed::sim::{ClusterOptions, Region, StoreFaults, Trace};
use holdfast_proto::v1::lost_write::Kind;
use holdfast_proto::v1::promote_request::Force;
use holdfast_proto::v1::replication_status::Role;
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::sleep;

use super::{
    EAST, PREFIX, WEST, count_keys, enable_auth, follow, key, lost_writes, put_keys, root, run, single_members, switch,
    two_clusters, wait_equal, wait_status,
};
use crate::scenarios::client::assert_rejected;
use crate::under_many_seeds;

/// Both clusters have a witness and authentication. A client with the endpoints of both keeps its lock, and writes,
/// while the primary goes there and back.
pub async fn lock_across_switches(trace: Trace) {
    let options = ClusterOptions { roles: [(2, MemberRole::Witness)].into(), ..ClusterOptions::default() };
    run(trace, [options.clone(), options], async |regions| {
        enable_auth(&follow(regions).await.0).await;
        wait_equal(regions, &[EAST, WEST]).await;
        let [east, west, both] = [&[EAST][..], &[WEST], &[EAST, WEST]].map(|it| regions.client(it, Some(root())));
        let lock = both.lock("lock", 10).await.expect("a lock");
        for (round, (from, to)) in [(&east, &west), (&west, &east), (&east, &west)].into_iter().enumerate() {
            futures::join!(switch(from, to), put_keys(&both, round * 100..round * 100 + 100));
            sleep(Duration::from_secs(12)).await;
            lock.guarded().put("guarded", "").await.expect("the lock is held");
        }
        wait_equal(regions, &[EAST, WEST]).await;
        assert_eq!(count_keys(&east).await.expect("a read"), 300);
        west.auth_rotate().await.expect("new keys for tokens");
        west.create_base(|_| {}).await.expect("the client logs in again, also for a stream");
    })
    .await;
}

/// No cluster is the primary for longer than a lease lasts. It could not be renewed, so it has its full TTL afterwards,
/// whether the switch goes back or is completed. The successor that has declined is not promoted.
pub async fn long_demotion(trace: Trace) {
    const TTL: Duration = Duration::from_secs(12);
    run(trace, two_clusters(), async |regions| {
        let (east, west) = follow(regions).await;
        let switchover = Switchover::new(&east, &west);
        for goes_back in [true, false] {
            let lease = east.lease_grant(TTL.as_secs().cast_signed()).await.expect("a lease").id;
            east.put(key(0), "").lease(lease).await.expect("a put");
            sleep(TTL / 2).await;
            let epoch = switchover.demote(|_| {}).await.expect("a demotion").epoch;
            sleep(TTL * 2).await;
            for client in [&east, &west] {
                assert_eq!(count_keys(client).await.expect("a read"), 1, "the lease has ended without a primary");
            }
            let primary = if goes_back {
                west.decline_promotion(epoch).await.expect("a decline");
                west.promote(epoch).await.expect_err("a promotion after a decline");
                switchover.go_back().await.expect("the old primary");
                &east
            } else {
                west.promote(epoch).await.expect("a promotion");
                west.decline_promotion(epoch).await.expect_err("a decline after a promotion");
                &west
            };
            sleep(TTL * 3 / 4).await;
            let left = primary.lease_time_to_live(lease, AttachedKeys::Skip).await.expect("an answer").ttl;
            assert!(left > 0, "the lease has ended early");
            sleep(TTL / 2).await;
            assert_eq!(primary.get(key(0)).await.expect("a read").count, 0, "the lease does not end");
            assert_eq!(primary.leases().await.expect("a list").leases, []);
        }
        wait_equal(regions, &[EAST, WEST]).await;
    })
    .await;
}

/// A client deletes all keys by mistake. The delayed secondary is promoted at a time before that, and lists what is
/// lost. Then a new secondary follows it, and takes its place, as in a failback.
pub async fn delayed_secondary(trace: Trace) {
    const DELAY: Duration = Duration::from_secs(30);
    const NEW_EAST: Region = Region(2);
    run(trace, <[ClusterOptions; 3]>::default(), async |regions| {
        let [east, west, new_east] = [EAST, WEST, NEW_EAST].map(|region| regions.client(&[region], None));
        regions.init_secondary(WEST, EAST, DELAY).await;
        put_keys(&east, 0..10).await;
        sleep(DELAY - Duration::from_secs(2)).await;
        assert_eq!(count_keys(&west).await.expect("a read"), 0, "writes are applied before their time");
        put_keys(&east, 10..20).await;
        sleep(Duration::from_millis(100)).await;
        let at_unix_ms = rt::wall_unix_ms();
        sleep(Duration::from_millis(100)).await;
        east.delete(PREFIX).prefix().await.expect("a mistake");
        east.user_add("late", None).await.expect("a user");
        let last = east.put(key(99), "late").await.expect("a put").header.expect("a header").revision;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(count_keys(&west).await.expect("a read"), 10);
        let planned = Switchover::new(&east, &west).run(|_| {}).await;
        assert!(matches!(planned, Err(SwitchoverError::Unchanged(_))), "{planned:?}");

        let promoted = west.promote_by_force(0, Force { at_unix_ms, ..Force::default() }).await.expect("a promotion");
        assert!(promoted.header.expect("a header").revision > last);
        assert_eq!(west.get(PREFIX).prefix().await.expect("a linearizable read").count, 20);
        wait_status(&east, "the end of the old primary", |status| status.role() == Role::Superseded).await;
        east.put(key(98), "").await.expect_err("a write to a superseded cluster");
        let kinds: Vec<_> = lost_writes(&west).await.iter().map(|write| write.kind()).collect();
        assert_eq!(kinds, [&[Kind::Delete; 20][..], &[Kind::Other, Kind::Put]].concat());

        regions.init_secondary(NEW_EAST, WEST, Duration::ZERO).await;
        put_keys(&west, 20..30).await;
        switch(&west, &new_east).await;
        put_keys(&new_east, 30..40).await;
        wait_equal(regions, &[WEST, NEW_EAST]).await;
        assert_eq!(count_keys(&west).await.expect("a read"), 40, "the delay ends with a promotion");
    })
    .await;
}

/// A secondary is promoted by force, and its mark arrives only after the primary has been demoted for a third cluster.
/// The old primary passes the mark on, whether it finds that or the third one's promotion first.
pub async fn switch_overtakes_mark(trace: Trace) {
    const NORTH: Region = Region(2);
    run(trace, <[ClusterOptions; 3]>::default(), async |regions| {
        let ((east, west), north) = (follow(regions).await, regions.client(&[NORTH], None));
        regions.init_secondary(NORTH, EAST, Duration::ZERO).await;
        let set_link = |from: Region, store, faults| regions.cluster(from).object_store_of(store).set_faults(faults);
        set_link(WEST, EAST, StoreFaults::AWAY);
        west.promote_by_force(0, Force::default()).await.expect("a forced promotion");
        Switchover::new(&east, &north).demote(|_| {}).await.expect("a demotion");
        let finds_mark_first = thread_rng().gen_bool(0.5);
        set_link(EAST, EAST, StoreFaults::AWAY);
        if finds_mark_first {
            set_link(EAST, NORTH, StoreFaults::AWAY);
        }
        north.promote(0).await.expect("a planned promotion");
        set_link(WEST, EAST, StoreFaults::default());
        wait_status(&west, "the mark", |status| status.is_fork_marked).await;
        set_link(EAST, EAST, StoreFaults::default());
        if finds_mark_first {
            wait_status(&east, "the end of the old primary", |status| status.role() == Role::Superseded).await;
            set_link(EAST, NORTH, StoreFaults::default());
        }
        for client in [&north, &east] {
            wait_status(client, "one primary", |status| status.role() == Role::Superseded).await;
        }
    })
    .await;
}

/// Permissions hold on a secondary, and after both kinds of promotion. The list of lost writes names their user.
async fn users_across_promotions(trace: Trace) {
    const DENIED: &str = "permission denied";
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        let login = Login { user: "alice".to_owned(), password: "secret".to_owned() };
        east.user_add("alice", Some(&login.password)).await.expect("a user");
        east.role_add("app").await.expect("a role");
        east.role_grant_permission("app", Access::Readwrite, PermittedKeys::prefix(PREFIX)).await.expect("a grant");
        east.user_grant_role("alice", "app").await.expect("a grant");
        put_keys(&east, 0..1).await;
        enable_auth(&east).await;
        wait_equal(regions, &[EAST, WEST]).await;
        let as_root = |region| regions.client(&[region], Some(root()));
        let as_alice = |region| regions.client(&[region], Some(login.clone()));
        assert_rejected(count_keys(&west).await, "user name is empty");
        assert_eq!(count_keys(&as_alice(WEST)).await.expect("a read"), 1);
        assert_rejected(as_alice(WEST).promote_by_force(0, Force::default()).await, DENIED);

        for (from, to) in [(EAST, WEST), (WEST, EAST)] {
            switch(&as_root(from), &as_root(to)).await;
            put_keys(&as_alice(to), 1..2).await;
            assert_rejected(as_alice(to).put("other", "").await, DENIED);
        }
        wait_equal(regions, &[EAST, WEST]).await;

        regions.set_store_faults(EAST, StoreFaults::AWAY);
        put_keys(&as_alice(EAST), 2..3).await;
        regions.cluster(EAST).kill(0);
        regions.set_store_faults(EAST, StoreFaults::default());
        as_root(WEST).promote_by_force(2, Force::default()).await.expect("a forced promotion");
        put_keys(&as_alice(WEST), 3..4).await;
        regions.cluster(EAST).restart(0);
        let lost = lost_writes(&as_root(WEST)).await;
        assert!(lost.iter().any(|write| write.key == key(2).as_bytes() && write.user == "alice"), "{lost:?}");
    })
    .await;
}

/// A superseded primary uploads its last writes, although its uploads were switched off.
async fn superseded_with_uploads_off(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let (east, west) = follow(regions).await;
        wait_equal(regions, &[EAST, WEST]).await;
        east.switch_off(Switch::ArchiveUploads, "eve", "a test").await.expect("a switch");
        // An upload may be under way.
        sleep(Duration::from_secs(1)).await;
        put_keys(&east, 0..1).await;
        west.promote_by_force(0, Force::default()).await.expect("a forced promotion");
        let lost = lost_writes(&west).await;
        assert!(lost.iter().any(|write| write.key == key(0).as_bytes()), "{lost:?}");
        let warnings = east.backup_status().await.expect("a status").warnings;
        assert!(warnings.iter().all(|warning| !warning.contains("switch on")), "{warnings:?}");
    })
    .await;
}

#[test]
fn switch_overtakes_mark_under_many_seeds() {
    under_many_seeds(switch_overtakes_mark);
}

#[test]
fn lock_across_switches_under_many_seeds() {
    under_many_seeds(lock_across_switches);
}

#[test]
fn long_demotion_under_many_seeds() {
    under_many_seeds(long_demotion);
}

#[test]
fn delayed_secondary_under_many_seeds() {
    under_many_seeds(delayed_secondary);
}

#[test]
fn users_across_promotions_under_many_seeds() {
    under_many_seeds(users_across_promotions);
}

#[test]
fn superseded_with_uploads_off_under_many_seeds() {
    under_many_seeds(superseded_with_uploads_off);
}
