//! `upgrade`: restarts the members one by one, the leader last, and rolls them back if the cluster gets worse.
//!
//! Exit codes of `plan` and `run`: 0 ready, or done; 10 stopped and rolled back; 11 not started, or stopped and not
//! rolled back.

mod health_check;
mod shell;

use std::cell::Cell;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{FinishUpgradeResponse, MemberRole, TopologyMember, TopologyResponse};
use holdfast_client::{Client, Code};
use tokio::time::sleep;

use self::health_check::{HealthCheckArgs, Measurement};
use self::shell::Exit;
use super::canary::{Canary, Maintenance, is_healthy, obstacles, standby_risk};
use super::move_leader::move_leader_away;
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::interruption::Interruptions;
use crate::output::{ByteStyle, Format, Object, Simple, Tabular, line, name_or_id, role_text, to_json};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// One status that comes late must not stop an upgrade.
const RECHECK_TIME: Duration = Duration::from_secs(5);
const JOURNAL_EXCHANGE_TIME: Duration = Duration::from_millis(2200);
const STOPPED_HINT: &str = "Hint: run `holdfastctl status`, and see docs/operate/upgrades.md#if-it-stops";
const HELP: &str = "\
The commands run in sh, on this machine. {member}, {host} and {zone} become the member's name, the host of its first
peer URL, and its zone.";

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Shows the order of the restarts, and what is in their way
    Plan,
    /// Restarts the members one by one, and rolls them back if errors or latency rise
    #[command(after_help = HELP)]
    Run(Box<RunArgs>),
    /// Enables the new features, once all members run the new version; then none can return to the old one
    Finish,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Installs the new version on one member, and restarts it
    #[arg(long, value_name = "COMMAND", value_parser = shell::check)]
    restart_command: String,
    /// Installs the old version on one member, and restarts it [default: stop without a rollback]
    #[arg(long, value_name = "COMMAND", value_parser = shell::check)]
    rollback_command: Option<String>,
    /// Skip members that run this version, and require it of the others after their restart
    #[arg(long, value_name = "VERSION")]
    to_version: Option<String>,
    /// For the command, and until the member is healthy again
    #[arg(long, default_value = "5m", value_parser = positive_duration)]
    member_timeout: Duration,
    /// Go on although a member finds its files invalid, as with a setting that only the new version has
    #[arg(long)]
    without_config_check: bool,
    /// At the end, also run `upgrade finish`; then no member can return to the old version
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    health_check: HealthCheckArgs,
}

/// Members whose failure costs least come first.
fn in_order(topology: &TopologyResponse) -> Vec<TopologyMember> {
    let mut members = topology.members.clone();
    members.sort_by_key(|member| {
        let has_vote = matches!(member.role(), Role::Leader | Role::Follower);
        (member.role() == Role::Leader, has_vote, member.member_role() != MemberRole::Witness, member.name.clone())
    });
    members
}

/// A secondary has the feature level of its primary.
fn where_to_finish(topology: &TopologyResponse) -> &'static str {
    if topology.is_from_primary() { "" } else { " on the primary" }
}

async fn finish(session: &Session, client: &Client) -> Result<(), Failure> {
    let finished = client.finish_upgrade().await?;
    let is_unchanged = finished.feature_level == finished.feature_level_before;
    if is_unchanged && client.topology().await.is_ok_and(|topology| !topology.is_from_primary()) {
        warn("Note: a secondary has the feature level of its primary; run this there, once all clusters are upgraded");
    }
    session.printer.show(&finished)
}

/// The member checks its files as `holdfast config check` does. One that does not answer, or cannot check, passes.
async fn check_files(session: &Session, member: &TopologyMember) -> Result<(), String> {
    let Some(url) = member.client_urls.first() else { return Ok(()) };
    let client = Client::connect([url], session.options.clone()).map_err(|error| error.to_string())?;
    match client.member_settings(url).await.unwrap_or_default().restart_error.as_str() {
        "" => Ok(()),
        error => Err(format!("{} would not start again: {error}", member.name)),
    }
}

/// Prints the order, and fails if the cluster cannot take a restart. Also returns a client of all members.
async fn plan(session: &Session, args: Option<&RunArgs>) -> Result<(TopologyResponse, Client), Failure> {
    if session.globals.write_out != Format::Simple {
        return Err(Failure::feature("only -w simple is supported; `topology -w json` has the members"));
    }
    let topology = session.client.topology().await?;
    for (number, member) in (1..).zip(in_order(&topology)) {
        let TopologyMember { zone, feature_level, .. } = &member;
        let name = name_or_id(&member.name, member.id);
        let [version, zone] = [&member.version, zone].map(|text| if text.is_empty() { "unknown" } else { text });
        line(&format!(
            "{number}. {name}: zone {zone}, {}, version {version}, feature level {feature_level}",
            role_text(&member)
        ))?;
    }
    let mut reasons = obstacles(&topology);
    if reasons.is_empty() && topology.spare_voters == 0 {
        reasons.push("the restart of a voter stops writes; add voters, or restart the members by hand".to_owned());
    }
    // On a secondary, the key is a copy of the primary's.
    if topology.is_from_primary() {
        // `run` reports why this fails, if it does.
        reasons.extend(Maintenance::rival(&session.client).await.unwrap_or_default());
    }
    reasons.extend(standby_risk(&topology, "--member-timeout", args.map_or(Duration::ZERO, |it| it.member_timeout)));
    reasons.extend(topology.members.iter().find_map(|member| shell::check_member(member).err()));
    if args.is_none_or(|args| !args.without_config_check) {
        let checks = join_all(topology.members.iter().map(|member| check_files(session, member))).await;
        reasons.extend(checks.into_iter().filter_map(Result::err));
    }
    if !reasons.is_empty() {
        line(&format!("NOT READY: {}", reasons.join("; ")))?;
        return Err(Failure::unavailable());
    }
    let client = session.client_of_members(&topology).await?;
    let (level, place) = (topology.feature_level, where_to_finish(&topology));
    line(&format!("READY. The cluster stays at feature level {level} until `upgrade finish`{place}."))?;
    Ok((topology, client))
}

/// Repeats `check` until it passes. The error is the last one.
async fn until<T, F: Future<Output = Result<T, String>>>(
    deadline: Instant,
    check: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match check().await {
            Err(_not_yet) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

struct Rollout<'a> {
    session: &'a Session,
    args: &'a RunArgs,
    client: Client,
    maintenance: &'a Maintenance,
    canary: Canary,
    has_abandoned_command: Cell<bool>,
}

impl Rollout<'_> {
    /// A reader of the output that has left must not stop the upgrade halfway.
    async fn report(&self, message: &str, detail: &str) {
        let _unheard = line(&format!("{message}: {detail}"));
        self.maintenance.record(message, detail).await;
    }

    /// When the member's process started. `None` if it is down, or if its version does not report that.
    async fn started_at(&self, member: &TopologyMember) -> Result<Option<u64>, String> {
        match self.client.traffic(Duration::ZERO, None).await {
            Ok(traffic) => Ok(traffic.members.iter().find(|it| it.id == member.id).map(|it| it.started_unix_ms)),
            Err(error) if error.code() == Some(Code::Unimplemented) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// The member as it is now, if it is another process than that of `before`, and healthy.
    async fn restarted(&self, member: &TopologyMember, before: Option<u64>) -> Result<TopologyMember, String> {
        if before.is_some() && self.started_at(member).await? == before {
            return Err("it is still the same process; does the command restart it?".to_owned());
        }
        let topology = self.client.topology().await.map_err(|error| error.to_string())?;
        match topology.members.into_iter().find(|now| now.id == member.id) {
            Some(now) if is_healthy(&now) => Ok(now),
            Some(now) if now.health == "ok" => Err(format!("it is {} entries behind", now.lag_entries)),
            Some(now) => Err(format!("it is {}", now.health)),
            None => Err("it is no longer a member".to_owned()),
        }
    }

    /// Fails without a change unless the other members are healthy.
    async fn prepare(&self, member: &TopologyMember) -> Result<(), String> {
        let mut topology = self.client.topology().await.map_err(|error| error.to_string())?;
        let is_up = topology.members.iter().any(|now| now.id == member.id && now.health != "unreachable");
        // The command may kill the process, which would cost an election.
        move_leader_away(&self.client, member.id, &topology).await;
        topology.members.retain(|other| other.id != member.id);
        match obstacles(&topology).as_slice() {
            // The restart of a member that does not answer takes nothing away.
            reasons @ [_, ..] if is_up => Err(reasons.join("; ")),
            _ => Ok(()),
        }
    }

    async fn restart(&self, member: &TopologyMember, command: &str) -> Result<TopologyMember, String> {
        let (before, deadline) =
            (self.started_at(member).await.unwrap_or(None), Instant::now() + self.args.member_timeout);
        if shell::run(command, member, deadline).await? == Exit::Abandoned {
            self.has_abandoned_command.set(true);
            return Err("its command did not end within --member-timeout".to_owned());
        }
        let restarted = until(deadline, || self.restarted(member, before)).await;
        restarted.map_err(|reason| format!("not healthy in time: {reason}"))
    }

    /// Through the member itself if it serves clients, so that a slow follower shows.
    async fn measure(&self, member: &TopologyMember) -> Result<Measurement, String> {
        let serves =
            matches!(member.role(), Role::Leader | Role::Follower) && member.member_role() != MemberRole::Witness;
        let own = member
            .client_urls
            .first()
            .filter(|_| serves)
            .map(|url| Client::connect([url], self.session.options.clone()));
        let client = own.transpose().map_err(|error| error.to_string())?.unwrap_or_else(|| self.client.clone());
        Ok(Measurement::take(&self.maintenance.canary(client), &self.client, &self.args.health_check).await)
    }

    /// Adds the member to `changed` before its command runs.
    async fn upgrade(&self, member: &TopologyMember, changed: &mut Vec<TopologyMember>) -> Result<(), String> {
        if !self.args.without_config_check {
            check_files(self.session, member).await?;
        }
        let before = self.measure(member).await?;
        self.args.health_check.check_served(&before.canary)?;
        self.canary.end_phase();
        self.report("restarting member", &member.name).await;
        // The member itself may have recorded that, and must pass it on before it stops.
        sleep(JOURNAL_EXCHANGE_TIME).await;
        until(Instant::now() + RECHECK_TIME, || self.prepare(member)).await?;
        changed.push(member.clone());
        let now = self.restart(member, &self.args.restart_command).await?;
        if let Some(wanted) = self.args.to_version.as_ref().filter(|wanted| **wanted != now.version) {
            return Err(format!("it runs version {}, not {wanted}", now.version));
        }
        let after = self.measure(&now).await?;
        let overall = self.canary.end_phase();
        self.args.health_check.check_served(&overall)?;
        self.args.health_check.compare(&before, &after)?;
        until(Instant::now() + RECHECK_TIME, || self.restarted(member, None)).await?;
        self.report("member upgraded", &format!("{}, version {}; {overall}", member.name, now.version)).await;
        Ok(())
    }

    /// The member that has failed comes first.
    async fn roll_back(&self, changed: &[TopologyMember]) -> Failure {
        let names =
            |members: &[TopologyMember]| members.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ");
        for (position, member) in changed.iter().enumerate().rev() {
            let rolled_back = async {
                let command = self.args.rollback_command.as_ref().ok_or("no --rollback-command")?;
                if self.has_abandoned_command.get() {
                    return Err("parts of that command may still run, and would collide with a rollback".to_owned());
                }
                until(Instant::now() + RECHECK_TIME, || self.prepare(member)).await?;
                self.restart(member, command).await
            };
            match rolled_back.await {
                Ok(now) => {
                    self.report("member rolled back", &format!("{}, version {}", member.name, now.version)).await;
                }
                Err(reason) => {
                    self.report("NOT ROLLED BACK", &format!("{}: {reason}", names(&changed[..=position]))).await;
                    warn(STOPPED_HINT);
                    return Failure::unavailable();
                }
            }
        }
        if changed.is_empty() { Failure::unavailable() } else { Failure::at_risk() }
    }

    async fn run(&self, topology: &TopologyResponse) -> Result<(), Failure> {
        let (mut left, mut changed) = (in_order(topology), Vec::new());
        left.retain(|member| self.args.to_version.as_ref() != Some(&member.version));
        while !left.is_empty() {
            // Leadership may have moved since the plan.
            let leader = self.client.find_leader().await;
            let member = left.remove(left.iter().position(|member| Some(member.id) != leader).unwrap_or(0));
            if let Err(reason) = self.upgrade(&member, &mut changed).await {
                self.report("UPGRADE STOPPED", &format!("at {}: {reason}", member.name)).await;
                return Err(self.roll_back(&changed).await);
            }
        }
        self.report("all members upgraded", &format!("{} restarted", changed.len())).await;
        if self.args.finish {
            return finish(self.session, &self.client).await;
        }
        let place = where_to_finish(topology);
        line(&format!("Members can return to the old version until `holdfastctl upgrade finish`{place}."))
    }
}

pub(crate) async fn upgrade(session: &Session, command: UpgradeCommand) -> Result<(), Failure> {
    let args = match command {
        UpgradeCommand::Plan => return plan(session, None).await.map(drop),
        UpgradeCommand::Finish => return finish(session, &session.client).await,
        UpgradeCommand::Run(args) => args,
    };
    let (topology, client) = plan(session, Some(&args)).await?;
    let maintenance = Maintenance::begin(&client, &topology, "upgrade").await?;
    let canary = maintenance.canary(client.clone());
    let has_abandoned_command = Cell::new(false);
    let rollout = Rollout { session, args: &args, client, maintenance: &maintenance, canary, has_abandoned_command };
    let mut interruptions = Interruptions::listen()?;
    let result = tokio::select! {
        biased;
        _ = interruptions.next() => {
            rollout.report("UPGRADE INTERRUPTED", "nothing is rolled back, and the last member may be down").await;
            warn(STOPPED_HINT);
            Err(Failure::unavailable())
        }
        result = rollout.run(&topology) => result,
    };
    drop(rollout);
    maintenance.end().await;
    result
}

impl Simple for FinishUpgradeResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let (before, level) = (self.feature_level_before, self.feature_level);
        if before == level {
            return format!("Nothing to finish: the cluster is at feature level {level}\n").into_bytes();
        }
        format!("Upgrade finished: feature level raised from {before} to {level}\n").into_bytes()
    }
}

impl Tabular for FinishUpgradeResponse {}

to_json!(
    FinishUpgradeResponse: finished => Object::default()
        .message("header", finished.header.as_ref())
        .always("feature_level_before", finished.feature_level_before)
        .always("feature_level", finished.feature_level),
);
