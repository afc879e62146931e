//! The recovery point while leaders are killed, random targets, and speeds. They print times, and assert only content.
//!
//! Variables: HOLDFAST_KILL_ROUNDS, HOLDFAST_TEST_KILL_INTERVAL_S, HOLDFAST_TEST_TARGETS, HOLDFAST_BIG_MB,
//! HOLDFAST_TEST_WRITES.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_base::rt;
use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::{Client, Put, Txn};
use holdfast_node::archive::{Archive, Progress, Workspace};
use holdfast_node::node::io::Io;
use holdfast_store::mvcc;
use rand::{Rng as _, RngExt as _};

use super::fixture::{Store, archived, ctl, expect, started};

const WRITERS: usize = 8;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const LIST_INTERVAL: Duration = Duration::from_millis(100);
/// So that restores replay little of the log.
const ROUNDS_PER_BASE: u64 = 2;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text:?}: not a number")))
}

/// An acknowledged put. Each writer has one key, and numbers its values.
struct Write {
    writer: usize,
    number: u64,
    revision: i64,
    sent_unix_ms: u64,
    acknowledged_unix_ms: u64,
}

async fn write_until(client: Client, writer: usize, is_over: Arc<AtomicBool>) -> Vec<Write> {
    let mut writes = Vec::new();
    for number in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let sent_unix_ms = rt::wall_unix_ms();
        if let Ok(put) = client.put(format!("writer/{writer}"), format!("{number:0256}")).await {
            let revision = put.header.expect("a header").revision;
            writes.push(Write { writer, number, revision, sent_unix_ms, acknowledged_unix_ms: rt::wall_unix_ms() });
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    writes
}

/// Returns when each archived revision was first seen in the store.
async fn observe_until(archive: Archive, is_over: Arc<AtomicBool>) -> BTreeMap<i64, u64> {
    let (mut known, mut seen) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let is_last = is_over.load(Ordering::Relaxed);
        let (segments, now) = (archive.list_segments().await.expect("a listing"), rt::wall_unix_ms());
        for entry in segments.into_iter().filter(|entry| known.insert(entry.object.key.clone())).collect::<Vec<_>>() {
            if let Some(revision) = archive.get_segment(&entry.object.key).await.expect("a whole segment").revision {
                seen.entry(revision.0).or_insert(now);
            }
        }
        if is_last {
            return seen;
        }
        tokio::time::sleep(LIST_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_missing_after_leaders_were_killed() {
    let store = Store::new();
    let mut cluster = started(&store.spec(3)).await;
    let archive = Archive::new(&store.open_archive(), &archived(&cluster).await.timeline);
    let [has_written, has_archived] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let observer = tokio::spawn(observe_until(archive.clone(), Arc::clone(&has_archived)));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(write_until(cluster.client(), writer, Arc::clone(&has_written))))
        .collect();
    let (rounds, interval) =
        (setting("HOLDFAST_KILL_ROUNDS", 3), Duration::from_secs(setting("HOLDFAST_TEST_KILL_INTERVAL_S", 2)));
    for round in 1..=rounds {
        let next = tokio::time::Instant::now() + interval;
        if round % ROUNDS_PER_BASE == 0 {
            expect(&ctl(&cluster, "backup now"), 0, &[]);
        }
        let leader = cluster.wait_leader(None).await;
        cluster.kill9(leader);
        cluster.wait_leader(Some(leader)).await;
        cluster.restart(leader).await;
        tokio::time::sleep_until(next).await;
    }
    has_written.store(true, Ordering::Relaxed);
    let mut writes: Vec<Write> =
        join_all(writers).await.into_iter().flat_map(|writes| writes.expect("a writer")).collect();
    writes.sort_by_key(|write| write.revision);
    archived(&cluster).await;
    has_archived.store(true, Ordering::Relaxed);
    let seen = observer.await.expect("the observer");
    expect(&ctl(&cluster, "backup verify --level replay"), 0, &["0 gaps, 0 problems"]);
    drop(cluster);

    let archived_at =
        |revision| seen.range(revision..).map(|(_, unix_ms)| *unix_ms).min().expect("every write is archived");
    let mut lags: Vec<u64> =
        writes.iter().map(|write| archived_at(write.revision).saturating_sub(write.acknowledged_unix_ms)).collect();
    lags.sort_unstable();
    let [median, p99, longest] = [50, 99, 100].map(|percent| lags[(lags.len() - 1) * percent / 100]);
    println!(
        "{rounds} leaders killed, {} writes archived after {median} ms, p99 {p99} ms, longest {longest} ms",
        writes.len()
    );
    check_random_targets(&store, &archive, &writes).await;
}

/// Half of them are revisions, and half are times.
async fn check_random_targets(store: &Store, archive: &Archive, writes: &[Write]) {
    let (Io { disk, engines, .. }, targets) = (Io::real(), setting("HOLDFAST_TEST_TARGETS", 10));
    let workspace = Workspace { disk, engines, dir: store.folder.path().join("restored"), reserved_bytes: 0 };
    let catalog = archive.catalog().await.expect("a listing");
    for count in 0..targets {
        let write = &writes[rand::rng().random_range(0..writes.len())];
        let unix_ms = write.sent_unix_ms / 1000 * 1000;
        let is_time = count % 2 == 1 && unix_ms > writes[0].sent_unix_ms;
        let target =
            if is_time { RestoreTarget::time(unix_ms / 1000) } else { RestoreTarget::revision(write.revision) };
        let restored = archive.restore(&catalog, target, &workspace, &Progress::default()).await.expect("a restore");
        let (before, after) = writes.split_at(writes.partition_point(|write| write.revision <= restored.revision.0));
        if is_time {
            assert!(before.iter().all(|write| write.sent_unix_ms < unix_ms), "{target} has a later write");
            assert!(after.iter().all(|write| write.acknowledged_unix_ms >= unix_ms), "{target} lacks an earlier write");
        } else {
            assert_eq!(restored.revision.0, write.revision);
        }
        for last in (0..WRITERS).filter_map(|writer| before.iter().rfind(|write| write.writer == writer)) {
            let (view, key) = (restored.engine.view(), format!("writer/{}", last.writer));
            let meta = mvcc::key_meta(&*view, key.as_bytes()).unwrap().expect("the key");
            let value = mvcc::read_value(&*view, key.as_bytes(), &meta).unwrap().value;
            let (revision, number) =
                (meta.mod_rev.main.0, std::str::from_utf8(&value).unwrap().parse::<u64>().unwrap());
            let is_unacknowledged = writes.iter().all(|write| (write.writer, write.number) != (last.writer, number));
            assert!(
                (revision, number) == (last.revision, last.number) || (revision > last.revision && is_unacknowledged),
                "{target}: {key}"
            );
        }
        workspace.clear(Some(restored)).await.expect("a removal");
    }
    println!("{targets} random targets are equal to the recorded history");
}

/// Random values, which do not compress. Each put has its own revision if `puts_in_a_txn` is 1.
async fn put_random(client: &Client, prefix: &str, (puts, keys): (u64, u64), puts_in_a_txn: u64, value_bytes: usize) {
    let clients = 1024 / puts_in_a_txn;
    let write = async |first: u64| {
        for txn in (first..puts / puts_in_a_txn).step_by(clients as usize) {
            let put = |number: u64| {
                let mut value = vec![0; value_bytes];
                rand::rng().fill_bytes(&mut value);
                Put::new(format!("{prefix}/{:016x}", (number % keys).wrapping_mul(0x9e37_79b9_7f4a_7c15)), value)
            };
            let written = match puts_in_a_txn {
                1 => put(txn).with(client).await.map(drop),
                _ => (txn * puts_in_a_txn..(txn + 1) * puts_in_a_txn)
                    .map(put)
                    .fold(client.txn(), Txn::then)
                    .await
                    .map(drop),
            };
            written.expect("a write");
        }
    };
    join_all((0..clients).map(write)).await;
}

/// A base of 1 GiB, and an hour of 1,000 writes a second on 100,000 keys after it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of several minutes: make archive"]
async fn speed_of_bases_and_restores() {
    let (store, megabytes, writes) =
        (Store::new(), setting("HOLDFAST_BIG_MB", 1024), setting("HOLDFAST_TEST_WRITES", 3_600_000));
    let mut cluster =
        started(&store.spec(1).flag("--quota-backend-bytes", 1_u64 << 36).flag("--request-timeout", "60s")).await;
    let client = cluster.client_of(0, Duration::from_secs(60));
    put_random(&client, "base", (megabytes * 256, u64::MAX), 128, 4096).await;
    client.defragment(&cluster.endpoint(0)).await.expect("a defragmentation");
    let begun = Instant::now();
    let base = client.create_base(|_| {}).await.expect("a base");
    let rate = |bytes: u64, since: Instant| bytes as f64 / 1e6 / since.elapsed().as_secs_f64();
    println!("base of {} MB uploaded and verified at {:.0} MB/s", base.bytes / 1_000_000, rate(base.bytes, begun));
    let second = client.create_base(|_| {}).await.expect("a base");
    println!("a second base uploads {:.3} %", second.uploaded_bytes as f64 * 100.0 / second.bytes as f64);
    put_random(&client, "log", (writes, 100_000), 1, 256).await;
    let newest = archived(&cluster).await.revision;
    cluster.kill9(0);

    let restore = |revision: i64| {
        let (begun, dir) = (Instant::now(), store.folder.path().join("restored"));
        let restored = store.restore(&format!("--to revision {revision} --data-dir {}", dir.display()));
        expect(&restored, 0, &[&format!("Restored revision {revision},")]);
        let took = begun.elapsed().as_secs_f64();
        std::fs::remove_dir_all(dir).expect("a removal");
        took
    };
    let (base_s, all_s) = (restore(base.revision), restore(newest));
    println!("base restored in {base_s:.1} s, at {:.0} MB/s", base.bytes as f64 / 1e6 / base_s);
    println!("with {writes} writes in {all_s:.1} s: {:.0} writes a second", writes as f64 / (all_s - base_s));
}
