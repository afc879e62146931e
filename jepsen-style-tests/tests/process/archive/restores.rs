//! Restores into a running cluster, and of a whole one.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_admin::{KeyOutcome, PrefixRestore, RestoreEvent, SnapshotDownload};
use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::{AttachedKeys, Client, Code, Login, Options, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, run, until};
use holdfast_node::archive::Archive;

use super::fixture::{Store, archived, ctl, expect, next_second, started};
use crate::regions::extended_puts;

async fn content(client: &Client, prefix: &str) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let kvs = client.get(prefix).prefix().await.expect("a read").kvs;
    kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

async fn fill(client: &Client, keys: usize, keys_in_a_txn: usize, value: &str) {
    for first in (0..keys).step_by(keys_in_a_txn) {
        let puts = (first..first + keys_in_a_txn).map(|number| Put::new(format!("app/{number:04}"), value));
        puts.fold(client.txn(), Txn::then).await.expect("a write");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_prefix_comes_back_from_history_and_from_the_archive() {
    let store = Store::new();
    let cluster = started(&store.spec(3)).await;
    let client = cluster.client();
    fill(&client, 300, 100, "old").await;
    let (lasting, lost) = (client.lease_grant(600).await.unwrap().id, client.lease_grant(600).await.unwrap().id);
    client.put("app/lasting", "a").lease(lasting).await.unwrap();
    client.put("app/lost", "b").lease(lost).await.unwrap();
    let (before, time) = (content(&client, "app/").await, next_second().await);

    client.delete("app/").prefix().await.unwrap();
    client.lease_revoke(lost).await.unwrap();
    for key in ["app/0001", "app/newer", "apple"] {
        client.put(key, "new").await.unwrap();
    }
    let damaged = content(&client, "").await;
    let dry_run = ctl(&cluster, &format!("restore --prefix app/ --to {time} --dry-run"));
    expect(
        &dry_run,
        10,
        &["~ app/0001\n    now:  new\n    then: old\n", "! app/lost", "301 keys to restore", "history"],
    );
    assert_eq!(content(&client, "").await, damaged);
    let restored = ctl(&cluster, &format!("restore --prefix app/ --to time {time}"));
    expect(&restored, 10, &["301 keys restored", "3 transactions", "= app/newer", "--without-lease"]);
    assert_eq!(client.get("app/lasting").await.unwrap().kvs[0].lease, lasting);
    assert_eq!(content(&client, "app/").await.len(), 302);

    let revision = client.delete("app/0002").await.unwrap().header.unwrap().revision;
    client.compact(revision).await.unwrap();
    archived(&cluster).await;
    let rest = format!("restore --prefix app/ --to {time} --delete-newer --without-lease");
    expect(&ctl(&cluster, &rest), 0, &["from the archive: 2 keys restored, 1 deleted, 300 equal"]);
    assert_eq!((content(&client, "app/").await, content(&client, "apple").await.len()), (before, 1));
    expect(&ctl(&cluster, &rest), 0, &["0 keys restored, 0 deleted, 302 equal"]);
    expect(
        &ctl(&cluster, "restore --prefix app/ --to 2001-01-01T00:00Z"),
        1,
        &["history begins after", "it begins at"],
    );

    archived(&cluster).await;
    let reports = store.folder.path().display();
    expect(&ctl(&cluster, &format!("backup drill --report-dir {reports}")), 0, &["drill passed", ".json", "303 keys"]);
    expect(&ctl(&cluster, "backup now"), 0, &["Base of revision"]);
    expect(&ctl(&cluster, "backup verify --level replay"), 0, &["0 problems"]);
    expect(&ctl(&cluster, "backup list"), 0, &["Restorable from", "0 gaps"]);
    expect(&ctl(&cluster, "backup prune"), 0, &["Deleted 0 objects"]);
    expect(&ctl(&cluster, "backup doctor"), 0, &["ok       put-if-absent", "ok       clock", "ok       shared"]);
    archived(&cluster).await;
    expect(&ctl(&cluster, "backup status"), 0, &["Restorable:  yes"]);
    for node in 0..3 {
        let left = std::fs::read_dir(cluster.data_dir(node).join("scratch")).map_or(0, Iterator::count);
        assert_eq!(left, 0, "scratch directories of {}", cluster.name(node));
    }
}

/// Without an archive.
#[tokio::test(flavor = "multi_thread")]
async fn prefix_restore_reports_conflicts_and_fits_small_transactions() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-txn-ops", 10)).await;
    let client = cluster.client();
    fill(&client, 200, 10, "old").await;
    let revision = client.delete("app/").prefix().await.unwrap().header.unwrap().revision - 1;
    let target = RestoreTarget::revision(revision);
    let restore = PrefixRestore {
        prefix: "app/".into(),
        target,
        timeline: None,
        deletes_newer: false,
        drops_lost_leases: false,
        is_dry_run: false,
        compared_revision: None,
    };
    let mut conflicts = Vec::new();
    let restoring = client.restore_prefix(&restore, |event| match event {
        RestoreEvent::Key(difference, KeyOutcome::Restored) if difference.key() == b"app/0000" => {
            expect(&ctl(&cluster, "put app/0150 newest"), 0, &[]);
        }
        RestoreEvent::Key(_, KeyOutcome::Restored) | RestoreEvent::Comparing { .. } => {}
        RestoreEvent::Key(difference, outcome) => conflicts.push((difference.key().to_vec(), outcome)),
        RestoreEvent::Progress(_) | RestoreEvent::Warning(_) => panic!("there is no archive"),
    });
    assert!(restoring.await.unwrap().transactions >= 20);
    assert_eq!(conflicts, [(b"app/0150".to_vec(), KeyOutcome::Conflict)]);
    let keys = content(&client, "app/").await;
    assert_eq!((keys.len(), &*keys[150].1), (200, "newest"));

    // A key that has changed since the dry run is not overwritten.
    let command = format!("restore --prefix app/ --to revision {revision}");
    let shown_at = client.put("app/0001", "shown").await.unwrap().header.unwrap().revision;
    expect(&ctl(&cluster, &format!("{command} --dry-run")), 0, &[&format!("--as-shown-at {shown_at}")]);
    client.put("app/0150", "not shown").await.unwrap();
    expect(&ctl(&cluster, &format!("{command} --as-shown-at {shown_at}")), 10, &["~ app/0001", "! app/0150"]);
    assert_eq!(content(&client, "app/0150").await[0].1, "not shown");
    client.delete("app/0002").await.unwrap();
    expect(&ctl(&cluster, &format!("{command} --as-shown-at {shown_at}")), 10, &["! app/0002", "0 keys restored"]);

    client.compact(revision + 1).await.unwrap();
    expect(
        &ctl(&cluster, &format!("restore --prefix app/ --to revision {revision}")),
        1,
        &["compacted", "no --archive-url"],
    );
    expect(&ctl(&cluster, "backup status"), 11, &["No archive"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_cluster_is_restored_with_its_users_and_leases() {
    let store = Store::new();
    let mut old = started(&store.spec(1)).await;
    let client = old.client();
    let lease = client.lease_grant(600).await.unwrap().id;
    let of_put = extended_puts::write(&client).await;
    let put_once = |client: &Client| {
        client.with_idempotency_key("once", Duration::from_secs(3600)).put("app/key", "before").lease(lease)
    };
    let put =
        until(WAIT_TIMEOUT, "keyed write", || async { put_once(&client).await.map_err(|error| error.to_string()) });
    let revision = put.await.header.unwrap().revision;
    for words in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        expect(&ctl(&old, words), 0, &[]);
    }
    let time = next_second().await;
    expect(&ctl(&old, "--user root:secret put app/key after"), 0, &[]);
    expect(&ctl(&old, "backup list"), 1, &["user name is empty"]);
    // An orderly stop archives the last writes.
    old.terminate(0).await;
    expect(&store.restore("--list"), 0, &[&format!("(revision {})", revision + 1)]);

    let alone = format!(
        "--data-dir {}/alone --initial-cluster default=http://localhost:2380,b=http://b:1",
        store.folder.path().display()
    );
    expect(&store.restore(&format!("--to {time} {alone}")), 0, &[&format!("the other members with --to '{time}'")]);

    let mut new = ProcessCluster::prepare(&store.spec(3));
    let members: Vec<String> = (0..3).map(|node| format!("{}={}", new.name(node), new.peer_url(node))).collect();
    let flags = format!("--members {} --data-dir {}", members.join(","), new.folder().display());
    expect(&store.restore(&format!("--to revision 99 {flags}")), 1, &["it ends at revision"]);
    assert!(!new.data_dir(0).exists(), "a failed restore leaves no directory");
    expect(
        &store.restore(&format!("--to {time} {flags}")),
        0,
        &[&format!("Restored revision {revision},"), "--name n3"],
    );
    expect(&store.restore(&format!("--to latest {flags}")), 1, &["not empty"]);
    (0..3).for_each(|node| new.spawn(node));
    let login = Some(Login { user: "root".into(), password: "secret".into() });
    let client = Client::connect(new.endpoints(), Options { login, ..Options::default() }).unwrap();
    let read =
        until(WAIT_TIMEOUT, "read", || async { client.get("app/key").await.map_err(|error| error.to_string()) }).await;
    assert_eq!((&read.kvs[0].value[..], read.kvs[0].mod_revision), (&b"before"[..], revision));
    assert!(read.header.unwrap().revision > revision + 1);
    assert_eq!(client.lease_time_to_live(lease, AttachedKeys::List).await.unwrap().keys.len(), 1);
    assert_eq!(client.get("app/key").revision(revision).await.unwrap_err().code(), Some(Code::OutOfRange));
    extended_puts::expect_working(&client, of_put).await;
    client.put("app/key", "new").await.unwrap();

    // The new cluster has its own timeline beside the old one.
    let timeline = until(WAIT_TIMEOUT, "base of the new cluster", || async {
        let status = client.backup_status().await.map_err(|error| error.to_string())?;
        if status.is_restorable { Ok(status.timeline) } else { Err(format!("{status:?}")) }
    })
    .await;
    // The record belongs to the anonymous user.
    expect(&ctl(&new, "--user root:secret auth disable"), 0, &[]);
    assert_eq!(put_once(&new.client()).await.unwrap().header.unwrap().revision, revision, "executed again");
    let other = store.folder.path().join("other");
    expect(&store.restore(&format!("--to latest --data-dir {}", other.display())), 1, &["choose one with --timeline"]);
    let parent =
        Archive::timelines(&store.open_archive()).await.unwrap().into_iter().find(|name| *name != timeline).unwrap();
    let origin = format!("members {}, restored from timeline {parent} at revision {revision}", members.join(","));
    expect(&ctl(&new, "backup list"), 0, &[&origin]);
    let prefix = "restore --prefix app/ --to latest --timeline";
    expect(&ctl(&new, &format!("{prefix} other")), 1, &["no timeline other", &parent]);
    let (parent_id, _) = parent.split_once('-').unwrap();
    expect(&ctl(&new, &format!("{prefix} {parent_id} --dry-run")), 0, &["1 key to restore"]);
    expect(&ctl(&new, &format!("{prefix} {parent}")), 0, &["1 key restored"]);
    assert_eq!(content(&new.client(), "app/").await, [("app/key".to_owned(), "after".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_snapshot_is_resumed() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));
    fill(&client, 300, 10, &"x".repeat(100_000)).await;
    // A writer with too little space interrupts the download.
    let (mut download, mut first) =
        (SnapshotDownload::new(), std::io::Cursor::new(vec![0; 1_000_000].into_boxed_slice()));
    client.download_snapshot(&endpoint, &mut download, &mut first, |_, _| {}).await.unwrap_err();
    assert!(download.is_resumable());
    client.put("later", "write").await.unwrap();

    let file = cluster.folder().join("snapshot.db");
    let status = || {
        run(
            &holdfast_bin(),
            &["snapshot", "status", file.to_str().unwrap(), "-w=json"].map(String::from),
            "",
            Duration::from_secs(60),
        )
    };
    // The second time, the member no longer has the snapshot.
    for (text, revision) in [("resuming after", 31), ("starting again", 32)] {
        std::fs::write(file.with_extension("db.part"), &first.get_ref()[..download.bytes() as usize]).unwrap();
        std::fs::write(file.with_extension("db.part.id"), download.id().to_string()).unwrap();
        expect(&ctl(&cluster, &format!("snapshot save {}", file.display())), 0, &[text, "checksum verified"]);
        expect(&status(), 0, &[&format!("\"revision\":{revision},")]);
        assert!(!file.with_extension("db.part.id").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_finds_archives_below_its_url() {
    let (top, mut store) = (Store::directory(), Store::directory());
    let dir = top.dir().join("prod/payments");
    std::fs::create_dir_all(&dir).unwrap();
    store.location.url = format!("file://{}", dir.display());
    let cluster = started(&store.spec(1)).await;
    let members = format!(", members n1={}", cluster.peer_url(0));
    expect(&top.restore("--list"), 0, &[&format!("--from {}\ntimeline ", store.location.url), &members]);
}

/// Without an archive. The compaction removes both the target and the revision that it is compared with.
#[tokio::test(flavor = "multi_thread")]
async fn prefix_restore_outlasts_a_compaction() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    fill(&client, 600, 100, "old").await;
    let target = RestoreTarget::revision(client.get("any").await.unwrap().header.unwrap().revision);
    fill(&client, 600, 100, "bad").await;
    let restore = PrefixRestore {
        prefix: "app/".into(),
        target,
        timeline: None,
        deletes_newer: false,
        drops_lost_leases: false,
        is_dry_run: false,
        compared_revision: None,
    };
    let restoring = client.restore_prefix(&restore, |event| {
        if let RestoreEvent::Comparing { revision } = event {
            expect(&ctl(&cluster, "put app/0500 newest"), 0, &[]);
            expect(&ctl(&cluster, &format!("compaction {}", revision + 1)), 0, &[]);
        }
    });
    restoring.await.unwrap();
    let mut keys = content(&client, "app/").await;
    keys.retain(|(_, value)| value != "old");
    assert_eq!(keys, [("app/0500".to_owned(), "newest".to_owned())]);
}
