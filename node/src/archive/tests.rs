//! Archives of random histories: restores to any point, damage to every object, merges and retention.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::FaultyDisk;
use holdfast_base::rt::TestRng;
use holdfast_base::types::{FeatureLevel, KeyRange, LeaseId, LogId, MemberId, RangeEnd, Revision};
use holdfast_proto::archive::Link;
use holdfast_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use holdfast_proto::log::{Batch, Command};
use holdfast_proto::v1::{ArchivedBase, RestoreTarget};
use holdfast_store::mvcc::{self, AsOf, ReadError};
use holdfast_store::state::{StateMachine, command};
use holdfast_store::storage::{MemoryEngineFactory, Store, View};
use holdfast_store::wal::RawEntry;
use prost::Message as _;

use super::*;
use crate::apply::entry::{self, KIND_BATCH, KIND_BLANK};

pub(super) const TIMELINE: &str = "0000000000000001-0000000000000002";
const DAY_MS: u64 = 24 * 3600 * 1000;

type Keys = Vec<holdfast_proto::mvccpb::KeyValue>;

fn keys_at(view: &dyn View, at: AsOf) -> Keys {
    let (all, mut keys) = (KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded }, Vec::new());
    let visit = &mut |key: &[u8], meta: mvcc::KeyMeta| {
        keys.push(meta.to_key_value(Bytes::copy_from_slice(key), mvcc::read_value(view, key, &meta)?.value));
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    };
    mvcc::scan_keys(view, &all, at, visit).unwrap();
    keys
}

/// A member that applies random entries, and its archive.
pub(super) struct Cluster {
    pub objects: Arc<MemoryObjectStore>,
    pub archive: Archive,
    disk: Arc<FaultyDisk>,
    store: Arc<Store>,
    random: TestRng,
    log: Vec<RawEntry>,
    link: Link,
    base: Option<ArchivedBase>,
    unix_ms: u64,
    /// The keys at each revision, as the member had them.
    history: BTreeMap<i64, Keys>,
    /// The revision after each entry with commands, by its time.
    times: BTreeMap<u64, i64>,
}

impl Cluster {
    /// With three bases, each followed by segments.
    pub async fn new(timeline: &str, seed: u64, segments: usize) -> Self {
        let objects = Arc::new(MemoryObjectStore::default());
        Self::with(Archive::new(&ArchiveStore::without_key(objects.clone()), timeline), objects, seed, segments).await
    }

    pub async fn with(archive: Archive, objects: Arc<MemoryObjectStore>, seed: u64, segments: usize) -> Self {
        let disk = Arc::new(FaultyDisk::new(seed));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let store = Arc::new(Store::open(engines, disk.clone(), Path::new("/data"), FeatureLevel::SUPPORTED).unwrap());
        let mut cluster = Self {
            archive,
            objects,
            disk,
            store,
            random: TestRng::new(seed),
            log: Vec::new(),
            link: start_of_chain(LogId { term: 1, index: 0 }),
            base: None,
            unix_ms: 1_000_000,
            history: BTreeMap::from([(1, Vec::new())]),
            times: BTreeMap::new(),
        };
        cluster.apply(LogId { term: 1, index: 0 }, Some(Batch { leader_unix_ms: 1, ..Batch::default() }));
        for _ in 0..3 {
            cluster.make_base().await;
            for _ in 0..segments {
                cluster.write_segment().await;
            }
        }
        cluster
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    fn revision(&self) -> i64 {
        *self.history.last_key_value().unwrap().0
    }

    fn command(&mut self, term: u64) -> Command {
        let (key, lease) = (Bytes::from(format!("k{}", self.below(12))), 1 + self.below(3) as i64);
        let value = Bytes::from(self.below(1 << 40).to_string());
        match self.below(14) {
            0 => command::delete_range(DeleteRangeRequest { key, range_end: "k5".into(), ..Default::default() }),
            1..=3 => command::lease_grant(LeaseGrantRequest { id: lease, ttl: 60 }, Duration::ZERO),
            4 => command::lease_expire(&[1, 2, 3].map(LeaseId), term),
            5 => command::compact(CompactionRequest { revision: self.revision() - 5, physical: false }),
            6..=9 => command::put(PutRequest { key, value, lease, ..Default::default() }),
            _ => command::put(PutRequest { key, value, ..Default::default() }),
        }
    }

    fn apply(&mut self, log_id: LogId, batch: Option<Batch>) {
        let kind = if batch.is_some() { KIND_BATCH } else { KIND_BLANK };
        let raw =
            RawEntry { log_id, kind, payload: batch.as_ref().map(Batch::encode_to_vec).unwrap_or_default().into() };
        let engine = self.store.engine();
        let effects = StateMachine::default().apply(&*engine.view(), &[entry::decode(raw.clone()).unwrap()]).unwrap();
        engine.write(effects.batch).unwrap();
        for revision in self.revision() + 1..=effects.revision.0 {
            self.history.insert(revision, keys_at(&*engine.view(), AsOf::Revision(Revision(revision))));
        }
        self.times.extend(batch.map(|batch| (batch.leader_unix_ms, effects.revision.0)));
        self.log.push(raw);
    }

    pub async fn write_segment(&mut self) {
        for _ in 0..=self.below(4) {
            let LogId { term, index } = self.log.last().unwrap().log_id;
            if self.below(10) == 0 {
                self.apply(LogId { term: term + 1, index: index + 1 }, None);
                continue;
            }
            self.unix_ms += 250 * (1 + self.below(6));
            let commands = (0..=self.below(6)).map(|_| self.command(term)).collect();
            let batch = Batch { leader_unix_ms: self.unix_ms, commands, parts: Vec::new() };
            self.apply(LogId { term, index: index + 1 }, Some(batch));
        }
        self.upload_log().await;
    }

    /// As one entry in a segment of its own.
    pub async fn write_commands(&mut self, commands: Vec<Command>) {
        let LogId { term, index } = self.log.last().unwrap().log_id;
        let batch = Batch { leader_unix_ms: self.unix_ms, commands, parts: Vec::new() };
        self.apply(LogId { term, index: index + 1 }, Some(batch));
        self.upload_log().await;
    }

    async fn upload_log(&mut self) {
        let entries = self.log[self.link.index as usize + 1..].to_vec();
        let segment = Segment::new(self.link.clone(), entries, Some(Revision(self.revision())));
        self.archive.put_segment(&segment).await.unwrap();
        self.link = segment.last();
        self.archive.put_log_end(self.link.index, None).await.unwrap();
    }

    pub async fn make_base(&mut self) -> ArchivedBase {
        let source = BaseSource {
            store: Arc::clone(&self.store),
            disk: self.disk.clone(),
            member: MemberId(1),
            member_name: "m1".to_owned(),
            cluster_name: "test".to_owned(),
            previous: self.base.clone(),
            is_previous_damaged: false,
            upload_id: self.random.next_u64(),
        };
        self.base.insert(self.archive.create_base(&source, &Progress::default()).await.unwrap()).clone()
    }

    /// A restored state must be one that the member had.
    pub async fn restore(&self, target: RestoreTarget) -> Result<Restored, ArchiveError> {
        let catalog = self.archive.catalog().await?;
        let restored = self.archive.restore(&catalog, target, &workspace(), &Progress::default()).await?;
        assert_eq!(keys_at(&*restored.engine.view(), AsOf::Newest), self.history[&restored.revision.0], "{target}");
        Ok(restored)
    }

    pub async fn verify(&self) -> Verified {
        let (catalog, progress) = (self.archive.catalog().await.unwrap(), Progress::default());
        let mut verified = Verified::of_listing(&catalog, self.link.index, self.base.as_ref().map(|base| &*base.key));
        self.archive.verify_checksums(&catalog, &mut verified, &progress).await.unwrap();
        self.archive.verify_replay(&catalog, &mut verified, &workspace(), &progress).await.unwrap();
        verified
    }

    pub fn keys(&self, dir: &str) -> Vec<String> {
        self.objects.objects.lock().keys().filter(|key| key.contains(dir)).cloned().collect()
    }

    pub async fn prune(&self, history: Duration) -> holdfast_proto::v1::PruneReport {
        let retention = Retention { history, weeks: 0, months: 0, object_age_min: Duration::ZERO };
        let catalog = self.archive.catalog().await.unwrap();
        self.archive.prune(&catalog, &retention, false, &mut Verified::default(), &Progress::default()).await.unwrap()
    }
}

fn workspace() -> Workspace {
    let disk = Arc::new(FaultyDisk::new(1));
    Workspace {
        engines: Arc::new(MemoryEngineFactory::new(disk.clone())),
        disk,
        dir: "/restored".into(),
        reserved_bytes: 0,
    }
}

#[tokio::test]
async fn thousand_random_targets_give_the_recorded_state() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(TIMELINE, seed, 6).await;
        assert_eq!(cluster.verify().await.problems, [""; 0]);
        for _ in 0..50 {
            let revision = 1 + cluster.below(cluster.revision() as u64) as i64;
            assert_eq!(cluster.restore(RestoreTarget::revision(revision)).await.unwrap().revision.0, revision);
            let unix_s = 1000 + cluster.below(cluster.unix_ms / 1000 - 999);
            let expected = *cluster.times.range(..unix_s * 1000).next_back().unwrap().1;
            assert_eq!(cluster.restore(RestoreTarget::time(unix_s)).await.unwrap().revision.0, expected, "{unix_s}");
        }
        let error = cluster.restore(RestoreTarget::revision(cluster.revision() + 1)).await.unwrap_err().to_string();
        assert!(error.contains(&format!("it ends at revision {},", cluster.revision())), "{error}");
    }
}

#[tokio::test]
async fn any_damage_to_any_object_is_noticed_and_never_restored() {
    let cluster = Cluster::new(TIMELINE, 1, 3).await;
    // The same writes, so that only the timeline differs.
    let foreign = Cluster::new("0000000000000001-0000000000000003", 1, 3).await;
    let (whole, foreign) = (cluster.objects.objects.lock().clone(), foreign.objects.objects.lock().clone());
    for (number, (key, (data, _))) in whole.iter().enumerate() {
        let dir = key.split('/').nth(1).unwrap();
        let (neighbour, (other, _)) = whole.iter().find(|(other, _)| *other != key && other.contains(dir)).unwrap();
        let foreign = foreign.iter().filter(|(key, _)| key.contains(dir)).map(|(_, (data, _))| data);
        let mut flipped = data.to_vec();
        flipped[number * 7 % data.len()] ^= 1 << (number % 8);
        let copy_name = key.replacen(&format!("{dir}/"), &format!("{dir}/0"), 1).replacen("/00", "/01", 1);
        let damages: [(&str, Vec<_>); 7] = [
            ("deleted", vec![(key, None)]),
            ("truncated", vec![(key, Some(data.slice(..data.len() / 2)))]),
            ("flipped", vec![(key, Some(flipped.into()))]),
            ("swapped", vec![(key, Some(other.clone())), (neighbour, Some(data.clone()))]),
            ("duplicated", vec![(neighbour, Some(data.clone()))]),
            ("copied", vec![(&copy_name, Some(data.slice(usize::from(dir == "files")..)))]),
            ("foreign", vec![(key, foreign.clone().find(|foreign| *foreign != data).cloned())]),
        ];
        for (damage, changes) in damages {
            let mut objects = whole.clone();
            for (key, data) in changes {
                objects.remove(key);
                objects.extend(data.map(|data| (key.clone(), (data, 0))));
            }
            *cluster.objects.objects.lock() = objects;
            let verified = cluster.verify().await;
            // These records only help to notice other losses.
            let is_redundant = dir == "ends" && damage == "deleted";
            assert!(!verified.problems.is_empty() || is_redundant, "{key} {damage}");
            let restored = cluster.restore(RestoreTarget::LATEST).await.unwrap();
            let is_latest = restored.applied.index == cluster.link.index;
            assert!(is_latest || verified.latest_problem.is_some(), "{key} {damage}");
            assert!(is_latest || !restored.is_complete, "{key} {damage}");
        }
    }
}

#[tokio::test]
async fn segment_of_another_history_is_not_replayed() {
    let mut cluster = Cluster::new(TIMELINE, 2, 2).await;
    let (before, index) = (cluster.revision(), cluster.link.index);
    cluster.link.chain = vec![7; 32].into();
    cluster.write_segment().await;
    let restored = cluster.restore(RestoreTarget::LATEST).await.unwrap();
    assert_eq!((restored.revision.0, restored.is_complete), (before, false));
    assert!(restored.problems[0].contains(&format!("does not continue entry {index}")), "{:?}", restored.problems);
    assert!(cluster.verify().await.latest_problem.is_some());
}

#[tokio::test]
async fn replay_that_differs_from_a_base_is_found() {
    let mut cluster = Cluster::new(TIMELINE, 3, 2).await;
    let mut batch = holdfast_store::storage::Batch::default();
    batch.put(holdfast_store::storage::Column::Auth, "role/extra", "");
    cluster.store.engine().write(batch).unwrap();
    cluster.make_base().await;
    assert!(cluster.verify().await.problems[0].contains("differs from the state restored from"));
}

#[tokio::test]
async fn unchanged_files_are_not_uploaded_again_unless_they_are_lost() {
    let mut cluster = Cluster::new(TIMELINE, 4, 1).await;
    cluster.make_base().await;
    assert!(cluster.make_base().await.uploaded_bytes > 0, "small files are not shared");
    let value: Bytes = (0..150_000).flat_map(|_| cluster.random.next_u64().to_le_bytes()).collect();
    cluster.write_commands(vec![command::put(PutRequest { key: "large".into(), value, ..Default::default() })]).await;
    assert!(cluster.make_base().await.uploaded_bytes > 0);
    assert_eq!(cluster.make_base().await.uploaded_bytes, 0);
    for (_, (data, _)) in cluster.objects.objects.lock().iter_mut().filter(|(key, _)| key.contains("/files/")) {
        *data = vec![0; data.len()].into();
    }
    assert!(cluster.make_base().await.uploaded_bytes > 0, "damage that keeps the size");
    cluster.objects.unreadable.lock().extend(cluster.keys("/files/"));
    cluster.archive = cluster.archive.without_retries();
    assert!(cluster.make_base().await.uploaded_bytes > 0, "chunks that cannot be read");
    cluster.objects.objects.lock().retain(|key, _| !key.contains("/files/"));
    assert!(cluster.make_base().await.uploaded_bytes > 0);
    assert!(cluster.restore(RestoreTarget::LATEST).await.unwrap().problems.is_empty());
}

#[tokio::test]
async fn small_segments_are_deleted_only_if_the_merged_one_is_whole() {
    let (cluster, week) = (Cluster::new(TIMELINE, 5, 8).await, Duration::from_millis(7 * DAY_MS));
    let (small, catalog) = (cluster.keys("/log/"), cluster.archive.catalog().await.unwrap());
    let merged = cluster.archive.merge_segments(&catalog, 0, &mut Verified::default(), &Progress::default()).await;
    assert_eq!(merged.unwrap(), cluster.link.index);
    let merged = cluster.keys("/log/").into_iter().find(|key| !small.contains(key)).unwrap();
    let whole = cluster.objects.objects.lock().insert(merged.clone(), (Bytes::new(), 0)).unwrap();
    assert!(cluster.prune(week).await.kept_because.contains("checksum mismatch"));
    assert!(cluster.restore(RestoreTarget::LATEST).await.unwrap().is_complete, "from the small segments");

    cluster.objects.objects.lock().insert(merged.clone(), whole);
    assert_eq!(cluster.prune(week).await.objects, small.len() as u64);
    assert_eq!(cluster.keys("/ends/").len(), 1);
    assert_eq!((cluster.keys("/log/"), cluster.verify().await.problems), (vec![merged], Vec::new()));
    for revision in 1..=cluster.revision() {
        cluster.restore(RestoreTarget::revision(revision)).await.unwrap();
    }
}

#[tokio::test]
async fn old_bases_expire_only_if_the_newer_ones_are_whole() {
    let mut cluster = Cluster::new(TIMELINE, 6, 3).await;
    let whole = cluster.objects.objects.lock().clone();
    let catalog = cluster.archive.catalog().await.unwrap();
    let chunk = cluster.archive.path(&base::chunk_key(catalog.bases[2].chunks().next().unwrap()));
    for damaged in [chunk, cluster.keys("/log/").pop().unwrap()] {
        cluster.objects.objects.lock().get_mut(&damaged).unwrap().0 = Bytes::new();
        let report = cluster.prune(Duration::ZERO).await;
        assert!(report.objects == 0 && report.kept_because.starts_with("the newest state"), "{damaged}: {report:?}");
        cluster.objects.objects.lock().clone_from(&whole);
    }
    let young = Retention { history: Duration::ZERO, weeks: 0, months: 0, ..Retention::default() };
    assert_eq!(
        cluster
            .archive
            .prune(&catalog, &young, true, &mut Verified::default(), &Progress::default())
            .await
            .unwrap()
            .objects,
        0
    );

    assert_eq!(cluster.prune(Duration::ZERO).await.bases, 2);
    assert_eq!(["/bases/", "/files/", "/log/"].map(|dir| cluster.keys(dir).len()), [1, 1, 3]);
    assert_eq!(cluster.verify().await.problems, [""; 0]);
    let error = cluster.restore(RestoreTarget::revision(1)).await.unwrap_err().to_string();
    assert!(error.contains(&format!("it begins at revision {}", catalog.bases[2].info.revision)), "{error}");
    cluster.make_base().await;
    cluster.prune(Duration::ZERO).await;
    assert_eq!((cluster.keys("/pruned/").len(), cluster.verify().await.problems), (1, Vec::new()));
    assert_eq!(cluster.restore(RestoreTarget::LATEST).await.unwrap().revision.0, cluster.revision());
}

/// A full store has a gap at its end, and takes no new base until old ones have expired.
#[tokio::test]
async fn gap_after_the_newest_base_does_not_stop_retention() {
    let cluster = Cluster::new(TIMELINE, 9, 3).await;
    let catalog = cluster.archive.catalog().await.unwrap();
    let mut verified = Verified::of_listing(&catalog, cluster.link.index + 5, None);
    assert!(verified.latest_problem.is_some());
    let retention = Retention { history: Duration::ZERO, weeks: 0, months: 0, object_age_min: Duration::ZERO };
    let report = cluster.archive.prune(&catalog, &retention, false, &mut verified, &Progress::default()).await;
    assert_eq!(report.unwrap().bases, 2);
    assert_eq!(cluster.restore(RestoreTarget::LATEST).await.unwrap().revision.0, cluster.revision());
}

#[tokio::test]
async fn weekly_point_is_restored_after_its_log_has_expired() {
    let cluster = Cluster::new(TIMELINE, 10, 3).await;
    let catalog = cluster.archive.catalog().await.unwrap();
    let retention = Retention { history: Duration::ZERO, weeks: 2, months: 0, object_age_min: Duration::ZERO };
    let (mut verified, progress) = (Verified::default(), Progress::default());
    cluster.archive.prune(&catalog, &retention, false, &mut verified, &progress).await.unwrap();
    let point = catalog.bases[0].info.revision;
    let restored = cluster.restore(RestoreTarget::revision(point)).await.unwrap();
    assert!(restored.revision.0 == point && restored.warnings[0].starts_with("users, roles and leases"));
    assert!(cluster.restore(RestoreTarget::revision(point + 1)).await.is_err());
    assert_eq!(cluster.verify().await.problems, [""; 0]);
}

#[tokio::test]
async fn restore_passes_an_object_that_the_store_cannot_read() {
    let mut cluster = Cluster::new(TIMELINE, 11, 2).await;
    cluster.objects.unreadable.lock().insert(cluster.keys("/bases/").pop().unwrap());
    cluster.archive = cluster.archive.without_retries();
    assert!(matches!(cluster.archive.catalog().await, Err(ArchiveError::Store { .. })), "retention must not go on");
    cluster.archive = cluster.archive.passing_unreadable();
    let restored = cluster.restore(RestoreTarget::LATEST).await.unwrap();
    assert!(restored.is_complete && restored.problems[0].contains("unreadable"), "{:?}", restored.problems);
}

#[tokio::test]
async fn revision_before_an_entry_that_cannot_be_applied_is_restored() {
    let cluster = Cluster::new(TIMELINE, 12, 1).await;
    let log_id = LogId { term: cluster.link.term, index: cluster.link.index + 1 };
    let unknown = RawEntry { log_id, kind: u8::MAX, payload: Bytes::new() };
    cluster.archive.put_segment(&Segment::new(cluster.link.clone(), vec![unknown], None)).await.unwrap();
    let error = cluster.restore(RestoreTarget::LATEST).await.unwrap_err().to_string();
    assert!(error.ends_with(&format!("use --to 'revision {}'", cluster.revision())), "{error}");
    cluster.restore(RestoreTarget::revision(cluster.revision())).await.unwrap();
}

#[test]
fn daily_bases_thin_out_to_weeks_and_months() {
    // Days since 1970. The first is Wednesday, 2025-01-01.
    let mut days: Vec<u64> = Vec::new();
    for today in 20_089..=20_089 + 200 {
        days.push(today);
        let created: Vec<_> = days.iter().map(|day| (day * DAY_MS, day * DAY_MS)).collect();
        let (_, expired) = Retention::default().select(&created, today * DAY_MS + 1);
        days = days.into_iter().enumerate().filter(|(at, _)| !expired.contains(at)).map(|(_, day)| day).collect();
    }
    let dates: Vec<String> = days.iter().map(|day| holdfast_proto::utc_text(day * DAY_MS)[5..10].to_owned()).collect();
    let points = ["02-01", "03-01", "04-01", "05-01", "06-01", "06-23", "06-30", "07-01", "07-07"];
    assert_eq!(dates[..9], points);
    assert_eq!((&*dates[9], dates.len()), ("07-13", 9 + 8), "a week of history before 07-20");
}

#[test]
fn wrong_clocks_of_members_do_not_change_the_full_history() {
    let times = |error_days: i64| {
        (100..110).map(move |day| (day + error_days, day)).map(|(a, b)| (a as u64 * DAY_MS, b as u64 * DAY_MS))
    };
    for error_days in [-30, 0, 30] {
        assert_eq!(Retention::default().select(&times(error_days).collect::<Vec<_>>(), 109 * DAY_MS).0, 2);
    }
}

#[tokio::test]
async fn foreign_segment_beyond_the_log_needs_no_new_base() {
    let cluster = Cluster::new(TIMELINE, 7, 1).await;
    let key = cluster.archive.path(&objects::key_of(objects::LOG, &[900, 901], &[0; 32]));
    cluster.objects.objects.lock().insert(key, (Bytes::new(), 0));
    let verified = cluster.verify().await;
    assert_eq!((verified.problems.len(), verified.latest_problem), (2, None));
}

#[tokio::test]
async fn time_before_a_write_from_the_future_is_rejected() {
    let mut cluster = Cluster::new(TIMELINE, 8, 1).await;
    let target = RestoreTarget::time(cluster.unix_ms / 1000 + 10);
    cluster.unix_ms = holdfast_base::rt::wall_unix_ms() + DAY_MS;
    cluster.write_segment().await;
    cluster.write_segment().await;
    assert!(matches!(cluster.restore(target).await, Err(ArchiveError::ClockAhead { .. })));
}

#[tokio::test]
async fn time_after_the_last_write_is_complete_as_far_as_the_end_is_recorded() {
    let cluster = Cluster::new(TIMELINE, 13, 2).await;
    let later_s = cluster.unix_ms / 1000 + 3600;
    let restore = async || {
        let restored = cluster.restore(RestoreTarget::time(later_s)).await.unwrap();
        assert_eq!(restored.revision.0, cluster.revision());
        (restored.is_complete, restored.warnings.len())
    };
    assert_eq!(restore().await, (false, 1));
    for (recorded_s, expected) in [(later_s - 60, (false, 1)), (later_s - 3, (true, 1)), (later_s, (true, 0))] {
        cluster.archive.put_log_end(cluster.link.index, Some(recorded_s * 1000)).await.unwrap();
        assert_eq!(restore().await, expected);
    }
    cluster.prune(Duration::from_millis(7 * DAY_MS)).await;
    assert_eq!((cluster.keys("/ends/").len(), restore().await), (1, (true, 0)));
}

#[tokio::test]
async fn revision_has_no_later_command_of_its_entry() {
    let mut cluster = Cluster::new(TIMELINE, 14, 1).await;
    let grant = |id| command::lease_grant(LeaseGrantRequest { id, ttl: 60 }, Duration::ZERO);
    let put = command::put(PutRequest { key: "k".into(), ..Default::default() });
    cluster.write_commands(vec![grant(8), put, grant(9)]).await;
    let restored = cluster.restore(RestoreTarget::revision(cluster.revision())).await.unwrap();
    let has_lease = |id| holdfast_store::lease::granted(&*restored.engine.view(), LeaseId(id)).unwrap().is_some();
    assert_eq!([8, 9].map(has_lease), [true, false]);
}

#[tokio::test]
async fn manifest_with_an_impossible_chunk_is_damage() {
    let Cluster { archive, base, .. } = Cluster::new(TIMELINE, 1, 0).await;
    let Base { info, mut manifest } = archive.get_base(&base.unwrap().key).await.unwrap();
    manifest.files[0].chunks[0].bytes = u64::MAX;
    let forged = archive.put_message(objects::BASES, &[info.index, info.created_unix_ms], manifest).await.unwrap();
    let error = archive.get_base(&forged).await.unwrap_err().to_string();
    assert!(error.contains("invalid chunk length"), "{error}");
}
