//! The outbox without a cluster: files, order, limits. tests/live/outbox.rs has the delivery.

use std::fs;

use tempfile::{TempDir, tempdir};
use tonic::Code;

use super::sender::{REPEAT_WINDOW_MS, permanent_rejection};
use super::store::file_path;
use super::*;
use crate::{Compare, Delete, Error, Get, Options, Put, Txn};

const TIMEOUT: Duration = Duration::from_secs(20);

fn unreachable_cluster() -> Client {
    Client::connect(["127.0.0.1:1"], Options::default()).expect("options")
}

fn put(key: &str) -> Write {
    Put::new(key, "value").into()
}

fn queue_of(writes: impl IntoIterator<Item = Write>) -> Queue {
    Queue::new((1..).zip(writes).map(|(id, write)| Record::new(id, write)).collect())
}

fn begin_all(queue: &mut Queue) -> Vec<u64> {
    std::iter::from_fn(|| queue.begin_attempt()).map(|record| record.id).collect()
}

fn dir_with(records: &[Record]) -> TempDir {
    let dir = tempdir().expect("a directory");
    let store = Store::open(dir.path()).expect("opens");
    records.iter().for_each(|record| store.write(record).expect("written"));
    dir
}

#[test]
fn write_waits_only_for_writes_that_touch_its_keys() {
    let txn = |keys: &[&str]| keys.iter().fold(Txn::new(), |txn, key| txn.then(Put::new(*key, ""))).into();
    let cases: [(Write, Write, bool); 12] = [
        (put("a"), put("a"), true),
        (put("a"), put("a\0"), false),
        (Delete::new("a").prefix().into(), put("ab"), true),
        (Delete::new("a").prefix().into(), put("b"), false),
        (Delete::new("b").from_key().into(), put("z"), true),
        (Delete::new("b").from_key().into(), put("a"), false),
        (Delete::new("").prefix().into(), put("a"), true),
        (Txn::new().when(Compare::exists("a")).then(Put::new("b", "")).into(), put("a"), true),
        (Txn::new().otherwise(Txn::new().then(Get::new("a"))).into(), put("a"), true),
        (Txn::new().then(Delete::new("a").range("z")).then(Get::new("b")).into(), put("y"), true),
        (txn(&["e", "a", "c"]), txn(&["b", "d", "f"]), false),
        (txn(&["e", "a", "c"]), txn(&["b", "d", "e"]), true),
    ];
    for (a, b, is_ordered) in cases {
        for pair in [[a.clone(), b.clone()], [b, a]] {
            let expected: &[u64] = if is_ordered { &[1] } else { &[1, 2] };
            assert_eq!(begin_all(&mut queue_of(pair.clone())), expected, "{pair:?}");
        }
    }
}

#[test]
fn write_waits_for_all_earlier_writes_of_its_keys() {
    let mut queue = queue_of([put("a"), put("b"), Delete::new("a").range("c").into(), put("b"), put("c")]);
    assert_eq!(begin_all(&mut queue), [1, 2, 5]);
    queue.remove(2);
    assert_eq!(begin_all(&mut queue), [0; 0]);
    queue.remove(1);
    assert_eq!(begin_all(&mut queue), [3]);
    queue.remove(3);
    assert_eq!(begin_all(&mut queue), [4]);
}

#[tokio::test]
async fn reopened_outbox_has_its_writes_and_no_partial_files() {
    let parent = tempdir().expect("a directory");
    let dir = parent.path().join("new/outbox");
    let outbox = Outbox::open(&dir, &unreachable_cluster(), OutboxOptions::default()).await.expect("opens");
    let writes = [put("a"), Delete::new("a").prefix().into(), Txn::new().then(Put::new("b", "")).into()];
    let mut last = 0;
    for write in writes.clone() {
        last = outbox.enqueue(write).await.expect("enqueued");
    }
    assert!(matches!(Outbox::open_offline(&dir).await, Err(OutboxError::InUse(_))));
    assert_eq!(Outbox::inspect(&dir).await.expect("needs no lock").len(), 3);
    outbox.close().await;
    fs::write(file_path(&dir, last + 1, "partial"), "HFO1 torn").expect("written");

    let outbox = Outbox::open_offline(&dir).await.expect("opens");
    assert_eq!(outbox.list().into_iter().map(|entry| entry.write).collect::<Vec<_>>(), writes.map(Some));
    let files = fs::read_dir(&dir).expect("listed").map(|file| file.expect("listed").path());
    let files = files.filter(|path| path.extension().is_none_or(|extension| extension != "error"));
    assert_eq!(outbox.stats().bytes, files.map(|path| fs::metadata(path).expect("read").len()).sum::<u64>());
    assert!(matches!(Outbox::inspect(parent.path()).await, Err(OutboxError::NoOutbox(_))));
    assert!(outbox.enqueue(put("a")).await.expect("enqueued") > last);
}

#[test]
fn damage_of_any_byte_is_detected() {
    let record = Record::new(1, put("a"));
    let dir = dir_with(std::slice::from_ref(&record));
    let path = file_path(dir.path(), 1, "write");
    let whole = fs::read(&path).expect("read");
    let read = |file: &[u8]| {
        fs::write(&path, file).expect("written");
        store::read_records(dir.path()).expect("read").remove(0)
    };
    let is_corrupt = |read: Record| matches!(read.dead_letter, Some(DeadLetter::Corrupt(_))) && read.write.is_none();
    assert_eq!(read(&whole), record);
    for at in 0..whole.len() {
        assert!(is_corrupt(read(&whole[..at])), "cut at {at}");
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        if (4..16).contains(&at) {
            assert_eq!(read(&flipped), Record { sent_unix_ms: Some(record.enqueued_unix_ms), ..record.clone() });
        } else {
            assert!(is_corrupt(read(&flipped)), "flipped at {at}");
        }
    }
}

#[tokio::test]
async fn corrupt_write_holds_up_all_later_ones_until_dropped() {
    let dir = dir_with(&[Record::new(1, put("a")), Record::new(3, put("c"))]);
    fs::copy(file_path(dir.path(), 1, "write"), file_path(dir.path(), 2, "write")).expect("copied");
    let outbox = Outbox::open_offline(dir.path()).await.expect("opens");
    assert_eq!(outbox.list()[2].waits_for, Some(2));
    assert!(outbox.stats().prometheus_text().contains("\nholdfast_outbox_dead_letters 1\n"));
    assert!(matches!(outbox.retry(2).await, Err(OutboxError::Corrupt(2))));
    assert!(matches!(outbox.retry(3).await, Err(OutboxError::Pending(3))));
    outbox.drop(2).await.expect("dropped");
    assert_eq!(outbox.list()[1].waits_for, None);
    assert!(matches!(outbox.drop(2).await, Err(OutboxError::NotFound(2))));
}

#[tokio::test]
async fn full_outbox_rejects_writes_until_one_leaves() {
    let dir = tempdir().expect("a directory");
    let options = OutboxOptions { writes_max: 2, bytes_max: 1000, ..OutboxOptions::default() };
    let outbox = Outbox::open(dir.path(), &unreachable_cluster(), options).await.expect("opens");
    let first = outbox.enqueue(put("a")).await.expect("fits");
    assert!(matches!(outbox.enqueue(Put::new("b", [0; 900])).await, Err(OutboxError::Full { writes: 2, .. })));
    outbox.enqueue(put("b")).await.expect("fits");
    assert!(matches!(outbox.enqueue(put("c")).await, Err(OutboxError::Full { writes: 3, .. })));
    outbox.drop(first).await.expect("dropped");
    outbox.enqueue(put("c")).await.expect("fits");
    assert_eq!(Outbox::inspect(dir.path()).await.expect("read").len(), 2);
}

#[tokio::test]
async fn write_sent_before_the_life_of_its_key_becomes_dead_letter() {
    let (now, too_long) = (now_unix_ms(), REPEAT_WINDOW_MS + 60_000);
    let sent = |id, key, sent| Record { sent_unix_ms: Some(sent), ..Record::new(id, put(key)) };
    let dir = dir_with(&[sent(1, "a", now - too_long), sent(2, "b", now + too_long), Record::new(3, put("a"))]);
    let outbox = Outbox::open(dir.path(), &unreachable_cluster(), OutboxOptions::default()).await.expect("opens");
    let stats = outbox.flush(TIMEOUT).await;
    assert_eq!((stats.pending, stats.dead_letters), (1, 2));
    outbox.close().await;

    let outbox = Outbox::open_offline(dir.path()).await.expect("opens");
    assert_eq!(outbox.list()[0].dead_letter, Some(DeadLetter::OutcomeUnknown));
    outbox.retry(1).await.expect("pending again");
    let retried = Outbox::inspect(dir.path()).await.expect("read").remove(0);
    assert_eq!((retried.dead_letter, retried.may_be_executed), (None, false));
}

#[tokio::test]
async fn retry_after_rejection_keeps_key_and_sent_mark() {
    let pending = Record { sent_unix_ms: Some(7), ..Record::new(1, put("a")) };
    let rejected = DeadLetter::Rejected { code: Code::PermissionDenied, message: "denied".into() };
    let dir = dir_with(&[Record { dead_letter: Some(rejected.clone()), ..pending.clone() }]);
    let outbox = Outbox::open_offline(dir.path()).await.expect("opens");
    assert_eq!(outbox.list()[0].dead_letter, Some(rejected));
    outbox.retry(1).await.expect("pending again");
    assert_eq!(store::read_records(dir.path()).expect("read"), [pending]);
}

#[test]
fn only_rejections_of_the_write_itself_are_permanent() {
    for (code, message, is_permanent) in [
        (Code::PermissionDenied, "etcdserver: permission denied", true),
        (Code::InvalidArgument, "etcdserver: request is too large", true),
        (Code::FailedPrecondition, "holdfast: switched off: tenant", false),
        (Code::ResourceExhausted, "holdfast: storage limit reached: 10 keys", false),
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", false),
        (Code::InvalidArgument, "etcdserver: revision of auth store is old", false),
        (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password", false),
    ] {
        let rejection = permanent_rejection(&Error::Rejected { code, message: message.into() });
        assert_eq!(rejection.is_some(), is_permanent, "{message}");
    }
}

#[test]
fn delivered_write_requests_no_results() {
    let nested = |put: Put, get: Get| Write::from(Txn::new().then(put).otherwise(Txn::new().then(get)));
    let enqueued = nested(Put::new("a", "").prev_kv(), Get::new("a"));
    assert_eq!(enqueued.without_results(), nested(Put::new("a", ""), Get::new("a").count_only()));
}

#[cfg(target_os = "linux")]
#[test]
fn unreadable_file_becomes_dead_letter() {
    let dir = dir_with(&[Record::new(1, put("a"))]);
    // Reading the first page of a process fails with EIO.
    std::os::unix::fs::symlink("/proc/self/mem", file_path(dir.path(), 2, "write")).expect("linked");
    let records = store::read_records(dir.path()).expect("read");
    assert!(matches!(records[1].dead_letter, Some(DeadLetter::Corrupt(_))), "{records:?}");
}

#[test]
fn directory_whose_sync_failed_is_not_trusted() {
    let root = tempdir().expect("a directory");
    for _attempt in 0..2 {
        let created = store::create_dir_with(&root.path().join("a/b"), |_| Err(std::io::Error::other("broken disk")));
        created.expect_err("no sync has succeeded");
    }
    assert!(root.path().exists());
}
