//! A secondary gets the primary's writes, and accepts none of its own.

use holdfast_client::proto::v1::replication_status::Role;
use holdfast_jepsen::testbed::process::Load;

use super::fixture::{Region, pair};
use crate::archive::fixture::{Store, archived, expect, objects};

#[tokio::test(flavor = "multi_thread")]
async fn secondary_follows_and_names_its_primary() {
    let east = Region::primary(Store::new(), 1).await;
    east.put("before", "init").await;
    let west = Region::empty("west", Store::new(), 1);
    expect(&west.ctl(&format!("init --timeout=60s --follow {}", east.store.location.url)), 0, &["created"]);
    east.put("after", "init").await;
    west.wait_equal(&east).await;

    for words in ["put key value", "get before", "lease grant 60", "user add alice:secret", "compaction 2"] {
        west.expect_rejection(words, &east);
    }
    for words in ["history before", "ls", "du", "diff before --from 1", "locks", "lease list"] {
        west.expect_rejection(words, &east);
        expect(&west.ctl(&format!("{words} --consistency s")), 0, &[]);
    }
    expect(&west.ctl("replication status"), 0, &["secondary", "east", &east.store.location.url]);
    // At risk, as each cluster with one voter.
    west.wait_ctl("status", 10, "secondary of east").await;
    for (region, code, role) in [(&east, 200, "primary"), (&west, 503, "secondary")] {
        region.wait_probes(code).await;
        region.wait_metric(&format!("holdfast_replication_role{{role=\"{role}\"}}"), 1.0).await;
    }

    expect(&east.ctl("backup now"), 0, &[]);
    let revision = east.keys("after").await[0].mod_revision;
    let status = west.wait_for("comparison", |it| it.comparison.is_some_and(|it| it.revision == revision)).await;
    assert!(status.comparison.unwrap().is_equal);
    east.wait_ctl("replication status", 0, &format!("), at revision {revision}; lag ")).await;
    east.wait_ctl("status", 10, "Secondary: west (").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secondary_follows_through_kills_and_a_lost_disk() {
    let east = Region::primary(Store::new(), 1).await;
    let mut west = Region::secondary("west", 3, &east).await;
    let load = Load::start(&east.cluster, "w", 2, 16);
    for is_disk_lost in [false, false, true] {
        load.wait_writes(100).await;
        let leader = west.cluster.wait_leader(None).await;
        west.cluster.kill9(leader);
        if is_disk_lost {
            west.cluster.wipe(leader);
        }
        west.cluster.wait_leader(Some(leader)).await;
        west.cluster.spawn(leader);
        west.wait_role(Role::Secondary).await;
    }
    west.kill();
    load.wait_writes(100).await;
    west.spawn();
    load.stop().await;
    west.wait_equal(&east).await;
    west.cluster.wait_equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secondary_reports_a_store_that_is_away_and_catches_up() {
    let east = Region::primary(Store::directory(), 1).await;
    let west = Region::secondary("west", 1, &east).await;
    east.hide_archive();
    expect(&east.ctl("backup status"), 11, &["Restorable:  NO", "directory not found"]);
    east.wait_ctl("status", 10, "archive unreadable").await;
    east.put("key", "value").await;
    west.wait_metric("holdfast_replication_stalled", 1.0).await;
    west.wait_ctl("status", 10, "docs/runbooks/secondary.md#lag").await;

    east.return_archive();
    west.wait_equal(&east).await;
    west.wait_metric("holdfast_replication_stalled", 0.0).await;
    archived(&east.cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secondary_reports_a_gap_and_takes_a_new_base() {
    let east = Region::primary(Store::directory(), 1).await;
    let mut west = Region::secondary("west", 1, &east).await;
    for key in ["kept", "changed", "deleted"] {
        east.put(key, "first").await;
    }
    west.wait_equal(&east).await;
    west.kill();
    let before = objects(&east.store, "log");
    east.put("changed", "second").await;
    expect(&east.ctl("del deleted"), 0, &[]);
    archived(&east.cluster).await;
    let gap: Vec<_> = objects(&east.store, "log").into_iter().filter(|file| !before.contains(file)).collect();
    east.put("added", "second").await;
    archived(&east.cluster).await;
    gap.iter().for_each(|file| std::fs::remove_file(file).unwrap());

    west.spawn();
    west.wait_for("report of the gap", |status| status.problem.contains("gap")).await;
    east.wait_ctl("replication status", 10, "secondary stalled: west").await;
    expect(&east.ctl("backup now"), 0, &[]);
    east.put("later", "third").await;
    west.wait_equal(&east).await;
    west.wait_for("end of the problem", |status| status.problem.is_empty()).await;
    expect(&east.switch_to(&west), 0, &[]);
    west.put("last", "fourth").await;
    east.wait_equal(&west).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_a_secondary_restores_to_a_primary() {
    let (east, west) = pair(1).await;
    let revision = east.put("key", "value").await;
    west.wait_equal(&east).await;
    west.wait_ctl("backup status -w json", 0, &format!("\"restorable\":true,\"revision\":{revision},")).await;
    expect(&west.ctl("backup verify --level replay"), 0, &["0 gaps, 0 problems"]);

    let restored = Region::empty("restored", Store::new(), 1);
    let restore = format!("init --timeout=60s --restore-from {} --to latest", west.store.location.url);
    expect(&restored.ctl(&restore), 1, &["not from a primary"]);
    expect(&restored.ctl(&format!("{restore} --new-primary")), 0, &["created from"]);
    assert_eq!(restored.keys("").await, east.keys("").await);
    assert!(restored.put("key", "own").await > revision);
}
