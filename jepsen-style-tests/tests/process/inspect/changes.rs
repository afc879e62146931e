//! `history`, `diff`, and times in place of revisions.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, command, holdfastctl_bin, until,
};
use holdfast_proto::v1::ReadArchivedHistoryRequest;

use super::fixture::{FEW_KEYS, Scene, expect_lines};
use crate::archive::fixture::{ctl, expect, next_second};

/// Only the archive has the first version, and only the cluster the last.
pub async fn who_changed_this_key_and_from_what(scene: &Scene) {
    let (ann, bob) = (scene.add_user("ann", "config/").await, scene.add_user("bob", "config/").await);
    ann.put("config/db", r#"{"pool":10}"#).await.unwrap();
    bob.put("config/db", r#"{"pool":1}"#).await.unwrap();
    scene.compact().await;
    let lease = ann.lease_grant(2).await.unwrap().id;
    ann.put("config/db", r#"{"pool":1}"#).lease(lease).await.unwrap();
    until(WAIT_TIMEOUT, "expiry of the lease", || async {
        if ann.get("config/db").await.unwrap().kvs.is_empty() { Ok(()) } else { Err("the key exists".to_owned()) }
    })
    .await;

    let expected: [&[&str]; 15] = [
        &["deleted", "lease expired"],
        &["-{"],
        &[r#"-  "pool": 1"#],
        &["-}"],
        &["changed", "ann from 127.", &format!("(lease {lease:016x})")],
        &["(same value)"],
        &["changed", "bob from 127."],
        &[" {"],
        &[r#"-  "pool": 10"#],
        &[r#"+  "pool": 1"#],
        &[" }"],
        &["created", "ann from 127."],
        &["+{"],
        &[r#"+  "pool": 10"#],
        &["+}"],
    ];
    expect_lines(&scene.ctl("history config/db"), &expected);
}

/// A few keys among the filler.
pub async fn what_changed_below_this_prefix(scene: &Scene) {
    let deployer = scene.add_user("deployer", "filler/").await;
    deployer.put("filler/3/early", "before the time").await.unwrap();
    let time = next_second().await;
    deployer.put("filler/1/0000011", "first").await.unwrap();
    deployer.put("filler/1/0000011", "second").await.unwrap();
    deployer.delete("filler/5/0000015").await.unwrap();
    deployer.put("filler/7/0000017", "filler").await.unwrap();
    deployer.put("filler/9/new", "added").await.unwrap();
    scene.root.put("outside", "the prefix").await.unwrap();

    let expected: [&[&str]; 9] = [
        &["~ filler/1/0000011", "deployer from 127.", "the last of 2 writes"],
        &["-filler"],
        &["+second"],
        &["- filler/5/0000015", "deployer from 127."],
        &["-filler"],
        &["= filler/7/0000017"],
        &["+ filler/9/new"],
        &["+added"],
        &[&time, "1 key added, 1 changed, 1 deleted, 1 rewritten"],
    ];
    expect_lines(&scene.ctl(&format!("diff filler/ --from {time}")), &expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_names_who_changed_a_key_and_from_what() {
    let scene = Scene::start(1, FEW_KEYS).await;
    who_changed_this_key_and_from_what(&scene).await;

    // The author of the value at the compaction is kept.
    let without_root = scene.ctl_as("ann", "history config/db");
    expect(&without_root, 0, &["bob from 127.", "the value before is unknown", "that needs the role root"]);
    expect(&scene.ctl_as("ann", "history filler/0/0000000"), 1, &["permission denied"]);
    let newest = scene.ctl("history config/db --limit 1 --keys-only");
    expect_lines(&newest, &[&["deleted"]]);
    expect(&newest, 0, &["--limit 0 shows more"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_period_is_read_from_the_archive() {
    let scene = Scene::start(1, 0).await;
    let root = &scene.root;
    root.put("key", "1").await.unwrap();
    let from = next_second().await;
    let second = root.put("key", "2").await.unwrap().header.unwrap().revision;
    root.create_base(|_| {}).await.unwrap();
    let to = next_second().await;
    let lease = root.lease_grant(600).await.unwrap().id;
    root.put("key", "3").lease(lease).await.unwrap();
    root.put("key2", "other").await.unwrap();
    root.lease_revoke(lease).await.unwrap();
    let compacted = scene.compact().await;

    // The cluster has no version of the key.
    let all: [&[&str]; 4] = [&["deleted", "lease revoked by root"], &["changed"], &["changed"], &["created"]];
    expect_lines(&scene.ctl("history key --keys-only"), &all);
    for period in [format!("--from {from} --to {to}"), format!("--from {second} --to {second}")] {
        let heading = format!("revision {second}  changed");
        expect_lines(&scene.ctl(&format!("history key {period}")), &[&[&heading], &["-1"], &["+2"]]);
    }
    let version = &scene.json_lines("history key --limit 2")[1];
    assert_eq!((&version["author"]["user"], &version["diff"]), (&"root".into(), &serde_json::json!(["-2", "+3"])));

    assert_eq!(scene.ctl(&format!("get key --at {to}")).out(), "key\n2\n");
    let limited = &scene.json_lines(&format!("get key --prefix --limit 1 --at {}", second + 2))[0];
    assert_eq!((limited["kvs"].as_array().unwrap().len(), &limited["count"]), (1, &2.into()));
    expect(&scene.ctl(&format!("get key --at {second} --order DESCEND")), 1, &["compacted", "cannot sort"]);
    expect(&scene.ctl(&format!("get key --rev {second}")), 1, &["required revision has been compacted"]);
    for from in [from, second.to_string()] {
        let texts = ["history does not reach back", &format!("revision {compacted};"), "--dry-run"];
        expect(&scene.ctl(&format!("diff key --from {from}")), 1, &texts);
    }

    root.create_base(|_| {}).await.unwrap();
    scene.compact().await;
    expect(&scene.ctl("history key"), 0, &["since the archive's newest base"]);
    expect(&scene.ctl("history key --from 1"), 0, &["deleted", "created"]);
    expect(&scene.ctl("diff key --from 1h"), 1, &["the archive does not reach back either"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn diff_shows_what_changed_below_a_prefix_since_a_time() {
    let scene = Scene::start(1, FEW_KEYS).await;
    what_changed_below_this_prefix(&scene).await;

    // In several pages.
    let lines = scene.json_lines("diff filler/ --from 1 --keys-only");
    assert_eq!((lines.len(), &lines.last().unwrap()["added"]), (FEW_KEYS + 3, &(FEW_KEYS + 1).into()));
    assert_eq!(lines.last().unwrap()["transient"], 1);
    // The prefix is empty.
    let own = scene.ctl_as("deployer", "diff  --from 1 --keys-only");
    expect(&own, 0, &["+ filler/9/new", "Note: only the keys that this user may read"]);
    assert!(!own.out().contains("outside"));
    expect(&scene.ctl("diff filler/ --from 3 --to 2"), 128, &["--to must not be earlier"]);

    scene.root.put("brief", "value").await.unwrap();
    scene.root.delete("brief").await.unwrap();
    let young = scene.ctl("diff brief --from 1h");
    expect_lines(&young, &[&["* brief", "the last of 2 writes"], &["From revision 1 to", "1 created and deleted"]]);
    expect(&young, 0, &["comparing from its start"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn time_stands_for_the_revision_before_it() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    client.put("key", "first").await.unwrap();
    let revision = client.put("key", "before").await.unwrap().header.unwrap().revision;
    let time = next_second().await;
    client.put("key", "after").await.unwrap();

    assert_eq!(ctl(&cluster, &format!("get key --rev {time}")).out(), "key\nbefore\n");
    let hash = |point: &str| ctl(&cluster, &format!("endpoint hashkv --rev {point}")).out();
    assert_eq!(hash(&time), hash(&revision.to_string()));
    assert_ne!(hash(&time), hash("0"));

    let args = ["watch", "key", "--rev", &time, "--endpoints", &cluster.endpoint(0)];
    let mut watch = command(&holdfastctl_bin()).args(args).stdout(Stdio::piped()).spawn().unwrap();
    let first_value = BufReader::new(watch.stdout.take().unwrap()).lines().nth(2);
    watch.kill().and_then(|()| watch.wait()).unwrap();
    assert_eq!(first_value.unwrap().unwrap(), "after");

    expect(&ctl(&cluster, &format!("compaction {time}")), 0, &[&format!("compacted revision {revision}")]);
    let history = ctl(&cluster, "history key");
    expect(&history, 0, &["-before\n    +after", "is compacted, and the archive cannot be used"]);
    assert_eq!(history.err().lines().count(), 1);
    expect(&ctl(&cluster, "diff key --from 1h"), 1, &["history does not reach back", "the cluster has no archive"]);
}

/// The bases have no history, some history, and only a version that is older than the base before.
#[tokio::test(flavor = "multi_thread")]
async fn archive_has_each_version_once_whatever_the_size_of_a_page() {
    let (scene, mut revisions) = (Scene::start(1, 0).await, Vec::new());
    scene.compact().await;
    for step in "pp c b p c pp b c b pd c b p c p c".chars() {
        let root = &scene.root;
        match step {
            'p' => revisions.insert(0, root.put("key", "").await.unwrap().header.unwrap().revision),
            'd' => revisions.insert(0, root.delete("key").await.unwrap().header.unwrap().revision),
            'c' => drop(scene.compact().await),
            'b' => drop(root.create_base(|_| {}).await.unwrap()),
            _ => {}
        }
    }
    for limit in [1, 3, 0] {
        let (mut found, mut before_revision) = (Vec::new(), revisions[0] + 2);
        while before_revision > 0 {
            let request = ReadArchivedHistoryRequest { key: "key".into(), before_revision, limit };
            let page = scene.root.archived_history(&request, |_| {}).await.unwrap();
            assert!(page.warnings.is_empty() && page.next_before_revision < before_revision, "{page:?}");
            assert!(page.versions.iter().all(|version| version.author.as_ref().unwrap().user == "root"));
            found.extend(page.versions.iter().map(|version| version.kv.as_ref().unwrap().mod_revision));
            before_revision = page.next_before_revision;
        }
        assert_eq!(found, revisions, "pages of {limit}");
    }
    // Back to the last creation, which is in an earlier base than the newest version.
    for step in ["put key 1", "backup now", "put key 2"] {
        expect(&scene.ctl(step), 0, &[]);
        scene.compact().await;
    }
    let keys_only = scene.ctl("history key --keys-only");
    expect(&keys_only, 0, &[&format!("revision {}  created", revisions[1])]);
    assert!(!keys_only.err().contains("no version"), "{}", keys_only.err());
}
