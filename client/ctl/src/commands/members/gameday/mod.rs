//! `gameday`: injects one fault into a running cluster, and checks that clients do not suffer.
//!
//! Exit codes: 0 the steady state held; 10 aborted, and the fault has ended; 11 not started.

mod output;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::inject_fault_request::Fault;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{TopologyMember, TopologyResponse};
use holdfast_client::{Client, Error};
use tokio::time::sleep;

use self::output::GamedayReport;
use super::canary::{Canary, Maintenance, is_healthy, obstacles, standby_risk};
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::interruption::Interruptions;
use crate::output::go;
use crate::session::Session;
use crate::session::names::members_named;

const BASELINE: Duration = Duration::from_secs(3);
/// Members end a fault after three seconds.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FaultName {
    /// One member is cut off from members and clients
    Member,
    /// All members of a zone are cut off
    Zone,
    /// What one member sends to the others takes --amount longer
    Latency,
    /// Each sync of one member's log takes --amount longer
    Disk,
    /// The wall clock of one member is --amount behind
    Clock,
}

#[derive(Debug, Args)]
pub(crate) struct GamedayArgs {
    fault: FaultName,
    /// The name or ID of the member, or the zone [default: the leader's]
    target: Option<String>,
    /// How long the fault lasts
    #[arg(long, default_value = "30s", value_parser = positive_duration)]
    duration: Duration,
    /// For latency, disk and clock; at most 1m [default: 50ms, for clock 30s]
    #[arg(long, value_parser = positive_duration)]
    amount: Option<Duration>,
    /// Abort if no request succeeds for this long. A request that fails always aborts
    #[arg(long, default_value = "2s", value_parser = positive_duration)]
    max_gap: Duration,
}

struct Experiment<'a> {
    client: &'a Client,
    args: &'a GamedayArgs,
    targets: Vec<TopologyMember>,
}

impl GamedayArgs {
    fn amount(&self) -> Duration {
        self.amount.unwrap_or(Duration::from_millis(if self.fault == FaultName::Clock { 30_000 } else { 50 }))
    }

    fn targets(&self, topology: &TopologyResponse) -> Result<Vec<TopologyMember>, Failure> {
        if let Some(member) = self.target.as_ref().filter(|_| self.fault != FaultName::Zone) {
            return Ok(members_named(member, topology)?.into_iter().cloned().collect());
        }
        let name_of =
            |member: &TopologyMember| if self.fault == FaultName::Zone { &member.zone } else { &member.name }.clone();
        let leader = topology.members.iter().find(|member| member.role() == Role::Leader);
        let name = self.target.clone().or(leader.map(name_of)).filter(|name| !name.is_empty());
        let targets: Vec<_> = topology.members.iter().filter(|member| Some(name_of(member)) == name).cloned().collect();
        if targets.is_empty() {
            return Err(Failure::args(format!("no such zone: {:?}; `topology` lists them", name.unwrap_or_default())));
        }
        Ok(targets)
    }
}

impl Experiment<'_> {
    fn describe(&self) -> String {
        let names: Vec<&str> = self.targets.iter().map(|member| member.name.as_str()).collect();
        let (names, amount, duration) =
            (names.join(", "), go::duration(self.args.amount()), go::duration(self.args.duration));
        match self.args.fault {
            FaultName::Member => format!("member {names} cut off, for {duration}"),
            FaultName::Zone => format!("zone {} ({names}) cut off, for {duration}", self.targets[0].zone),
            FaultName::Latency => format!("network of {names} {amount} slower, for {duration}"),
            FaultName::Disk => format!("disk of {names} {amount} slower, for {duration}"),
            FaultName::Clock => format!("clock of {names} {amount} behind, for {duration}"),
        }
    }

    /// Any fault may take its members out.
    fn risk(&self, topology: &TopologyResponse) -> Option<String> {
        let has_voter = self.targets.iter().any(|member| matches!(member.role(), Role::Leader | Role::Follower));
        let is_critical = match self.args.fault {
            FaultName::Zone => {
                topology.zones.iter().any(|it| it.zone == self.targets[0].zone && !it.has_quorum_without_zone)
            }
            _ => topology.spare_voters == 0,
        };
        let no_quorum = is_critical.then(|| "the cluster has no quorum without the target".to_owned());
        no_quorum.or(standby_risk(topology, "--duration", self.args.duration)).filter(|_| has_voter)
    }

    async fn set(&self, fault: Fault) -> Result<(), String> {
        let client = self.client.with_timeout(RENEWAL_TIMEOUT);
        let on_member = async |member: &TopologyMember| {
            let url = member.client_urls.first().map_or("", String::as_str);
            let injected = client.inject_fault(url, fault, self.args.amount()).await;
            injected.map_err(|error: Error| format!("member {}: {}", member.name, error.message()))
        };
        try_join_all(self.targets.iter().map(on_member)).await.map(drop)
    }

    /// Only returns if the fault cannot be kept up.
    async fn keep_injecting(&self) -> String {
        let fault = match self.args.fault {
            FaultName::Member | FaultName::Zone => Fault::Isolation,
            FaultName::Latency => Fault::Latency,
            FaultName::Disk => Fault::Disk,
            FaultName::Clock => Fault::Clock,
        };
        loop {
            if let Err(error) = self.set(fault).await {
                return format!("fault not injected: {error}");
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    async fn wait_for_violation(&self, canary: &Canary) -> String {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Some(violation) = canary.observe().violation(self.args.max_gap) {
                return violation;
            }
        }
    }

    /// A second fault, which this command has not injected. Two polls, because one may see an election.
    async fn wait_for_other_fault(&self) -> String {
        let mut suspect = None;
        loop {
            sleep(RENEWAL_INTERVAL * 2).await;
            let members = self.client.topology().await.map(|topology| topology.members).unwrap_or_default();
            let is_other = |member: &TopologyMember| self.targets.iter().all(|target| target.id != member.id);
            let other = members.into_iter().find(|member| is_other(member) && !is_healthy(member));
            match other {
                Some(member) if suspect == Some(member.id) => {
                    return format!("member {} is {} too", member.name, member.health);
                }
                other => suspect = other.map(|member| member.id),
            }
        }
    }

    /// The time until all members are healthy. `None` after the timeout.
    async fn wait_for_recovery(&self) -> Option<Duration> {
        let begun = Instant::now();
        while begun.elapsed() < RECOVERY_TIMEOUT {
            if self.client.topology().await.is_ok_and(|topology| obstacles(&topology).is_empty()) {
                return Some(begun.elapsed());
            }
            sleep(CHECK_INTERVAL).await;
        }
        None
    }

    async fn run(&self, maintenance: &Maintenance) -> Result<GamedayReport, Failure> {
        let (canary, fault) = (maintenance.canary(self.client.clone()), self.describe());
        sleep(BASELINE).await;
        let before = canary.end_phase();
        if let Some(violation) = before.violation(self.args.max_gap) {
            return Err(not_started(&[violation]));
        }
        let mut interruptions = Interruptions::listen()?;
        maintenance.record("game day started", &fault).await;
        warn(&format!("Injecting: {fault}. Ctrl-C ends it."));
        let begun = Instant::now();
        let mut abort = tokio::select! {
            biased;
            _ = interruptions.next() => Some("interrupted".to_owned()),
            reason = self.keep_injecting() => Some(reason),
            reason = self.wait_for_violation(&canary) => Some(reason),
            reason = self.wait_for_other_fault() => Some(reason),
            () = sleep(self.args.duration) => None,
        };
        let (lasted, during) = (begun.elapsed(), canary.end_phase());
        if let Err(error) = self.set(Fault::None).await {
            warn(&format!("Note: the fault ends by itself within 3 s: {error}"));
        }
        let reason = abort.as_deref().unwrap_or("its time is over");
        warn(&format!("Fault ended: {reason}. Waiting until all members are healthy; Ctrl-C skips that."));
        let recovery = tokio::select! {
            biased;
            _ = interruptions.next() => None,
            recovery = self.wait_for_recovery() => recovery,
        };
        // A member that returns may cause an election.
        sleep(self.args.max_gap.min(BASELINE)).await;
        let after = canary.end_phase();
        abort = abort.or(during.violation(self.args.max_gap)).or(after.violation(self.args.max_gap));
        abort = abort.or(recovery.is_none().then(|| "not all members are healthy again; see `status`".to_owned()));
        maintenance
            .record(
                if abort.is_some() { "game day aborted" } else { "game day passed" },
                abort.as_ref().unwrap_or(&fault),
            )
            .await;
        Ok(GamedayReport { fault, lasted, abort, recovery, phases: [before, during, after] })
    }
}

fn not_started(reasons: &[String]) -> Failure {
    warn(&format!("Not started, nothing was injected: {}", reasons.join("; ")));
    Failure::unavailable()
}

pub(crate) async fn gameday(session: &Session, args: GamedayArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let topology = session.client.topology().await?;
    if let reasons @ [_, ..] = obstacles(&topology).as_slice() {
        return Err(not_started(reasons));
    }
    let client = session.client_of_members(&topology).await?;
    let experiment = Experiment { client: &client, args: &args, targets: args.targets(&topology)? };
    if let Some(reason) = experiment.risk(&topology) {
        return Err(not_started(&[reason]));
    }
    let maintenance = Maintenance::begin(&client, &topology, "gameday").await?;
    // Shows whether all targets allow it, before one has a fault.
    let report = match experiment.set(Fault::None).await {
        Ok(()) => experiment.run(&maintenance).await,
        Err(reason) => Err(not_started(&[reason])),
    };
    maintenance.end().await;
    let report = report?;
    session.printer.show(&report)?;
    if report.abort.is_some() { Err(Failure::at_risk()) } else { Ok(()) }
}
