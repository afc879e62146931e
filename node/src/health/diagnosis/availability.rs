//! Computes the cluster's availability, now and without any one zone, from the voters that are up.
//!
//! ```text
//!   state of a voter   ok, no-space, low-space,     log-corrupt, state-corrupt   any other, unreachable
//!                      lagging, read-stalled
//!   acknowledges       yes                          yes                          no
//!   can lead           yes                          only if it leads now         no
//! ```
//!
//! A witness acknowledges, and cannot lead. A voter in the state disk-full or space-paused would acknowledge if its
//! disk had space. One that lacks a snapshot or committed entries does neither until it has caught up.
//!
//! Pure functions; [`crate::health::diagnosis`] queries the members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_base::types::{Condition, Conditions, MemberId};
use holdfast_proto::etcdserverpb::AlarmType;

use super::catch_up::CatchUp;
use super::{MemberHealth, TopologyMember};
use crate::health::{Problem, Remedy, SpaceLevel};
use crate::raft;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// A quorum is up and has a leader.
    Available,
    /// Same, but the alarm of this name rejects writes.
    ReadOnly(&'static str),
    /// A quorum is up, but has no reachable leader.
    NoLeader,
    /// A quorum is up, but some of its disks are full.
    NoSpace,
    /// A quorum is up, but one of its logs is far behind, or a witness still leads.
    CatchingUp,
    /// A quorum is up and has a leader, but no voter applies writes in time: each replays its log, is seconds behind,
    /// or has stopped at damage.
    Stalled,
    NoQuorum,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneStatus {
    /// Voters without a zone count as one zone each.
    pub zone: String,
    pub voters: usize,
    pub voters_up: usize,
    /// Whether the voters up elsewhere form a quorum.
    pub has_quorum_without_zone: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    pub availability: Availability,
    pub voters: usize,
    pub voters_up: usize,
    /// Voters needed for a write.
    pub quorum: usize,
    /// Voters that may still fail, whichever they are.
    pub spare_voters: usize,
    pub zones: Vec<ZoneStatus>,
    /// Otherwise voters may share a zone, although each is listed in its own.
    are_zones_known: bool,
    /// Voters that cannot acknowledge until there is space, with their disks.
    pub full_disks: Vec<String>,
    /// Voters that cannot acknowledge until they have caught up, with what they lack.
    catching_up: Vec<String>,
    /// Voters that do not answer.
    unreachable: Vec<String>,
    /// Voters that run, but cannot catch up from the witness that leads.
    pub stranded: Vec<String>,
    /// The use of the quota, if it caused the alarm.
    pub quota_excess: Option<String>,
    is_leader_replaying: bool,
    is_leader_damaged: bool,
    /// How long writes have failed, at least.
    outage_age: Option<Duration>,
}

struct Voter<'a> {
    id: MemberId,
    member: &'a TopologyMember,
    acknowledges: bool,
    can_lead: bool,
    is_repairing: bool,
    needs_space: bool,
    /// Set if nothing else keeps it from acknowledging.
    catch_up: Option<&'a CatchUp>,
}

/// A member in such a state is no target of a transfer, but can be elected.
fn is_slow(state: &str) -> bool {
    [Condition::Lagging, Condition::ReadStalled].iter().any(|slow| state == slow.state_name())
}

impl Voter<'_> {
    fn of(member: &TopologyMember) -> Voter<'_> {
        let state = match &member.health {
            MemberHealth::Reported(state) => state.as_str(),
            MemberHealth::Unreachable => "",
        };
        let can_lead = Conditions::from_state_name(state).can_lead() || is_slow(state);
        let repairing = [Condition::LogCorrupt, Condition::StateCorrupt];
        let is_repairing = repairing.iter().any(|repairing| state == repairing.state_name());
        let needs_space = [Condition::DiskFull, Condition::SpacePaused].iter().any(|full| state == full.state_name());
        // A damaged leader stays while no other voter is healthy.
        let can_lead = can_lead || (is_repairing && member.is_leader);
        let acknowledges = can_lead || is_repairing || state == Condition::Witness.state_name();
        let catch_up = member.catch_up.as_ref().filter(|_| acknowledges);
        let acknowledges = acknowledges && catch_up.is_none();
        // Waiting would not help it.
        let catch_up = catch_up.filter(|catch_up| **catch_up != CatchUp::NoSource);
        let can_lead = can_lead && acknowledges && !member.entry.is_witness();
        Voter { id: member.entry.id, member, acknowledges, can_lead, is_repairing, needs_space, catch_up }
    }

    fn healthy_if(&self, is_healthy: bool) -> Voter<'_> {
        let can_lead = self.can_lead || (is_healthy && !self.member.entry.is_witness());
        Voter { acknowledges: self.acknowledges || is_healthy, can_lead, ..*self }
    }

    /// Whether it applies entries soon enough to answer clients, or to take over from a leader that does not.
    fn keeps_up(&self) -> bool {
        let may_lag = matches!(&self.member.health, MemberHealth::Reported(s) if is_slow(s));
        let is_serving = !self.member.is_apply_stalled && !self.member.is_replaying;
        if self.is_repairing {
            return self.acknowledges && is_serving && !self.member.entry.is_witness();
        }
        self.can_lead && (!may_lag || (self.member.is_leader && is_serving))
    }

    fn full_disk(&self) -> Option<String> {
        let name = &self.member.entry.member.name;
        self.needs_space.then(|| match &self.member.space {
            Some(space) => format!("{name} ({space})"),
            None => name.clone(),
        })
    }

    fn catching_up(&self) -> Option<String> {
        let low = self.member.space.as_ref().filter(|space| space.level != SpaceLevel::Enough);
        let low = low.map(|space| format!("; if it needs a snapshot, that may not fit: {space}")).unwrap_or_default();
        Some(format!("{} ({}{low})", self.member.entry.member.name, self.catch_up?))
    }

    fn unreachable(&self) -> Option<String> {
        let name = &self.member.entry.member.name;
        let label = if name.is_empty() { self.id.to_string() } else { name.clone() };
        (self.member.health == MemberHealth::Unreachable).then_some(label)
    }

    fn stranded(&self) -> Option<String> {
        let catch_up = self.member.catch_up.as_ref().filter(|catch_up| **catch_up == CatchUp::NoSource)?;
        Some(format!("{} ({catch_up})", self.member.entry.member.name))
    }

    fn zone(&self) -> String {
        let member = &self.member.entry.member;
        match (member.zone.as_str(), member.name.as_str()) {
            ("", "") => format!("(none: {})", self.id),
            ("", name) => format!("(none: {name})"),
            (zone, _) => zone.to_owned(),
        }
    }
}

/// Whether these voters can commit writes: a majority of each set (two during a membership change), one of which can
/// lead.
fn is_quorum<'a>(up: impl Iterator<Item = &'a Voter<'a>>, sets: &[BTreeSet<MemberId>]) -> bool {
    let up: Vec<&Voter<'_>> = up.filter(|voter| voter.acknowledges).collect();
    let ids: Vec<MemberId> = up.iter().map(|voter| voter.id).collect();
    up.iter().any(|voter| voter.can_lead) && raft::is_quorum(&ids, sets)
}

fn spare_voters(voters: &[Voter<'_>], sets: &[BTreeSet<MemberId>]) -> usize {
    let spare_in = |set: &BTreeSet<MemberId>| {
        let up = voters.iter().filter(|voter| voter.acknowledges && set.contains(&voter.id));
        up.count().saturating_sub(set.len() / 2 + 1)
    };
    let spare_leaders = voters.iter().filter(|voter| voter.can_lead).count().saturating_sub(1);
    sets.iter().map(spare_in).fold(spare_leaders, usize::min)
}

/// `sets` are Raft's voter sets; `alarm` is the one that rejects writes.
pub fn assess(members: &[TopologyMember], sets: &[BTreeSet<MemberId>], alarm: Option<&'static str>) -> Assessment {
    let voters: Vec<Voter<'_>> = members.iter().filter(|member| member.entry.is_voter).map(Voter::of).collect();
    let has_leader = voters.iter().any(|voter| voter.member.is_leader && voter.can_lead);
    let is_led_by_witness =
        voters.iter().any(|it| it.member.is_leader && it.acknowledges && it.member.entry.is_witness());
    let is_quorum_with = |recovers: fn(&Voter<'_>) -> bool| {
        let later: Vec<_> = voters.iter().map(|voter| voter.healthy_if(recovers(voter))).collect();
        is_quorum(later.iter(), sets)
    };
    let availability = match (is_quorum(voters.iter(), sets), has_leader, alarm) {
        (false, _, _) if is_quorum_with(|it| it.catch_up.is_some()) => Availability::CatchingUp,
        (false, _, _) if is_quorum_with(|it| it.catch_up.is_some() || it.needs_space) => Availability::NoSpace,
        (false, _, _) => Availability::NoQuorum,
        (true, false, _) if is_led_by_witness => Availability::CatchingUp,
        (true, false, _) => Availability::NoLeader,
        (true, true, Some(alarm)) => Availability::ReadOnly(alarm),
        (true, true, None) if !voters.iter().any(Voter::keeps_up) => Availability::Stalled,
        (true, true, None) => Availability::Available,
    };
    let mut by_zone: BTreeMap<String, Vec<&Voter<'_>>> = BTreeMap::new();
    for voter in &voters {
        by_zone.entry(voter.zone()).or_default().push(voter);
    }
    let zones = by_zone.into_iter().map(|(zone, inside)| ZoneStatus {
        has_quorum_without_zone: is_quorum(voters.iter().filter(|voter| voter.zone() != zone), sets),
        voters: inside.len(),
        voters_up: inside.iter().filter(|voter| voter.acknowledges).count(),
        zone,
    });
    Assessment {
        outage_age: outage_age(availability, &voters, sets),
        availability,
        voters: voters.len(),
        voters_up: voters.iter().filter(|voter| voter.acknowledges).count(),
        quorum: sets.iter().map(|set| set.len() / 2 + 1).max().unwrap_or(0),
        spare_voters: spare_voters(&voters, sets),
        zones: zones.collect(),
        are_zones_known: voters.iter().all(|voter| !voter.member.entry.member.zone.is_empty()),
        full_disks: voters.iter().filter_map(Voter::full_disk).collect(),
        catching_up: voters.iter().filter_map(Voter::catching_up).collect(),
        unreachable: voters.iter().filter_map(Voter::unreachable).collect(),
        stranded: voters.iter().filter_map(Voter::stranded).collect(),
        quota_excess: None,
        is_leader_replaying: voters.iter().any(|voter| voter.member.is_leader && voter.member.is_replaying),
        is_leader_damaged: voters.iter().any(|voter| voter.member.is_leader && voter.is_repairing),
    }
}

fn outage_age(availability: Availability, voters: &[Voter<'_>], sets: &[BTreeSet<MemberId>]) -> Option<Duration> {
    let ages_of = |is_cause: fn(&Voter<'_>) -> bool| {
        voters.iter().filter(move |voter| is_cause(voter)).filter_map(|voter| voter.member.health_age)
    };
    match availability {
        Availability::NoQuorum | Availability::NoSpace | Availability::CatchingUp => {
            let had_no_quorum = |age: &Duration| {
                let then: Vec<_> = voters.iter().map(|it| it.healthy_if(it.member.health_age < Some(*age))).collect();
                !is_quorum(then.iter(), sets)
            };
            ages_of(|voter| !voter.acknowledges).filter(had_no_quorum).max()
        }
        Availability::ReadOnly(_) => ages_of(
            |it| matches!(&it.member.health, MemberHealth::Reported(s) if s == Condition::SpaceAlarm.state_name()),
        )
        .max(),
        Availability::Stalled => ages_of(|voter| voter.can_lead).min(),
        Availability::Available | Availability::NoLeader => None,
    }
}

impl Assessment {
    /// Whether writes work now and would without any one zone.
    pub fn tolerates_any_zone_loss(&self) -> bool {
        self.availability == Availability::Available && self.are_zones_known && !self.has_critical_zone()
    }

    fn has_critical_zone(&self) -> bool {
        self.zones.iter().any(|zone| !zone.has_quorum_without_zone)
    }

    /// Why writes fail, if they do.
    pub fn outage(&self) -> Option<Problem> {
        let remedy = match self.availability {
            Availability::Available => return None,
            Availability::ReadOnly(alarm) if alarm == AlarmType::Corrupt.as_str_name() => Remedy::CORRUPT_ALARM,
            Availability::ReadOnly(_) => Remedy::SPACE_ALARM,
            Availability::NoLeader => Remedy::NO_LEADER,
            Availability::NoSpace => Remedy::DISK_FULL,
            Availability::CatchingUp => Remedy::CATCHING_UP,
            Availability::Stalled if self.is_leader_damaged => Remedy::APPLY_STOPPED,
            Availability::Stalled if self.is_leader_replaying => Remedy::REPLAY,
            Availability::Stalled => Remedy::STALLED,
            Availability::NoQuorum if !self.stranded.is_empty() => Remedy::WITNESS,
            Availability::NoQuorum => Remedy::NO_QUORUM,
        };
        Some(Problem { age: self.outage_age, ..Problem::new(self.summary(), remedy) })
    }

    pub fn summary(&self) -> String {
        self.summary_for(true)
    }

    /// The same while a switch rejects all writes.
    pub fn summary_of_switched_off(&self) -> String {
        let Self { availability, voters, voters_up, .. } = self;
        if *availability != Availability::Available {
            return self.summary();
        }
        format!("READ ONLY: {voters_up} of {voters} voters up; a switch blocks writes (`holdfastctl switch list`)")
    }

    /// The same for any cluster. A secondary takes no writes of clients.
    pub fn summary_for(&self, is_primary: bool) -> String {
        let writes = if is_primary { "writes" } else { "commits" };
        let Self { voters, voters_up, quorum, .. } = self;
        let up = format!("{voters_up} of {voters} voters up");
        let down = (!self.unreachable.is_empty()).then(|| self.unreachable.join(", "));
        let hint = down.map(|names| format!("; it may be faster to bring back {names}")).unwrap_or_default();
        match self.availability {
            Availability::Available if self.tolerates_any_zone_loss() => {
                format!("OK: {up}; {writes} work, also without any one zone")
            }
            Availability::Available if !self.has_critical_zone() => {
                format!("AT RISK: {up}; {writes} work, but voters without --zone may be lost together")
            }
            Availability::Available => {
                let fatal =
                    self.zones.iter().filter(|zone| !zone.has_quorum_without_zone).map(|zone| zone.zone.as_str());
                let fatal = fatal.collect::<Vec<_>>().join(" or ");
                let full = self.full_disks.iter().map(|member| format!("; not counted, disk full: {member}"));
                let behind = self.catching_up.iter().map(|member| format!("; not counted, catching up: {member}"));
                let not_counted: String = full.chain(behind).collect();
                format!("AT RISK: {up}; {writes} work, but stop if zone {fatal} is lost{not_counted}")
            }
            Availability::ReadOnly(alarm) => {
                let cause = self.quota_excess.as_deref().unwrap_or("holdfastctl alarm list");
                format!("READ ONLY: {up}; alarm {alarm} blocks writes ({cause})")
            }
            Availability::NoLeader => {
                format!("NO LEADER: {up}; writes wait for an election, which takes a second or two")
            }
            Availability::NoSpace => format!(
                "NO SPACE: {voters_up} of {voters} voters can store writes, {quorum} needed; writes fail for lack \
                 of space on {}{hint}",
                self.full_disks.join(", ")
            ),
            Availability::CatchingUp if self.catching_up.is_empty() => {
                format!(
                    "CATCHING UP: {up}; writes wait until a data member has applied its log and replaces the witness"
                )
            }
            Availability::CatchingUp => {
                format!(
                    "CATCHING UP: {voters_up} of {voters} voters can store writes, {quorum} needed; writes wait for \
                     {}{hint}",
                    self.catching_up.join(", ")
                )
            }
            Availability::Stalled if self.is_leader_damaged => {
                format!("STALLED: {up}; writes and linearizable reads fail: no voter can apply the next log entry")
            }
            Availability::Stalled if self.is_leader_replaying => {
                format!("STALLED: {up}; reads and writes wait or fail until a voter has replayed its log after a start")
            }
            Availability::Stalled => format!(
                "STALLED: {up}; writes and linearizable reads wait until a voter has applied earlier writes, such as \
                 a large deletion"
            ),
            Availability::NoQuorum => {
                let stranded: String = self.stranded.iter().map(|member| format!("; not counted: {member}")).collect();
                format!("NO QUORUM: {up}, {quorum} needed; writes and linearizable reads fail{stranded}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::SpaceStatus;
    use crate::raft::{MemberAttributes, MemberEntry};

    /// `a:ok*` is a healthy leader in zone a. `-` means no zone, `?` no answer.
    fn members(layout: &str) -> Vec<TopologyMember> {
        let member = |(index, word): (usize, &str)| {
            let (zone, state) = word.split_once(':').expect("zone:state");
            let (state, leads) = state.strip_suffix('*').map_or((state, false), |state| (state, true));
            let (id, zone) = (index as u64 + 1, if zone == "-" { "" } else { zone });
            let member =
                MemberAttributes { name: format!("n{id}"), zone: zone.to_owned(), ..MemberAttributes::default() };
            let health = match state {
                "?" => MemberHealth::Unreachable,
                state => MemberHealth::Reported(state.to_owned()),
            };
            let view = MemberEntry { id: MemberId(id), member, is_voter: true };
            TopologyMember {
                entry: view,
                is_leader: leads,
                health,
                version: String::new(),
                applied_index: 0,
                lag_entries: 0,
                is_apply_stalled: false,
                is_replaying: false,
                memory: None,
                catch_up: None,
                cannot_reconnect_to: Vec::new(),
                health_age: None,
                space: None,
            }
        };
        layout.split(' ').enumerate().map(member).collect()
    }

    fn assessed(layout: &str) -> Assessment {
        let members = members(layout);
        let voters = members.iter().map(|member| member.entry.id).collect();
        assess(&members, &[voters], None)
    }

    #[test]
    fn availability_depends_on_running_voters() {
        for (layout, begin) in [
            ("a:ok* b:ok c:ok", "OK: 3 of 3 voters up"),
            ("a:ok* b:ok c:?", "AT RISK: 2 of 3 voters up; writes work, but stop if zone a or b"),
            (
                "a:ok* b:ok c:space-paused",
                "AT RISK: 2 of 3 voters up; writes work, but stop if zone a or b is lost; not counted, disk full: n3",
            ),
            ("a:ok* b:? c:?", "NO QUORUM: 1 of 3 voters up, 2 needed"),
            ("a:ok b:ok c:?", "NO LEADER: 2 of 3 voters up"),
            // The leader has just gone down.
            ("a:?* b:ok c:ok", "NO LEADER"),
            ("a:ok* a:ok b:ok", "AT RISK: 3 of 3 voters up; writes work, but stop if zone a is lost"),
            ("a:ok* a:ok b:ok b:ok c:ok", "OK: 5 of 5"),
            ("a:ok* a:ok b:ok b:ok c:?", "AT RISK: 4 of 5 voters up; writes work, but stop if zone a or b"),
            ("a:ok* a:ok b:? b:ok c:ok", "AT RISK: 4 of 5 voters up; writes work, but stop if zone a "),
            ("a:ok*", "AT RISK: 1 of 1 voters up; writes work, but stop if zone a"),
            ("-:ok* -:ok -:ok", "AT RISK: 3 of 3 voters up; writes work, but voters without --zone"),
            ("a:ok* b:ok -:ok", "AT RISK: 3 of 3 voters up; writes work, but voters without --zone"),
            ("-:ok* -:ok -:?", "AT RISK: 2 of 3 voters up; writes work, but stop if zone (none: n1) or"),
        ] {
            let summary = assessed(layout).summary();
            assert!(summary.starts_with(begin), "{layout}: {summary}");
        }
    }

    #[test]
    fn member_state_limits_its_role_in_quorums() {
        let availability = |layout| assessed(layout).availability;
        assert_eq!(availability("a:ok* b:disk-stalled c:?"), Availability::NoQuorum);
        assert_eq!(availability("a:ok* b:read-stalled c:?"), Availability::Available);
        assert_eq!(availability("a:ok* b:log-corrupt c:?"), Availability::Available);
        assert_eq!(availability("a:no-space* b:no-space c:?"), Availability::Available);
        assert_eq!(availability("a:log-corrupt b:log-corrupt c:?"), Availability::NoQuorum, "none can lead");
        assert_eq!(availability("a:state-corrupt* b:state-corrupt c:?"), Availability::Available);
        let zones = assessed("a:ok* b:log-corrupt c:log-corrupt").zones;
        let without: Vec<bool> = zones.iter().map(|zone| zone.has_quorum_without_zone).collect();
        assert_eq!(without, [false, true, true], "without a there is a majority that none can lead");
    }

    #[test]
    fn full_disk_that_the_quorum_needs_is_named() {
        let availability = |layout| assessed(layout).availability;
        assert_eq!(availability("a:ok* b:disk-full c:?"), Availability::NoSpace);
        assert_eq!(availability("a:ok* b:space-paused c:?"), Availability::NoSpace);
        assert_eq!(availability("a:disk-full*"), Availability::NoSpace);
        assert_eq!(availability("a:ok* b:disk-full c:ok"), Availability::Available);
        assert_eq!(availability("a:disk-full b:? c:?"), Availability::NoQuorum);
        let mut members = members("a:ok* b:disk-full c:?");
        members[1].space =
            Some(SpaceStatus { dir: "/data".into(), missing_bytes: 5_000_000, ..SpaceStatus::default() });
        let found = assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None);
        let expected = "lack of space on n2 (0 B free in /data, 5.0 MB more needed); it may be faster to bring back n3";
        assert!(found.summary().starts_with("NO SPACE: 1 of 3 voters"), "{}", found.summary());
        assert!(found.summary().ends_with(expected), "{}", found.summary());
    }

    #[test]
    fn voter_that_catches_up_is_named_with_its_low_disk() {
        let mut members = members("a:ok* b:lagging c:?");
        members[1].catch_up = Some(CatchUp::Entries(7));
        members[1].space = Some(SpaceStatus { level: SpaceLevel::Short, ..SpaceStatus::default() });
        let summary = assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).summary();
        assert!(
            summary.contains("writes wait for n2 (its log lacks 7 entries; if it needs a snapshot, that may not fit"),
            "{summary}"
        );
    }

    #[test]
    fn joint_configuration_requires_both_quorums() {
        let members = members("a:ok* b:ok c:? d:?");
        let set = |ids: &[u64]| ids.iter().map(|id| MemberId(*id)).collect::<BTreeSet<_>>();
        let availability = |sets: &[BTreeSet<MemberId>]| assess(&members, sets, None).availability;
        assert_eq!(availability(&[set(&[1, 2, 3])]), Availability::Available);
        assert_eq!(availability(&[set(&[1, 2, 3]), set(&[1, 3, 4])]), Availability::NoQuorum);
    }

    #[test]
    fn write_rejecting_alarm_is_reported() {
        let members = members("a:ok* b:ok c:ok");
        let found = assess(&members, &[members.iter().map(|member| member.entry.id).collect()], Some("NOSPACE"));
        assert!(!found.tolerates_any_zone_loss());
        assert!(found.summary().starts_with("READ ONLY: 3 of 3 voters up"), "{}", found.summary());
        assert!(found.summary().contains("NOSPACE"), "{}", found.summary());
        let found = Assessment { quota_excess: Some("quota exceeded: 2 GB used".to_owned()), ..found };
        assert!(found.summary().ends_with("(quota exceeded: 2 GB used)"), "{}", found.summary());
    }

    #[test]
    fn spare_voters_leave_a_majority_and_a_leader() {
        let spare = |layout| {
            let members = members(layout);
            assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).spare_voters
        };
        assert_eq!(["a:ok* b:ok c:ok", "a:ok* b:ok c:?", "a:ok* b:? c:?"].map(spare), [1, 0, 0]);
        assert_eq!(["a:ok* a:ok b:ok b:ok c:ok", "a:ok* b:state-corrupt c:state-corrupt"].map(spare), [2, 0]);
    }

    #[test]
    fn outage_begins_with_the_failure_that_ends_the_quorum() {
        let outage_s = |second_failure_s: Option<u64>| {
            let mut members = members("a:ok b:? c:?");
            members[1].health_age = Some(Duration::from_secs(3600));
            members[2].health_age = second_failure_s.map(Duration::from_secs);
            let voters = members.iter().map(|member| member.entry.id).collect();
            assess(&members, &[voters], None).outage_age.map(|age| age.as_secs())
        };
        assert_eq!([Some(4), None].map(outage_s), [Some(4), None]);
    }

    #[test]
    fn outage_names_a_running_voter_that_the_witness_cannot_update() {
        let mut members = members("a:? b:ok c:witness*");
        members[1].catch_up = Some(CatchUp::NoSource);
        let outage =
            assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).outage().unwrap();
        assert!(outage.text.contains("not counted: n2 (the witness has purged"), "{}", outage.text);
        assert_eq!(outage.remedy, Remedy::WITNESS);
    }

    #[test]
    fn leading_witness_is_not_reported_as_an_election() {
        let mut members = members("a:? b:lagging c:witness*");
        members[2].entry.member.role = holdfast_base::types::MemberRole::Witness;
        let summary = assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).summary();
        assert!(summary.starts_with("CATCHING UP: 2 of 3 voters up; writes wait until a data member"), "{summary}");
    }

    #[test]
    fn outage_during_a_snapshot_names_the_voter_that_is_down() {
        let mut members = members("a:ok* b:ok c:?");
        members[1].catch_up = Some(CatchUp::Snapshot { sent_bytes: 1, total_bytes: 2 });
        let summary = assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).summary();
        assert!(summary.contains("wait for n2") && summary.ends_with("faster to bring back n3"), "{summary}");
    }

    #[test]
    fn writes_fail_if_apply_has_stopped_at_damage_on_all_voters() {
        let with_stalled = |count| {
            let mut members = members("a:state-corrupt* b:state-corrupt c:log-corrupt");
            members.iter_mut().take(count).for_each(|member| member.is_apply_stalled = true);
            assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None)
        };
        assert_eq!(with_stalled(2).availability, Availability::Available);
        assert_eq!(with_stalled(3).availability, Availability::Stalled);
        assert_eq!(with_stalled(3).outage().unwrap().remedy, Remedy::APPLY_STOPPED);
    }

    #[test]
    fn writes_wait_if_no_voter_can_replace_a_stalled_leader() {
        let with_stalled_leader = |layout| {
            let mut members = members(layout);
            members[0].is_apply_stalled = true;
            assess(&members, &[members.iter().map(|member| member.entry.id).collect()], None).availability
        };
        let stalled = ["a:lagging* b:lagging c:lagging", "a:lagging* b:witness c:?", "a:lagging*"];
        assert_eq!(stalled.map(with_stalled_leader), [Availability::Stalled; 3]);
        assert_eq!(stalled.map(|layout| assessed(layout).availability), [Availability::Available; 3]);
        assert_eq!(with_stalled_leader("a:lagging* b:lagging c:ok"), Availability::Available);
    }
}
