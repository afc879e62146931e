//! Output of `replication`.

use std::time::Duration;

use holdfast_client::proto::v1::ReplicationStatus;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::proto::{cluster_text, utc_text};

use crate::output::replication::{comparison, lag, secondaries};
use crate::output::{ByteStyle, Object, Simple, Table, Tabular, lines, to_json};

/// The result of a command that changes a role.
pub(super) struct Outcome {
    pub(super) status: ReplicationStatus,
    pub(super) write_outage: Option<Duration>,
    pub(super) lines: Vec<String>,
}

impl Outcome {
    pub(super) fn primary(status: ReplicationStatus, predicate: &str) -> Self {
        let lines = vec![format!("Cluster {} {predicate}, and accepts writes.", name(&status))];
        Self { status, write_outage: None, lines }
    }
}

pub(super) fn name(status: &ReplicationStatus) -> String {
    cluster_text(status.cluster.as_ref())
}

impl Simple for ReplicationStatus {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let mut text = vec![
            format!("Cluster:     {}", name(self)),
            format!("Role:        {}", self.role_text()),
            format!("Epoch:       {}", self.epoch),
            format!("Revision:    {}", self.header.unwrap_or_default().revision),
        ];
        let primary = self.primary.as_ref().filter(|primary| !self.is_from(Some(primary)));
        text.extend(primary.map(|primary| format!("Primary at:  {}", primary.client_urls.join(","))));
        if let Some(primary) = primary.filter(|_| self.role() == Role::Secondary) {
            let readiness = match self.obstacle.as_str() {
                "" => "possible".to_owned(),
                obstacle => format!("not possible: {obstacle}"),
            };
            text.extend([
                format!("Source:      {}, timeline {}", primary.archive_url, primary.timeline),
                format!("Lag:         {}", lag(self)),
                format!("Comparison:  {}", comparison(self)),
                format!("Switchover:  {readiness}"),
            ]);
        }
        text.extend(secondaries(self).map(|secondary| format!("Secondary:   {secondary}")));
        text.extend(self.fork.as_ref().map(|fork| {
            // A demoted primary that is forced back replaces its successor.
            let is_back =
                fork.old_primary.as_ref().map(|it| &it.timeline) == self.primary.as_ref().map(|it| &it.timeline);
            let old = if is_back && fork.old_successor.is_some() { &fork.old_successor } else { &fork.old_primary };
            let (old, revision) = (cluster_text(old.as_ref()), fork.last_revision);
            format!("Forced:      {}, from {old} after revision {revision}", utc_text(fork.unix_ms))
        }));
        lines(text.into_iter().chain(self.warnings.iter().map(|problem| format!("Problem: {problem}"))))
    }
}

impl Tabular for ReplicationStatus {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let is_following = self.role() == Role::Secondary && !self.is_demoted();
        let source = self.primary.as_ref().map(|primary| primary.archive_url.clone()).unwrap_or_default();
        let mut row = vec![name(self), self.role_text(), self.epoch.to_string()];
        row.extend([source, lag(self), comparison(self)].map(|cell| if is_following { cell } else { String::new() }));
        row.push(self.warnings.join("; "));
        let own = Table::new(&["CLUSTER", "ROLE", "EPOCH", "SOURCE", "LAG", "COMPARISON", "PROBLEMS"], [row]);
        let listed = Table::new(&["SECONDARY"], secondaries(self).map(|secondary| vec![secondary]));
        Some(if self.secondaries.is_empty() { vec![own] } else { vec![own, listed] })
    }
}

impl Simple for Outcome {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.lines.iter().cloned())
    }
}

impl Tabular for Outcome {}

to_json!(
    Outcome: outcome => Object::default()
        .always("status", outcome.status.json())
        .unless_zero("write_outage_ms", outcome.write_outage.map_or(0, |outage| outage.as_millis() as u64)),
);
