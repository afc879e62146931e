//! Forced promotions, and the writes that they lose.

use std::time::Instant;

use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::PutRequest;
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::metadata::PRIMARY;
use holdfast_client::proto::v1::promote_request::Force;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{Client, Login, Options};
use holdfast_jepsen::testbed::process::WAIT_TIMEOUT;

use super::fixture::{Region, pair};
use crate::archive::fixture::{Store, archived, expect, next_second};

const FORCE: &str = "replication promote --force --yes";

#[tokio::test(flavor = "multi_thread")]
async fn forced_promotion_supersedes_the_old_primary_and_lists_lost_writes() {
    let mut east = Region::primary(Store::directory(), 1).await;
    let west = Region::secondary("west", 1, &east).await;
    let revision = east.put("kept", "value").await;
    archived(&east.cluster).await;
    // The archive does not get the last write.
    east.hide_archive();
    expect(&east.ctl("put unlucky precious"), 0, &[]);
    east.kill();
    east.return_archive();

    assert_ne!(west.ctl("replication promote --force").code, Some(0), "it needs a confirmation");
    west.wait_probes(503).await;
    expect(&west.ctl(FORCE), 0, &[]);
    assert!(west.put("new", "value").await > revision + 2, "the revision of the lost write is not used again");
    assert_eq!(west.keys("").await.into_iter().map(|kv| kv.key).collect::<Vec<_>>(), ["kept", "new"]);
    west.wait_for("mark", |status| status.is_fork_marked).await;

    east.spawn();
    let (mut waiting, begun) = (KvClient::new(east.channel(0)), Instant::now());
    let early = PutRequest { key: "early".into(), ..PutRequest::default() };
    while !waiting.put(early.clone()).await.expect_err("a write before the check").metadata().contains_key(PRIMARY) {
        assert!(begun.elapsed() < WAIT_TIMEOUT);
    }
    east.wait_role(Role::Superseded).await;
    east.wait_probes(503).await;
    east.expect_rejection("put key wrong", &west);
    let lost = west.lost_writes("").await;
    assert!(lost.len() == 1 && lost[0]["revision"] == revision + 1 && lost[0]["key"] == "unlucky", "{lost:?}");
    expect(&west.ctl("replication lost-writes"), 0, &["unlucky", "precious"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_that_lives_on_stops_at_the_mark_and_fails_back() {
    let (mut east, west) = pair(1).await;
    let north = Region::secondary("north", 1, &east).await;
    east.put("key", "first").await;
    archived(&east.cluster).await;
    expect(&west.ctl(FORCE), 0, &[]);
    east.wait_role(Role::Superseded).await;
    east.wait_ctl("status", 11, "docs/runbooks/region-lost.md").await;
    west.put("key", "second").await;

    east.wipe();
    east.follow(&west).await;
    expect(&west.switch_to(&east), 0, &[]);
    east.put("key", "third").await;
    west.wait_equal(&east).await;
    // It follows unless it had read entries beyond the fork, such as the primary's confirmations of the time.
    north.wait_for("end of the first epoch", |it| it.epoch == 2 || it.role() == Role::Superseded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_secondary_is_promoted_at_a_time_before_a_mistake() {
    let east = Region::primary(Store::new(), 1).await;
    let west = Region::empty("west", Store::new(), 1);
    expect(&west.ctl(&format!("init --timeout=60s --follow {} --follow-delay 1h", east.store.location.url)), 0, &[]);
    east.put("precious", "value").await;
    let good_time = next_second().await;
    expect(&east.ctl("del precious"), 0, &[]);
    archived(&east.cluster).await;
    west.wait_metric("holdfast_replication_delay_seconds", 3600.0).await;
    west.wait_for("revisions to wait for", |status| status.lag_revisions == 2).await;

    expect(&east.switch_to(&west), 1, &["delay"]);
    expect(&west.ctl(FORCE), 128, &["--at"]);
    let (client, dry_run) = (west.cluster.client(), Force { dry_run: true, ..Force::default() });
    let complete_unix_ms = client.promote_by_force(0, dry_run).await.unwrap().fork.unwrap().complete_unix_ms;
    east.hide_archive();
    let error = client.promote_by_force(0, Force { complete_unix_ms, ..Force::default() }).await.unwrap_err();
    assert!(error.message().contains("read only up to"), "it would lose more than was confirmed: {error}");
    east.return_archive();
    expect(&west.ctl(&format!("{FORCE} --at {good_time}")), 0, &[]);
    assert_eq!(west.keys("precious").await.len(), 1);
    assert_eq!(west.lost_writes("").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_secondary_admits_only_those_whom_its_primary_admits_now() {
    const READ: &str = "get precious --consistency s";
    let east = Region::primary(Store::new(), 1).await;
    let west = Region::empty("west", Store::new(), 1);
    let init = format!("init --timeout=60s --follow {} --follow-delay 1h", east.store.location.url);
    expect(&west.ctl(&init), 0, &[]);
    east.put("precious", "value").await;
    let good_time = next_second().await;
    for words in ["del precious", "user add root:old", "user grant-role root root", "auth enable"] {
        expect(&east.ctl(words), 0, &[]);
    }
    west.wait_ctl(READ, 1, "user name is empty").await;
    let north = Region::empty("north", Store::new(), 1);
    expect(&north.ctl(&init), 0, &["authentication is younger"]);
    for region in [&west, &north] {
        expect(&region.ctl(&format!("{FORCE} --at latest")), 1, &["user name is empty"]);
    }
    drop(north);
    expect(&east.ctl("--user=root:old put unlucky value"), 0, &[]);
    expect(&west.ctl(&format!("--user=root:old {READ}")), 0, &[]);
    let login = Some(Login { user: "root".into(), password: "old".into() });
    let root = Client::connect(east.cluster.endpoints(), Options { login, ..Options::default() }).unwrap();
    root.user_change_password("root", "new").await.unwrap();
    west.wait_ctl(&format!("--user=root:old {READ}"), 1, "authentication failed").await;

    let promote = format!("--user=root:new {FORCE} --at {good_time} --revision");
    expect(&west.ctl(&format!("{promote} {}", i64::MAX)), 1, &["too high"]);
    expect(&west.ctl(&format!("{promote} {}", 9 * 10_i64.pow(15))), 0, &["Continues at:  revision 900"]);
    expect(&west.ctl("--user=root:new get precious"), 0, &["value"]);
    expect(&west.ctl("get precious"), 1, &["user name is empty"]);
    let lost = west.lost_writes("--user=root:new").await;
    assert!(lost.iter().any(|write| write["key"] == "unlucky" && write["user"] == "root"), "{lost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn later_of_two_forced_promotions_counts() {
    let mut east = Region::primary(Store::directory(), 1).await;
    let (west, mut north) = (Region::secondary("west", 1, &east).await, Region::secondary("north", 1, &east).await);
    east.hide_archive();
    for region in [&north, &west] {
        expect(&region.ctl(FORCE), 0, &["NOT MARKED"]);
    }
    expect(&east.ctl(&format!("replication switchover --to {} --timeout 1s", west.urls())), 1, &["two primaries"]);
    north.put("unlucky", "value").await;
    west.wait_ctl("status", 10, "old primary not marked").await;
    east.kill();
    // So that the later mark is there first.
    north.kill();
    east.return_archive();
    west.wait_for("mark", |status| status.is_fork_marked).await;

    for region in [&mut east, &mut north] {
        region.spawn();
        region.wait_role(Role::Superseded).await;
    }
    west.wait_ctl("replication lost-writes", 10, "was promoted by force too").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secondary_reports_that_its_primary_was_restored() {
    let (mut east, mut west) = pair(1).await;
    east.wipe();
    expect(&east.ctl(&format!("init --timeout=60s --restore-from {} --to latest", east.store.location.url)), 0, &[]);
    archived(&east.cluster).await;
    west.wait_ctl("replication status", 10, "the primary was replaced by east").await;
    expect(&west.ctl("replication promote --force"), 1, &["replaced by the restored cluster east", "--new-primary"]);

    let output = east.wait_ctl("status", 10, "secondary stalled: west").await;
    west.kill();
    let advised = output.split('`').find_map(|text| text.strip_prefix("holdfastctl ")).unwrap();
    for _ in 0..2 {
        expect(&east.ctl(advised), 0, &["forgotten"]);
    }
    east.kill();
    east.spawn();
    east.wait_role(Role::Primary).await;
    expect(&east.ctl("replication forget west"), 0, &[]);
    assert_eq!(east.wait_role(Role::Primary).await.secondaries, []);
}
