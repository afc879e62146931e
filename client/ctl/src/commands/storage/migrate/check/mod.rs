//! `migrate check`: reads the source and the new cluster, and reports what prevents the move or would differ.
//!
//! `survey` reads over gRPC, and `pages` over HTTP. `findings` draws the conclusions, and sends nothing.

mod findings;
mod pages;
mod survey;
#[cfg(test)]
mod tests;

use self::findings::{Finding, Severity, copy_time};
use self::survey::SourceFacts;
use super::output::columns;
use super::source::Source;
use crate::failure::Failure;
use crate::output::{ByteStyle, Object, Simple, Tabular, counted, go, lines, to_json};
use crate::session::Session;

pub(super) const HELP: &str = "\
Connects to etcd from this machine; the members of the new cluster must reach the same addresses later. If --endpoints
answers, that cluster is checked too. etcd shows only the flags of its command line: compare the others yourself.";

struct CheckReport {
    facts: SourceFacts,
    findings: Vec<Finding>,
}

pub(super) async fn check(session: &Session, source: &Source) -> Result<(), Failure> {
    let facts = survey::read_source(session, source).await?;
    let target = survey::read_target(session, &facts).await;
    let report = CheckReport { findings: findings::find(&facts, target.as_ref().map_err(String::as_str)), facts };
    session.printer.show(&report)?;
    if report.blockers() == 0 { Ok(()) } else { Err(Failure::error("")) }
}

impl CheckReport {
    fn blockers(&self) -> u64 {
        self.findings.iter().filter(|finding| finding.severity == Severity::Blocker).count() as u64
    }
}

fn summary(facts: &SourceFacts) -> Vec<(&'static str, String)> {
    let product = if facts.feature_level.is_some() { "Holdfast with the API of etcd" } else { "etcd" };
    let members = counted(facts.members.len() as u64, "member");
    let scope = if facts.has_prefix { ", with all prefixes" } else { "" };
    let history = facts.pages.compact_revision.map(|compacted| match compacted {
        ..=0 => "; not compacted".to_owned(),
        _ => format!("; compacted at {compacted}"),
    });
    let auth = if facts.has_auth { "on" } else { "off" };
    let (size, in_use) = (go::size(facts.size_bytes), go::size(facts.in_use_bytes));
    vec![
        ("Source", format!("{product} {}, cluster {:x}, {members}", facts.version, facts.cluster_id)),
        ("Size", format!("{size}, of which {in_use} are in use{scope}")),
        ("Keys", format!("{}{}", facts.keys, if facts.has_prefix { " with the prefix" } else { "" })),
        ("Leases", format!("{}{scope}", facts.leases)),
        ("Users", format!("{}, with {}; authentication is {auth}", facts.users, counted(facts.roles, "role"))),
        ("Revision", format!("{}{}", facts.revision, history.unwrap_or_default())),
        ("Writes", format!("{} per second, in a sample of {}", facts.writes_per_s, go::duration(survey::SAMPLE_TIME))),
        ("Copy", format!("about {}, if disks and network keep up", go::duration(copy_time(facts)))),
        ("", format!("the new leader needs {size} in its --archive-scratch-dir meanwhile")),
    ]
}

impl Simple for CheckReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let findings = self.findings.iter().map(|Finding { severity, topic, text }| {
            let label = match severity {
                Severity::Blocker => "PREVENTS THE MOVE",
                Severity::Warning => "Warning",
                Severity::Unknown => "Unknown",
            };
            format!("{label} ({topic}): {text}")
        });
        let next = match self.blockers() {
            0 => ["Nothing that was checked prevents the move.", "Next: `migrate start` with the same flags"]
                .map(String::from),
            count => [
                "The move cannot start.".into(),
                format!("Next: resolve {}, and check again", counted(count, "obstacle")),
            ],
        };
        let gap = (!self.findings.is_empty()).then(String::new);
        lines(columns(summary(&self.facts)).chain(gap).chain(findings).chain([String::new()]).chain(next))
    }
}

impl Tabular for CheckReport {}

to_json!(
    CheckReport: report => Object::default()
        .always("can_move", report.blockers() == 0)
        .always("source", report.facts.json())
        .always("estimated_copy_s", copy_time(&report.facts).as_secs())
        .always("findings", crate::output::json::list(&report.findings)),
    SourceFacts: facts => Object::default()
        .always("version", &facts.version)
        .always("is_holdfast", facts.feature_level.is_some())
        .always("cluster_id", facts.cluster_id)
        .always("members", facts.members.len() as u64)
        .always("size_bytes", facts.size_bytes)
        .always("in_use_bytes", facts.in_use_bytes)
        .always("keys", facts.keys)
        .always("leases", facts.leases)
        .always("users", facts.users)
        .always("roles", facts.roles)
        .always("has_auth", facts.has_auth)
        .always("revision", facts.revision)
        .always("writes_per_s", facts.writes_per_s),
    Finding: finding => Object::default()
        .always("severity", format!("{:?}", finding.severity).to_lowercase())
        .always("topic", finding.topic)
        .always("text", &finding.text),
);
