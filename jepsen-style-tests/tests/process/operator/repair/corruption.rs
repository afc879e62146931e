//! After changes of its files, a node must recover, or fail to start with a clear message.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::RealDisk;
use holdfast_base::types::{ClusterId, LogId, MemberId, Vote};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, http_get, metric_value, run, until,
};
use holdfast_store::wal::{RawEntry, Wal, WalIdentity, WalOptions};

use crate::operator::invalid_start::expect_words;

const LIMIT: Duration = Duration::from_secs(20);
/// A member that cannot be replaced gives up after 30 s.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(60);

fn flip(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).expect("a file of the node");
    bytes[offset] ^= 0x10;
    std::fs::write(path, bytes).expect("the file can be written back");
}

fn expect_start_rejected(cluster: &ProcessCluster, words: &[&str]) {
    expect_words(&run(&holdfast_bin(), &cluster.args(0), "", LIMIT), words);
}

fn verify_promises_replacement(cluster: &ProcessCluster) -> bool {
    let args = ["verify".to_owned(), cluster.data_dir(0).display().to_string()];
    let output = run(&holdfast_bin(), &args, "", LIMIT).combined_output();
    assert!(output.contains("LOST"), "{output}");
    output.contains("it replaces itself")
}

fn wal(cluster: &ProcessCluster, index: usize) -> PathBuf {
    wal_of(cluster.data_dir(index))
}

fn wal_of(data_dir: &Path) -> PathBuf {
    let candidates = [data_dir.join("wal"), data_dir.join("member").join("wal")];
    candidates.into_iter().find(|dir| dir.is_dir()).expect("a node has a log directory")
}

/// The copy's content begins at 1 MiB.
pub async fn identity(mut cluster: ProcessCluster) {
    let file = cluster.data_dir(0).join("IDENTITY");
    flip(&file, 12);
    cluster.restart(0).await;
    cluster.wait_for_log(0, "file restored from its copy").await;
    cluster.kill9(0);
    flip(&file, 12);
    flip(&cluster.data_dir(0).join("IDENTITY.copy"), (1 << 20) + 12);
    expect_start_rejected(&cluster, &["IDENTITY", "identity file corrupt", "replace the member"]);
}

pub fn log_gone(cluster: ProcessCluster) {
    let dir = wal(&cluster, 0);
    std::fs::remove_dir_all(&dir).expect("the log can be removed");
    expect_start_rejected(&cluster, &["wal missing", "replace the member"]);
    assert!(!dir.exists(), "`mv` would put the log inside the new directory");
    assert!(!verify_promises_replacement(&cluster));
    std::fs::create_dir(&dir).expect("an empty mount point");
    // A supervisor starts it again, and its state may be damaged too.
    expect_start_rejected(&cluster, &["wal missing", "replace the member"]);
    expect_start_rejected(&cluster, &["wal missing", "replace the member"]);
    std::fs::remove_dir_all(cluster.data_dir(0).join("state")).expect("the state can be removed");
    expect_start_rejected(&cluster, &["wal missing", "replace the member"]);
}

/// The copies of the vote, and where their content begins.
pub const VOTES: [(&str, usize); 2] = [("meta.a", 0), ("meta.b", 1 << 20)];

pub fn flip_vote(data_dir: &Path, (copy, offset): (&str, usize)) {
    flip(&wal_of(data_dir).join(copy), offset + 30);
}

pub fn both_votes(cluster: ProcessCluster) {
    VOTES.into_iter().for_each(|copy| flip_vote(cluster.data_dir(0), copy));
    expect_start_rejected(&cluster, &["meta.a", "meta.b"]);
    assert!(verify_promises_replacement(&cluster));
}

pub async fn one_vote(mut cluster: ProcessCluster) {
    flip_vote(cluster.data_dir(0), VOTES[1]);
    cluster.restart(0).await;
    let client = cluster.client();
    assert_eq!(client.get("key/").prefix().await.expect("a read").count, 3, "all writes are there");
    cluster.wait_for_log(0, "meta.b").await;
}

/// The leader's first commit needs a follower, which needs a snapshot in place of a corrupt entry.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_leader_makes_a_checkpoint_before_its_first_commit() {
    const VALUE: &[u8] = b"missed by the third member";
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.terminate(2).await;
    cluster.client_of(0, LIMIT).put("old", VALUE).await.expect("a quorum");
    cluster.kill9(1);
    cluster.terminate(0).await;
    cluster.spawn(0);
    cluster.wait_for_log(0, "waiting for leader").await;

    let path = wal(&cluster, 0).join(format!("{:020}.seg", 0));
    let content = std::fs::read(&path).expect("the first segment");
    let offset = content.windows(VALUE.len()).position(|bytes| bytes == VALUE).expect("the entry");
    let file = std::fs::File::options().write(true).open(&path).expect("the first segment");
    file.write_all_at(b"X", offset as u64).expect("a write");
    cluster.spawn(2);
    cluster.wait_for_log(0, "applied log entry unreadable").await;
    let client = cluster.client_of(2, LIMIT);
    let read = until(WAIT_TIMEOUT, "a quorum", || async { client.get("old").await.map_err(|error| error.to_string()) });
    assert_eq!(read.await.kvs[0].value, VALUE);
}

/// A member that has lost its vote gets a new id, and the vote of its old one.
#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_vote_replaces_itself() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    let old = cluster.member_id(0).await;
    cluster.kill9(0);
    VOTES.into_iter().for_each(|copy| flip_vote(cluster.data_dir(0), copy));
    cluster.spawn(0);
    cluster.wait_for_log(0, "member replaced").await;
    until(WAIT_TIMEOUT, "voter with a new id", || async {
        let status = cluster.status(0).await?;
        let id = status.header.as_ref().map_or(0, |header| header.member_id);
        if id != old && !status.is_learner { Ok(()) } else { Err(format!("{id:x}, learner: {}", status.is_learner)) }
    })
    .await;
    cluster.wait_equal_hashes().await;
    until(WAIT_TIMEOUT, "removal of the old id", || async {
        let members = cluster.members().await;
        if members.len() == 3 { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
    expect_values(&cluster, 0).await;
}

/// The data directory of a running member is copied to another machine, and the vote in the copy is damaged. That
/// process must not replace the member.
#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_member_does_not_replace_it() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    let members = cluster.members().await;
    let original = (cluster.wait_leader(None).await + 1) % 3;
    let copy = cluster.folder().join("copy");
    let args = ["-a", &cluster.data_dir(original).display().to_string(), &copy.display().to_string()];
    // Its files must not change during the copy.
    cluster.wait_caught_up(original).await;
    cluster.pause(original);
    let copied = run(Path::new("cp"), &args.map(str::to_owned), "", LIMIT);
    cluster.resume(original);
    cluster.wait_formed().await;
    assert_eq!(copied.code, Some(0), "{}", copied.combined_output());
    VOTES.into_iter().for_each(|vote| flip_vote(&copy, vote));
    let mut args = cluster.args(original);
    args.retain(|arg| !["--data-dir=", "--listen-"].iter().any(|flag| arg.starts_with(flag)));
    args.push(format!("--data-dir={}", copy.display()));
    args.extend(
        ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.2:0"].map(str::to_owned),
    );
    let ran = run(&holdfast_bin(), &args, "", REPLACEMENT_LIMIT);
    expect_words(&ran, &["automatic rejoin failed", "this data directory is a copy", "raft vote lost"]);
    assert_eq!(cluster.members().await, members);
    expect_values(&cluster, original).await;
}

/// `holdfast verify` names the damage, and changes nothing.
pub fn verified_offline(cluster: ProcessCluster) {
    let args = ["verify".to_owned(), cluster.data_dir(0).display().to_string()];
    let verify = || run(&holdfast_bin(), &args, "", LIMIT);
    std::fs::write(wal(&cluster, 0).join("notes.txt"), "of the operator").expect("a write");
    let whole = verify();
    assert!(whole.code == Some(0) && !whole.out().contains("DAMAGED"), "{}", whole.combined_output());
    flip_vote(cluster.data_dir(0), VOTES[0]);
    flip(&cluster.data_dir(0).join("IDENTITY"), 12);
    for _ in 0..2 {
        let damaged = verify();
        let lines = damaged.out().lines().filter(|line| line.starts_with("DAMAGED")).count();
        assert_eq!((damaged.code, lines), (Some(10), 2), "{}", damaged.combined_output());
    }
    flip_vote(cluster.data_dir(0), VOTES[1]);
    assert_eq!(verify().code, Some(11), "both copies of the vote");
    for name in ["IDENTITY", "IDENTITY.copy"] {
        std::fs::remove_file(cluster.data_dir(0).join(name)).expect("a copy of the identity");
    }
    assert!(verify_promises_replacement(&cluster));
    std::fs::remove_dir_all(wal(&cluster, 0)).expect("the log can be removed");
    assert!(verify().out().contains("LOST     wal                 wal missing"), "{}", verify().out());
    std::fs::write(cluster.data_dir(0).join("REJOINING"), "").expect("a write");
    assert!(verify().out().contains("the member is replacing itself"), "{}", verify().out());
}

/// A bit flips in an acknowledged entry. The member gets the entry from another one, and can lead again.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_entry_is_fetched_from_a_peer() {
    let (mut cluster, corrupt) = ProcessCluster::start_with_corrupt_log().await;
    cluster.wait_for_log(corrupt.node, "raft log repaired").await;
    cluster.wait_equal_hashes().await;
    assert!(!corrupt.is_unchanged(), "the entry is restored on disk");
    cluster.move_leader(corrupt.node).await;
    expect_values(&cluster, corrupt.node).await;
}

/// The same with a bit in different entries on all three members, so that none can lead before the repair.
#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_corrupt_entries_repair_one_another() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    cluster.wait_equal_hashes().await;
    (0..3).for_each(|index| cluster.kill9(index));
    for index in 0..3 {
        cluster.flip_logged_value(index, format!("value-{:02}", 5 * index).as_bytes());
    }
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    cluster.client().put("later", "x").await.expect("a member leads after its repair");
    cluster.wait_equal_hashes().await;
    for index in 0..3 {
        until(WAIT_TIMEOUT, "log line about the repair", || async {
            let log = cluster.log_text(index);
            let is_logged = ["raft log repaired", "state repaired"].iter().any(|line| log.contains(line));
            if is_logged { Ok(()) } else { Err(format!("{}: {log}", cluster.name(index))) }
        })
        .await;
        expect_values(&cluster, index).await;
    }
}

/// Two members lack the same entry. The third has it, but has lost its vote, and needs a leader to be replaced.
#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_vote_serves_the_only_copy_of_an_entry() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    cluster.wait_equal_hashes().await;
    (0..3).for_each(|index| cluster.kill9(index));
    VOTES.into_iter().for_each(|copy| flip_vote(cluster.data_dir(0), copy));
    for index in [1, 2] {
        cluster.flip_logged_value(index, b"value-05");
    }
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_for_log(0, "member replaced").await;
    for index in [1, 2] {
        assert!(cluster.log_text(index).contains("raft log corrupt"), "the state had the entry already");
        expect_values(&cluster, index).await;
    }
}

/// Each of two members has an entry that no other one has, and it is corrupt. So neither can lead, and the third, whose
/// log is older, gets no votes.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_entries_that_were_never_committed_are_dropped_without_a_leader() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    cluster.wait_equal_hashes().await;
    let header = cluster.status(0).await.expect("a status").header.expect("a header");
    let members = [cluster.member_id(0).await, cluster.member_id(1).await, cluster.member_id(2).await];
    (0..3).for_each(|index| cluster.kill9(index));
    let logs = [0, 1, 2].map(|index| {
        let identity = WalIdentity { cluster: ClusterId(header.cluster_id), member: MemberId(members[index]) };
        Wal::open(Arc::new(RealDisk), &wal(&cluster, index), WalOptions::default(), identity).expect("the log opens").0
    });
    complete_logs(&logs);
    for (index, log) in logs.into_iter().enumerate().take(2) {
        append_uncommitted(log, members[index], header.raft_term + 1 + index as u64);
        cluster.flip_logged_value(index, UNCOMMITTED);
    }
    (0..3).for_each(|index| cluster.spawn(index));
    // The next leader may replace the other entry.
    until(WAIT_TIMEOUT, "dropped log entry", || async {
        let is_dropped = |index| cluster.log_text(index).contains("uncommitted log entry dropped");
        if (0..2).any(is_dropped) { Ok(()) } else { Err("both entries are still there".to_owned()) }
    })
    .await;
    cluster.wait_formed().await;
    cluster.client().put("later", "x").await.expect("the members elect a leader");
    cluster.wait_equal_hashes().await;
    for index in 0..3 {
        expect_values(&cluster, index).await;
    }
}

const UNCOMMITTED: &[u8] = b"uncommitted";

fn next_index(log: &Wal) -> u64 {
    log.last().expect("a log with entries").index + 1
}

/// Copies the entries that were still in flight, such as a member's own first one. A member without a committed entry
/// could not have become the leader.
fn complete_logs(logs: &[Wal]) {
    let longest = logs.iter().max_by_key(|log| next_index(log)).expect("there are members");
    for log in logs.iter().filter(|log| next_index(log) < next_index(longest)) {
        let missing = longest.read(next_index(log)..next_index(longest), usize::MAX).expect("intact entries");
        log.append(&missing).expect("the next entries");
        log.sync().expect("a disk with space");
    }
}

/// As by a leader that failed before it sent the entry. Closes the log.
fn append_uncommitted(log: Wal, member: u64, term: u64) {
    log.save_vote(Vote { term, node: member, committed: true }).expect("a later term");
    let index = next_index(&log);
    let payload = Bytes::from_static(UNCOMMITTED);
    log.append(&[RawEntry { log_id: LogId { term, index }, kind: 1, payload }]).expect("the next entry");
    log.sync().expect("a disk with space");
}

/// Purges follow their checkpoints in the background.
pub async fn wait_logs_purged(cluster: &ProcessCluster) {
    until(WAIT_TIMEOUT, "a purge on each member", || async {
        let purged =
            |index| metric_value(&http_get(&cluster.endpoint(index), "/metrics").1, "holdfast_raft_purged_index");
        let all: Vec<_> = (0..cluster.len()).map(purged).collect();
        if all.iter().all(|index| *index > Some(0.0)) { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
}

/// Its log is purged, so that only another member can repair a state.
pub async fn cluster_with_values() -> ProcessCluster {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 10).flag("--snapshot-catchup-entries", 5);
    let mut cluster = ProcessCluster::start(&spec).await;
    write_values(&cluster).await;
    cluster.wait_equal_hashes().await;
    wait_logs_purged(&cluster).await;
    cluster
}

/// The state of one member is damaged beyond opening, and its log was purged.
#[tokio::test(flavor = "multi_thread")]
async fn state_that_cannot_be_opened_is_fetched_from_a_peer() {
    let mut cluster = cluster_with_values().await;
    cluster.terminate(1).await;
    let state = cluster.data_dir(1).join("state");
    let generation = std::fs::read_dir(&state).expect("a state").flatten().find(|entry| entry.path().is_dir());
    let current = generation.expect("a generation").path().join("CURRENT");
    std::fs::remove_file(current).expect("RocksDB has this file");
    cluster.restart(1).await;
    cluster.wait_equal_hashes().await;
    cluster.wait_for_log(1, "state corrupt").await;
    expect_values(&cluster, 1).await;
    expect_repair_counted(&cluster, 1);
}

pub fn expect_repair_counted(cluster: &ProcessCluster, index: usize) {
    let (_, metrics) = http_get(&cluster.endpoint(index), "/metrics");
    for name in ["holdfast_repaired_states_total", "holdfast_repair_received_bytes_total"] {
        let value = metric_value(&metrics, name);
        assert!(value > Some(0.0), "{name}: {value:?}");
    }
}

pub async fn write_values(cluster: &ProcessCluster) {
    let client = cluster.client();
    for number in 0..20 {
        client.put(format!("key/{number:02}"), format!("value-{number:02}")).await.expect("a write");
    }
}

pub async fn expect_values(cluster: &ProcessCluster, index: usize) {
    cluster.wait_serving_locally(index, WAIT_TIMEOUT).await;
    let client = cluster.client_of(index, LIMIT);
    let found = client.get("key/").prefix().serializable().await.expect("a read");
    let values: Vec<_> = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect();
    assert_eq!(values, (0..20).map(|number| format!("value-{number:02}")).collect::<Vec<_>>());
}
