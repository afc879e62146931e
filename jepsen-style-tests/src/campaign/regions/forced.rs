//! A forced promotion under faults.
//!
//! ```text
//!   safety   clients write to all clusters; the primary is lost in some way, and a secondary is promoted by force
//!   the end  everything is healed: each other cluster follows the new primary or is superseded, no revision repeats,
//!            and the list of the lost writes is exact
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, join, join3};
use holdfast_admin::LostWritesEvent;
use holdfast_admin::prelude::*;
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_client::{Client as ApiClient, Error, Login};
use holdfast_proto::v1::lost_write::Kind;
use holdfast_proto::v1::promote_request::Force;
use holdfast_proto::v1::replication_status::Role;
use holdfast_proto::v1::{Fork, LostWrite, ReplicationStatus};
use madsim::rand::{Rng as _, thread_rng};
use parking_lot::Mutex;

use super::operator::Operator;
use super::writer::{PASSWORD, Sent, Writer};
use super::{FIRST, RegionsRun, draw_plans, run_campaign};
use crate::checker::lost_writes::{self, Content, ForkRecord, KeyChange};
use crate::checker::replication;
use crate::nemesis::{Fault, FaultClass, Scope};
use crate::report::{Count, Report, Violation};
use crate::testbed::sim::{
    ActiveMutant, CampaignResult, ClusterOptions, Region, Regions, StoreFaults, archive, eventually,
};
use crate::workload::wire::{key_of, revision, value_of};
use crate::workload::{Client, WorkloadContext};

const FAULTS: Duration = Duration::from_secs(20);
pub(super) const PROMOTED: Region = Region(1);
const USERS: [&str; 3] = ["root", "alice", "bob"];
/// The testbed's calls for these have no login.
const MEMBERSHIP_CLASSES: [FaultClass; 3] = [FaultClass::MemberAdd, FaultClass::LearnerAdd, FaultClass::MemberRemove];
const VIOLATIONS_SHOWN: usize = 5;

/// Even seeds have authentication. In half of all seeds, planned switches go on beside the promotion.
pub fn forced_promotion(seed: u64, mutant: ActiveMutant) -> CampaignResult {
    let has_auth = seed.is_multiple_of(2);
    let classes = FaultClass::ALL.into_iter().filter(|class| !(has_auth && MEMBERSHIP_CLASSES.contains(class)));
    let plans = draw_plans(seed, &Scope { classes: classes.collect(), faults: FAULTS, zones: None });
    // Bases and merges on both sides of the fork. The list needs the old primary's history, so that is kept.
    let adjust = |region, options| {
        let archive = holdfast_node::archive::ArchiveSettings {
            retention: Default::default(),
            drill_interval: None,
            ..archive::busy_settings_in(region)
        };
        ClusterOptions { archive: Some(archive), ..options }
    };
    run_campaign(plans, mutant, adjust, async move |run| run_phases(run, has_auth, seed % 4 >= 2).await)
}

async fn run_phases(mut run: RegionsRun<'_>, has_auth: bool, has_switches: bool) -> Report {
    let (regions, context) = (run.regions, run.context.clone());
    let login = has_auth.then(|| Login { user: USERS[0].to_owned(), password: PASSWORD.to_owned() });
    if has_auth {
        enable_auth(&regions.client(&[FIRST], None)).await.expect("a cluster without faults");
        regions.wait_equal(&regions.all()).await.expect("clusters without faults");
    }
    let operator = Operator::new(regions, &context, login.as_ref());
    let (old, new): (Arc<Mutex<Sent>>, Arc<Mutex<Sent>>) = Default::default();
    let mut numbers = 0..;
    let mut writer = |region: Region| {
        let (number, sent) = (numbers.next().unwrap_or_default(), if region == PROMOTED { &new } else { &old });
        let user = if has_auth { USERS[number % USERS.len()] } else { "" };
        Writer::new(Client::new(&context, number as u64), region, user, Arc::clone(sent))
    };
    let writers = [FIRST, FIRST].into_iter().chain(regions.all());
    let writers = writers.map(|region| Box::pin(writer(region).run()) as BoxFuture<'static, ()>).collect();
    let switches = OptionFuture::from(has_switches.then(|| operator.keep_switching_without(PROMOTED)));
    join3(run.inject_faults(writers), lose_primary(regions, &context, &operator), switches).await;

    run.heal_stores();
    run.heal_clusters().await;
    let mut counts = Vec::new();
    if let Some((fork, superseded)) = run.expect("liveness", recover(regions, &operator)).await {
        let acknowledged = || [&old, &new].map(|sent| sent.lock().acknowledged.clone());
        let before = acknowledged();
        for mut writer in regions.all().into_iter().map(&mut writer) {
            for _ in 0..20 {
                writer.write().await;
            }
        }
        let [of_old, of_new] = acknowledged();
        if of_old.len() > before[0].len() || of_new.len() == before[1].len() {
            run.add_violation(Violation::of("replication", "writes are not accepted by the promoted cluster alone"));
        }
        check_acknowledgements(&mut run, &fork, &of_old, &of_new);
        let changes = old.lock().changes.clone();
        if let Some(record) = run.expect("lost_writes", read_fork(&operator, &fork, &superseded, changes)).await {
            counts.push(Count::of("lost changes", record.listed.len()));
            for what in lost_writes::check(&record).into_iter().take(VIOLATIONS_SHOWN) {
                run.add_violation(Violation::of("lost_writes", what));
            }
        }
    }
    let operation_counts = old.lock().counts.and(new.lock().counts);
    run.into_report("forced", operation_counts, counts)
}

async fn enable_auth(client: &ApiClient) -> Result<(), Error> {
    client.role_add("root").await?;
    for user in USERS {
        client.user_add(user, Some(PASSWORD)).await?;
        client.user_grant_role(user, "root").await?;
    }
    client.auth_enable().await.map(drop)
}

/// The primary dies or lives on, each cluster may lose its store, and the operator forces a promotion.
async fn lose_primary(regions: &Regions, context: &WorkloadContext, operator: &Operator<'_>) {
    rt::sleep(FAULTS.mul_f64(thread_rng().gen_range(0.1..0.6))).await;
    let [is_dead, is_cut_off, is_store_lost] = [0.4, 0.5, 0.4].map(|chance| thread_rng().gen_bool(chance));
    let lost = regions.primary();
    operator.log(format!("{lost} is lost: dead {is_dead}, cut off {is_cut_off}, with its store {is_store_lost}"));
    let cuts = async {
        // Repeated, because the other faults of the stores end these.
        while !context.is_over() {
            for region in regions.all().into_iter().filter(|it| if *it == lost { is_cut_off } else { is_store_lost }) {
                regions.cluster(region).object_store_of(lost).set_faults(StoreFaults::AWAY);
            }
            rt::sleep(Duration::from_millis(10)).await;
        }
    };
    let promotion = async {
        rt::sleep(super::random_duration(2_000)).await;
        if is_dead {
            let testbed = regions.testbed(lost);
            testbed.inject_fault(&Fault::PowerLoss { nodes: testbed.members(), left: CrashPolicy::KeepSubset }).await;
        }
        while !context.is_over()
            && !matches!(rt::timeout(super::random_duration(30_000), force(operator)).await, Ok(Ok(_)))
        {}
    };
    join(cuts, promotion).await;
}

async fn force(operator: &Operator<'_>) -> Result<ReplicationStatus, String> {
    let client = &operator.clients[PROMOTED.0];
    let result = match client.replication_status().await {
        Ok(status) if status.role() != Role::Primary => client.promote_by_force(status.epoch, Force::default()).await,
        other => other,
    };
    operator.log(format!("forced promotion: {:?}", result.as_ref().map(|status| &status.fork)));
    result.map_err(|error| error.to_string())
}

/// Waits until every cluster has its final role, and the secondaries equal the new primary. Returns the others.
async fn recover(regions: &Regions, operator: &Operator<'_>) -> Result<(Fork, Vec<Region>), String> {
    let promoted = eventually(async || force(operator).await).await?;
    let (mut in_service, mut superseded) = (vec![PROMOTED], Vec::new());
    for region in regions.all().into_iter().filter(|region| *region != PROMOTED) {
        let final_role = async || {
            let status = operator.clients[region.0].replication_status().await.map_err(|error| error.to_string())?;
            let is_final = promoted.is_from(status.primary.as_ref()) && status.fork == promoted.fork;
            if is_final { Ok(status.role()) } else { Err(format!("{region} is {}: {status:?}", status.role_text())) }
        };
        if eventually(final_role).await? == Role::Secondary { &mut in_service } else { &mut superseded }.push(region);
    }
    regions.wait_equal(&in_service).await?;
    Ok((promoted.fork.ok_or("a forced promotion without a fork")?, superseded))
}

async fn read_fork(
    operator: &Operator<'_>,
    fork: &Fork,
    superseded: &[Region],
    sent: Vec<KeyChange>,
) -> Result<ForkRecord, String> {
    let new = &operator.clients[PROMOTED.0];
    let (mut listed, mut warning) = (Vec::new(), String::new());
    let complete_list = async || {
        listed.clear();
        let summary = new.lost_writes(|event| {
            if let LostWritesEvent::Write(write) = event {
                listed.extend(key_change(write));
            }
        });
        let summary = summary.await.map_err(|error| error.to_string());
        warning = summary.as_ref().map(|summary| summary.warning.clone()).unwrap_or_default();
        if !summary.as_ref().is_ok_and(|summary| summary.is_complete) {
            // A restore is expensive.
            rt::sleep(Duration::from_secs(5)).await;
            return Err(format!("the list is incomplete: {summary:?}"));
        }
        Ok(())
    };
    let result = eventually(complete_list).await;
    // No record shows that a third cluster was never promoted, so this warning stays. The list must still be exact.
    let is_switch_unfinished =
        warning.contains(" was demoted for ") && !warning.contains(&format!(" was demoted for {PROMOTED} "));
    if !is_switch_unfinished {
        result?;
    }
    let kept = Content { revision: fork.last_revision, ..read_content(new, fork.first_revision).await? };
    // The last primary has come furthest.
    let mut abandoned = kept.clone();
    for region in superseded {
        let content = read_content(&operator.clients[region.0], 0).await?;
        abandoned = std::cmp::max_by_key(abandoned, content, |content| content.revision);
    }
    Ok(ForkRecord { sent, kept, listed, abandoned })
}

fn key_change(write: LostWrite) -> Option<KeyChange> {
    let (value, lease) = match write.kind() {
        Kind::Put => (Some(String::from_utf8_lossy(&write.value).parse().unwrap_or_default()), write.lease),
        Kind::Delete => (None, 0),
        Kind::Other => return None,
    };
    let key = String::from_utf8_lossy(&write.key).into_owned();
    Some(KeyChange { key, value, lease, user: write.user, revision: Some(write.revision) })
}

async fn read_content(client: &ApiClient, at: i64) -> Result<Content, String> {
    let all = client.get("written/").prefix().revision(at).serializable().await.map_err(|error| error.to_string())?;
    let values: Result<BTreeMap<_, _>, String> = all.kvs.iter().map(|kv| Ok((key_of(kv), value_of(kv)?))).collect();
    Ok(Content { revision: revision(all.header.as_ref()), values: values? })
}

/// `old` and `new` are the revisions and times of the two sides of the fork.
fn check_acknowledgements(run: &mut RegionsRun<'_>, fork: &Fork, old: &[(i64, u64)], new: &[(i64, u64)]) {
    let last = old.iter().map(|(revision, _)| *revision).fold(fork.last_revision, i64::max);
    let repeated = replication::check_revisions(last, new.iter().map(|(revision, _)| *revision));
    repeated.into_iter().for_each(|what| run.add_violation(Violation::of("replication", what)));
    // That time is by the members' clocks.
    let wrong_clocks = [FaultClass::ClockJump, FaultClass::ClockRate];
    let has_true_clocks =
        !run.runs.iter().flat_map(|it| &it.plan.planned_faults).any(|it| wrong_clocks.contains(&it.class));
    let early =
        old.iter().find(|(revision, unix_ms)| *revision > fork.last_revision && *unix_ms < fork.complete_unix_ms);
    if let Some(early) = early.filter(|_| has_true_clocks) {
        run.add_violation(Violation::of("lost_writes", format!("revision and time {early:?} lost before {fork:?}")));
    }
}
