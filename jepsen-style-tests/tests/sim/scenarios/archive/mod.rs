//! Scenarios in which the object store of the archive is away or has the habits of real ones, and of the secondaries
//! that follow an archive.

mod damaged;
pub mod recovery;
pub mod regions;
pub mod replaced;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_jepsen::testbed::sim::archive::{ArchiveCopy, busy_settings_in, read, settings, status};
use holdfast_jepsen::testbed::sim::{ClusterOptions, Region, SimCluster, StoreFaults, Trace};
use holdfast_node::archive::{ArchiveSettings, StoreError};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::v1::RestoreTarget;
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep};

use crate::{SCENARIO_TIMEOUT, number, under_many_seeds, under_many_seeds_for};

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

    async fn check(&self, copy: &ArchiveCopy, target: RestoreTarget, revision: i64) {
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

async fn caught_up(cluster: &SimCluster) -> ArchiveCopy {
    cluster.converge().await;
    ArchiveCopy::when_caught_up(cluster, cluster.wait_leader(None).await)
        .await
        .unwrap_or_else(|error| panic!("{error}"))
}

/// The store is away while the log would be purged several times, and all members lose power meanwhile. No write fails,
/// the lag shows, and afterwards every revision and second can be restored.
pub async fn archive_outage(trace: Trace, outage: Duration) {
    let (cluster, mut history) = started(&trace, settings()).await;
    cluster.object_store().set_faults(StoreFaults::AWAY);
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
    cluster.object_store().set_faults(StoreFaults {
        delay_max,
        failed: 0.2,
        lost_answers: 0.2,
        ..StoreFaults::default()
    });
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
        let (log, status) = (server.member().replica().log(), server.member().status());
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
    cluster.object_store().set_faults(StoreFaults::AWAY);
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

/// The store throttles, fails calls, and locks objects for longer than retention keeps them. Bases are deleted all the
/// same, drills pass, and the versions still have the state whose base is gone.
pub async fn archive_habits(trace: Trace) {
    let (cluster, mut history) = started(&trace, busy_settings_in(Region::default())).await;
    let lock = Duration::from_secs(40);
    cluster.object_store().set_faults(StoreFaults {
        failed: 0.05,
        is_throttling: true,
        lock,
        ..StoreFaults::default()
    });
    let base = caught_up(&cluster).await.bases().pop().expect("a base");
    let timeline = status(&cluster, 0).await.expect("a status").timeline;
    sleep(Duration::from_secs(2)).await;
    let (unix_ms, revision, begun) = (rt::wall_unix_ms(), history.newest(), Instant::now());
    sleep(Duration::from_secs(2)).await;
    loop {
        history.write(&cluster, 1).await;
        let is_deleted =
            cluster.object_store().frozen().get(&format!("{timeline}/{base}")).await == Err(StoreError::NotFound);
        if is_deleted && status(&cluster, 0).await.expect("a status").drill_passed_unix_ms > unix_ms {
            break;
        }
        assert!(begun.elapsed() < 3 * lock, "no drill has passed, or {base} is kept; deleted: {is_deleted}");
    }
    let earlier = ArchiveCopy::as_of(&cluster, &timeline, unix_ms, RestoreTarget::LATEST).await;
    history.check(&earlier.unwrap_or_else(|error| panic!("{error}")), RestoreTarget::LATEST, revision).await;
    history.check(&caught_up(&cluster).await, RestoreTarget::LATEST, history.newest()).await;
    trace.log(format!("{:?}", cluster.object_store().counts()));
    cluster.end().await;
}

/// HOLDFAST_SIM_OUTAGE_S=3600 takes the store away for an hour.
#[test]
fn archive_outages_under_many_seeds() {
    let outage = Duration::from_secs(number("HOLDFAST_SIM_OUTAGE_S", 20));
    under_many_seeds_for(SCENARIO_TIMEOUT + outage, move |trace| archive_outage(trace, outage));
}

#[test]
fn archive_gaps_under_many_seeds() {
    under_many_seeds(archive_gap);
}

#[test]
fn archive_habits_under_many_seeds() {
    under_many_seeds(archive_habits);
}
