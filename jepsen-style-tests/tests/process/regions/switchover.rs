//! The commands of planned switches. The simulator has the switches that fail or are interrupted.

use futures::StreamExt as _;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{AttachedKeys, Update};
use holdfast_jepsen::testbed::process::WAIT_TIMEOUT;

use super::fixture::pair;
use crate::archive::fixture::expect;
use crate::regions::extended_puts;

#[tokio::test(flavor = "multi_thread")]
async fn switchover_there_and_back_keeps_revisions_leases_and_watches() {
    let (east, west) = pair(1).await;
    let client = east.cluster.client();
    let lease = client.lease_grant(600).await.unwrap().id;
    let of_put = extended_puts::write(&client).await;
    let first = client.put("leased", "value").lease(lease).await.unwrap().header.unwrap().revision;
    let mut watch = client.watch("key").await.unwrap();

    for (epoch, from, to) in [(1, &east, &west), (2, &west, &east)] {
        // The second run finds that all is done.
        (0..2).for_each(|_| expect(&from.switch_to(to), 0, &[]));
        assert_eq!(to.put("key", "value").await, first + epoch);
        from.expect_rejection("put key wrong", to);
        assert!(to.cluster.client().lease_time_to_live(lease, AttachedKeys::Skip).await.unwrap().ttl > 0);
        extended_puts::expect_kept(&to.cluster.client(), of_put).await;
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
    extended_puts::expect_working(&client, of_put).await;
    west.wait_equal(&east).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_of_a_switchover_use_one_login_for_both_clusters() {
    const ROOT: &str = "--user=root:secret";
    let (east, west) = pair(1).await;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        expect(&east.ctl(words), 0, &[]);
    }
    west.wait_ctl("get key --consistency s", 1, "user name is empty").await;
    let demote = format!("{ROOT} replication demote --to {}", west.urls());
    let promote = format!("{ROOT} replication promote");

    expect(&east.ctl(&demote), 0, &["No cluster accepts writes"]);
    east.expect_rejection(&format!("{ROOT} put key wrong"), &west);
    east.wait_probes(503).await;
    expect(&east.ctl(&format!("{promote} --back-from {}", west.urls())), 0, &["is the primary"]);
    expect(&west.ctl(&promote), 1, &[]);

    expect(&east.ctl(&demote), 0, &[]);
    expect(&west.ctl(&promote), 0, &["is the primary"]);
    expect(&east.ctl(&format!("{ROOT} replication switchover --to {}", west.urls())), 0, &["follows it"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn switchover_fails_after_the_demotion_while_the_successor_is_down() {
    let (mut east, mut west) = pair(1).await;
    expect(&east.ctl(&format!("replication demote --to {}", west.urls())), 0, &[]);
    west.kill();
    east.kill();
    east.spawn();
    east.wait_for("demotion", |status| status.successor.is_some()).await;
    assert_ne!(east.switch_to(&west).code, Some(0));
    east.wait_probes(503).await;
}
