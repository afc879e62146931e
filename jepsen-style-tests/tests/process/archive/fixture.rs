//! A cluster with an archive, and the tools.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::BackupStatusResponse;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run, until,
};
use holdfast_node::archive::{ArchiveStore, ObjectStore, ObjectStoreFactory as _, RemoteStores, StoreLocation};
use tempfile::TempDir;

use super::bucket::{BUCKET_URL, Bucket};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// An empty archive.
pub struct Store {
    pub location: StoreLocation,
    /// For the archive if it is a directory, and for the test's own files.
    pub folder: TempDir,
}

impl Store {
    /// The object store of the environment, if there is one.
    pub fn new() -> Self {
        let mut store = Self::directory();
        if let Ok(url) = std::env::var("HOLDFAST_TEST_ARCHIVE_URL") {
            let options_file = std::env::var_os("HOLDFAST_TEST_ARCHIVE_OPTIONS").map(PathBuf::from);
            store.location =
                StoreLocation { options_file, ..StoreLocation::new(&format!("{url}/{:x}", rand::random::<u64>())) };
        }
        store
    }

    /// For tests that change the files.
    pub fn directory() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let dir = folder.path().join("archive");
        std::fs::create_dir(&dir).expect("a new directory");
        Self { location: StoreLocation::new(&format!("file://{}", dir.display())), folder }
    }

    /// A new prefix in the bucket.
    pub fn in_bucket(bucket: &Bucket) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let options_file = folder.path().join("options");
        std::fs::write(&options_file, bucket.options()).expect("a new file");
        let location = StoreLocation::new(&format!("{BUCKET_URL}/{:016x}", rand::random::<u64>()));
        Self { location: StoreLocation { options_file: Some(options_file), ..location }, folder }
    }

    pub fn dir(&self) -> PathBuf {
        self.folder.path().join("archive")
    }

    pub fn open(&self) -> Arc<dyn ObjectStore> {
        RemoteStores.open(&self.location)
    }

    pub fn open_archive(&self) -> ArchiveStore {
        ArchiveStore::without_key(self.open())
    }

    pub fn spec(&self, members: usize) -> ProcessClusterSpec {
        let spec = ProcessClusterSpec::holdfast(members).flag("--archive-url", &self.location.url);
        self.location.options_file.iter().fold(spec, |spec, file| spec.flag("--archive-options-file", file.display()))
    }

    /// Runs `holdfast restore`. The words are separated by spaces.
    pub fn restore(&self, words: &str) -> CommandOutput {
        let options = self.location.options_file.iter().map(|file| format!(" --options-file={}", file.display()));
        run_words(
            &holdfast_bin(),
            &format!("restore --from={}{} {words}", self.location.url, options.collect::<String>()),
        )
    }
}

pub fn run_words(program: &Path, words: &str) -> CommandOutput {
    let args: Vec<String> = words.split(' ').map(str::to_owned).collect();
    tokio::task::block_in_place(|| run(program, &args, "", COMMAND_TIMEOUT))
}

pub fn ctl(cluster: &ProcessCluster, words: &str) -> CommandOutput {
    run_words(&holdfastctl_bin(), &format!("--endpoints={} {words}", cluster.endpoints().join(",")))
}

#[track_caller]
pub fn expect(output: &CommandOutput, code: i32, texts: &[&str]) {
    let all = output.combined_output();
    assert_eq!(output.code, Some(code), "{all}");
    texts.iter().for_each(|text| assert!(all.contains(text), "{text:?} is not in\n{all}"));
}

pub async fn started(spec: &ProcessClusterSpec) -> ProcessCluster {
    let cluster = ProcessCluster::start(spec).await;
    archived(&cluster).await;
    cluster
}

/// Waits until all that was written can be restored.
pub async fn archived(cluster: &ProcessCluster) -> BackupStatusResponse {
    let client = cluster.client();
    until(WAIT_TIMEOUT, "archive with all writes", || async {
        // Linearizable, and from the same member.
        client.get("any").await.map_err(|error| error.to_string())?;
        let status = client.backup_status().await.map_err(|error| error.to_string())?;
        if status.is_restorable && status.lag_ms == 0 { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

/// The start of a second in which nothing was written before this call returned, as a target.
pub async fn next_second() -> String {
    let now_ms = holdfast_base::rt::wall_unix_ms();
    tokio::time::sleep(Duration::from_millis(1010 - now_ms % 1000)).await;
    holdfast_client::proto::utc_text(now_ms + 1000)
}

/// The files of a directory of the only timeline, sorted.
pub fn objects(store: &Store, dir: &str) -> Vec<PathBuf> {
    let paths = |dir: &Path| std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let mut files: Vec<PathBuf> = paths(&paths(&store.dir()).next().expect("a timeline").join(dir)).collect();
    files.sort();
    files
}

/// Empty members with `--join`, which wait for `init`.
pub fn empty_members(spec: &ProcessClusterSpec) -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(spec);
    (0..cluster.len()).for_each(|node| cluster.use_join(node));
    (0..cluster.len()).for_each(|node| cluster.spawn(node));
    cluster
}

/// The code of `--confirm-new-cluster` that an error offers.
pub fn offered_code(error: &str) -> String {
    let (_, rest) = error.split_once("--confirm-new-cluster ").expect("a code");
    rest.chars().take_while(|letter| letter.is_ascii_alphanumeric() || *letter == '-').collect()
}
