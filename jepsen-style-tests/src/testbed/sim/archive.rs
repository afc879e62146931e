//! Point-in-time restore as a checker, and scenarios in which the object store is away.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_node::archive::{
    Archive, Catalog, Progress, Restored, Retention, StoreLocation, Verified, Workspace, hash_keys,
};
use holdfast_node::env::{CrashPolicy, FaultyDisk};
use holdfast_node::ops::ArchiveSettings;
use holdfast_node::storage::MemoryEngineFactory;
use holdfast_node::types::Revision;
use holdfast_node::{mvcc, rt};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::v1::{BackupStatusResponse, RestoreTarget};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep};

use super::object_store::StoreFaults;
use super::{ClusterOptions, SimCluster, Trace};
use crate::checker::durability::AcknowledgedWrites;
use crate::testbed::NodeIndex;

/// Longer than the longest delay between two attempts of maintenance.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(400);
const CAMPAIGN_RESTORES: usize = 3;
const AWAY: StoreFaults =
    StoreFaults { delay_max: Duration::from_secs(2), failed: 1.0, lost_answers: 0.0, old_listings: 0.0 };

fn settings() -> ArchiveSettings {
    ArchiveSettings::new(StoreLocation { url: "s3://sim".to_owned(), options_file: None }, "/data/scratch".into())
}

/// Gives a third of the campaigns an archive on a faulty store. Its periods are so short that all of its work happens.
pub(super) fn for_some_campaigns(options: ClusterOptions) -> ClusterOptions {
    if !thread_rng().gen_ratio(1, 3) {
        return options;
    }
    let rate = || [0.0, 0.05, 0.3][thread_rng().gen_range(0..3)];
    let delay_max = Duration::from_millis([5, 200, 2000][thread_rng().gen_range(0..3)]);
    options.object_store.set_faults(StoreFaults {
        delay_max,
        failed: rate(),
        lost_answers: rate(),
        old_listings: rate(),
    });
    let seconds = Duration::from_secs;
    let archive = ArchiveSettings {
        base_interval: seconds(12),
        maintenance_interval: seconds(9),
        drill_interval: Some(seconds(15)),
        retention: Retention { history: seconds(10), weeks: 0, months: 0, object_age_min: seconds(8) },
        ..settings()
    };
    ClusterOptions { archive: Some(archive), ..options }
}

async fn status(cluster: &SimCluster, node: NodeIndex) -> Option<BackupStatusResponse> {
    let of_node = async |node: Arc<holdfast_node::node::Node>| node.archiver().map(|archiver| archiver.status());
    cluster.on_node(node, Duration::from_secs(1), of_node).await.flatten()
}

/// A copy of the archive.
struct Copy {
    archive: Archive,
    catalog: Catalog,
}

impl Copy {
    /// Waits until the node reports that all of its state can be restored, and the listing agrees.
    async fn when_caught_up(cluster: &SimCluster, node: NodeIndex) -> Result<Self, String> {
        let (begun, mut last) = (Instant::now(), None);
        while begun.elapsed() < CATCH_UP_TIMEOUT {
            last = status(cluster, node).await;
            if let Some(status) = last.as_ref().filter(|status| status.is_restorable && status.lag_ms == 0) {
                let archive = Archive::new(cluster.object_store().frozen(), &status.timeline);
                let catalog = archive.catalog().await.map_err(|error| error.to_string())?;
                // Retention may have raced with a base, which the next listing of a member finds.
                if Verified::of_listing(&catalog, 0, None).latest_problem.is_none() {
                    return Ok(Self { archive, catalog });
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
        Err(format!("the archive did not catch up: {last:?}"))
    }

    async fn restore(&self, target: RestoreTarget) -> Result<Restored, String> {
        let disk = Arc::new(FaultyDisk::new(1));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let workspace = Workspace { disk, engines, dir: "/restored".into(), reserved_bytes: 0 };
        let restored = self.archive.restore(&self.catalog, target, &workspace, &Progress::default()).await;
        restored.map_err(|error| format!("restore to {target}: {error}"))
    }

    /// No object may contradict another, and the log must lead from base to base. Returns the problems that
    /// the listing shows, such as gaps.
    async fn verify(&self) -> Result<Vec<String>, String> {
        let (mut verified, progress, disk) = (Verified::default(), Progress::default(), Arc::new(FaultyDisk::new(1)));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let workspace = Workspace { disk, engines, dir: "/verified".into(), reserved_bytes: 0 };
        self.archive
            .verify_checksums(&self.catalog, &mut verified, &progress)
            .await
            .map_err(|error| error.to_string())?;
        let replayed = self.archive.verify_replay(&self.catalog, &mut verified, &workspace, &progress).await;
        replayed.map_err(|error| error.to_string())?;
        match verified.problems.first() {
            Some(problem) => Err(problem.clone()),
            None => Ok(Verified::of_listing(&self.catalog, 0, None).problems),
        }
    }
}

/// Value and revision of a key.
fn read(restored: &Restored, key: &[u8]) -> Option<(Bytes, i64)> {
    let view = restored.engine.view();
    let meta = mvcc::key_meta(&*view, key).expect("a whole state")?;
    Some((mvcc::read_value(&*view, key, &meta).expect("a whole state").value, meta.mod_rev.main.0))
}

/// Restores the newest state and the revisions of random writes. Compares them with the writes, and with a member.
pub(super) async fn check_campaign(
    cluster: &SimCluster,
    members: &[NodeIndex],
    writes: &AcknowledgedWrites,
) -> Result<(), String> {
    let Some((node, server)) = members.iter().find_map(|node| Some((*node, cluster.server(*node)?))) else {
        return Ok(());
    };
    if server.archiver().is_none() {
        return Ok(());
    }
    cluster.object_store().set_faults(StoreFaults::default());
    let newest = server.ops().revision().map_err(|error| error.to_string())?;
    let copy = Copy::when_caught_up(cluster, node).await?;
    let drill = status(cluster, node).await.and_then(|status| status.last_drill);
    if drill.as_ref().is_some_and(|drill| drill.restores.iter().any(|restore| !restore.is_equal)) {
        return Err(format!("a drill restored another state: {drill:?}"));
    }
    let is_whole = copy.verify().await?.is_empty();
    let oldest = if is_whole {
        copy.catalog.first_revision_after_gaps()
    } else {
        copy.catalog.bases.last().map(|base| base.info.revision)
    };
    let revisions: Vec<i64> = writes.each().map(|(_, revision, _)| revision).filter(|it| Some(*it) >= oldest).collect();
    let random =
        (0..CAMPAIGN_RESTORES.min(revisions.len())).map(|_| revisions[thread_rng().gen_range(0..revisions.len())]);
    let targets: Vec<RestoreTarget> = random.map(RestoreTarget::revision).chain([RestoreTarget::LATEST]).collect();
    for target in targets {
        let restored = copy.restore(target).await?;
        let at = restored.revision;
        if if target == RestoreTarget::LATEST { at < newest } else { target != RestoreTarget::revision(at.0) } {
            return Err(format!("restore to {target} ended at revision {at}; the cluster is at {newest}"));
        }
        for (key, revision, value) in writes.each().filter(|(_, revision, _)| *revision <= at.0) {
            // Later writes may have replaced or deleted it.
            match read(&restored, key.as_bytes()) {
                Some((found, modified))
                    if modified > revision || (modified == revision && found == value.to_string()) => {}
                None if revision < at.0 => {}
                found => return Err(format!("restore to {target}: {key} = {value} at {revision}, found {found:?}")),
            }
        }
        let hash = |engine: &dyn holdfast_node::storage::Engine| hash_keys(&*engine.view(), at, &Progress::default());
        // Fails if the member has compacted the revision.
        if hash(&*server.ops().store().engine()).is_ok_and(|live| hash(&*restored.engine).ok() != Some(live)) {
            return Err(format!("restore to {target}: the keys differ from those of n{}", node + 1));
        }
    }
    Ok(())
}

/// Every write of a scenario is acknowledged, so this is its whole history.
#[derive(Default)]
struct History {
    /// Key and value by revision.
    writes: BTreeMap<i64, (Bytes, Bytes)>,
    /// Seconds at whose start no write was under way, with their revisions.
    seconds: Vec<(u64, i64)>,
}

impl History {
    /// Rounds of concurrent puts, which share log entries.
    async fn write(&mut self, cluster: &SimCluster, rounds: usize) {
        for _ in 0..rounds {
            let put = |number: usize| {
                let key = Bytes::from(format!("key-{}", thread_rng().gen_range(0..40)));
                let request = PutRequest { key, value: rt::random_u64().to_string().into(), ..PutRequest::default() };
                cluster.client().spawn(async move {
                    let response = SimCluster::kv(number % 3).put(request.clone()).await;
                    let header = response.expect("the archive costs no write").into_inner().header;
                    (header.expect("a header").revision, (request.key, request.value))
                })
            };
            self.writes.extend(join_all((0..6).map(put)).await.into_iter().map(|written| written.expect("a put")));
        }
        sleep(Duration::from_millis(1100)).await;
        self.seconds.push((rt::wall_unix_ms() / 1000, self.newest()));
    }

    fn newest(&self) -> i64 {
        self.writes.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    async fn check(&self, copy: &Copy, target: RestoreTarget, revision: i64) {
        let restored = copy.restore(target).await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(restored.revision, Revision(revision), "restore to {target}");
        let expected: BTreeMap<_, _> =
            self.writes.range(..=revision).map(|(at, (key, value))| (key, (value.clone(), *at))).collect();
        for (key, _) in self.writes.values() {
            assert_eq!(read(&restored, key).as_ref(), expected.get(key), "restore to {target}: {key:?}");
        }
    }
}

async fn started(trace: &Trace, archive: ArchiveSettings) -> (SimCluster, History) {
    let options = ClusterOptions { archive: Some(archive), snapshot_entries: 20, ..ClusterOptions::default() };
    let cluster = SimCluster::start(&options, trace.clone());
    caught_up(&cluster).await;
    let mut history = History::default();
    history.write(&cluster, 10).await;
    (cluster, history)
}

async fn caught_up(cluster: &SimCluster) -> Copy {
    cluster.converge().await;
    Copy::when_caught_up(cluster, cluster.wait_leader(None).await).await.unwrap_or_else(|error| panic!("{error}"))
}

/// The store is away while the log would be purged several times, and all members lose power meanwhile. No write fails,
/// the lag shows, and afterwards every revision and second can be restored.
pub async fn archive_outage(trace: Trace, outage: Duration) {
    let (cluster, mut history) = started(&trace, settings()).await;
    cluster.object_store().set_faults(AWAY);
    let begun = Instant::now();
    while begun.elapsed() < outage {
        history.write(&cluster, 15).await;
        sleep(outage / 10).await;
        let lag_ms = status(&cluster, 0).await.expect("a status").lag_ms;
        assert!(
            u128::from(lag_ms) + 2000 >= begun.elapsed().as_millis(),
            "lag of {lag_ms} ms after {:?}",
            begun.elapsed()
        );
    }
    (0..3).for_each(|node| cluster.crash(node, CrashPolicy::KeepSubset));
    (0..3).for_each(|node| cluster.restart(node));
    sleep(Duration::from_secs(5)).await;
    history.write(&cluster, 30).await;
    let delay_max = Duration::from_millis(300);
    cluster.object_store().set_faults(StoreFaults { delay_max, failed: 0.2, lost_answers: 0.2, old_listings: 0.0 });
    history.write(&cluster, 10).await;
    let copy = caught_up(&cluster).await;
    assert_eq!(copy.verify().await, Ok(Vec::new()));
    for _ in 0..8 {
        let revision = thread_rng().gen_range(2..=history.newest());
        history.check(&copy, RestoreTarget::revision(revision), revision).await;
    }
    for (unix_s, revision) in history.seconds.iter().filter(|(_, revision)| *revision < history.newest()) {
        history.check(&copy, RestoreTarget::time(*unix_s), *revision).await;
    }
    history.check(&copy, RestoreTarget::LATEST, history.newest()).await;
    sleep(Duration::from_secs(3)).await;
    for server in (0..3).filter_map(|node| cluster.server(node)) {
        let (log, status) = (server.ops().replica().log(), server.ops().status());
        assert_eq!(log.purged().map(|purged| purged.index), Some(status.purged_index), "held entries stay");
    }
    trace.log(format!("{} revisions can be restored", history.writes.len()));
    cluster.end().await;
}

/// The store is away for longer than the log can wait. No restore crosses the gap, and a base closes it.
pub async fn archive_gap(trace: Trace) {
    let (cluster, mut history) = started(&trace, ArchiveSettings { log_bytes_max: 24 * 1024, ..settings() }).await;
    caught_up(&cluster).await;
    let before = history.newest();
    cluster.object_store().set_faults(AWAY);
    history.write(&cluster, 80).await;
    cluster.object_store().set_faults(StoreFaults::default());
    caught_up(&cluster).await;
    history.write(&cluster, 3).await;
    let copy = caught_up(&cluster).await;
    let problems = copy.verify().await.expect("whole objects");
    assert!(matches!(problems.as_slice(), [gap] if gap.starts_with("gap in the log")), "{problems:?}");
    let error = copy.restore(RestoreTarget::revision(before + 1)).await.expect_err("a revision in the gap");
    assert!(error.contains(&format!("the last provable point before it is revision {before},")), "{error}");
    for revision in [before, history.newest() - 1] {
        history.check(&copy, RestoreTarget::revision(revision), revision).await;
    }
    trace.log("the gap is closed");
    cluster.end().await;
}
