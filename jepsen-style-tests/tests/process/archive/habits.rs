//! Backup, retention, drills, `--as-of` and a secondary on a bucket with the habits of real stores.

use std::time::Duration;

use bytes::Bytes;
use holdfast_jepsen::testbed::process::{CommandOutput, ProcessCluster};

use super::bucket::{Bucket, Habits, RequestKind};
use super::fixture::{Store, archived, ctl, expect, next_second, started};
use crate::regions::fixture::Region;

const DAY: Duration = Duration::from_secs(24 * 3600);
const GOOD_RULE: &str = "<Rule><Status>Enabled</Status><Filter/>\
    <NoncurrentVersionExpiration><NoncurrentDays>14</NoncurrentDays></NoncurrentVersionExpiration>\
    <Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration></Rule>";

/// Returns the revision, when it is archived.
async fn put(cluster: &ProcessCluster, value: &str) -> i64 {
    let revision = cluster.client().put("key", value).await.expect("a write").header.unwrap().revision;
    archived(cluster).await;
    revision
}

/// More than a listing of versions reads before a base. The last one is in a segment of its own.
async fn write_many_entries(cluster: &ProcessCluster) {
    let client = cluster.client();
    for _ in 0..100 {
        client.put("key", "many").await.expect("a write");
    }
    archived(cluster).await;
    put(cluster, "last").await;
}

/// The key of the timeline's directory in the bucket, with a slash.
async fn timeline_dir(store: &Store, cluster: &ProcessCluster) -> String {
    format!("{}/{}/", store.location.url.rsplit_once('/').unwrap().1, archived(cluster).await.timeline)
}

fn keys_in(bucket: &Bucket, dir: &str) -> Vec<String> {
    bucket.keys().into_iter().filter(|key| key.starts_with(dir)).collect()
}

fn restore(store: &Store, words: &str) -> CommandOutput {
    store.restore(&format!("{words} --data-dir {}/{}", store.folder.path().display(), rand::random::<u64>()))
}

fn drill(store: &Store, cluster: &ProcessCluster, words: &str) -> CommandOutput {
    ctl(cluster, format!("backup drill --report-dir {} {words}", store.folder.path().display()).trim_end())
}

/// Every other object is deleted, and the rest is overwritten.
fn attack(bucket: &Bucket, dir: &str) {
    for (number, key) in keys_in(bucket, dir).iter().enumerate() {
        bucket.write(key, number.is_multiple_of(2).then(|| Bytes::from("ransom")));
    }
}

fn segment_key(dir: &str, index: u64) -> String {
    format!("{dir}log/{index:020}-{index:020}-{:064}", 0)
}

async fn all_work_with(habits: Habits) {
    let bucket = Bucket::start();
    bucket.set_habits(habits);
    let east = Region::primary(Store::in_bucket(&bucket), 1).await;
    let (store, cluster) = (&east.store, &east.cluster);
    let dir = timeline_dir(store, cluster).await;
    if habits.has_slow_markers {
        (0..2500).for_each(|number| bucket.write(&format!("{dir}drills/{number}"), None));
    }

    // Two bases of ten months ago expire. So does the log before the base of ten days ago, which may be locked.
    for days in [5, 300, 10] {
        bucket.age(days * DAY);
        put(cluster, "earlier").await;
        expect(&east.ctl("backup now"), 0, &[]);
    }
    let bases = keys_in(&bucket, &format!("{dir}bases/"));
    expect(&east.ctl("backup prune"), 0, &[]);
    assert_eq!(keys_in(&bucket, &format!("{dir}bases/")), bases[2..]);

    let mut west = Region::empty("west", Store::in_bucket(&bucket), 1);
    west.follow(&east).await;
    let revision = put(cluster, "newest").await;
    west.wait_ctl("get key --consistency=s", 0, "newest").await;
    west.kill();

    expect(&drill(store, cluster, ""), 0, &["drill passed"]);
    expect(&restore(store, "--to latest"), 0, &[&format!("Restored revision {revision},")]);
    let before = next_second().await;
    expect(&drill(store, cluster, &format!("--as-of {before}")), 0, &["drill passed", &before]);
    attack(&bucket, &dir);
    expect(&restore(store, &format!("--to latest --as-of {before}")), 0, &[&format!("Restored revision {revision},")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_works_under_throttling() {
    all_work_with(Habits { is_throttling: true, ..Habits::default() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_works_with_pages_that_are_short_empty_or_fail() {
    all_work_with(Habits { has_failing_pages: true, page_entries: Some(12), ..Habits::default() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_works_with_locked_objects() {
    all_work_with(Habits { lock: 14 * DAY, ..Habits::default() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_works_among_delete_markers() {
    all_work_with(Habits { has_slow_markers: true, ..Habits::default() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_passes_locked_objects_with_few_requests() {
    let bucket = Bucket::start();
    let store = Store::in_bucket(&bucket);
    let cluster = started(&store.spec(1)).await;
    let dir = timeline_dir(&store, &cluster).await;
    let add_unused_chunks = |numbers: std::ops::Range<u64>| {
        numbers.for_each(|number| bucket.write(&format!("{dir}files/{number:020}-{:064}", 0), Some(Bytes::new())));
    };
    let unused_chunks = || bucket.keys().iter().filter(|key| key.ends_with(&"0".repeat(64))).count();
    add_unused_chunks(2000..2016);
    bucket.age(10 * DAY);
    add_unused_chunks(0..2000);
    bucket.age(10 * DAY);
    put(&cluster, "today").await;

    bucket.set_habits(Habits { lock: 14 * DAY, ..Habits::default() });
    bucket.forget_requests();
    expect(&ctl(&cluster, "backup prune"), 0, &["Kept until the store's lock ends"]);
    assert_eq!(unused_chunks(), 2000);
    assert!(bucket.counts().delete < 400, "{:?}", bucket.counts());
    bucket.age(10 * DAY);
    expect(&ctl(&cluster, "backup prune"), 0, &[]);
    assert_eq!(unused_chunks(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_as_of_lists_only_what_it_needs() {
    let bucket = Bucket::start();
    let store = Store::in_bucket(&bucket);
    let mut cluster = started(&store.spec(1)).await;
    let dir = timeline_dir(&store, &cluster).await;
    let early = put(&cluster, "early").await;
    write_many_entries(&cluster).await;
    expect(&ctl(&cluster, "backup now"), 0, &[]);
    put(&cluster, "after the base").await;
    let revision = put(&cluster, "newest").await;
    cluster.terminate(0).await;
    // 30 pages each, of what retention has deleted, and of what the cluster uploads later.
    for number in 0..30_000 {
        bucket.write(&format!("{dir}log/{:020}-{number}", 1), None);
        bucket.write(&format!("{dir}ends/{:020}-{number}", 1), None);
    }
    let before = next_second().await;
    (1000..31_000).for_each(|index| bucket.write(&segment_key(&dir, index), Some(Bytes::new())));
    // These pages of later versions must not end the listing.
    let newest_segment = keys_in(&bucket, &format!("{dir}log/")).into_iter().rfind(|key| *key < segment_key(&dir, 999));
    (0..2100).for_each(|_| bucket.write(newest_segment.as_ref().unwrap(), Some(Bytes::from("ransom"))));

    bucket.forget_requests();
    expect(&restore(&store, &format!("--to latest --as-of {before}")), 0, &[&format!("Restored revision {revision},")]);
    let is_long = |prefix: &str| prefix.ends_with("/log/") || prefix.ends_with("/ends/");
    let pages = bucket.requests().iter().filter(|(kind, prefix)| *kind == RequestKind::List && is_long(prefix)).count();
    assert!(pages < 15, "{pages} pages");
    let earlier = restore(&store, &format!("--to revision:{early} --as-of {before}"));
    expect(&earlier, 0, &[&format!("Restored revision {early},")]);
    expect(&store.restore(&format!("--list --as-of {before}")), 0, &["2 bases"]);
    expect(&store.restore("--list --as-of 2020-01-01T00:00:00Z"), 1, &["no archive in"]);
}

/// The older base needs a part of the log that was not listed at first.
#[tokio::test(flavor = "multi_thread")]
async fn restore_as_of_passes_a_damaged_base() {
    let bucket = Bucket::start();
    let store = Store::in_bucket(&bucket);
    let mut cluster = started(&store.spec(1)).await;
    let files = format!("{}files/", timeline_dir(&store, &cluster).await);
    let old_chunks = keys_in(&bucket, &files);
    write_many_entries(&cluster).await;
    expect(&ctl(&cluster, "backup now"), 0, &[]);
    let revision = put(&cluster, "newest").await;
    cluster.terminate(0).await;
    // Of two changes in one second, the upload counts.
    next_second().await;
    keys_in(&bucket, &files).iter().filter(|key| !old_chunks.contains(key)).for_each(|key| bucket.write(key, None));
    let restored = restore(&store, &format!("--to latest --as-of {}", next_second().await));
    expect(&restored, 0, &[&format!("Restored revision {revision},"), "archive damaged"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_takes_only_rejections_for_protection_and_checks_the_rules() {
    let bucket = Bucket::start();
    let store = Store::in_bucket(&bucket);
    let cluster = started(&store.spec(1)).await;
    let doctor = || ctl(&cluster, "backup doctor");
    bucket.set_habits(Habits { is_throttling: true, ..Habits::default() });
    let allowed = ["ok       put-if-absent", "warning  overwrite      allowed", "warning  delete         allowed"];
    let unprotected = doctor();
    expect(&unprotected, 0, &allowed);
    expect(&unprotected, 0, &["warning  lifecycle", "no rule removes delete markers"]);

    bucket.set_habits(Habits { lock: DAY, ..Habits::default() });
    bucket.set_lifecycle(GOOD_RULE);
    expect(&doctor(), 0, &["ok       overwrite", "ok       delete         locked", "ok       lifecycle"]);
    let transition = "<Transition><Days>30</Days><StorageClass>GLACIER</StorageClass></Transition>";
    bucket.set_lifecycle(&format!("{GOOD_RULE}<Rule><ID>cold</ID><Status>Enabled</Status>{transition}</Rule>"));
    expect(&doctor(), 11, &["FAILED   lifecycle", "\"cold\" moves objects to GLACIER"]);
}
