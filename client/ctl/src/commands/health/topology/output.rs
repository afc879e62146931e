//! Output of `topology`.

use std::fmt::Write as _;

use holdfast_client::proto::v1::memory::Share;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{Availability, Memory, TopologyMember, TopologyResponse, ZoneQuorum};

use crate::output::json::list;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, is_reachable, role_text, to_json};
use crate::text::printable;

/// The feature level, and whether the cluster can be raised to a higher one.
fn feature_level(topology: &TopologyResponse) -> String {
    let (level, supported) =
        (topology.feature_level, topology.members.iter().map(|member| member.feature_level).min().unwrap_or_default());
    if supported <= level {
        return format!("Feature level {level}.");
    }
    format!("Feature level {level}. All members support {supported}: `holdfastctl upgrade finish` ends the upgrade.")
}

/// etcdctl has no such command, so this is meant for people: first whether the cluster works, then the tables.
impl Simple for TopologyResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let mut out = format!("{}\n", printable(&self.summary));
        let queried = self.header.as_ref().map_or(0, |header| header.member_id);
        if self.availability() != Availability::Available
            && let Some(member) = self.members.iter().find(|member| member.id == queried)
        {
            let _ = write!(out, "Seen from {} ({queried:x})", printable(&member.name));
            let has_unreachable = !self.members.iter().all(is_reachable);
            out.push_str(if has_unreachable { ": unreachable members are down, or cut off.\n" } else { ".\n" });
        }
        let _ = writeln!(out, "{}", feature_level(self));
        for table in tables(self) {
            out.push_str(&table.text());
        }
        out.into_bytes()
    }
}

impl Tabular for TopologyResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        Some(tables(self))
    }
}

/// The members by zone, and the effect of losing each zone.
fn tables(answer: &TopologyResponse) -> Vec<Table> {
    let mut members: Vec<_> = answer.members.iter().collect();
    members.sort_by(|a, b| (&a.zone, &a.name, a.id).cmp(&(&b.zone, &b.name, b.id)));
    let rows = members.into_iter().map(|member| {
        let role = role_text(member);
        let zone = if member.zone.is_empty() { "(none)" } else { &member.zone };
        let known = |number: u64| if is_reachable(member) { number.to_string() } else { "-".to_owned() };
        let (applied, lag) = (known(member.applied_index), known(member.lag_entries));
        let (id, urls) = (format!("{:x}", member.id), member.client_urls.join(","));
        let version = if member.version.is_empty() { "-" } else { &member.version }.to_owned();
        let level = member.feature_level.to_string();
        let (zone, name, health) = (zone.to_owned(), member.name.clone(), member.health.clone());
        vec![zone, name, id, role, health, applied, lag, version, level, urls]
    });
    let head = ["ZONE", "NAME", "ID", "ROLE", "HEALTH", "APPLIED", "LAG", "VERSION", "LEVEL", "CLIENT ADDRS"];
    let zones = answer.zones.iter().map(|zone| {
        let availability = match (zone.has_quorum_without_zone, answer.availability()) {
            (true, _) => "quorum stays",
            (false, Availability::NoQuorum) => "no quorum now",
            (false, _) => "QUORUM LOST",
        };
        vec![zone.zone.clone(), zone.voters.to_string(), zone.voters_up.to_string(), availability.to_owned()]
    });
    vec![Table::new(&head, rows), Table::new(&["ZONE", "VOTERS", "UP", "IF IT IS LOST"], zones)]
}

to_json!(
    TopologyMember: member => Object::default()
        .always("id", member.id)
        .always("name", &member.name)
        .always("zone", &member.zone)
        .always("role", Role::try_from(member.role).unwrap_or_default().as_str_name())
        .always("health", &member.health)
        .always("applied_index", if is_reachable(member) { Json::Uint(member.applied_index) } else { Json::Null })
        .always("lag_entries", if is_reachable(member) { Json::Uint(member.lag_entries) } else { Json::Null })
        .always("client_urls", &member.client_urls)
        .always("peer_urls", &member.peer_urls)
        .always("version", &member.version)
        .always("feature_level", member.feature_level)
        .unless_zero("is_replaying", member.is_replaying)
        .unless_zero("member_role", if member.member_role == 0 { "" } else { member.member_role().name() })
        .message("memory", member.memory.as_ref()),

    Memory: memory => Object::default()
        .always("limit_bytes", memory.limit_bytes)
        .always("shares", list(&memory.shares)),

    Share: share => Object::default()
        .always("name", &share.name)
        .always("used_bytes", share.used_bytes)
        .always("max_bytes", share.max_bytes),

    ZoneQuorum: zone => Object::default()
        .always("zone", &zone.zone)
        .always("voters", zone.voters)
        .always("voters_up", zone.voters_up)
        .always("has_quorum_without_zone", zone.has_quorum_without_zone),

    TopologyResponse: topology => Object::default()
        .message("header", topology.header.as_ref())
        .always("summary", &topology.summary)
        .always("availability", topology.availability().as_str_name())
        .always("voters", topology.voters)
        .always("voters_up", topology.voters_up)
        .always("quorum", topology.quorum)
        .always("feature_level", topology.feature_level)
        .message("replication", topology.replication.as_ref())
        .unless_zero("migration_phase", topology.migration_phase().name().replace("none", ""))
        .always("members", list(&topology.members))
        .always("zones", list(&topology.zones))
        .always("tolerates_any_zone_loss", topology.tolerates_any_zone_loss)
        .always("warnings", &topology.warnings),
);

#[cfg(test)]
mod tests {
    use holdfast_client::proto::etcdserverpb::ResponseHeader;

    use super::*;
    use crate::output::{ToJson, json};

    fn one_zone_down() -> TopologyResponse {
        let member = |id: u64, zone: &str, role: Role, health: &str, lag_entries| TopologyMember {
            id,
            name: format!("n{id}"),
            zone: zone.into(),
            role: role.into(),
            health: health.into(),
            applied_index: 90 - lag_entries,
            lag_entries,
            client_urls: vec![format!("http://n{id}:2379")],
            peer_urls: vec![],
            version: if health == "ok" { "0.2.0".into() } else { String::new() },
            feature_level: 2,
            ..TopologyMember::default()
        };
        let zone = |zone: &str, voters_up, has_quorum_without_zone| ZoneQuorum {
            zone: zone.into(),
            voters: 1,
            voters_up,
            has_quorum_without_zone,
        };
        TopologyResponse {
            header: Some(ResponseHeader { member_id: 1, ..ResponseHeader::default() }),
            members: vec![
                member(3, "c", Role::Follower, "unreachable", 0),
                member(1, "a", Role::Leader, "ok", 0),
                member(2, "b", Role::Follower, "ok", 7),
            ],
            zones: vec![zone("a", 1, false), zone("b", 1, false), zone("c", 0, true)],
            tolerates_any_zone_loss: false,
            warnings: vec!["member unreachable: n3".into()],
            availability: Availability::Available.into(),
            summary: "AT RISK: 2 of 3 voters up".into(),
            voters: 3,
            voters_up: 2,
            quorum: 2,
            feature_level: 1,
            ..TopologyResponse::default()
        }
    }

    #[test]
    fn topology_table_starts_with_availability() {
        let shown = String::from_utf8(one_zone_down().simple(ByteStyle::Raw)).expect("text");
        assert_eq!(
            shown,
            "\
AT RISK: 2 of 3 voters up
Feature level 1. All members support 2: `holdfastctl upgrade finish` ends the upgrade.
+------+------+----+----------+-------------+---------+-----+---------+-------+----------------+
| ZONE | NAME | ID |   ROLE   |   HEALTH    | APPLIED | LAG | VERSION | LEVEL |  CLIENT ADDRS  |
+------+------+----+----------+-------------+---------+-----+---------+-------+----------------+
|    a |   n1 |  1 |   leader |          ok |      90 |   0 |   0.2.0 |     2 | http://n1:2379 |
|    b |   n2 |  2 | follower |          ok |      83 |   7 |   0.2.0 |     2 | http://n2:2379 |
|    c |   n3 |  3 | follower | unreachable |       - |   - |       - |     2 | http://n3:2379 |
+------+------+----+----------+-------------+---------+-----+---------+-------+----------------+
+------+--------+----+---------------+
| ZONE | VOTERS | UP | IF IT IS LOST |
+------+--------+----+---------------+
|    a |      1 |  1 |   QUORUM LOST |
|    b |      1 |  1 |   QUORUM LOST |
|    c |      1 |  0 |  quorum stays |
+------+--------+----+---------------+
"
        );
    }

    #[test]
    fn topology_table_names_reporting_member_without_quorum() {
        let lost = TopologyResponse { availability: Availability::NoQuorum.into(), ..one_zone_down() };
        let shown = String::from_utf8(lost.simple(ByteStyle::Raw)).expect("text");
        assert_eq!(shown.lines().nth(1).map(|line| line.starts_with("Seen from n1 (1)")), Some(true), "{shown}");
        assert!(shown.contains("no quorum now") && shown.contains("unreachable members are down"), "{shown}");
        let mut read_only = TopologyResponse { availability: Availability::ReadOnly.into(), ..one_zone_down() };
        read_only.members.remove(0);
        let shown = String::from_utf8(read_only.simple(ByteStyle::Raw)).expect("text");
        assert_eq!(shown.lines().nth(1), Some("Seen from n1 (1)."), "all members are up");
    }

    #[test]
    fn topology_names_the_end_of_an_upgrade_only_when_all_members_support_it() {
        let mut unfinished = one_zone_down();
        unfinished.members[1].feature_level = 1;
        let shown = String::from_utf8(unfinished.simple(ByteStyle::Raw)).expect("text");
        assert_eq!(shown.lines().nth(1), Some("Feature level 1."));
    }

    #[test]
    fn topology_json_is_complete() {
        let shown = String::from_utf8(json::text(&one_zone_down().json())).expect("text");
        for part in [
            r#""availability":"AVAILABLE""#,
            r#""role":"LEADER""#,
            r#""applied_index":null,"lag_entries":null"#,
            r#"{"zone":"a","voters":1,"voters_up":1,"has_quorum_without_zone":false}"#,
            r#""tolerates_any_zone_loss":false"#,
            r#""version":"0.2.0","feature_level":2}"#,
            r#""feature_level":1,"members""#,
        ] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
    }
}
