//! A forced promotion under faults.
//!
//! ```text
//!   safety   clients write to both clusters; the primary is lost in some way, and the secondary is promoted by force
//!   the end  everything is healed: the old primary becomes superseded, no revision repeats, and the list of the lost
//!            writes is exact; a second secondary follows the new primary, or is superseded too
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_client::{Client as ApiClient, Error, Login, LostWritesEvent};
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
const PROMOTED: Region = Region(1);
const USERS: [&str; 3] = ["root", "alice", "bob"];
/// The testbed's calls for these have no login.
const MEMBERSHIP_CLASSES: [FaultClass; 3] = [FaultClass::MemberAdd, FaultClass::LearnerAdd, FaultClass::MemberRemove];
const VIOLATIONS_SHOWN: usize = 5;

/// Even seeds have authentication.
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
    run_campaign(plans, mutant, adjust, async move |run| run_phases(run, has_auth).await)
}

async fn run_phases(mut run: RegionsRun<'_>, has_auth: bool) -> Report {
    let (regions, context) = (run.regions, run.context.clone());
    let login = has_auth.then(|| Login { user: USERS[0].to_owned(), password: PASSWORD.to_owned() });
    if has_auth {
        enable_auth(&regions.client(&[FIRST], None)).await.expect("a cluster without faults");
        regions.wait_equal(&regions.all()).await.expect("clusters without faults");
    }
    let operator = Operator::new(regions, &context, login.as_ref());
    let sent: [Arc<Mutex<Sent>>; 2] = Default::default();
    let writer = |number: usize, region: Region| {
        let user = if has_auth { USERS[number % USERS.len()] } else { "" };
        Writer::new(Client::new(&context, number as u64), region, user, Arc::clone(&sent[region.0]))
    };
    let writers = [FIRST, FIRST, FIRST, PROMOTED].into_iter().enumerate();
    let writers = writers.map(|(number, region)| Box::pin(writer(number, region).run()) as BoxFuture<'static, ()>);
    join(run.inject_faults(writers.collect()), lose_primary(regions, &context, &operator)).await;

    run.heal_stores();
    run.heal_clusters().await;
    let mut counts = Vec::new();
    if let Some(fork) = run.expect("liveness", recover(regions, &operator)).await {
        let (mut old, mut new) = (writer(4, FIRST), writer(5, PROMOTED));
        let before = sent.each_ref().map(|sent| sent.lock().acknowledged.len());
        for _ in 0..20 {
            join(old.write(), new.write()).await;
        }
        let [old, new] = sent.each_ref().map(|sent| sent.lock().acknowledged.clone());
        if old.len() > before[0] || new.len() == before[1] {
            run.add_violation(Violation::of("replication", "writes are not accepted by the promoted cluster alone"));
        }
        let changes = sent[FIRST.0].lock().changes.clone();
        if let Some(record) = run.expect("lost_writes", read_fork(&operator, &fork, changes)).await {
            counts.push(Count::of("lost changes", record.listed.len()));
            check_fork(&mut run, &fork, &record, &old, &new);
        }
    }
    let [old, new] = sent.map(|sent| sent.lock().counts);
    run.into_report("forced", old.and(new), counts)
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
    operator.log(format!("the primary is lost: dead {is_dead}, cut off {is_cut_off}, with its store {is_store_lost}"));
    let cuts = async {
        // Repeated, because the other faults of the stores end these.
        while !context.is_over() {
            for region in regions.all().into_iter().filter(|it| if *it == FIRST { is_cut_off } else { is_store_lost }) {
                regions.cluster(region).object_store_of(FIRST).set_faults(StoreFaults::AWAY);
            }
            rt::sleep(Duration::from_millis(10)).await;
        }
    };
    let promotion = async {
        rt::sleep(super::random_duration(2_000)).await;
        if is_dead {
            let testbed = regions.testbed(FIRST);
            testbed.inject_fault(&Fault::PowerLoss { nodes: testbed.members(), left: CrashPolicy::KeepSubset }).await;
        }
        while !context.is_over()
            && !matches!(rt::timeout(super::random_duration(30_000), force(operator)).await, Ok(Ok(_)))
        {}
    };
    join(cuts, promotion).await;
}

async fn force(operator: &Operator<'_>) -> Result<ReplicationStatus, String> {
    let result = operator.clients[PROMOTED.0].promote_by_force(0, Force::default()).await;
    operator.log(format!("forced promotion: {:?}", result.as_ref().map(|status| &status.fork)));
    result.map_err(|error| error.to_string())
}

/// Waits until every cluster has its final role, and the secondary that is left equals the new primary.
async fn recover(regions: &Regions, operator: &Operator<'_>) -> Result<Fork, String> {
    let promoted = eventually(async || force(operator).await).await?;
    let mut in_service = vec![PROMOTED];
    for region in regions.all().into_iter().filter(|region| *region != PROMOTED) {
        let final_role = async || {
            let status = operator.clients[region.0].replication_status().await.map_err(|error| error.to_string())?;
            let is_final =
                promoted.is_from(status.primary.as_ref()) && (region != FIRST || status.role() == Role::Superseded);
            if is_final { Ok(status.role()) } else { Err(format!("{region} is {}: {status:?}", status.role_text())) }
        };
        if eventually(final_role).await? == Role::Secondary {
            in_service.push(region);
        }
    }
    regions.wait_equal(&in_service).await?;
    promoted.fork.ok_or_else(|| "a forced promotion without a fork".to_owned())
}

async fn read_fork(operator: &Operator<'_>, fork: &Fork, sent: Vec<KeyChange>) -> Result<ForkRecord, String> {
    let (old, new) = (&operator.clients[FIRST.0], &operator.clients[PROMOTED.0]);
    let complete_list = async || {
        let mut listed = Vec::new();
        let summary = new.lost_writes(|event| {
            if let LostWritesEvent::Write(write) = event {
                listed.extend(key_change(write));
            }
        });
        let summary = summary.await.map_err(|error| error.to_string());
        if !summary.as_ref().is_ok_and(|summary| summary.is_complete) {
            // A restore is expensive.
            rt::sleep(Duration::from_secs(5)).await;
            return Err(format!("the list is incomplete: {summary:?}"));
        }
        Ok(listed)
    };
    let listed = eventually(complete_list).await?;
    let kept = Content { revision: fork.last_revision, ..read_content(new, fork.first_revision).await? };
    Ok(ForkRecord { sent, kept, listed, abandoned: read_content(old, 0).await? })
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

/// `old` and `new` are the acknowledgements of the two clusters.
fn check_fork(run: &mut RegionsRun<'_>, fork: &Fork, record: &ForkRecord, old: &[(i64, u64)], new: &[(i64, u64)]) {
    let repeated = replication::check_revisions(record.abandoned.revision, new.iter().map(|(revision, _)| *revision));
    repeated.into_iter().for_each(|what| run.add_violation(Violation::of("replication", what)));
    for what in lost_writes::check(record).into_iter().take(VIOLATIONS_SHOWN) {
        run.add_violation(Violation::of("lost_writes", what));
    }
    // That time is by the old primary's clocks.
    let wrong_clocks = [FaultClass::ClockJump, FaultClass::ClockRate];
    let has_true_clocks = !run.runs[FIRST.0].plan.classes.iter().any(|class| wrong_clocks.contains(class));
    let early =
        old.iter().find(|(revision, unix_ms)| *revision > fork.last_revision && *unix_ms < fork.complete_unix_ms);
    if let Some(early) = early.filter(|_| has_true_clocks) {
        run.add_violation(Violation::of("lost_writes", format!("revision and time {early:?} lost before {fork:?}")));
    }
}
