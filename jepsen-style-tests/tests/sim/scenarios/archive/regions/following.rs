//! What a secondary survives while it follows.

use std::ops::ControlFlow;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Switchover, SwitchoverError, Tenant};
use holdfast_base::env::CrashPolicy;
use holdfast_base::types::FeatureLevel;
use holdfast_client::{Client, Update};
use holdfast_jepsen::nemesis::{CorruptionTarget, Fault, Stop};
use holdfast_jepsen::testbed::FaultResult;
use holdfast_jepsen::testbed::sim::{ClusterOptions, Region, Regions, StoreFaults, Trace, archive, eventually};
use holdfast_node::archive::ArchiveSettings;
use holdfast_proto::etcdserverpb::AlarmType;
use holdfast_store::state;
use holdfast_store::storage::{Batch, Column, Scan};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep, timeout};

use super::{
    EAST, PREFIX, WEST, count_keys, enable_auth, follow, key, put_keys, root, run, single_members, switch,
    two_clusters, violations_of, wait_equal, wait_status,
};
use crate::scenarios::changes::wait_within;
use crate::{SCENARIO_TIMEOUT, number, under_many_seeds, under_many_seeds_for};

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(10);
/// Of an idle primary's confirmations, with a margin.
const IDLE_LAG_MAX: Duration = Duration::from_secs(10);

/// The primary's store is away, and the secondary loses power meanwhile. It serves reads, and shows its lag. Afterwards
/// a watch on it gets every event once.
pub async fn store_outage(trace: Trace, outage: Duration) {
    run(trace, two_clusters(), async move |regions| {
        let (east, west) = follow(regions).await;
        put_keys(&east, 0..20).await;
        wait_equal(regions, &[EAST, WEST]).await;
        let mut watch = west.watch(PREFIX).prefix().await.expect("a secondary serves watches");
        regions.set_store_faults(EAST, StoreFaults::AWAY);
        let begun = Instant::now();
        put_keys(&east, 20..200).await;
        sleep(outage / 2).await;
        (0..3).for_each(|node| regions.cluster(WEST).crash(node, CrashPolicy::KeepSubset));
        (0..3).for_each(|node| regions.cluster(WEST).restart(node));
        sleep(outage / 2).await;
        let away = begun.elapsed();
        let status = wait_status(&west, "a problem", |status| !status.problem.is_empty()).await;
        assert!(Duration::from_millis(status.lag_ms) >= away, "after {away:?}: {status:?}");
        assert_eq!(count_keys(&west).await.expect("a secondary serves reads"), 20);

        regions.set_store_faults(EAST, StoreFaults::default());
        let mut keys = Vec::new();
        while keys.len() < 180 {
            if let Update::Events { events, .. } = watch.next().await.expect("an update").expect("the watch goes on") {
                keys.extend(events.into_iter().filter_map(|event| Some(event.kv?.key)));
            }
        }
        assert_eq!(keys, (20..200).map(key).collect::<Vec<_>>());
        wait_equal(regions, &[EAST, WEST]).await;
        let is_current = |lag_ms| Duration::from_millis(lag_ms) < IDLE_LAG_MAX;
        wait_status(&west, "no lag", |status| status.problem.is_empty() && is_current(status.lag_ms)).await;
    })
    .await;
}

/// A secondary that may only read its primary's store follows, and warns that the primary does not know of it.
async fn read_only_store(trace: Trace) {
    run(trace, single_members::<2>(), async |regions| {
        let store = regions.cluster(WEST).object_store_of(EAST);
        store.set_faults(StoreFaults { is_read_only: true, ..StoreFaults::default() });
        let (east, west) = follow(regions).await;
        let is_warning = |text: &String| text.contains("reports to the primary fail");
        wait_status(&west, "a warning", |status| status.warnings.iter().any(is_warning)).await;
        wait_equal(regions, &[EAST, WEST]).await;

        store.set_faults(StoreFaults::default());
        let status = wait_status(&east, "a report", |status| !status.secondaries.is_empty()).await;
        assert_eq!(status.secondaries[0].cluster.as_ref().expect("its cluster").name, WEST.to_string());
        wait_status(&west, "the end of the warning", |status| status.warnings.is_empty()).await;
    })
    .await;
}

/// The primary's archive has a gap with changes of every kind. The secondary imports a base, loses leaders meanwhile,
/// and can then take the primary's place.
pub async fn gap(trace: Trace) {
    let archive = ArchiveSettings { log_bytes_max: 24 * 1024, ..archive::settings_in(EAST) };
    let primary = ClusterOptions { archive: Some(archive), snapshot_entries: 20, ..ClusterOptions::default() };
    run(trace, [primary, ClusterOptions::default()], async |regions| {
        let (east, _) = follow(regions).await;
        put_keys(&east, 0..40).await;
        let revoked = east.lease_grant(600).await.expect("a lease").id;
        east.put(key(0), "leased").lease(revoked).await.expect("a put");
        east.user_add("deleted", None).await.expect("a user");
        wait_equal(regions, &[EAST, WEST]).await;

        regions.set_store_faults(EAST, StoreFaults::AWAY);
        let lease = write_in_gap(&east, revoked).await.expect("the primary needs no store");
        let keys = count_keys(&east).await.expect("a read");
        enable_auth(&east).await;
        regions.set_store_faults(EAST, StoreFaults::default());
        interrupt_import(regions).await;
        let west = regions.client(&[WEST], Some(root()));
        wait_equal(regions, &[EAST, WEST]).await;
        assert_eq!(count_keys(&west).await.expect("the primary's users log in"), keys);

        switch(&regions.client(&[EAST], Some(root())), &west).await;
        assert!(west.lease_keep_alive_once(lease).await.expect("an imported lease").ttl > 0);
        let renewal = west.lease_keep_alive_once(revoked).await;
        assert!(!renewal.is_ok_and(|renewed| renewed.ttl > 0), "a revoked lease lives");
        wait_equal(regions, &[EAST, WEST]).await;
    })
    .await;
}

/// Returns a new lease.
async fn write_in_gap(client: &Client, old_lease: i64) -> Result<i64, holdfast_client::Error> {
    client.lease_revoke(old_lease).await?;
    client.delete(key(10)).range(key(20)).await?;
    client.put(key(15), "again").await?;
    client.user_delete("deleted").await?;
    client.set_limit(Tenant::Prefix(PREFIX.into()), Limit { keys: 1000, ..Limit::default() }).await?;
    let (lease, compact_after) = (client.lease_grant(600).await?.id, thread_rng().gen_range(30..250));
    // Enough for several steps of the import.
    for number in 30..200 {
        let written =
            client.put(key(number), vec![b'x'; 8 * 1024]).lease(if number % 9 == 0 { lease } else { 0 }).await?;
        if number == compact_after {
            client.compact(written.header.expect("a header").revision).await?;
        }
    }
    client.delete(key(25)).range(key(35)).await?;
    Ok(lease)
}

/// Waits for the import, and takes the power from the leader of the secondary up to three times before it ends.
async fn interrupt_import(regions: &Regions) {
    let cluster = regions.cluster(WEST);
    let steps = |node| {
        let row = state::replication(&*cluster.server(node)?.member().store().engine().view()).ok()?;
        row.seeding().map(|seeding| seeding.steps)
    };
    wait_within(SCENARIO_TIMEOUT / 2, cluster, "an import", |_| (0..3).any(|node| steps(node).is_some())).await;
    for _ in 0..thread_rng().gen_range(1..=3) {
        let leader = cluster.wait_leader(None).await;
        let step = steps(leader).unwrap_or_default() + thread_rng().gen_range(0..6);
        let _ended_before =
            timeout(A_WHILE, wait_within(A_WHILE * 2, cluster, "a step", |_| steps(leader) >= Some(step))).await;
        cluster.crash(leader, CrashPolicy::KeepSubset);
        sleep(Duration::from_millis(thread_rng().gen_range(0..2000))).await;
        cluster.restart(leader);
    }
}

/// The primary grows, and raises its feature level. The secondary pauses until its own members are upgraded.
pub async fn upgraded_primary(trace: Trace) {
    const NEW: FeatureLevel = FeatureLevel(FeatureLevel::SUPPORTED.0 + 1);
    let upgrade = async |regions: &Regions, region: Region| {
        for node in regions.testbed(region).members() {
            regions.cluster(region).change_settings(node, |settings| settings.feature_level = NEW);
            regions.testbed(region).inject_fault(&Fault::Restart { node, stop: Stop::Graceful }).await;
            sleep(Duration::from_secs(3)).await;
        }
    };
    run(trace, two_clusters(), async move |regions| {
        let (east, west) = follow(regions).await;
        let added = regions.testbed(EAST).inject_fault(&Fault::MemberAdd { zone: "a".to_owned() }).await;
        assert_eq!(added, FaultResult::Injected);
        let knows_url = |urls: &Vec<String>| urls.contains(&EAST.client_url(3));
        wait_status(&west, "the new member", |it| it.primary.as_ref().is_some_and(|it| knows_url(&it.client_urls)))
            .await;
        upgrade(regions, EAST).await;
        put_keys(&east, 0..10).await;
        let finished = eventually(async || east.finish_upgrade().await.map_err(|error| error.to_string())).await;
        assert_eq!(finished.map(|finished| finished.feature_level), Ok(NEW.0));
        put_keys(&east, 10..20).await;
        sleep(A_WHILE).await;
        wait_status(&west, "a pause", |status| status.problem.contains("level")).await;
        assert_eq!(count_keys(&west).await.expect("a paused secondary serves reads"), 10);

        upgrade(regions, WEST).await;
        wait_equal(regions, &[EAST, WEST]).await;
        switch(&east, &west).await;
    })
    .await;
}

/// The primary's alarm decides which of its writes count. The secondary's own one only pauses it.
pub async fn no_space(trace: Trace) {
    run(trace, two_clusters(), async |regions| {
        let (east, west) = follow(regions).await;
        let member = |region| regions.cluster(region).server(0).expect("it runs").member().member_id().0;
        put_keys(&east, 0..10).await;
        // Some of the puts follow the alarm in the log.
        let puts = futures::future::join_all((10..40).map(|number| east.put(key(number), "").into_future()));
        let (raised, _) = futures::join!(east.alarm_raise(member(EAST), AlarmType::Nospace), puts);
        raised.expect("an alarm");
        east.put(key(40), "").await.expect_err("the primary has no space");
        east.delete(key(0)).await.expect("a deletion needs none");
        wait_equal(regions, &[EAST, WEST]).await;
        assert_eq!(west.alarms().await.expect("its own alarms").alarms, []);
        east.alarm_disarm(member(EAST), AlarmType::Nospace).await.expect("the end of the alarm");

        let keys = count_keys(&west).await.expect("a read");
        west.alarm_raise(member(WEST), AlarmType::Nospace).await.expect("an alarm");
        put_keys(&east, 50..70).await;
        wait_status(&west, "a pause", |status| status.problem.contains("NOSPACE")).await;
        sleep(A_WHILE).await;
        assert_eq!(count_keys(&west).await.expect("a paused secondary serves reads"), keys);
        west.alarm_disarm(member(WEST), AlarmType::Nospace).await.expect("the end of the alarm");
        wait_equal(regions, &[EAST, WEST]).await;
        assert_eq!(count_keys(&west).await.expect("a read"), keys + 20);
    })
    .await;
}

/// The secondary's leader has a corrupt state, then a corrupt log, and then loses its disk. It repairs itself.
pub async fn repaired_secondary(trace: Trace) {
    run(trace, two_clusters(), async |regions| {
        let (east, west) = follow(regions).await;
        let testbed = regions.testbed(WEST);
        for (round, target) in
            [Some(CorruptionTarget::State), Some(CorruptionTarget::Log), None].into_iter().enumerate()
        {
            put_keys(&east, round * 50..round * 50 + 25).await;
            let inject = async || {
                let node = regions.cluster(WEST).wait_leader(None).await;
                let fault = target.map_or(Fault::DiskLoss { node }, |target| Fault::Corruption { node, target });
                let is_injected = testbed.inject_fault(&fault).await == FaultResult::Injected;
                if is_injected { Ok(()) } else { Err(format!("not possible: {fault}")) }
            };
            eventually(inject).await.unwrap_or_else(|why| panic!("{why}"));
            put_keys(&east, round * 50 + 25..round * 50 + 50).await;
            testbed.heal().await;
            wait_equal(regions, &[EAST, WEST]).await;
        }
        assert!(is_equal_to_new_base(&east, &west).await);
    })
    .await;
}

/// All members of the secondary lose the same key, which only the comparison with the primary's next base can show. The
/// secondary is no successor then.
pub async fn differing_secondary(trace: Trace) {
    let violations = violations_of(trace, two_clusters(), async |regions| {
        let (east, west) = follow(regions).await;
        put_keys(&east, 0..10).await;
        assert!(is_equal_to_new_base(&east, &west).await);
        wait_equal(regions, &[EAST, WEST]).await;
        for node in 0..3 {
            let engine = regions.cluster(WEST).server(node).expect("it runs").member().store().engine();
            let mut batch = Batch::default();
            for column in [Column::History, Column::Versions, Column::Current] {
                let all = Scan { from: b"", to: None, backwards: false };
                let scanned = engine.view().scan(column, all, &mut |key, _| {
                    batch.delete(column, key.to_vec());
                    ControlFlow::Break(())
                });
                scanned.expect("a whole state");
            }
            engine.write(batch).expect("a write");
        }
        put_keys(&east, 10..20).await;
        assert!(!is_equal_to_new_base(&east, &west).await);
        let planned = Switchover::new(&east, &west).run(|_| {}).await;
        assert!(matches!(&planned, Err(SwitchoverError::Unchanged(why)) if why.contains("differ")), "{planned:?}");
        wait_equal(regions, &[EAST, WEST]).await;
    })
    .await;
    assert!(!violations.is_empty() && violations.iter().all(|it| it.property == "replication"), "{violations:?}");
}

async fn is_equal_to_new_base(primary: &Client, secondary: &Client) -> bool {
    let revision = primary.create_base(|_| {}).await.expect("a base").revision;
    let status = wait_status(secondary, "a comparison", |it| it.comparison.is_some_and(|it| it.revision == revision));
    status.await.comparison.is_some_and(|comparison| comparison.is_equal)
}

/// HOLDFAST_SIM_OUTAGE_S=3600 takes the store away for an hour.
#[test]
fn store_outage_under_many_seeds() {
    let outage = Duration::from_secs(number("HOLDFAST_SIM_OUTAGE_S", 60));
    under_many_seeds_for(SCENARIO_TIMEOUT + outage, move |trace| store_outage(trace, outage));
}

#[test]
fn gap_under_many_seeds() {
    under_many_seeds(gap);
}

#[test]
fn upgraded_primary_under_many_seeds() {
    under_many_seeds(upgraded_primary);
}

#[test]
fn no_space_under_many_seeds() {
    under_many_seeds(no_space);
}

#[test]
fn repaired_secondary_under_many_seeds() {
    under_many_seeds(repaired_secondary);
}

#[test]
fn differing_secondary_under_many_seeds() {
    under_many_seeds(differing_secondary);
}

#[test]
fn read_only_store_under_many_seeds() {
    under_many_seeds(read_only_store);
}
