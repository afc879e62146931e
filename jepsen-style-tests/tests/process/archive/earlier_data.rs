//! What an earlier cluster has left: its revisions, its log, its directories and its archive.

use futures::StreamExt as _;
use holdfast_base::env::RealDisk;
use holdfast_base::types::{FeatureLevel, Revision};
use holdfast_client::Error;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run,
};
use holdfast_store::state::RevisionJump;

use super::fixture::{Store, archived, expect, offered_code, started};

/// Above the revision of any clock in this century.
const FAR: i64 = 1_000_000_000_000_000;

async fn put(cluster: &ProcessCluster, value: &str) -> i64 {
    cluster.client().put("key", value).await.unwrap().header.unwrap().revision
}

/// Runs the only member, which must exit.
fn serve(cluster: &ProcessCluster, flags: &[String]) -> CommandOutput {
    let args = [&cluster.args(0), flags].concat();
    tokio::task::block_in_place(|| run(&holdfast_bin(), &args, "", WAIT_TIMEOUT))
}

/// Makes a restored member begin ahead of the clock, as earlier versions did with a large `--bump-revision`.
fn jump_far(dir: &std::path::Path) {
    let io = holdfast_node::node::io::Io::real();
    let store = holdfast_store::storage::Store::open(io.engines, io.disk, dir, FeatureLevel::SUPPORTED).unwrap();
    RevisionJump { issued: Revision(0), at_least: Revision(FAR) }.store(&*store.engine()).unwrap();
    store.engine().flush().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn second_restore_repeats_no_revision_and_no_old_log() {
    let store = Store::directory();
    let wal_dir = store.folder.path().join("wal");
    let mut cluster = started(&store.spec(1).flag("--wal-dir", wal_dir.display())).await;
    put(&cluster, "good").await;
    let timeline = archived(&cluster).await.timeline;
    let (url, dir) = (cluster.peer_url(0), cluster.data_dir(0).display().to_string());
    let member = format!("--name n1 --initial-advertise-peer-urls {url} --data-dir {dir}");
    let restore = |more: &str| store.restore(&format!("--timeline {timeline} --to latest {member}{more}"));

    let mut lost = put(&cluster, "good").await;
    archived(&cluster).await;
    for (flags, is_ahead) in [("", false), (" --bump-revision 5", false), ("", true)] {
        cluster.kill9(0);
        cluster.wipe(0);
        expect(&restore(&format!(" --wal-dir {}", wal_dir.display())), 1, &["old wal found"]);
        expect(&restore(&format!(" --bump-revision {FAR}")), 1, &["ahead of the clock"]);
        expect(&restore(flags), 0, &[]);
        if is_ahead {
            jump_far(cluster.data_dir(0));
        }
        expect(&serve(&cluster, &[]), 1, &["old wal found"]);
        std::fs::remove_dir_all(&wal_dir).unwrap();
        cluster.restart(0).await;

        let client = cluster.client();
        let read = client.get("key").await.unwrap();
        let first = read.header.unwrap().revision;
        assert_eq!(read.kvs[0].value, "good");
        assert!(first > lost, "{first} after {lost}");
        let resumed = async { client.watch("key").start_revision(lost + 1).await?.next().await.unwrap() };
        assert!(matches!(resumed.await, Err(Error::Compacted { .. })));
        lost = put(&cluster, "bad").await;
        assert_eq!(lost, first + 1);
    }

    // Only the timeline of the last restore shows that the clock is behind.
    assert!(lost > FAR);
    archived(&cluster).await;
    cluster.kill9(0);
    cluster.wipe(0);
    expect(&restore(""), 1, &["clock behind the backup", &format!("{lost} was issued"), "--bump-revision"]);
    expect(&restore(&format!(" --bump-revision {lost}")), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_cluster_beside_earlier_data_needs_a_confirmation() {
    let store = Store::directory();
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    cluster.kill9(0);
    let dir = cluster.data_dir(0).to_owned();
    let found = format!("{} is a data directory", dir.display());
    for nested in [dir.join("data"), cluster.folder().to_owned()] {
        expect(&serve(&cluster, &[format!("--data-dir={}", nested.display())]), 1, &["earlier data found", &found]);
    }
    std::fs::rename(&dir, dir.with_extension("old")).unwrap();
    expect(&serve(&cluster, &[]), 1, &["earlier data found", ".old is a data directory"]);
    std::fs::rename(dir.with_extension("old"), format!("{}-old", dir.display())).unwrap();
    expect(&serve(&cluster, &[]), 1, &["earlier data found", "-old is a data directory"]);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(format!("{}-old", dir.display()), &dir).unwrap();
    expect(&serve(&cluster, &[format!("--data-dir={}", dir.with_file_name("data").display())]), 1, &[&found]);

    let mut cluster = started(&store.spec(1)).await;
    cluster.kill9(0);
    cluster.wipe(0);
    let rejected = serve(&cluster, &[]);
    expect(&rejected, 1, &["earlier data found", "has the archive of"]);
    let code = offered_code(&rejected.err());
    cluster.add_flag(0, &format!("--confirm-new-cluster={code}"));
    cluster.restart(0).await;
    archived(&cluster).await;

    // The confirmation does not cover the next loss, nor an archive that is away.
    cluster.kill9(0);
    cluster.wipe(0);
    expect(&serve(&cluster, &[]), 1, &["has the archive of"]);
    std::fs::remove_dir_all(store.dir()).unwrap();
    expect(&serve(&cluster, &[]), 1, &["cannot be read"]);
}

/// The directory beside its own may be that of another member, which is being created or emptied at that moment.
#[tokio::test(flavor = "multi_thread")]
async fn search_for_earlier_data_repairs_nothing() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    cluster.kill9(0);
    let beside = cluster.data_dir(0).with_extension("old");
    std::fs::rename(cluster.data_dir(0), &beside).unwrap();
    for file in ["IDENTITY", "IDENTITY.copy"].map(|name| beside.join(name)) {
        let content = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        expect(&serve(&cluster, &[]), 1, &["earlier data found", ".old is a data directory"]);
        assert!(!file.exists(), "{} was written", file.display());
        std::fs::write(&file, content).unwrap();
    }
}

/// The others have begun a new cluster without it.
#[tokio::test(flavor = "multi_thread")]
async fn member_whose_directory_was_moved_away_joins_its_running_cluster() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    (0..3).for_each(|node| cluster.kill9(node));
    for node in 1..3 {
        cluster.wipe(node);
        cluster.add_flag(node, "--confirm-new-cluster=always");
        cluster.spawn(node);
    }
    cluster.wait_leader(None).await;
    let dir = cluster.data_dir(0).to_owned();
    std::fs::rename(&dir, dir.with_extension("old")).unwrap();
    cluster.restart(0).await;
}

/// RocksDB opens the state with the cut manifest as an empty one, and rejects that with the empty manifest.
#[tokio::test(flavor = "multi_thread")]
async fn restored_member_with_a_damaged_state_never_serves_an_empty_one() {
    let tool = |program: &std::path::Path, line: String| {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        tokio::task::block_in_place(|| run(program, &words, "", WAIT_TIMEOUT))
    };
    let source = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    put(&source, "precious").await;
    let file = source.folder().join("backup.db").display().to_string();
    expect(&tool(&holdfastctl_bin(), format!("--endpoints={} snapshot save {file}", source.endpoint(0))), 0, &[]);
    for halves in [1, 0] {
        let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
        let members: Vec<_> = (0..3).map(|node| format!("n{}={}", node + 1, cluster.peer_url(node))).collect();
        for node in 0..3 {
            let (url, dir) = (cluster.peer_url(node), cluster.data_dir(node).display());
            let member = format!("--name n{} --initial-advertise-peer-urls {url} --data-dir {dir}", node + 1);
            let line = format!("snapshot restore {file} {member} --initial-cluster {}", members.join(","));
            expect(&tool(&holdfast_bin(), line), 0, &[]);
        }
        let state = holdfast_store::storage::Store::current_dir(&RealDisk, cluster.data_dir(0)).unwrap();
        let name = std::fs::read_to_string(state.join("CURRENT")).unwrap();
        let manifest = std::fs::File::options().write(true).open(state.join(name.trim())).unwrap();
        manifest.set_len(manifest.metadata().unwrap().len() * halves / 2).unwrap();
        let verified = tool(&holdfast_bin(), format!("verify {}", cluster.data_dir(0).display()));
        assert_ne!(verified.code, Some(0), "{}", verified.combined_output());
        assert!(!cluster.data_dir(0).join("LOCK").exists(), "the member's user could not open a file of root");

        (0..3).for_each(|node| cluster.spawn(node));
        cluster.wait_formed().await;
        let client = holdfast_client::Client::connect([cluster.endpoint(0)], Default::default()).unwrap();
        assert_eq!(client.with_timeout(WAIT_TIMEOUT).get("key").await.unwrap().count, 1);
    }
}
