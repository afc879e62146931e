//! What earlier versions have written still opens, and their members work beside those of this one. So do those
//! of another architecture.
//!
//! `tests/fixtures/<version>.tar.gz` has a killed member's `data`, its `archive` and a `snapshot`, in `plain` and in
//! `encrypted`. The fixture of a released version never changes. Those that are named after a commit have the formats
//! of the feature levels 1 (f4acb0c), 4 (77c8971) and 5 (53be745a), with the parts that each commit could write.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_jepsen::testbed::process::{
    Load, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin,
};

use crate::archive::fixture::{Store, archived, ctl, expect, run_words, started};
use crate::archive::recovery::wait_for_voters;

const KINDS: [&str; 2] = ["plain", "encrypted"];

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

/// Appends the key, for an encrypted fixture. `flag` is that of the archive or of the snapshot.
fn with_key(words: String, flag: &str, dir: &Path) -> String {
    if dir.ends_with("encrypted") { format!("{words} {flag}={}/key", dir.display()) } else { words }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixture of this version: make fixture"]
async fn save_fixture() {
    let folder = tempfile::tempdir().unwrap();
    for dir in KINDS.map(|kind| folder.path().join(kind)) {
        std::fs::create_dir_all(dir.join("archive")).unwrap();
        let mut spec = ProcessClusterSpec::holdfast(1).flag("--archive-url", dir.join("archive").display());
        if dir.ends_with("encrypted") {
            std::fs::write(dir.join("key"), "0123456789abcdef".repeat(4)).unwrap();
            spec = spec.flag("--archive-key-file", dir.join("key").display());
        }
        let mut cluster = started(&spec.flag("--bcrypt-cost", 4)).await;
        cluster.client().lease_grant_with_id(0x7a, 100_000).await.unwrap();
        let before_base = ["put key first", "put gone 1", "del gone", "put leased 1 --lease 7a", "backup now"];
        let after = ["put key second", "limits set --prefix app/ --keys 7", "user add root:secret"];
        before_base.into_iter().chain(after).for_each(|words| expect(&ctl(&cluster, words), 0, &[]));
        let save = format!("snapshot save {}/snapshot", dir.display());
        expect(&ctl(&cluster, &with_key(save, "--encryption-key-file", &dir)), 0, &[]);
        archived(&cluster).await;
        expect(&ctl(&cluster, "put key not-archived"), 0, &[]);
        cluster.kill9(0);
        std::fs::rename(cluster.data_dir(0), dir.join("data")).unwrap();
    }
    let file = fixtures().join(format!("{}.tar.gz", env!("CARGO_PKG_VERSION")));
    // Logs name the machine.
    let flags = "--create --gzip --owner=0 --group=0 --exclude=LOG* --exclude=events*";
    let words =
        format!("{flags} --file {} --directory {} {}", file.display(), folder.path().display(), KINDS.join(" "));
    expect(&run_words(Path::new("tar"), &words), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_and_archives_of_all_versions_open() {
    let files: Vec<PathBuf> = std::fs::read_dir(fixtures()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(files.len() >= 3);
    for file in files {
        let level = match file.file_name().unwrap().to_str().unwrap() {
            "f4acb0c.tar.gz" => 1,
            "77c8971.tar.gz" => 4,
            _ => 5,
        };
        for kind in if level < 5 { &KINDS[..1] } else { &KINDS } {
            println!("{}, {kind}", file.display());
            let folder = tempfile::tempdir().unwrap();
            let words = format!("--extract --file {} --directory {} {kind}", file.display(), folder.path().display());
            expect(&run_words(Path::new("tar"), &words), 0, &[]);
            open_fixture(&folder.path().join(kind), level).await;
        }
    }
}

/// Level 1 has no archive and no limits, and the history has the addresses of clients from level 5 on.
async fn open_fixture(dir: &Path, level: u32) {
    let [mut killed, mut restored, mut imported] =
        [(); 3].map(|()| ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1)));
    killed.set_data_dir(0, dir.join("data"));
    let (from, to, url) = (dir.display(), imported.data_dir(0).display(), imported.peer_url(0));
    let import = format!(
        "snapshot restore {from}/snapshot --keep-revisions --data-dir {to} --name n1 --initial-cluster n1={url} \
         --initial-advertise-peer-urls {url}"
    );
    expect(&run_words(&holdfast_bin(), &with_key(import, "--encryption-key-file", dir)), 0, &[]);
    let mut clusters = vec![(&mut imported, "second"), (&mut killed, "not-archived")];
    if level > 1 {
        let (to, url) = (restored.folder().display(), restored.peer_url(0));
        let restore =
            format!("restore --from {from}/archive --to latest --keep-revisions --data-dir {to} --members n1={url}");
        expect(&run_words(&holdfast_bin(), &with_key(restore, "--archive-key-file", dir)), 0, &[]);
        clusters.push((&mut restored, "second"));
    }
    for (cluster, value) in &mut clusters {
        cluster.restart(0).await;
        expect(&ctl(cluster, "get key"), 0, &[value]);
        expect(&ctl(cluster, "get gone --rev 3"), 0, &["gone\n1"]);
        expect(&ctl(cluster, "lease timetolive 7a --keys"), 0, &["leased"]);
        expect(&ctl(cluster, "limits list"), 0, if level > 1 { &["app/"] } else { &[] });
        expect(&ctl(cluster, "user list"), 0, &["root"]);
    }
    // A snapshot has no authors.
    for (cluster, _) in &clusters[1..] {
        expect(&ctl(cluster, "history key"), 0, if level < 5 { &["+first"] } else { &["+first", "127.0.0.1:"] });
        expect(&ctl(cluster, "put key new"), 0, &[]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HOLDFAST_OLD_BIN: make upgrade-test"]
async fn cluster_of_an_earlier_build_upgrades_under_load_and_goes_back() {
    let old = PathBuf::from(std::env::var_os("HOLDFAST_OLD_BIN").expect("HOLDFAST_OLD_BIN"));
    assert!(std::fs::read(&old).unwrap() != std::fs::read(holdfast_bin()).unwrap(), "both builds are the same");
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let link = folder.path().join("holdfast");
    std::os::unix::fs::symlink(&old, &link).unwrap();
    // With snapshots, which members of both builds send to one another.
    let spec = ProcessClusterSpec::holdfast(3).program(link.clone()).flag("--snapshot-count", 100);
    let spec = spec.flag("--snapshot-catchup-entries", 10).flag("--archive-url", archive.path().display());
    let mut cluster = ProcessCluster::start(&spec).await;
    let load = Load::start(&cluster, "load/", 2, 100);
    for (round, program) in [holdfast_bin(), old, holdfast_bin()].into_iter().enumerate() {
        std::fs::remove_file(&link).and_then(|()| std::os::unix::fs::symlink(program, &link)).unwrap();
        for node in 0..3 {
            cluster.terminate(node).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.restart(node).await;
            cluster.wait_caught_up(node).await;
            // So each build leads members of the other one.
            cluster.move_leader(node).await;
            expect(&ctl(&cluster, &format!("put round/{round}/{node} value --ttl 1h")), 0, &[]);
        }
        // So each build reads the log and the bases that the other one has archived.
        expect(&ctl(&cluster, "backup now"), 0, &[]);
        expect(&ctl(&cluster, "backup verify --level replay"), 0, &[]);
    }
    let finished = ctl(&cluster, "upgrade finish");
    expect(&finished, 0, &["feature level"]);
    print!("{}", finished.out());
    let found = load.stop().await.check(&cluster.client(), "load/").await;
    println!("{} writes failed, and {} have an unknown outcome", found.failed, found.unknown);
    assert_eq!((found.failed, found.unknown), (0, 0));
    expect(&ctl(&cluster, "scrub --now"), 0, &[]);
}

/// The other program is a script that runs the server in an emulator.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HOLDFAST_OTHER_BIN: make cross-test"]
async fn members_of_two_architectures_serve_repair_and_restore() {
    let other = PathBuf::from(std::env::var_os("HOLDFAST_OTHER_BIN").expect("HOLDFAST_OTHER_BIN"));
    let programs = [other.clone(), holdfast_bin(), other];
    let store = Store::new();
    let spec = store.spec(3).flag("--snapshot-count", 20).flag("--snapshot-catchup-entries", 10);
    // An emulated member is about ten times slower.
    let spec = spec.flag("--heartbeat-interval", 1000).flag("--election-timeout", 10000);
    let use_programs =
        |cluster: &mut ProcessCluster| (0..3).for_each(|at| cluster.set_program(at, programs[at].clone()));
    let mut cluster = ProcessCluster::start_with(&spec, use_programs).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    for (leader, follower) in [(0, 1), (1, 0)] {
        cluster.move_leader(leader).await;
        for number in 0..50 {
            client.put(format!("key/{leader}/{number}"), format!("value-{leader}-{number}")).await.unwrap();
        }
        cluster.wait_equal_hashes().await;
        cluster.kill9(follower);
        cluster.flip_logged_value(follower, format!("value-{leader}-48").as_bytes());
        cluster.restart(follower).await;
        cluster.wait_for_log(follower, " repaired").await;
        cluster.wait_equal_hashes().await;
        // It gets the leader's table files, and verifies their checksums.
        cluster.spawn_empty(follower);
        cluster.wait_formed().await;
        wait_for_voters(&cluster, "", 3).await;
        cluster.wait_equal_hashes().await;
    }
    expect(&ctl(&cluster, "scrub --now"), 0, &[]);
    let stored = client.get("key/").prefix().await.unwrap().kvs;
    assert_eq!(stored.len(), 100);

    // Each program restores the base that the other one has written, and the first one then serves the result.
    for (writer, reader) in [(0, 1), (1, 0)] {
        let backup = format!("--endpoints {} backup now", cluster.endpoint(writer));
        expect(&run_words(&holdfastctl_bin(), &backup), 0, &["Base of revision"]);
        let mut copy = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1).program(programs[writer].clone()));
        let (from, to, url) = (&store.location.url, copy.folder().display(), copy.peer_url(0));
        let restore = format!("restore --from {from} --to latest --data-dir {to} --members n1={url}");
        expect(&run_words(&programs[reader], &restore), 0, &[]);
        copy.restart(0).await;
        assert_eq!(copy.client_of(0, WAIT_TIMEOUT).get("key/").prefix().await.unwrap().kvs, stored);
    }
}
