//! The cluster as `status` and `topology` show it: members with zones, roles and lag, and their problems.
//!
//! ```text
//!   availability.rs                                  whether writes work, now and without any one zone
//!   catch_up.rs                                      what a member lacks before it acknowledges entries
//!   disagreements.rs                                 certificates and settings that do not match between members
//!   problem.rs                                       a problem with its first command and its runbook
//!   machine_problems.rs, quota.rs, zone_layout.rs    warnings
//! ```
//!
//! The members are queried for each request, and no quorum is needed.

pub(super) mod availability;
mod catch_up;
mod disagreements;
mod machine_problems;
pub(super) mod problem;
mod quota;
pub(super) mod zone_layout;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::{ByteSize, Condition, Conditions, MemberId};
use holdfast_proto::etcdserverpb::{AlarmMember, AlarmType};
use holdfast_proto::log::Policy;
use holdfast_proto::status_text::{READ_STALLED, STALE_DISK, STARTING};
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::{peer, v1};
use holdfast_store::policy;

use super::{LAG_ENTRIES_MAX, Problem, Remedy, SpaceLevel, SpaceStatus, is_above_quota};
use crate::health::Health;
use crate::member::{Deadline, Member, RequestError};
use crate::raft::{MemberAttributes, MemberEntry, MemberList, choose_standby, standbys};
use availability::{Assessment, Availability};
use catch_up::CatchUp;
use quota::quota_warnings;
use zone_layout::zone_warnings;

/// Then a member counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// For the read that shows whether reads work. Short, because it follows the wait for the members.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberHealth {
    /// As reported by the member.
    Reported(String),
    Unreachable,
}

#[derive(Clone, Debug)]
pub struct TopologyMember {
    pub entry: MemberEntry,
    pub is_leader: bool,
    pub health: MemberHealth,
    /// For how long at least.
    pub health_age: Option<Duration>,
    pub space: Option<SpaceStatus>,
    pub memory: Option<v1::Memory>,
    /// Empty for an unreachable member.
    pub version: String,
    pub applied_index: u64,
    pub lag_entries: u64,
    pub is_apply_stalled: bool,
    pub is_replaying: bool,
    pub catch_up: Option<CatchUp>,
    pub cannot_reconnect_to: Vec<u64>,
}

#[derive(Clone, Debug)]
pub struct Topology {
    pub members: Vec<TopologyMember>,
    pub assessment: Assessment,
    pub warnings: Vec<Problem>,
    /// Whether a linearizable read has succeeded. Tried only if enough voters run, but too few can store writes.
    pub has_read_quorum: Option<bool>,
}

impl Health {
    /// `read_barrier` shows whether linearizable reads work.
    pub async fn topology<F>(&self, deadline: Deadline, read_barrier: impl FnOnce(Deadline) -> F) -> Topology
    where
        F: Future<Output = Result<(), RequestError>>,
    {
        let members = self.member.members();
        let deadline = deadline.min(Deadline::after(ANSWER_TIMEOUT));
        let answers = join_all(members.members.iter().map(|view| self.query_for_status(view.id, deadline))).await;
        let (broken_links, faults) = (link_warnings(&members, &answers), fault_warnings(&members, &answers));
        let overload = overload_warning(&members, &answers);
        let mut of_machines = self.machine_problems(&members, &answers);
        of_machines.extend(disagreements::reconnect_problems(&members, &answers));
        of_machines.extend(disagreements::setting_problems(&members, &answers));
        let last_index_of = |id: MemberId| Some(self.member.peers().acknowledged().of(id.0)?.last?.index);
        let purged = witness_log_warnings(&members, &answers, last_index_of);
        let damage: Vec<_> =
            answers.iter().map(|it| it.as_ref().map(|it| it.damage.clone()).unwrap_or_default()).collect();
        let rows = self.rows(&members, &answers);
        let mut assessment =
            availability::assess(&rows, &self.member.replica().voter_sets(), self.write_rejecting_alarm());
        assessment.quota_excess = self.quota_excess();
        let mut warnings = Vec::new();
        if self.has(Condition::Removed) {
            let id = self.member.member_id();
            let text = format!(
                "member removed from cluster: {id}; its topology is outdated: query another member, and stop this one"
            );
            warnings.push(Problem { member: Some(id), ..Problem::new(text, Remedy::REMOVED) });
        }
        warnings.extend(zone_warnings(&members).into_iter().map(|text| Problem::new(text, Remedy::MEMBERSHIP)));
        let of_members = with_remedy_of(overload.as_ref(), member_warnings(&rows, &damage));
        warnings.extend(faults.into_iter().chain(overload).chain(of_members));
        if assessment.quota_excess.is_none() {
            warnings.extend(quota_warnings(&rows));
        }
        warnings.extend(self.role_warnings(&members, &rows));
        warnings.extend(purged.into_iter().chain(broken_links).chain(of_machines));
        warnings.extend(self.member.policy().and_then(|policy| switch_warning(&policy, &self.member)));
        warnings.extend(self.records_problem());
        let may_have_leader =
            matches!(assessment.availability, Availability::CatchingUp | Availability::NoSpace | Availability::Stalled)
                || !assessment.stranded.is_empty();
        let has_read_quorum = match may_have_leader {
            true => Some(read_barrier(Deadline::after(READ_TIMEOUT)).await.is_ok()),
            false => None,
        };
        Topology { members: rows, assessment, warnings, has_read_quorum }
    }

    /// `answers` has one for each member.
    fn rows(&self, members: &MemberList, answers: &[Option<peer::HelloResponse>]) -> Vec<TopologyMember> {
        let leader = self.member.replica().live_leader().or_else(|| leader_of(answers));
        let of_leader = answers.iter().flatten().find(|hello| Some(MemberId(hello.member_id)) == leader);
        let leader_last = of_leader.map_or_else(|| self.member.status().last_log_index, |hello| hello.last_index);
        let rows = members.members.iter().zip(answers).map(|(view, answer)| {
            let answer = answer.as_ref();
            let applied_index = answer.map_or(0, |hello| hello.applied_index);
            TopologyMember {
                entry: view.clone(),
                is_leader: Some(view.id) == leader,
                version: answer.map_or_else(String::new, |hello| hello.version.clone()),
                space: answer.and_then(|hello| hello.space.clone()).map(SpaceStatus::from_wire),
                memory: answer.and_then(|hello| hello.memory.clone()),
                lag_entries: answer.map_or(0, |_| leader_last.saturating_sub(applied_index)),
                is_apply_stalled: answer.is_some_and(|hello| hello.is_apply_stalled),
                is_replaying: answer.is_some_and(|hello| hello.is_replaying),
                catch_up: answer.zip(of_leader).and_then(|(own, leader)| CatchUp::of(own, leader)),
                health_age: match answer {
                    Some(hello) => Some(Duration::from_millis(hello.state_age_ms)),
                    None => self.member.peers().failing_for(view.id),
                },
                health: self.health_of(view.id, answer),
                cannot_reconnect_to: answer
                    .map_or_else(Vec::new, |own| disagreements::cannot_reconnect_to(own, answers)),
                applied_index,
            }
        });
        rows.collect()
    }

    /// What standbys and witnesses do about the voters that are down.
    fn role_warnings(&self, members: &MemberList, rows: &[TopologyMember]) -> Vec<Problem> {
        let is_up = |id| rows.iter().any(|row| row.entry.id == id && row.health != MemberHealth::Unreachable);
        let is_fit = |id| rows.iter().any(|row| row.entry.id == id && is_ok(&row.health));
        let lost = members.voters().filter(|voter| !is_up(voter.id) && standbys(members).next().is_some());
        let about_standby = lost.map(|voter| match (&voter.member.name, choose_standby(members, voter.id, is_fit)) {
            (name, Some(standby)) => {
                let (standby, delay_s) = (&standby.member.name, self.member.placement().standby_delay.as_secs());
                format!("standby {standby} replaces {name} when a leader has missed it for {delay_s} s")
            }
            (name, None) => format!("no standby for {name}: none is healthy, or its zone would have too many voters"),
        });
        let leading = rows.iter().filter(|row| row.is_leader && row.entry.is_witness()).map(|row| {
            let name = &row.entry.member.name;
            format!("witness leads: {name}; writes wait for a data member to catch up; if that stays, start the others")
        });
        let leading = leading.map(|text| Problem::new(text, Remedy::WITNESS));
        leading.chain(about_standby.map(|text| Problem::new(text, Remedy::STANDBY))).collect()
    }

    /// Describes the use of the quota if that may be the reason for a NOSPACE alarm.
    pub fn quota_excess(&self) -> Option<String> {
        let (used, quota) = (self.member.usage().ok()?.total_bytes, self.member.limits().quota_bytes_max);
        if !is_above_quota(used, quota) || !self.member.has_space_alarm() {
            return None;
        }
        Some(format!("quota exceeded: {} used, --quota-backend-bytes is {}", ByteSize(used), ByteSize(quota)))
    }

    fn write_rejecting_alarm(&self) -> Option<&'static str> {
        let is_corrupt = |alarms: Vec<AlarmMember>| alarms.iter().any(|one| one.alarm == AlarmType::Corrupt as i32);
        if self.member.alarms().is_ok_and(is_corrupt) {
            return Some(AlarmType::Corrupt.as_str_name());
        }
        self.member.has_space_alarm().then(|| AlarmType::Nospace.as_str_name())
    }

    fn health_of(&self, id: MemberId, answer: Option<&peer::HelloResponse>) -> MemberHealth {
        if self.member.peers().acknowledged().stale_disk(id).is_some() {
            return MemberHealth::Reported(STALE_DISK.to_owned());
        }
        answer.map_or(MemberHealth::Unreachable, |hello| MemberHealth::Reported(hello.state.clone()))
    }
}

/// For a member that is partitioned from the leader.
fn leader_of(answers: &[Option<peer::HelloResponse>]) -> Option<MemberId> {
    let knowing = answers.iter().flatten().filter(|hello| hello.leader != 0);
    knowing.max_by_key(|hello| hello.raft_term).map(|hello| MemberId(hello.leader))
}

/// Without tenants and reasons, because the topology does not need the role root.
fn switch_warning(policy: &Policy, member: &Member) -> Option<Problem> {
    // Only a primary obeys the switch of uploads.
    let is_primary = member.replication().is_primary();
    let switches = policy.switches_off.iter().filter(|it| is_primary || it.feature() != Feature::ArchiveUploads);
    let names: BTreeSet<_> = switches.clone().map(|switch| policy::feature_name(switch.feature())).collect();
    let since_unix_s = switches.map(|switch| switch.since_unix_s).min()?;
    let age = Duration::from_millis(rt::wall_unix_ms().saturating_sub(since_unix_s as u64 * 1000));
    let text = format!("switched off: {}", Vec::from_iter(names).join(", "));
    Some(Problem { age: Some(age), ..Problem::new(text, Remedy::SWITCH) })
}

fn fault_warnings(members: &MemberList, answers: &[Option<peer::HelloResponse>]) -> Vec<Problem> {
    let warning = |(view, answer): (&MemberEntry, &Option<peer::HelloResponse>)| {
        let fault = answer.as_ref().map(|answer| &answer.injected_fault).filter(|fault| !fault.is_empty())?;
        let text = format!("game day in progress: member {}, {fault}", view.member.name);
        Some(Problem::new(text, Remedy::GAMEDAY))
    };
    members.members.iter().zip(answers).filter_map(warning).collect()
}

/// Without its source, for the same reason as [`switch_warning`].
fn overload_warning(members: &MemberList, answers: &[Option<peer::HelloResponse>]) -> Option<Problem> {
    let times = members.members.iter().zip(answers);
    let times = times.filter_map(|(view, answer)| Some((view.member.name.as_str(), answer.as_ref()?.overloaded_ms?)));
    let (names, times_ms): (Vec<_>, Vec<_>) = times.unzip();
    let age = Some(Duration::from_millis(times_ms.into_iter().max()?));
    let text = format!("overloaded: requests are rejected by {}", names.join(", "));
    Some(Problem { age, ..Problem::new(text, Remedy::OVERLOAD) })
}

/// Members lag under overload, and their disks are not the first thing to check then.
fn with_remedy_of(overload: Option<&Problem>, mut warnings: Vec<Problem>) -> Vec<Problem> {
    if let Some(overload) = overload {
        let lagging = warnings.iter_mut().filter(|warning| warning.remedy == Remedy::LAGGING);
        lagging.for_each(|warning| warning.remedy = overload.remedy);
    }
    warnings
}

/// Names data voters that are down, and that could not catch up from a witness. `last_index_of` returns the last entry
/// that a member is known to have acknowledged.
fn witness_log_warnings(
    members: &MemberList,
    answers: &[Option<peer::HelloResponse>],
    last_index_of: impl Fn(MemberId) -> Option<u64>,
) -> Vec<Problem> {
    let of_members = || members.members.iter().zip(answers);
    let of_witnesses = of_members().filter(|(view, _)| view.is_witness());
    let purged_index = of_witnesses.filter_map(|(_, answer)| Some(answer.as_ref()?.witness_purged_index)).min();
    let is_cut_off = |id| last_index_of(id).is_some_and(|last| last > 0 && Some(last) < purged_index);
    let down = of_members().filter(|(view, answer)| answer.is_none() && view.is_voter && !view.is_witness());
    let warning = |view: &MemberEntry| {
        let name = &view.member.name;
        let text = format!("witness has purged entries that {name} lacks; only a data member can bring it up to date");
        Problem::new(text, Remedy::WITNESS)
    };
    down.filter(|(view, _)| is_cut_off(view.id)).map(|(view, _)| warning(view)).collect()
}

/// Names members that run, but that others cannot connect to.
fn link_warnings(members: &MemberList, answers: &[Option<peer::HelloResponse>]) -> Vec<Problem> {
    let running = || members.members.iter().zip(answers).filter_map(|(view, answer)| Some((view, answer.as_ref()?)));
    let warning = |view: &MemberEntry| {
        let cut_off = running().filter(|(_, answer)| answer.unreachable.contains(&view.id.0));
        let cut_off: Vec<&str> = cut_off.map(|(other, _)| other.member.name.as_str()).collect();
        (!cut_off.is_empty()).then(|| {
            let (name, urls) = (&view.member.name, view.member.peer_urls.join(", "));
            let text = format!("peer port unreachable: {name} at {urls} from {}", cut_off.join(", "));
            Problem { member: Some(view.id), ..Problem::new(text, Remedy::PEER_PORT) }
        })
    };
    running().filter_map(|(view, _)| warning(view)).collect()
}

/// `damage` has one text for each row, empty for a whole member.
fn member_warnings(rows: &[TopologyMember], damage: &[String]) -> Vec<Problem> {
    let of_member = |(row, damage): (&TopologyMember, &String)| {
        let MemberAttributes { name, zone, .. } = &row.entry.member;
        let name = if name.is_empty() { &row.entry.id.to_string() } else { name };
        let zone = if zone.is_empty() { "none" } else { zone };
        let health = health_warning(row, rows);
        let remedy = health.as_ref().map_or(Remedy::STATE_CORRUPT, |(_, remedy)| *remedy);
        let space = row.space.as_ref().filter(|space| space.level != SpaceLevel::Enough);
        let space = space.map(|space| format!("disk space low: member {name}, zone {zone}, {space}"));
        let damage = (!damage.is_empty()).then(|| format!("member damaged: {name}: {damage}; it repairs itself"));
        // The details of space and damage replace the name of the state.
        let detailed = [space.map(|text| (text, Remedy::DISK_FULL)), damage.map(|text| (text, remedy))];
        let health = health.filter(|(_, remedy)| detailed.iter().flatten().all(|(_, other)| other != remedy));
        let (member, age) = (Some(row.entry.id), row.health_age.filter(|_| !is_ok(&row.health)));
        std::iter::once(health).chain(detailed).flatten().map(move |(text, remedy)| Problem {
            text,
            member,
            age,
            remedy,
        })
    };
    rows.iter().zip(damage).flat_map(of_member).collect()
}

fn is_ok(health: &MemberHealth) -> bool {
    let ok = [Conditions::default().state_name(), Condition::Witness.state_name()];
    matches!(health, MemberHealth::Reported(state) if ok.contains(&state.as_str()))
}

fn health_warning(row: &TopologyMember, rows: &[TopologyMember]) -> Option<(String, Remedy)> {
    let (id, name) = (row.entry.id, row.entry.member.name.as_str());
    let member = if name.is_empty() { id.to_string() } else { format!("{name} ({id})") };
    let is_behind = |state: &str| {
        state == Condition::Lagging.state_name()
            || (state == Condition::DiskFull.state_name() && matches!(row.catch_up, Some(CatchUp::NoSpace(_))))
    };
    // A member that has lost entries is stale too. With any other state, it runs under its old ID.
    let is_gone = !matches!(&row.health, MemberHealth::Reported(state) if state != STALE_DISK && state != STARTING);
    Some(match &row.health {
        _ if is_gone && rows.iter().any(|other| other.entry.replaces(&row.entry)) => (
            format!("member being replaced: {member} has lost its data, and leaves when its successor has caught up"),
            Remedy::REJOIN,
        ),
        MemberHealth::Reported(state) if state == STALE_DISK => (
            // Only the member knows whether its log is damaged.
            format!(
                "stale data directory: member {member}; if it has logged `replacing this member`, it rejoins when it \
                 runs beside a leader; otherwise replace the member"
            ),
            Remedy::STALE_DISK,
        ),
        // The member that it replaces has a warning.
        MemberHealth::Unreachable if rows.iter().any(|old| row.entry.replaces(&old.entry)) => return None,
        // Members publish their name when they start, or after their first snapshot.
        MemberHealth::Unreachable if name.is_empty() => {
            let urls = row.entry.member.peer_urls.join(", ");
            let advice = "start it with --join, or with the settings that `member add` has printed; the first time \
                          with an empty data directory";
            (
                format!("member not started, or unreachable before it has joined: {member}, {urls}; {advice}"),
                Remedy::MEMBERSHIP,
            )
        }
        MemberHealth::Unreachable => (format!("member unreachable: {member}"), Remedy::MEMBER_DOWN),
        // Listed only in its own topology, which has a separate warning.
        MemberHealth::Reported(state) if state == Condition::Removed.state_name() => return None,
        // The alarm is the cluster's, and in the summary.
        MemberHealth::Reported(state) if state == Condition::SpaceAlarm.state_name() => return None,
        MemberHealth::Reported(state) if !is_ok(&row.health) && !is_behind(state) => {
            let entries = (row.lag_entries > LAG_ENTRIES_MAX).then(|| format!("{} entries", row.lag_entries));
            // Other states explain their lag.
            let lag = row.catch_up.as_ref().map(CatchUp::to_string).or(entries).filter(|_| state == READ_STALLED);
            let lag = lag.map(|lag| format!("; also lagging, {lag}")).unwrap_or_default();
            (format!("member unhealthy: {member}, {state}{lag}"), problem::remedy_of_state(state))
        }
        MemberHealth::Reported(_) if row.is_replaying && !is_ok(&row.health) && row.catch_up.is_none() => (
            format!("member lagging: {member}, {} entries; it replays its log after a start", row.lag_entries),
            Remedy::REPLAY,
        ),
        MemberHealth::Reported(_)
            if !is_ok(&row.health) || row.lag_entries > LAG_ENTRIES_MAX || row.catch_up.is_some() =>
        {
            let lag = row.catch_up.as_ref().map_or_else(|| format!("{} entries", row.lag_entries), CatchUp::to_string);
            let remedy = row.catch_up.as_ref().map_or(Remedy::LAGGING, CatchUp::remedy);
            let risk = if row.catch_up == Some(CatchUp::NoSource) {
                "it cannot catch up until then"
            } else if row.entry.is_voter {
                "until it catches up, writes may depend on the other voters"
            } else {
                "it has no vote"
            };
            (format!("member lagging: {member}, {lag}; {risk}"), remedy)
        }
        MemberHealth::Reported(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::MemberRole;

    use super::*;

    #[test]
    fn lag_under_overload_points_to_the_overload() {
        let problem = |remedy| Problem::new(String::new(), remedy);
        let warnings = || vec![problem(Remedy::LAGGING), problem(Remedy::DISK_STALL)];
        let overload = problem(Remedy::OVERLOAD);
        assert_eq!(with_remedy_of(Some(&overload), warnings()), [overload.clone(), problem(Remedy::DISK_STALL)]);
        assert_eq!(with_remedy_of(None, warnings()), warnings());
    }

    fn voter(id: u64, zone: &str, client_urls: &[&str]) -> MemberEntry {
        let client_urls = client_urls.iter().map(|url| (*url).to_owned()).collect();
        let member = MemberAttributes {
            name: format!("n{id}"),
            zone: zone.to_owned(),
            client_urls,
            ..MemberAttributes::default()
        };
        MemberEntry { id: MemberId(id), member, is_voter: true }
    }

    #[test]
    fn started_voters_without_a_zone_cause_a_warning() {
        let client_urls = ["http://here"];
        let silent =
            MemberList { members: vec![voter(1, "", &[]), voter(2, "", &[]), voter(3, "", &[])], joint_voters: None };
        assert_eq!(zone_warnings(&silent), Vec::<String>::new());
        let one = MemberList {
            members: vec![voter(1, "a", &client_urls), voter(2, "", &client_urls), voter(3, "", &[])],
            joint_voters: None,
        };
        let warnings = zone_warnings(&one);
        assert!(warnings.len() == 1 && warnings[0].starts_with("voters without zone: 1 of 3 (n2)"), "{warnings:?}");
    }

    #[test]
    fn warning_about_zones_names_the_remedy() {
        let warnings = |zones: &[&str]| {
            let voters = zones.iter().zip(1..).map(|(zone, id)| voter(id, zone, &["http://here"]));
            zone_warnings(&MemberList { members: voters.collect(), joint_voters: None })
        };
        for two in [["a", "b"], ["a", "a"]] {
            let found = warnings(&two);
            assert!(found.len() == 1 && found[0].ends_with("add a voter in another zone"), "{found:?}");
        }
        let found = warnings(&["a", "a", "b"]);
        assert!(found.len() == 1 && found[0].contains("a has 2 of 3 voters; spread them"), "{found:?}");
        assert_eq!(warnings(&["a", "b", "c"]), Vec::<String>::new());
    }

    #[test]
    fn learner_beside_two_voters_should_be_promoted() {
        let promote = "member promote n3`".to_owned();
        let replace = format!("{promote}; then replace a voter in a with one in a third zone");
        let replace_two = format!("{promote}; then replace two voters in a, so that each has its own zone");
        for (second_zone, zone, advice) in [
            ("b", "c", &promote),
            ("b", "", &promote),
            ("b", "a", &replace),
            ("a", "b", &replace),
            ("a", "a", &replace_two),
        ] {
            let learner = MemberEntry { is_voter: false, ..voter(3, zone, &[]) };
            let members = vec![voter(1, "a", &[]), voter(2, second_zone, &[]), learner];
            let found = zone_warnings(&MemberList { members, joint_voters: None });
            assert!(found[0].ends_with(advice), "{second_zone}, {zone}: {found:?}");
        }
    }

    #[test]
    fn swap_of_voters_within_a_zone_causes_no_warning() {
        let voters = ["a", "a", "b", "c"].iter().zip(1..).map(|(zone, id)| voter(id, zone, &["http://here"]));
        let joint_voters = Some([[1, 3, 4], [2, 3, 4]].map(|set| set.map(MemberId).into()).into());
        assert_eq!(zone_warnings(&MemberList { members: voters.collect(), joint_voters }), Vec::<String>::new());
    }

    fn row(entry: MemberEntry, state: &str, lag_entries: u64) -> TopologyMember {
        TopologyMember {
            entry,
            is_leader: false,
            health: MemberHealth::Reported(state.to_owned()),
            health_age: None,
            space: None,
            version: String::new(),
            applied_index: 0,
            lag_entries,
            is_apply_stalled: false,
            is_replaying: false,
            memory: None,
            catch_up: None,
            cannot_reconnect_to: Vec::new(),
        }
    }

    #[test]
    fn stale_member_with_a_successor_needs_no_operator() {
        let mut old = voter(1, "a", &[]);
        old.member.peer_urls = vec!["http://here".to_owned()];
        let mut new = MemberEntry { id: MemberId(2), is_voter: false, ..old.clone() };
        new.member.is_pending_voter = true;
        let rows = [row(old, STALE_DISK, 0), row(new, "ok", 0)];
        let remedies = [&rows[..1], &rows].map(|rows| health_warning(&rows[0], rows).unwrap().1);
        assert_eq!(remedies, [Remedy::STALE_DISK, Remedy::REJOIN]);
        let running = row(rows[0].entry.clone(), READ_STALLED, 0);
        assert!(health_warning(&running, &rows).unwrap().0.ends_with(READ_STALLED));
    }

    #[test]
    fn read_stall_does_not_hide_the_lag() {
        let text = |lag| health_warning(&row(voter(1, "a", &[]), READ_STALLED, lag), &[]).unwrap().0;
        assert!(text(1).ends_with(READ_STALLED) && text(99_000).ends_with("also lagging, 99000 entries"));
    }

    #[test]
    fn running_member_that_others_cannot_reach_causes_a_warning() {
        let members = MemberList { members: (1..=4).map(|id| voter(id, "a", &[])).collect(), joint_voters: None };
        let answer = |unreachable: &[u64]| {
            Some(peer::HelloResponse { unreachable: unreachable.to_vec(), ..peer::HelloResponse::default() })
        };
        // The last member is down, which has a separate warning.
        let warnings = link_warnings(&members, &[answer(&[4]), answer(&[1, 4]), answer(&[1, 4]), None]);
        let is_named = |warning: &str| warning.contains("unreachable: n1 at") && warning.contains("from n2, n3;");
        assert!(warnings.len() == 1 && is_named(&warnings[0].warning()), "{warnings:?}");
    }

    #[test]
    fn stopped_member_behind_the_log_of_the_witness_causes_a_warning() {
        let mut members = MemberList { members: (1..=3).map(|id| voter(id, "a", &[])).collect(), joint_voters: None };
        members.members[2].member.role = MemberRole::Witness;
        let answer = |witness_purged_index| Some(peer::HelloResponse { witness_purged_index, ..Default::default() });
        let warnings = |last| witness_log_warnings(&members, &[answer(0), None, answer(50)], |_| last);
        assert!(warnings(Some(49))[0].text.contains("purged entries that n2 lacks"));
        assert!(warnings(Some(50)).is_empty() && warnings(None).is_empty());
    }
}
