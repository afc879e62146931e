//! Encrypted archives and snapshots, and restores from a bucket with versions.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use holdfast_backup::encryption::Key;
use holdfast_base::codec::hex;
use holdfast_jepsen::testbed::process::{ProcessCluster, WAIT_TIMEOUT, holdfast_bin, until};
use holdfast_node::archive::PutMode;

use super::fixture::{Store, archived, ctl, expect, next_second, run_words, started};

/// The path of a new key file, and the id of its key.
pub fn key_file(store: &Store, name: &str) -> (String, String) {
    let (key, path) = (Key::random(), store.folder.path().join(name));
    std::fs::write(&path, hex(key.bytes()) + "\n").expect("a file");
    (path.display().to_string(), key.id().to_string())
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn assert_no_secret(file: &Path) {
    let content = String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
    for secret in ["Kq7-key", "Vz3-value", "Uw9-user", "$2b$", "$2a$", "127.0."] {
        assert!(!content.contains(secret), "{secret} in {}", file.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_archive_is_restored_only_with_one_of_its_keys() {
    let store = Store::directory();
    let [(first, first_id), (offline, offline_id), (next, _)] =
        ["first", "offline", "next"].map(|it| key_file(&store, it));
    let mut cluster = started(&store.spec(1).flag("--archive-key-file", &first)).await;
    for words in ["put Kq7-key Vz3-value", "user add Uw9-user:secret", "backup now", "put Kq7-key2 Vz3-value"] {
        expect(&ctl(&cluster, words), 0, &[]);
    }
    expect(&ctl(&cluster, &format!("backup keys add {offline}")), 0, &[&first_id, &offline_id]);
    expect(&ctl(&cluster, &format!("backup keys add {next}")), 0, &[]);
    let (removed, snapshot) = (format!("{first}.removed"), format!("{first}.snapshot"));
    std::fs::rename(&first, &removed).unwrap();
    expect(&ctl(&cluster, "backup doctor"), 11, &["key file unreadable"]);
    std::fs::copy(&next, &first).unwrap();
    expect(&ctl(&cluster, &format!("backup keys remove {first_id}")), 1, &[&offline_id, "--with"]);
    expect(&ctl(&cluster, &format!("backup keys remove {first_id} --with {offline}")), 0, &[]);
    expect(&ctl(&cluster, "put last write"), 0, &[]);
    archived(&cluster).await;
    expect(&ctl(&cluster, "backup status"), 0, &["Encrypted:   yes"]);
    expect(&ctl(&cluster, &format!("backup drill --report-dir {first}.reports")), 0, &[]);
    expect(&ctl(&cluster, "backup verify --level replay"), 0, &["0 problems"]);
    expect(&ctl(&cluster, &format!("snapshot save {snapshot} --encryption-key-file {offline}")), 0, &[]);
    cluster.terminate(0).await;
    files_below(&store.dir()).iter().for_each(|file| assert_no_secret(file));

    let (dir, holdfast) = (format!("{first}.restored"), |words: String| run_words(&holdfast_bin(), &words));
    let restore = format!("--to latest --data-dir {dir}");
    expect(&store.restore(&restore), 1, &["archive is encrypted", "--archive-key-file"]);
    expect(&store.restore(&format!("{restore} --archive-key-file {removed}")), 1, &["wrong key", &offline_id]);
    expect(&holdfast(format!("snapshot restore {snapshot} --data-dir {dir}")), 1, &["--encryption-key-file"]);
    expect(
        &holdfast(format!("snapshot status {snapshot} --encryption-key-file {next}")),
        1,
        &["wrong key", &offline_id],
    );
    assert!(!Path::new(&dir).exists());
    expect(&store.restore(&format!("{restore} --archive-key-file {offline}")), 0, &["Restored revision 4,"]);

    let again = format!("{snapshot}2");
    expect(&holdfast(format!("snapshot save {again} --data-dir {dir} --encryption-key-file {offline}")), 0, &[]);
    for file in [snapshot, again] {
        assert_no_secret(Path::new(&file));
        let words = format!("snapshot restore {file} --data-dir {file}.dir --encryption-key-file {offline}");
        expect(&holdfast(words), 0, &["revision 4, 3 keys"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_with_a_wrong_key_is_reported() {
    let store = Store::directory();
    let [(right, _), (wrong, _)] = ["right", "wrong"].map(|name| key_file(&store, name));
    let mut cluster = started(&store.spec(3).flag("--archive-key-file", right)).await;
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    cluster.terminate(follower).await;
    cluster.add_flag(follower, &format!("--archive-key-file={wrong}"));
    cluster.restart(follower).await;
    until(WAIT_TIMEOUT, "warning", || async {
        let status = ctl(&cluster, "backup status").combined_output();
        let is_named = |line: &str| line.contains(cluster.name(follower)) && line.contains("wrong key");
        if status.lines().any(is_named) { Ok(()) } else { Err(status) }
    })
    .await;
    expect(&ctl(&cluster, "backup doctor"), 11, &["wrong key"]);
    cluster.client().put("key", "value").await.unwrap();
    archived(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an S3 bucket with versions: make archive"]
async fn attacked_bucket_is_restored_as_it_was() {
    let store = Store::new();
    let (objects, (key, _)) = (store.open(), key_file(&store, "key"));
    // Several pages of versions, before those of the archive.
    for number in 0..1100 {
        objects.put(&format!("0/{}", number / 3), Bytes::from("other"), PutMode::Overwrite).await.unwrap();
    }
    let mut cluster: ProcessCluster = started(&store.spec(1).flag("--archive-key-file", &key)).await;
    expect(&ctl(&cluster, "put key value"), 0, &[]);
    cluster.terminate(0).await;
    let before = next_second().await;
    for dir in objects.list_dirs("").await.unwrap().iter().filter(|dir| *dir != "0") {
        for (number, object) in objects.list(dir).await.unwrap().into_iter().enumerate() {
            match number % 2 {
                0 => objects.delete(&object.key).await.unwrap(),
                _ => objects.put(&object.key, Bytes::from("ransom"), PutMode::Overwrite).await.unwrap(),
            }
        }
    }
    let restore = format!("--to latest --data-dir {key}.restored --archive-key-file {key}");
    expect(&store.restore(&restore), 1, &[]);
    expect(&store.restore(&format!("{restore} --as-of 2020-01-01T00:00:00Z")), 1, &["no archive in"]);
    expect(&store.restore(&format!("{restore} --as-of {before}")), 0, &["Restored revision 2,"]);
}
