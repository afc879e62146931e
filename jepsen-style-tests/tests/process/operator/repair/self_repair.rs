//! Damage that a member repairs without an operator, although it is in an awkward place.

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use holdfast_admin::ScrubPace;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    JoinMode, ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, expect_first_alert, expect_status,
    holdfast_bin, http_get, run, server_behind, until,
};
use holdfast_store::mvcc::{Overlay, RevisionBounds};
use holdfast_store::storage::{Batch, Column, Scan, ScanStep, Store};

use super::corruption::{VOTES, cluster_with_values, expect_values, flip_vote, write_values};
use super::scrub::{DIFFERENT, EQUAL, expect_code, open_state, replace_value};
use super::stale_disk::{keep_copy, restore_copy};

const LIMIT: Duration = Duration::from_secs(20);
const FIRST_SEGMENT: &str = "wal/00000000000000000000.seg";

async fn wait_for_file(path: &Path) {
    let exists = || async { if path.exists() { Ok(()) } else { Err("it is missing".to_owned()) } };
    until(WAIT_TIMEOUT, &path.display().to_string(), exists).await;
}

/// The first member has a new id and a vote, and its old id is gone.
async fn expect_replaced(cluster: &ProcessCluster, old: u64) {
    until(WAIT_TIMEOUT, "three voters without the old id", || async {
        let topology = cluster.client().topology().await.map_err(|error| error.to_string())?;
        let is_replaced = topology.voters_up == 3 && topology.members.iter().all(|member| member.id != old);
        if is_replaced && topology.members.len() == 3 { Ok(()) } else { Err(format!("{topology:?}")) }
    })
    .await;
    expect_values(cluster, 0).await;
}

fn find(file: &Path, bytes: &[u8]) -> u64 {
    let content = std::fs::read(file).expect("a file");
    content.windows(bytes.len()).position(|found| found == bytes).expect("the file has the bytes") as u64
}

/// Where the file begins on its device.
fn first_block_offset(file: &Path) -> u64 {
    let extents = std::process::Command::new("filefrag").args(["-e", "-b1024"]).arg(file).output().expect("e2fsprogs");
    let extents = String::from_utf8_lossy(&extents.stdout).into_owned();
    let first = extents.lines().find_map(|line| line.trim_start().strip_prefix("0:")?.split(':').nth(1));
    let block = first.and_then(|blocks| blocks.split("..").next()?.trim().parse::<u64>().ok());
    block.unwrap_or_else(|| panic!("no extent: {extents}")) * 1024
}

fn overwrite(file: &Path, bytes: &[u8], offset: u64) {
    File::options().write(true).open(file).and_then(|file| file.write_all_at(bytes, offset)).expect("a write");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_finds_damage_on_the_leader_is_answered() {
    let mut cluster = cluster_with_values().await;
    cluster.terminate(0).await;
    let (engine, mut batch) = (open_state(cluster.data_dir(0)), Batch::default());
    batch.put(Column::Current, "key/07", "cut");
    engine.write(batch).and_then(|()| engine.flush()).expect("a write");
    drop(engine);
    cluster.restart(0).await;
    cluster.move_leader(0).await;
    let put = cluster.client_of(0, LIMIT).put("key/07", "value-07").await.expect("the outcome of the write");
    assert_eq!(put.header.expect("a header").revision, 22);
    cluster.wait_for_log(0, "state corrupt, apply waiting").await;
    cluster.wait_for_log(0, "copied state confirmed by scrub").await;
    expect_values(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_although_its_flags_name_no_peer() {
    let mut cluster = cluster_with_values().await;
    let (old, own_file) = (cluster.member_id(0).await, cluster.data_dir(0).join("notes.txt"));
    wait_for_file(&cluster.data_dir(0).join("PEER-URLS")).await;
    cluster.kill9(0);
    std::fs::write(&own_file, "of the operator").expect("a write");
    VOTES.into_iter().for_each(|copy| flip_vote(cluster.data_dir(0), copy));
    cluster.set_role(0, JoinMode::InitialMember, &format!("{}={}", cluster.name(0), cluster.peer_url(0)));
    cluster.spawn(0);
    expect_replaced(&cluster, old).await;
    assert!(own_file.exists());
}

/// The log looks as if it ended earlier. Only the other members know what this one has acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_zeros_over_its_last_entries_and_their_index() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.move_leader(1).await;
    write_values(&cluster).await;
    cluster.wait_equal_hashes().await;
    let (old, segment) = (cluster.member_id(0).await, cluster.data_dir(0).join(FIRST_SEGMENT));
    cluster.kill9(0);
    overwrite(&segment, &vec![0; 1 << 20], 0);
    overwrite(&segment, &[0; 8192], find(&segment, b"value-10"));
    cluster.spawn(0);
    cluster.wait_for_log(0, "wal entries lost").await;
    expect_replaced(&cluster, old).await;
}

/// The last writes are lost without a trace. The only sign of damage is in a segment that a start does not read.
#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_lost_writes_and_damage_in_an_applied_segment() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    let (old, segment) = (cluster.member_id(0).await, cluster.data_dir(0).join(FIRST_SEGMENT));
    let client = cluster.client_of(0, LIMIT);
    for _ in 0..(segment.metadata().expect("a segment").len() >> 20) + 2 {
        client.put("large", vec![0; 1 << 20]).await.expect("a put");
    }
    lose_writes_and_damage_an_applied_entry(&mut cluster).await;
    cluster.spawn(0);
    cluster.wait_for_log(0, "wal entries lost").await;
    expect_replaced(&cluster, old).await;
}

/// Earlier starts, with or without peers, must leave the damage in place. Otherwise the last would see an old copy.
#[tokio::test(flavor = "multi_thread")]
async fn member_with_lost_writes_rejoins_at_a_later_start() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    let old = cluster.member_id(0).await;
    lose_writes_and_damage_an_applied_entry(&mut cluster).await;
    (1..3).for_each(|index| cluster.pause(index));
    cluster.spawn(0);
    cluster.wait_for_log(0, "state verified").await;
    (1..3).for_each(|index| cluster.resume(index));
    cluster.wait_exit(0).await;
    cluster.wait_leader(Some(0)).await;

    let args = [cluster.args(0), vec!["--auto-rejoin=false".to_owned()]].concat();
    for _ in 0..2 {
        let output = run(&holdfast_bin(), &args, "", LIMIT).combined_output();
        assert!(output.contains("wal entries lost"), "{output}");
    }
    cluster.spawn(0);
    expect_replaced(&cluster, old).await;
}

/// Leaves the first member stopped.
async fn lose_writes_and_damage_an_applied_entry(cluster: &mut ProcessCluster) {
    let segment = cluster.data_dir(0).join(FIRST_SEGMENT);
    cluster.wait_caught_up(0).await;
    cluster.terminate(0).await;
    overwrite(&segment, b"X", find(&segment, b"value-10"));
    let kept = keep_copy(cluster, 0);
    cluster.restart(0).await;
    write_values(cluster).await;
    cluster.wait_caught_up(0).await;
    cluster.kill9(0);
    restore_copy(cluster, 0, &kept);
}

#[tokio::test(flavor = "multi_thread")]
async fn files_removed_from_a_running_member_come_back() {
    let mut cluster = cluster_with_values().await;
    let (id, dir) = (cluster.member_id(0).await, cluster.data_dir(0).to_owned());
    let files = [FIRST_SEGMENT, "wal/meta.a", "wal/meta.b", "IDENTITY", "IDENTITY.copy", "state/CURRENT-GENERATION"];
    files.iter().for_each(|file| std::fs::remove_file(dir.join(file)).expect("a file of the member"));
    std::fs::remove_dir_all(dir.join("snapshots")).expect("a directory of the member");
    write_values(&cluster).await;
    expect_code(&cluster, &["--now"], EQUAL).await;
    for file in files {
        wait_for_file(&dir.join(file)).await;
    }
    write_values(&cluster).await;
    assert!(!cluster.log_text(0).contains("state corrupt"), "{}", cluster.logs(0));
    cluster.kill9(0);
    cluster.restart(0).await;
    assert_eq!(cluster.member_id(0).await, id);
    expect_values(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_member_restores_its_whole_data_directory() {
    let mut cluster = cluster_with_values().await;
    let (id, dir) = (cluster.member_id(0).await, cluster.data_dir(0).to_owned());
    cluster.pause(0);
    std::fs::remove_dir_all(&dir).expect("a directory");
    cluster.resume(0);
    cluster.wait_formed().await;
    write_values(&cluster).await;
    cluster.wait_for_log(0, "state repaired").await;
    for file in [FIRST_SEGMENT, "WAL-CREATED", "BOOTSTRAP"] {
        wait_for_file(&dir.join(file)).await;
    }
    cluster.kill9(0);
    cluster.restart(0).await;
    assert_eq!(cluster.member_id(0).await, id);
    expect_values(&cluster, 0).await;
}

/// The open database does not need it, but the next start does.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_manifest_of_a_running_member_is_found() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write_values(&cluster).await;
    cluster.wait_for_log(0, "state verified").await;
    let state = Store::current_dir(&holdfast_base::env::RealDisk, cluster.data_dir(0)).expect("a state");
    let manifest = std::fs::read_to_string(state.join("CURRENT")).expect("RocksDB has this file");
    overwrite(&state.join(manifest.trim()), &[0x55; 16], 40);
    expect_code(&cluster, &["--now"], EQUAL).await;
    cluster.wait_for_log(0, "manifest rewritten from memory").await;
}

/// Without a scrub, and after the logs were purged, so that no member could start again.
#[tokio::test(flavor = "multi_thread")]
async fn manifests_that_are_cut_on_all_members_are_repaired() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 5).flag("--snapshot-catchup-entries", 1);
    let mut cluster = ProcessCluster::start(&spec).await;
    write_values(&cluster).await;
    cluster.defragment_all().await;
    for index in 0..3 {
        cluster.wait_for_log(index, "state verified").await;
    }
    for index in 0..3 {
        let state = Store::current_dir(&holdfast_base::env::RealDisk, cluster.data_dir(index)).expect("a state");
        let name = std::fs::read_to_string(state.join("CURRENT")).expect("RocksDB has this file");
        let manifest = File::options().write(true).open(state.join(name.trim())).expect("a manifest");
        manifest.set_len(manifest.metadata().expect("a length").len() / 2).expect("a write");
    }
    for index in 0..3 {
        cluster.wait_for_log(index, "manifest rewritten from memory").await;
    }
    (0..3).for_each(|index| cluster.kill9(index));
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    expect_values(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_file_that_became_unreadable() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    // Root reads every file, unless it lacks these capabilities.
    let is_root = folder.path().metadata().expect("an owner").uid() == 0;
    let command = if is_root { "exec setpriv --bounding-set -dac_override,-dac_read_search" } else { "exec" };
    let spec = ProcessClusterSpec::holdfast(1).program(server_behind(folder.path(), command));
    let cluster = ProcessCluster::start(&spec).await;
    let (flags, segment) = ([format!("--endpoints={}", cluster.endpoint(0))], cluster.data_dir(0).join(FIRST_SEGMENT));
    let set_mode = |mode| std::fs::set_permissions(&segment, Permissions::from_mode(mode)).expect("a file");
    set_mode(0o000);
    expect_status(&flags, 10, &["file check failed: member n1", FIRST_SEGMENT, "Permission denied"]).await;
    set_mode(0o600);
    expect_status(&flags, 10, &["Problems:  0"]).await;
}

/// The disk changes a bit below the file system, whose page cache still has the right one.
#[tokio::test(flavor = "multi_thread")]
async fn damage_below_the_page_cache_is_found() {
    let Some(disk) = SmallDisk::mount_or_skip(512) else { return };
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    cluster.set_data_dir(0, disk.root().join("data"));
    cluster.spawn(0);
    cluster.wait_formed().await;
    write_values(&cluster).await;
    // The next entries must not write the damaged block again.
    cluster.client().put("padding", vec![b'x'; 8192]).await.expect("a write");
    let found = std::process::Command::new("grep").args(["-abom1", "value-10"]).arg(disk.image()).output();
    let found = String::from_utf8(found.expect("grep").stdout).expect("text");
    overwrite(&disk.image(), b"V", found.split(':').next().and_then(|at| at.parse().ok()).expect("an offset"));
    find(&cluster.data_dir(0).join(FIRST_SEGMENT), b"value-10");
    cluster.client().scrub("", ScrubPace::Full, drop).await.expect("a scrub");
    cluster.wait_for_log(0, "raft log file rewritten").await;

    // The cached copy of a table file is the only whole one.
    cluster.defragment_all().await;
    let state = Store::current_dir(&holdfast_base::env::RealDisk, cluster.data_dir(0)).expect("a state");
    let files = std::fs::read_dir(state).expect("a directory").map(|file| file.expect("a name").path());
    let table = files.filter(|path| path.extension() == Some("sst".as_ref())).min().expect("a table file");
    let cached = std::fs::read(&table).expect("a file");
    overwrite(&disk.image(), &[!cached[0]], first_block_offset(&table));
    cluster.client().scrub("", ScrubPace::Full, drop).await.expect("a scrub");
    cluster.wait_for_log(0, "state file rewritten from the page cache").await;
    assert_eq!(std::fs::read(&table).expect("a file"), cached);
}

/// Its revision stays behind, although it has applied all entries.
#[tokio::test(flavor = "multi_thread")]
async fn missed_last_write_is_found_in_a_quiet_cluster() {
    let mut cluster = cluster_with_values().await;
    cluster.terminate(0).await;
    let engine = open_state(cluster.data_dir(0));
    let view = engine.view();
    let (mut state, mut bounds) = (Overlay::new(&*view), RevisionBounds::load(&*view).expect("a whole state"));
    bounds.revision.0 -= 1;
    bounds.store(&mut state);
    let mut batch = state.into_batch();
    for column in [Column::Current, Column::Versions, Column::History] {
        let mut delete_last = |key: &[u8], _: &[u8]| {
            batch.delete(column, key.to_vec());
            ScanStep::Stop
        };
        view.seek_scan(column, Scan { from: &[], to: None, backwards: true }, &mut delete_last).expect("a whole state");
    }
    drop(view);
    engine.write(batch).and_then(|()| engine.flush()).expect("a write");
    drop(engine);
    cluster.restart(0).await;
    expect_code(&cluster, &["--now"], DIFFERENT).await;
    cluster.wait_for_log(0, "state repaired").await;
    expect_values(&cluster, 0).await;
}

/// One member has a wrong value, and a second repairs itself from that one.
#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_wrong_state_does_not_overrule_the_right_one() {
    let mut cluster = cluster_with_values().await;
    for index in 0..3 {
        cluster.terminate(index).await;
    }
    replace_value(cluster.data_dir(0), "value-17", "value-71");
    let state = Store::current_dir(&holdfast_base::env::RealDisk, cluster.data_dir(1)).expect("a state");
    std::fs::remove_file(state.join("CURRENT")).expect("RocksDB has this file");
    (0..2).for_each(|index| cluster.spawn(index));
    cluster.wait_caught_up(1).await;
    cluster.restart(2).await;
    let scrubbed = expect_code(&cluster, &["--now"], DIFFERENT).await;
    assert!(scrubbed.out().contains("DISPUTED") && !scrubbed.out().contains("DIFFERENT"), "{}", scrubbed.out());
    expect_values(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_differs_and_has_no_peer_serves_no_key_and_is_not_ready() {
    let mut cluster = cluster_with_values().await;
    let source = cluster.member_id(1).await;
    for index in 0..3 {
        cluster.terminate(index).await;
    }
    let state = Store::current_dir(&holdfast_base::env::RealDisk, cluster.data_dir(0)).expect("a state");
    std::fs::write(state.with_extension("damaged"), format!("a key differs\nrepair from: {source:x}"))
        .expect("a write");
    cluster.spawn(0);
    until(WAIT_TIMEOUT, "rejected read", || async {
        let read = cluster.client_of(0, Duration::from_secs(3)).get("key/17").serializable().await;
        let error = read.expect_err("it knows that its data may be wrong").to_string();
        if error.contains("state corrupt") { Ok(()) } else { Err(error) }
    })
    .await;
    let (status, text) = http_get(&cluster.endpoint(0), "/readyz/data_corruption");
    assert!(status == 503 && text.contains("a key differs; the member repairs itself"), "{status} {text}");
    let warnings = cluster.client().topology().await.expect("a topology").warnings.join("\n");
    assert!(warnings.contains("member damaged: n1: state corrupt: a key differs"), "{warnings}");
    let texts = ["member damaged: n1: state corrupt", "dmesg | tail      # on n1", "corruption.md#state"];
    let status = expect_status(&crate::operator::observe::status::endpoints(&cluster, &[0]), 11, &texts).await;
    (1..3).for_each(|index| cluster.spawn(index));
    cluster.wait_for_log(0, "state repaired").await;
    expect_first_alert(&cluster.endpoints(), "HoldfastDamageRepaired", &status).await;
    expect_values(&cluster, 0).await;
}
