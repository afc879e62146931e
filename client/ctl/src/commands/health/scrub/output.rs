//! Output of `scrub`: the result by member and by range.

use holdfast_client::proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_client::proto::v1::{ScrubResult, ScrubbedMember, ScrubbedRange};

use crate::output::age::when;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson, go};

pub(super) struct ScrubOutcome {
    pub(super) result: ScrubResult,
    /// After a new scrub all ranges, else those with differences.
    pub(super) ranges: Vec<ScrubbedRange>,
}

fn result_text(member_result: MemberResult) -> &'static str {
    match member_result {
        MemberResult::Unknown => "unknown",
        MemberResult::Equal => "equal",
        MemberResult::NotCompared => "not compared",
        MemberResult::Unreadable => "DAMAGED",
        MemberResult::Different => "DIFFERENT",
        MemberResult::Disputed => "DISPUTED",
    }
}

/// The members that are not equal.
fn range_text(range: &ScrubbedRange) -> String {
    let others = range.members.iter().filter(|member| member.result() != MemberResult::Equal);
    let others: Vec<_> = others.map(|one| format!("{} {}", one.name, result_text(one.result()))).collect();
    if others.is_empty() { "equal".to_owned() } else { others.join(", ") }
}

impl Tabular for ScrubOutcome {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let members = self.result.members.iter().map(|member| {
            let (id, member_result) = (format!("{:x}", member.id), result_text(member.result()).to_owned());
            vec![member.name.clone(), id, member_result, member.detail.clone()]
        });
        let members = Table::new(&["NAME", "ID", "DATA", "DETAIL"], members);
        if self.ranges.is_empty() {
            return Some(vec![members]);
        }
        let key = |key: &[u8]| bytes.escaped(key);
        let ranges = self.ranges.iter().map(|range| {
            let (start, end) = match &range.end[..] {
                _ if range.is_metadata => ("(leases, users, alarms)".to_owned(), String::new()),
                [] => (key(&range.start), "(last key)".to_owned()),
                end => (key(&range.start), key(end)),
            };
            vec![start, end, range.rows.to_string(), go::size(range.bytes), range_text(range)]
        });
        Some(vec![members, Table::new(&["FROM KEY", "BEFORE KEY", "VERSIONS", "SIZE", "DATA"], ranges)])
    }
}

impl Simple for ScrubOutcome {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let ScrubResult { rows, bytes: size, started_unix_s, finished_unix_s, .. } = &self.result;
        let took = finished_unix_s - started_unix_s;
        let end = when(u64::try_from(*finished_unix_s).unwrap_or(0).saturating_mul(1000));
        let mut text = format!("Compared {rows} versions of keys, {}, in {took} s. Finished {end}.\n", go::size(*size));
        text.extend(self.table(bytes).iter().flatten().map(Table::text));
        text.into_bytes()
    }
}

impl ToJson for ScrubOutcome {
    fn json(&self) -> Json {
        Object::default()
            .always("started_unix_s", self.result.started_unix_s)
            .always("finished_unix_s", self.result.finished_unix_s)
            .always("rows", self.result.rows)
            .always("bytes", self.result.bytes)
            .always("members", list(&self.result.members, member))
            .always("ranges", list(&self.ranges, range))
            .into()
    }
}

fn list<T>(items: &[T], to_json: impl Fn(&T) -> Object) -> Vec<Json> {
    items.iter().map(|item| to_json(item).into()).collect()
}

fn member(member: &ScrubbedMember) -> Object {
    Object::default()
        .always("id", member.id)
        .always("name", &member.name)
        .always("result", member.result().as_str_name())
        .always("detail", &member.detail)
}

fn range(range: &ScrubbedRange) -> Object {
    Object::default()
        .always("is_metadata", range.is_metadata)
        .bytes("start", &range.start)
        .bytes("end", &range.end)
        .always("revision", range.revision)
        .always("compact_revision", range.compact_revision)
        .always("rows", range.rows)
        .always("bytes", range.bytes)
        .always("members", list(&range.members, member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_result_has_its_date_and_age() {
        let result = ScrubResult { finished_unix_s: 86_400, ..ScrubResult::default() };
        let text = String::from_utf8(ScrubOutcome { result, ranges: Vec::new() }.simple(ByteStyle::Raw)).unwrap();
        assert!(text.contains("Finished 1970-01-02") && text.contains("days ago"), "{text}");
    }
}
