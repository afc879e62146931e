//! Point-in-time restore as a checker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::FaultyDisk;
use holdfast_node::archive::{
    Archive, ArchiveSettings, ArchiveStore, Catalog, EarlierStore, Progress, Restored, Retention, StoreLocation,
    Verified, Workspace, hash_keys,
};
use holdfast_proto::v1::{BackupStatusResponse, RestoreTarget};
use holdfast_store::mvcc;
use holdfast_store::storage::MemoryEngineFactory;
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep};

use super::object_store::StoreFaults;
use super::{ClusterOptions, Region, SimCluster};
use crate::checker::durability::AcknowledgedWrites;
use crate::testbed::NodeIndex;

/// Longer than the longest delay between two attempts of maintenance.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(400);
const CAMPAIGN_RESTORES: usize = 3;

pub fn settings() -> ArchiveSettings {
    settings_in(Region::default())
}

pub fn settings_in(region: Region) -> ArchiveSettings {
    ArchiveSettings::new(StoreLocation::new(&region.archive_url()))
}

/// With periods so short that all work of an archive happens in a campaign.
pub fn busy_settings_in(region: Region) -> ArchiveSettings {
    let seconds = Duration::from_secs;
    ArchiveSettings {
        base_interval: seconds(12),
        maintenance_interval: seconds(9),
        drill_interval: Some(seconds(15)),
        retention: Retention { history: seconds(10), weeks: 0, months: 0, object_age_min: seconds(8) },
        ..settings_in(region)
    }
}

/// Gives a third of the campaigns an archive on a faulty store.
pub(super) fn for_some_campaigns(options: ClusterOptions) -> ClusterOptions {
    if !thread_rng().gen_ratio(1, 3) {
        return options;
    }
    options.object_stores.at(&options.region.archive_url()).set_faults(StoreFaults::draw());
    ClusterOptions { archive: Some(busy_settings_in(options.region)), ..options }
}

pub async fn status(cluster: &SimCluster, node: NodeIndex) -> Option<BackupStatusResponse> {
    let of_node = async |node: Arc<holdfast_node::node::Node>| node.archiver().map(|archiver| archiver.status());
    cluster.on_node(node, Duration::from_secs(1), of_node).await.flatten()
}

/// A copy of the archive.
pub struct ArchiveCopy {
    archive: Archive,
    catalog: Catalog,
}

impl ArchiveCopy {
    /// Waits until the node reports that all of its state can be restored, and the listing agrees.
    pub async fn when_caught_up(cluster: &SimCluster, node: NodeIndex) -> Result<Self, String> {
        let (begun, mut last) = (Instant::now(), None);
        while begun.elapsed() < CATCH_UP_TIMEOUT {
            last = status(cluster, node).await;
            if let Some(status) = last.as_ref().filter(|status| status.is_restorable && status.lag_ms == 0) {
                let archive =
                    Archive::new(&ArchiveStore::without_key(cluster.object_store().frozen()), &status.timeline);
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

    /// The store as it was at a time, read with its faults. It has only the log that the target needs.
    pub async fn as_of(
        cluster: &SimCluster,
        timeline: &str,
        unix_ms: u64,
        target: RestoreTarget,
    ) -> Result<Self, String> {
        let earlier = EarlierStore::new(Arc::new(cluster.object_store()), unix_ms);
        let archive = Archive::new(&ArchiveStore::without_key(Arc::new(earlier)), timeline);
        let catalog = archive.catalog_for(Some(target), &Progress::default()).await;
        Ok(Self { archive, catalog: catalog.map_err(|error| error.to_string())? })
    }

    /// The keys of the manifests.
    pub fn bases(&self) -> Vec<String> {
        self.catalog.bases.iter().map(|base| base.info.key.clone()).collect()
    }

    pub async fn restore(&self, target: RestoreTarget) -> Result<Restored, String> {
        let disk = Arc::new(FaultyDisk::new(1));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let workspace = Workspace { disk, engines, dir: "/restored".into(), reserved_bytes: 0 };
        let restored = self.archive.restore(&self.catalog, target, &workspace, &Progress::default()).await;
        restored.map_err(|error| format!("restore to {target}: {error}"))
    }

    /// No object may contradict another, and the log must lead from base to base. Returns the problems that
    /// the listing shows, such as gaps.
    pub async fn verify(&self) -> Result<Vec<String>, String> {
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
pub fn read(restored: &Restored, key: &[u8]) -> Option<(Bytes, i64)> {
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
    let newest = server.member().revision().map_err(|error| error.to_string())?;
    let copy = ArchiveCopy::when_caught_up(cluster, node).await?;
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
    // A secondary that has crossed a gap never had the revisions in it.
    let was_secondary = server.member().replication().epoch.is_some();
    // Neither had a cluster those that it has copied in a migration.
    let cutover = server.member().replication().migration.as_ref().map_or(0, |row| row.cutover_revision);
    let is_in_imported_gap = |target: RestoreTarget, error: &str| {
        (was_secondary || revisions.iter().any(|it| *it <= cutover && target == RestoreTarget::revision(*it)))
            && ["importing a base", "has skipped it"].iter().any(|text| error.contains(text))
    };
    for target in targets {
        let restored = match copy.restore(target).await {
            Err(error) if target != RestoreTarget::LATEST && is_in_imported_gap(target, &error) => continue,
            restored => restored?,
        };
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
        let hash = |engine: &dyn holdfast_store::storage::Engine| hash_keys(&*engine.view(), at, &Progress::default());
        // Fails if the member has compacted the revision.
        if hash(&*server.member().store().engine()).is_ok_and(|live| hash(&*restored.engine).ok() != Some(live)) {
            return Err(format!("restore to {target}: the keys differ from those of n{}", node + 1));
        }
    }
    Ok(())
}
