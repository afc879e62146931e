//! Tables in etcdctl's layout: centred headings, right-aligned cells.

use holdfast_client::Update;
use holdfast_client::proto::etcdserverpb::{
    AlarmType, DeleteRangeResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    MemberListResponse, PutResponse, TxnResponse,
};
use holdfast_client::proto::v1::{Availability, FinishUpgradeResponse, TopologyResponse};

use super::simple::{member_cells, status_cells};
use super::{
    Alarms, ByteStyle, EndpointHash, EndpointHealth, EndpointStatus, Listing, MemberAdded, MemberChanged, Revoked,
    TimeToLive, is_reachable,
};

/// A response as tables, if it has any.
pub(crate) trait Tabular {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        None
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new(head: &[&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        Self { head: head.to_vec(), rows: rows.into_iter().collect() }
    }

    pub(crate) fn text(&self) -> String {
        let width = |column: usize| {
            let cells = self.rows.iter().map(|row| row[column].chars().count());
            cells.chain([self.head[column].chars().count()]).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        let rule: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>() + "+\n";
        let mut text = rule.clone();
        for (&head, &width) in self.head.iter().zip(&widths) {
            text.push_str(&format!("| {head:^width$} "));
        }
        text.push_str("|\n");
        text.push_str(&rule);
        for row in &self.rows {
            for (cell, &width) in row.iter().zip(&widths) {
                text.push_str(&format!("| {cell:>width$} "));
            }
            text.push_str("|\n");
        }
        text.push_str(&rule);
        text
    }
}

// etcdctl has no tables for these, and one row would add nothing to the simple output.
impl Tabular for PutResponse {}
impl Tabular for DeleteRangeResponse {}
impl Tabular for TxnResponse {}
impl Tabular for Update {}
impl Tabular for LeaseGrantResponse {}
impl Tabular for Revoked {}
impl Tabular for TimeToLive {}
impl Tabular for LeaseKeepAliveResponse {}
impl Tabular for MemberAdded {}
impl Tabular for MemberChanged {}
impl Tabular for FinishUpgradeResponse {}

impl Tabular for Listing {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let show = |part: &[u8]| bytes.escaped(part);
        let rows = self.answer.kvs.iter().map(|kv| {
            let lease = if kv.lease == 0 { String::new() } else { format!("{:016x}", kv.lease) };
            let numbers = [kv.create_revision, kv.mod_revision, kv.version].map(|number| number.to_string());
            [vec![show(&kv.key), show(&kv.value)], numbers.to_vec(), vec![lease]].concat()
        });
        Some(vec![Table::new(&["KEY", "VALUE", "CREATED AT", "MODIFIED AT", "VERSION", "LEASE"], rows)])
    }
}

impl Tabular for LeaseLeasesResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        Some(vec![Table::new(&["LEASE"], self.leases.iter().map(|lease| vec![format!("{:016x}", lease.id)]))])
    }
}

impl Tabular for MemberListResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let head = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(vec![Table::new(&head, self.members.iter().map(member_cells))])
    }
}

impl Tabular for Vec<EndpointStatus> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let head = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "DB SIZE",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
        ];
        Some(vec![Table::new(&head, self.iter().map(status_cells))])
    }
}

impl Tabular for Vec<EndpointHealth> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let row = |one: &EndpointHealth| {
            let healthy = one.error.is_none().to_string();
            vec![one.endpoint.clone(), healthy, one.took.clone(), one.error.clone().unwrap_or_default()]
        };
        Some(vec![Table::new(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], self.iter().map(row))])
    }
}

impl Tabular for Vec<EndpointHash> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.iter().map(|one| vec![one.endpoint.clone(), one.hash.hash.to_string()]);
        Some(vec![Table::new(&["ENDPOINT", "HASH"], rows)])
    }
}

impl Tabular for Alarms {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.answer.alarms.iter().map(|one| {
            let alarm = AlarmType::try_from(one.alarm).unwrap_or_default();
            let (id, name) = (format!("{:x}", one.member_id), self.name_of(one.member_id).to_owned());
            vec![id, name, alarm.as_str_name().to_owned()]
        });
        Some(vec![Table::new(&["ID", "NAME", "ALARM"], rows)])
    }
}

impl Tabular for TopologyResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        Some(topology(self))
    }
}

/// The members by zone, and the effect of losing each zone.
pub(super) fn topology(answer: &TopologyResponse) -> Vec<Table> {
    let mut members: Vec<_> = answer.members.iter().collect();
    members.sort_by(|a, b| (&a.zone, &a.name, a.id).cmp(&(&b.zone, &b.name, b.id)));
    let rows = members.into_iter().map(|member| {
        let role = super::role_text(member);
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

#[cfg(test)]
mod tests {
    use holdfast_client::proto::etcdserverpb::ResponseHeader;
    use holdfast_client::proto::v1::topology_member::Role;
    use holdfast_client::proto::v1::{TopologyMember, ZoneQuorum};

    use super::super::{Simple, ToJson, json};
    use super::*;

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
            member_role: 0,
            is_replaying: false,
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
