//! `wait`: waits until members are ready, or until one can be stopped. For scripts that restart members.
//!
//! Exit codes: 0 the condition holds; at the timeout 11, or 2 if no member answers; 1 the login was rejected.

use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use holdfast_admin::Diagnosis;
use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_client::proto::etcdserverpb::AlarmType;
use holdfast_client::proto::text::parse_duration;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{Availability, MemberRole, TopologyMember, TopologyResponse};

use super::canary::{failed_reconnects, is_caught_up, is_healthy, obstacles};
use crate::failure::{Failure, warn};
use crate::output::{Format, is_reachable, line, name_or_id};
use crate::session::Session;
use crate::session::names::members_named;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// States in which a member stores and applies every entry, and can lead.
const SHORT_OF_SPACE: [&str; 2] = ["low-space", "no-space"];

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("condition").required(true)))]
pub(crate) struct WaitArgs {
    /// Until the cluster serves, and all members, or this one, are healthy, caught up and done with joining
    #[arg(long, value_name = "MEMBER", group = "condition")]
    #[allow(clippy::option_option, reason = "clap's type for a flag whose value is optional")]
    ready: Option<Option<String>>,
    /// Until a majority of the voters is healthy and caught up without this member
    #[arg(long, value_name = "MEMBER", group = "condition")]
    ok_to_stop: Option<String>,
    /// Give up after this long, with exit code 11, or 2 if no member answers; 0 checks once
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    timeout: Duration,
}

/// What to wait for. A member is given by name or ID.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal<'a> {
    AllReady,
    Ready(&'a str),
    OkToStop(&'a str),
}

impl Goal<'_> {
    /// Why the goal is not reached; empty if it is. Fails if waiting cannot help.
    pub(crate) fn obstacles(self, topology: &TopologyResponse) -> Result<Vec<String>, Failure> {
        match self {
            Self::AllReady => {
                let joining = topology.members.iter().filter(|member| is_healthy(member)).filter_map(unready);
                Ok(obstacles(topology).into_iter().chain(joining).collect())
            }
            _ if !has_working_leader(topology) => Ok(vec![topology.summary.clone()]),
            Self::Ready(name) => Ok(match members_named(name, topology) {
                Ok(members) => {
                    let failed =
                        failed_reconnects(topology, |from, to| is_among(from, &members) || is_among(to, &members));
                    members.into_iter().filter_map(unready).chain(failed).collect()
                }
                Err(_not_yet) => vec![format!("{name} is not a member yet")],
            }),
            Self::OkToStop(name) => {
                let stopped = members_named(name, topology)?;
                // It must be able to return, and the quorum must not depend on connections that cannot be renewed.
                let mut reasons = failed_reconnects(topology, |from, to| {
                    is_among(from, &stopped) || is_among(to, &stopped) || (has_vote(from) && has_vote(to))
                });
                reasons.extend(risk_of_stop(&stopped, topology));
                Ok(reasons)
            }
        }
    }

    fn describe(self) -> String {
        match self {
            Self::AllReady => "READY".to_owned(),
            Self::Ready(name) => format!("READY: {name}"),
            Self::OkToStop(name) => format!("OK TO STOP: {name}"),
        }
    }
}

/// Also under the alarm NOSPACE, because a larger quota or disk takes a restart of each member.
fn has_working_leader(topology: &TopologyResponse) -> bool {
    match topology.availability() {
        Availability::Available => true,
        Availability::ReadOnly => topology.alarms == [AlarmType::Nospace.as_str_name()],
        Availability::Unknown | Availability::NoLeader | Availability::NoQuorum => false,
    }
}

fn is_among(member: &TopologyMember, members: &[&TopologyMember]) -> bool {
    members.iter().any(|it| it.id == member.id)
}

fn has_vote(member: &TopologyMember) -> bool {
    matches!(member.role(), Role::Leader | Role::Follower)
}

/// Why the cluster cannot rely on this member yet.
fn unready(member: &TopologyMember) -> Option<String> {
    let is_published = !member.client_urls.is_empty() || member.member_role() == MemberRole::Witness;
    let state = match member.health.as_str() {
        health if !["ok", "witness"].contains(&health) && !SHORT_OF_SPACE.contains(&health) => health,
        _ if !is_caught_up(member) => "behind",
        _ if member.role() == Role::Joining || !is_published => "joining",
        _ => return None,
    };
    Some(format!("member {} is {state}", name_or_id(&member.name, member.id)))
}

/// A majority of healthy voters goes on serving, and one of them has each acknowledged write. `stopped` has two members
/// while one replaces itself.
fn risk_of_stop(stopped: &[&TopologyMember], topology: &TopologyResponse) -> Option<String> {
    let running = || stopped.iter().filter(|member| is_reachable(member));
    if !running().any(|member| has_vote(member) || member.role() == Role::Joining) {
        return None;
    }
    let others: Vec<_> = topology.members.iter().filter(|it| !is_among(it, stopped) && has_vote(it)).collect();
    // A joining member counts, because it may get its vote before it stops.
    let voters = others.len() + 1;
    let (ready, needed): (Vec<_>, _) = (others.iter().filter(|it| unready(it).is_none()).collect(), voters / 2 + 1);
    let risk = if ready.len() < needed {
        format!("{} of {voters} voters would be left, {needed} needed", ready.len())
    } else if ready.iter().all(|member| member.member_role() == MemberRole::Witness) {
        "only witnesses would be left".to_owned()
    } else if topology.spare_voters == 0 && running().any(|member| has_vote(member) && unready(member).is_none()) {
        // Only the cluster knows of snapshots in transit, and of both sets of voters during a change.
        return Some(format!("no voter to spare: {}", topology.summary));
    } else {
        return None;
    };
    let causes: Vec<_> = others.into_iter().filter_map(unready).collect();
    Some(format!("{risk}: {}", if causes.is_empty() { "add voters".to_owned() } else { causes.join(", ") }))
}

/// Fails only if members reject the request. A token may expire during the wait, so a new login gets a second try.
async fn diagnose(session: &Session, client: &mut Client) -> Result<Diagnosis, Failure> {
    if let Ok(diagnosis) = client.diagnose().await {
        return Ok(diagnosis);
    }
    *client = Client::connect(client.endpoints(), session.options.clone())?;
    Ok(client.diagnose().await?)
}

/// Returns when `goal` is reached. Prints the reason to standard error whenever it changes, and at the timeout.
pub(crate) async fn wait_until(session: &Session, goal: Goal<'_>, timeout: Duration) -> Result<(), Failure> {
    let (begun, mut client, mut printed) = (Instant::now(), session.client.clone(), String::new());
    loop {
        let Diagnosis { topology, problems, .. } = diagnose(session, &mut client).await?;
        let mut reasons = match &topology {
            Some(topology) => {
                // The given members may be the ones that are restarted.
                client = session.add_members(client, topology).await?;
                goal.obstacles(topology)?
            }
            None => problems.into_iter().map(|problem| problem.text).collect(),
        };
        if reasons.is_empty() {
            // A linearizable read that needs no permission proves what the members report.
            match client.with_timeout(READ_TIMEOUT).member_list().await {
                Ok(_) => return Ok(()),
                Err(error) => reasons.push(format!("read failed: {}", error.message())),
            }
        }
        let reason = reasons.join("; ");
        if begun.elapsed() >= timeout {
            warn(&format!("NOT {}: {reason}", goal.describe()));
            warn("Hint: `holdfastctl status` shows what to do");
            return Err(if topology.is_some() { Failure::unavailable() } else { Failure::no_answer() });
        }
        if reason != printed {
            warn(&format!("Waiting: {reason}"));
            printed = reason;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn wait(session: &Session, args: WaitArgs) -> Result<(), Failure> {
    if session.globals.write_out != Format::Simple {
        return Err(Failure::feature("only -w simple is supported; the exit code has the result"));
    }
    let goal = match (&args.ok_to_stop, &args.ready) {
        (Some(name), _) => Goal::OkToStop(name),
        (None, Some(Some(name))) => Goal::Ready(name),
        (None, _) => Goal::AllReady,
    };
    wait_until(session, goal, args.timeout).await?;
    line(&goal.describe())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A working cluster. Each member is its name, followed by `:` and what differs from a healthy follower.
    fn cluster(members: &str) -> TopologyResponse {
        let member = |(text, id): (&str, u64)| {
            let mut words = text.split(':');
            let (name, client_urls) = (words.next().expect("a name").to_owned(), vec!["http://a".to_owned()]);
            let mut member = TopologyMember { id, name, client_urls, health: "ok".into(), ..Default::default() };
            member.set_role(Role::Follower);
            for word in words {
                match word {
                    "learner" => member.set_role(Role::Learner),
                    "joining" => member.set_role(Role::Joining),
                    "behind" => member.lag_entries = 5000,
                    "rejects-n2" => member.cannot_reconnect_to = vec![2],
                    "unpublished" => member.client_urls.clear(),
                    "witness" => {
                        member.set_member_role(MemberRole::Witness);
                        (member.health, member.client_urls) = (word.into(), Vec::new());
                    }
                    health => member.health = health.into(),
                }
            }
            member
        };
        let members = members.split(' ').zip(1..).map(member).collect();
        let (availability, summary) = (Availability::Available.into(), "the summary".to_owned());
        TopologyResponse { members, availability, summary, spare_voters: 1, ..Default::default() }
    }

    fn reason(goal: Goal<'_>, topology: &TopologyResponse) -> String {
        goal.obstacles(topology).expect("a member").join("; ")
    }

    #[test]
    fn member_may_stop_if_a_healthy_majority_with_data_is_left() {
        for (members, expected) in [
            ("n1 n2 n3", ""),
            ("n1", "0 of 1 voters would be left, 1 needed: add voters"),
            ("n1 n2 n3:learner", "1 of 2 voters would be left, 2 needed: add voters"),
            ("n1 n2 n3:joining", "1 of 2 voters would be left, 2 needed: add voters"),
            ("n1 n2 n3:unreachable", "1 of 3 voters would be left, 2 needed: member n3 is unreachable"),
            ("n1 n2 n3:behind", "1 of 3 voters would be left, 2 needed: member n3 is behind"),
            ("n1 n2 n3:log-corrupt", "1 of 3 voters would be left, 2 needed: member n3 is log-corrupt"),
            ("n1 n2 n3:low-space", ""),
            ("n1:rejects-n2 n2 n3", "new connections fail from n1 to n2"),
            ("n1 n2 n3:rejects-n2", "new connections fail from n3 to n2"),
            ("n1 n2 n3 n4:learner:rejects-n2", ""),
            ("n1 n2 n3 n4:learner:unreachable", ""),
            ("n1 n2 n3 n4 n5:unreachable", ""),
            ("n1 n2 n3 n4:unreachable", "2 of 4 voters would be left, 3 needed: member n4 is unreachable"),
            ("n1 n2 n3:witness", ""),
            ("n1:witness n2 n3", ""),
            ("n1 n2:witness n3:witness", "only witnesses would be left: add voters"),
            ("n1:unreachable n2 n3:behind", ""),
            ("n1:disk-stalled n2 n3", ""),
            ("n1:learner n2", ""),
            ("n1:joining n2 n3", ""),
            ("n1:joining n2", "1 of 2 voters would be left, 2 needed: add voters"),
            ("n1:stale(disk) n1:joining n2 n3", ""),
            ("n1 n2 n3:stale(disk) n3:joining", "1 of 3 voters would be left, 2 needed: member n3 is stale(disk)"),
        ] {
            assert_eq!(reason(Goal::OkToStop("n1"), &cluster(members)), expected, "{members}");
        }
        let without_spare = |members| TopologyResponse { spare_voters: 0, ..cluster(members) };
        assert_eq!(reason(Goal::OkToStop("n1"), &without_spare("n1 n2 n3")), "no voter to spare: the summary");
        assert_eq!(reason(Goal::OkToStop("n1"), &without_spare("n1:disk-full n2 n3")), "");
        assert!(Goal::OkToStop("n9").obstacles(&cluster("n1 n2 n3")).is_err());
    }

    #[test]
    fn member_is_ready_when_it_is_healthy_caught_up_and_has_joined() {
        for (members, of_n1, of_all) in [
            ("n1", "", ""),
            ("n1:witness n2 n3:learner", "", ""),
            ("n1 n2 n3:unreachable", "", "member n3 is unreachable"),
            ("n1 n2 n3:rejects-n2", "", "new connections fail from n3 to n2"),
            ("n1:behind n2", "member n1 is behind", "member n1 is behind"),
            ("n1:joining n2", "member n1 is joining", "member n1 is joining"),
            ("n1:unpublished n2", "member n1 is joining", "member n1 is joining"),
            ("n1:low-space n2", "", "member n1 is low-space"),
            ("n1:unreachable n1 n2", "member n1 is unreachable", "member n1 is unreachable"),
            ("n2 n3", "n1 is not a member yet", ""),
        ] {
            let found = [Goal::Ready("n1"), Goal::AllReady].map(|goal| reason(goal, &cluster(members)));
            assert_eq!(found, [of_n1, of_all], "{members}");
        }
    }

    #[test]
    fn only_the_space_alarm_lets_restarts_go_on_without_writes() {
        for (availability, alarm, expected) in [
            (Availability::ReadOnly, "NOSPACE", ""),
            (Availability::ReadOnly, "CORRUPT", "the summary"),
            (Availability::NoLeader, "NOSPACE", "the summary"),
            (Availability::NoQuorum, "NOSPACE", "the summary"),
        ] {
            let (availability, alarms) = (availability.into(), vec![alarm.to_owned()]);
            let topology = TopologyResponse { availability, alarms, ..cluster("n1:no-space n2:no-space n3:no-space") };
            for goal in [Goal::Ready("n1"), Goal::OkToStop("n1")] {
                assert_eq!(reason(goal, &topology), expected, "{goal:?}, {alarm}");
            }
            assert!(reason(Goal::AllReady, &topology).starts_with("the summary"));
        }
    }
}
