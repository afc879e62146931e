//! Data directories: permissions and mount points.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run,
    until,
};

const LIMIT: Duration = Duration::from_secs(60);
/// Enough for a state and a log segment.
const DISK_MB: u64 = 500;

fn every_path(dir: &Path, found: &mut Vec<PathBuf>) {
    found.push(dir.to_owned());
    for entry in std::fs::read_dir(dir).expect("a directory that can be read") {
        let path = entry.expect("an entry").path();
        if path.is_dir() { every_path(&path, found) } else { found.push(path) }
    }
}

/// Only the owner may have access.
fn expect_private(dir: &Path) {
    let mut all = Vec::new();
    every_path(dir, &mut all);
    for path in all {
        let mode = std::fs::metadata(&path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{} is {mode:04o}", path.display());
    }
}

fn save(cluster: &ProcessCluster, file: &Path) -> CommandOutput {
    save_as(cluster, file, &[])
}

pub fn save_as(cluster: &ProcessCluster, file: &Path, login: &[&str]) -> CommandOutput {
    let (endpoint, file) = (cluster.endpoint(0), file.display().to_string());
    let args = [login, &["--endpoints", &endpoint, "snapshot", "save", &file]].concat();
    run(&holdfastctl_bin(), &args.into_iter().map(str::to_owned).collect::<Vec<_>>(), "", LIMIT)
}

pub fn restore(cluster: &ProcessCluster, file: &Path, data_dir: &Path) -> CommandOutput {
    let (name, url) = (cluster.name(0), cluster.peer_url(0));
    let args = [
        "snapshot".to_owned(),
        "restore".to_owned(),
        file.display().to_string(),
        format!("--name={name}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--data-dir={}", data_dir.display()),
    ];
    run(&holdfast_bin(), &args, "", LIMIT)
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_for_their_owner_alone() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    let audit = cluster.folder().join("audit.log");
    cluster.add_flag(0, &format!("--audit-log-path={}", audit.display()));
    cluster.add_flag(0, "--peer-auto-tls=false");
    cluster.spawn(0);
    cluster.wait_formed().await;
    cluster.client().put("key", "value").await.expect("a write");
    cluster.client().role_add("r").await.expect("a role");
    // A running member renames and removes files.
    cluster.pause(0);
    expect_private(cluster.data_dir(0));
    cluster.resume(0);
    // It is written after the response.
    let written =
        until(WAIT_TIMEOUT, "an audit log", || async { std::fs::metadata(&audit).map_err(|e| e.to_string()) }).await;
    let mode = written.permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "{} is {mode:04o}", audit.display());

    let file = cluster.folder().join("saved.db");
    let saved = save(&cluster, &file);
    assert_eq!(saved.code, Some(0), "{}", saved.combined_output());
    assert_eq!(std::fs::metadata(&file).expect("a file").permissions().mode() & 0o777, 0o600);
    let restored = cluster.folder().join("restored");
    let ran = restore(&cluster, &file, &restored);
    assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
    expect_private(&restored);

    // An existing directory keeps its permissions, with a warning.
    assert!(!cluster.log_text(0).contains("data directory permissions too open"));
    cluster.kill9(0);
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(cluster.data_dir(0), open).expect("the owner may change the mode");
    cluster.restart(0).await;
    cluster.wait_for_log(0, "data directory permissions too open").await;
}

/// Nothing can be renamed to the root of a file system.
#[tokio::test(flavor = "multi_thread")]
async fn data_directory_may_be_a_mount_point() {
    let Some(disk) = SmallDisk::mount_or_skip(DISK_MB) else { return };
    assert!(disk.root().join("lost+found").is_dir(), "ext4 has one");
    let source = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    source.client().put("key", "value").await.expect("a write");
    let file = source.folder().join("saved.db");
    let saved = save(&source, &file);
    assert_eq!(saved.code, Some(0), "{}", saved.combined_output());

    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    cluster.set_data_dir(0, disk.root().to_owned());

    // Without enough space the restore fails, and leaves the directory unchanged.
    disk.fill(16 * 1024);
    let failed = restore(&cluster, &file, disk.root());
    assert_eq!(failed.code, Some(1), "{}", failed.combined_output());
    disk.clear();
    assert_eq!(names(disk.root()), ["lost+found"], "{}", failed.combined_output());

    let ran = restore(&cluster, &file, disk.root());
    assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
    assert_eq!(names(disk.root()), ["ORIGIN", "RESTORE", "lost+found", "snapshots", "state"]);
    let again = restore(&cluster, &file, disk.root());
    assert!(again.code == Some(1) && again.combined_output().contains("not empty"), "{}", again.combined_output());

    cluster.spawn(0);
    cluster.wait_formed().await;
    assert_eq!(cluster.client().get("key").await.expect("a read").count, 1);
    cluster.kill9(0);
    cluster.restart(0).await;
    cluster.client().put("key", "other").await.expect("a write");
}

/// No member starts on its directory.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_restore_is_named() {
    let source = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let file = source.folder().join("saved.db");
    assert_eq!(save(&source, &file).code, Some(0));
    let cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    let data_dir = cluster.data_dir(0);
    std::fs::create_dir_all(data_dir).expect("a directory");
    std::fs::write(data_dir.join("RESTORING"), "").expect("a file");
    let started = run(&holdfast_bin(), &cluster.args(0), "", LIMIT);
    let restored = restore(&cluster, &file, data_dir);
    for ran in [started, restored] {
        assert!(
            ran.code == Some(1) && ran.combined_output().contains("incomplete restore"),
            "{}",
            ran.combined_output()
        );
    }
    std::fs::remove_file(data_dir.join("RESTORING")).expect("a file");
    let ran = restore(&cluster, &file, data_dir);
    assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
}

/// The old file stays.
#[tokio::test(flavor = "multi_thread")]
async fn failed_snapshot_save_keeps_the_old_file() {
    let Some(disk) = SmallDisk::mount_or_skip(16) else { return };
    let source = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let file = disk.root().join("saved.db");
    assert_eq!(save(&source, &file).code, Some(0));
    let before = std::fs::read(&file).expect("a file");
    source.client().put("large", vec![b'x'; 1_000_000]).await.expect("a write");
    disk.fill(100 * 1024);
    let failed = save(&source, &file);
    assert!(
        failed.code != Some(0) && failed.combined_output().contains("No space left"),
        "{}",
        failed.combined_output()
    );
    assert_eq!(std::fs::read(&file).expect("a file"), before, "the older one stays");
    assert!(!disk.root().join("saved.db.part").exists());
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(dir)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}
