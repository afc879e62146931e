//! Output of `status`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_admin::Diagnosis;
use holdfast_client::proto::status_text::READ_STALLED;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{Availability, MemberRole, MigrationPhase, Problem, SwitchedOff, TopologyResponse};

use crate::output::replication::{comparison, lag, secondaries};
use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, counted, go, is_reachable, lines, name_or_id};

const NEARLY_FULL_PERCENT: u64 = 80;

/// A secondary commits the writes of its primary.
fn can_commit(topology: &TopologyResponse) -> bool {
    topology.availability() == Availability::Available
}

fn serves_clients(topology: &TopologyResponse) -> bool {
    topology.is_from_primary() && !topology.is_blocked_by_migration()
}

fn can_write(topology: &TopologyResponse) -> bool {
    can_commit(topology) && serves_clients(topology) && !topology.are_writes_switched_off()
}

fn has_read_quorum(topology: &TopologyResponse) -> bool {
    matches!(topology.availability(), Availability::Available | Availability::ReadOnly) || topology.has_read_quorum()
}

/// Linearizable reads.
fn can_read(topology: &TopologyResponse) -> bool {
    has_read_quorum(topology) && serves_clients(topology) && topology.switched_off() != SwitchedOff::AllWritesAndReads
}

/// The zones whose loss would stop writes.
fn critical_zones(topology: &TopologyResponse) -> Vec<String> {
    let critical = topology.zones.iter().filter(|zone| !zone.has_quorum_without_zone && zone.voters_up > 0);
    critical.map(|zone| zone.zone.clone()).collect()
}

fn reads(topology: &TopologyResponse) -> String {
    const SERIALIZABLE: &str = "only with --consistency=s, which may be outdated";
    let answering = topology.members.iter().filter(|member| is_reachable(member) && member.role() != Role::Joining);
    let (replaying, serving): (Vec<_>, Vec<_>) =
        answering.filter(|member| member.member_role() != MemberRole::Witness).partition(|member| member.is_replaying);
    let are_disks_stalled = !serving.is_empty() && serving.iter().all(|member| member.health == READ_STALLED);
    if topology.replication.as_ref().is_some_and(|replication| replication.is_seeding) {
        "NO, until it has loaded a new base".to_owned()
    } else if topology.hides_keys() {
        "NO, because of the migration".to_owned()
    } else if topology.switched_off() == SwitchedOff::AllWritesAndReads {
        "NO, the keys have moved to another cluster".to_owned()
    } else if can_read(topology) && are_disks_stalled {
        "of cached keys; others wait for stalled disks".to_owned()
    } else if can_read(topology) {
        "yes".to_owned()
    } else if replaying.is_empty() {
        SERIALIZABLE.to_owned()
    } else if serving.is_empty() {
        "NO, until a member has replayed its log".to_owned()
    } else {
        let names: Vec<_> = serving.iter().map(|member| member.name.as_str()).collect();
        format!("{SERIALIZABLE}, from {}", names.join(" or "))
    }
}

fn overview(topology: &TopologyResponse) -> Vec<String> {
    let may_lead = has_read_quorum(topology) || topology.has_read_quorum.is_some();
    let leader = topology.members.iter().find(|member| member.role() == Role::Leader).filter(|_| may_lead);
    let leader = leader.map_or_else(|| "no leader".to_owned(), |leader| format!("leader {}", leader.name));
    let lost = topology.zones.iter().filter(|zone| zone.voters_up == 0).map(|zone| zone.zone.as_str());
    let lost = Some(lost.collect::<Vec<_>>().join(", ")).filter(|lost| !lost.is_empty());
    let lost = lost.map(|zones| format!("; none in zone {zones}")).unwrap_or_default();
    let spare = counted(topology.spare_voters, "more voter");
    let survives = match critical_zones(topology) {
        _ if !can_commit(topology) => "nothing: writes have stopped".to_owned(),
        _ if topology.spare_voters == 0 => "nothing: one more failure stops writes".to_owned(),
        _ if topology.tolerates_any_zone_loss => format!("the loss of {spare}, or of any one zone"),
        zones if zones.is_empty() => format!("the loss of {spare}; zones are unknown"),
        zones => format!("the loss of {spare}, but not of zone {}", zones.join(" or ")),
    };
    let writes = match can_write(topology) {
        true if topology.migration_phase().is_following() => "yes, passed on to the source of the migration",
        true if topology.switched_off() == SwitchedOff::SomeWrites => "yes, except for those that are switched off",
        true => "yes",
        false if topology.are_writes_switched_off() => "NO, they are switched off",
        false if topology.is_blocked_by_migration() => "NO, because of the migration",
        false if topology.is_from_primary() => "NO",
        false => "NO, this cluster is not the primary",
    };
    let overview = [
        format!("Writes:    {writes}"),
        format!("Reads:     {}", reads(topology)),
        format!(
            "Voters:    {} of {} up, {} needed{lost}; {leader}",
            topology.voters_up, topology.voters, topology.quorum
        ),
        format!("Survives:  {survives}"),
    ];
    let lines = overview.into_iter().chain(replication(topology)).chain(migration(topology)).chain(backup(topology));
    lines.chain(roles(topology)).chain(memory(topology)).collect()
}

/// Only without an archive.
fn backup(topology: &TopologyResponse) -> Option<String> {
    let start = topology.history_without_archive?;
    let time = if start.unix_s == 0 { String::new() } else { format!(" or to {}", utc_text(start.unix_s * 1000)) };
    let revision = start.compact_revision.max(1);
    Some(format!("Backup:    none; `restore` can go back to revision {revision}{time}, from the cluster's own history"))
}

fn migration(topology: &TopologyResponse) -> Option<String> {
    let phase = topology.migration_phase();
    let is_open = !matches!(phase, MigrationPhase::None | MigrationPhase::Finished);
    is_open.then(|| format!("Migration: {}; see `migrate status`", phase.name().replace('_', " ")))
}

/// Empty for a cluster that has no secondary, and has never had another role than primary.
fn replication(topology: &TopologyResponse) -> Vec<String> {
    let Some(status) = &topology.replication else { return Vec::new() };
    let mut lines = vec![format!("Cluster:   {}", status.role_text())];
    if let Some(primary) = status.primary.as_ref().filter(|_| status.is_following()) {
        lines.push(format!("Source:    {}; lag {}", primary.archive_url, lag(status)));
        lines.push(format!("Compared:  {}", comparison(status)));
    }
    lines.extend(secondaries(status).map(|secondary| format!("Secondary: {secondary}")));
    lines
}

/// A line for each member with shares that are nearly full.
fn memory(topology: &TopologyResponse) -> impl Iterator<Item = String> {
    topology.members.iter().filter_map(|member| {
        let shares = member.memory.as_ref()?.shares.iter().filter(|share| !share.is_cache);
        let full = shares.filter(|share| share.used_bytes > share.max_bytes / 100 * NEARLY_FULL_PERCENT);
        let full: Vec<_> = full
            .map(|share| format!("{} {} of {}", share.name, go::size(share.used_bytes), go::size(share.max_bytes)))
            .collect();
        (!full.is_empty()).then(|| format!("Memory:    {}: {}", name_or_id(&member.name, member.id), full.join(", ")))
    })
}

/// The preferred zones, and the members that are no ordinary voters.
fn roles(topology: &TopologyResponse) -> Option<String> {
    let zones = Some(topology.preferred_leader_zones.join(", then ")).filter(|zones| !zones.is_empty());
    let special = topology.members.iter().filter_map(|member| {
        let role = match (member.member_role(), member.role()) {
            (MemberRole::Witness, _) => MemberRole::Witness.name(),
            (MemberRole::Data, Role::Learner) => "learner",
            (role, Role::Learner) => role.name(),
            _ => return None,
        };
        Some(format!("{role} {}", name_or_id(&member.name, member.id)))
    });
    let parts: Vec<String> =
        zones.map(|zones| format!("leader preferred in zone {zones}")).into_iter().chain(special).collect();
    (!parts.is_empty()).then(|| format!("Roles:     {}", parts.join("; ")))
}

/// In Unix milliseconds. `None` if the age is unknown.
fn since(problem: &Problem) -> Option<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok().filter(|_| problem.age_ms > 0)?;
    u64::try_from(now.as_millis()).ok()?.checked_sub(problem.age_ms)
}

fn describe(number: usize, problem: &Problem, topology: Option<&TopologyResponse>) -> Vec<String> {
    let member = topology.and_then(|topology| topology.members.iter().find(|member| member.id == problem.member_id));
    let is_for_machine = !["holdfastctl", "kubectl"].iter().any(|tool| problem.command.starts_with(tool));
    let place = member.filter(|_| is_for_machine).map(|member| match member.name.as_str() {
        "" => format!("      # on member {:x}", member.id),
        name => format!("      # on {name}"),
    });
    let age = go::duration(Duration::from_secs(problem.age_ms.div_ceil(1000)));
    let details = [
        Some(String::new()),
        Some(format!("{number}. {}", problem.text)),
        since(problem).map(|since| format!("   since: {} or earlier ({age})", utc_text(since))),
        Some(format!("   run:   {}{}", problem.command, place.unwrap_or_default())),
        Some(format!("   see:   {}", problem.doc)),
    ];
    details.into_iter().flatten().collect()
}

impl Simple for Diagnosis {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let topology = self.topology.as_ref();
        let mut text = topology.map_or_else(|| vec!["No member answers: the state is unknown".to_owned()], overview);
        text.push(format!("Problems:  {}", self.problems.len()));
        text.extend((1..).zip(&self.problems).flat_map(|(number, problem)| describe(number, problem, topology)));
        lines(text.into_iter())
    }
}

impl Tabular for Diagnosis {}

impl ToJson for Diagnosis {
    fn json(&self) -> Json {
        let problems = self.problems.iter().map(|problem| {
            Object::default()
                .always("text", &problem.text)
                .unless_zero("member_id", problem.member_id)
                .unless_zero("since_unix_ms", since(problem).unwrap_or(0))
                .always("command", &problem.command)
                .always("doc", &problem.doc)
                .into()
        });
        let known = |of: fn(&TopologyResponse) -> Json| self.topology.as_ref().map_or(Json::Null, of);
        Object::default()
            .always("can_write", known(|topology| can_write(topology).into()))
            .always("can_read", known(|topology| can_read(topology).into()))
            .always("spare_voters", known(|topology| topology.spare_voters.into()))
            .always("critical_zones", known(|topology| (&critical_zones(topology)).into()))
            .always("problems", problems.collect::<Vec<Json>>())
            .message("topology", self.topology.as_ref())
            .into()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::memory::Share;
    use holdfast_client::proto::v1::{
        Memory, ReplicatedCluster, ReplicationStatus, TopologyMember, replication_status,
    };

    use super::*;

    #[test]
    fn members_that_replay_serve_no_reads() {
        let reads_with = |[n1, n2]: [bool; 2]| {
            let members = [("n1", "lagging", n1), ("n2", "lagging", n2), ("n3", "unreachable", false)];
            let members = members.map(|(name, health, is_replaying)| TopologyMember {
                name: name.into(),
                health: health.into(),
                is_replaying,
                ..Default::default()
            });
            reads(&TopologyResponse {
                members: members.into(),
                availability: Availability::NoQuorum.into(),
                ..Default::default()
            })
        };
        assert!(reads_with([false, false]).ends_with("may be outdated"));
        assert!(reads_with([true, false]).ends_with("may be outdated, from n2"));
        assert!(reads_with([true, true]).starts_with("NO"));
    }

    #[test]
    fn healthy_secondary_claims_neither_writes_nor_an_outage() {
        let primary = ReplicatedCluster { id: 10, archive_url: "s3://east".into(), ..Default::default() };
        let mut status = ReplicationStatus { primary: Some(primary), lag_ms: 1200, ..Default::default() };
        status.set_role(replication_status::Role::Secondary);
        let (replication, availability) = (Some(status), Availability::Available.into());
        let topology = TopologyResponse { replication, availability, spare_voters: 1, ..Default::default() };
        let text = overview(&topology).join("\n");
        for line in ["Writes:    NO", "Reads:     only with", "loss of 1 more", "secondary of a", "east; lag 1.2 s"] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }

    #[test]
    fn migration_decides_what_is_served() {
        let cases = [
            (MigrationPhase::Copying, false, "NO", "NO"),
            (MigrationPhase::Following, false, "yes, passed on", "yes"),
            (MigrationPhase::Following, true, "NO", "only with"),
            (MigrationPhase::Moved, true, "yes\n", "yes"),
            (MigrationPhase::Aborted, false, "NO", "NO"),
            (MigrationPhase::Failed, false, "NO", "NO"),
        ];
        for (phase, is_migration_stalled, writes, reads) in cases {
            let (migration_phase, availability) = (phase.into(), Availability::Available.into());
            let topology =
                TopologyResponse { migration_phase, is_migration_stalled, availability, ..Default::default() };
            let text = overview(&topology).join("\n");
            let lines = [format!("Writes:    {writes}"), format!("Reads:     {reads}"), phase.name()];
            assert!(lines.iter().all(|line| text.contains(line)), "{text}");
        }
    }

    #[test]
    fn memory_shows_only_shares_that_are_nearly_full_and_no_caches() {
        let member = |name: &str, used_bytes| {
            let share = |name: &str, is_cache| Share { name: name.into(), used_bytes, max_bytes: 900, is_cache };
            let shares = vec![share("block_cache", true), share("calls", false)];
            TopologyMember { name: name.into(), memory: Some(Memory { limit_bytes: 0, shares }), ..Default::default() }
        };
        let topology = TopologyResponse { members: vec![member("n1", 700), member("n2", 800)], ..Default::default() };
        assert_eq!(memory(&topology).collect::<Vec<_>>(), ["Memory:    n2: calls 800 B of 900 B"]);
    }

    #[test]
    fn reads_need_one_disk_that_answers() {
        let reads_with = |other: &str| {
            let members =
                ["read-stalled", other].map(|health| TopologyMember { health: health.into(), ..Default::default() });
            let availability = Availability::Available.into();
            reads(&TopologyResponse { members: members.into(), availability, ..Default::default() })
        };
        assert_eq!(["ok", "read-stalled", "unreachable"].map(|other| reads_with(other) == "yes"), [true, false, false]);
    }
}
