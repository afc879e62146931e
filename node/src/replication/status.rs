//! The role and the progress of the cluster, for operators and metrics. It comes from the applied state,
//! except for the list of secondaries.

use std::time::Duration;

use holdfast_proto::log::{Epoch, Replication};
use holdfast_proto::v1::replication_status::Role;
use holdfast_proto::v1::{ReplicatedCluster, ReplicationStatus};

use super::Replicator;
use crate::health::{Problem, Remedy};
use crate::member::RequestError;

/// Beyond the delay. As in the alerts.
pub(super) const LAG_MS_MAX: u64 = 30_000;
/// Of a successor's own archive.
const ARCHIVE_LAG_MS_MAX: u64 = 5000;

impl Replicator {
    /// Without a header.
    pub fn status(&self) -> Result<ReplicationStatus, RequestError> {
        let (member, row) = (self.member(), self.member().replication());
        let mut status = status_of(&row, self.cluster()?, member.peers().wall_clocks().cluster_unix_ms());
        status.warnings = self.problems().iter().map(Problem::warning).collect();
        status.secondaries = self.secondaries();
        if status.role() == Role::Secondary {
            let progress = row.progress();
            // A witness has no revision.
            let source_revision = progress.filter(|_| !member.is_witness()).map_or(0, |it| it.source_revision);
            status.lag_revisions = (source_revision - member.revision()?.0).max(0);
            status.obstacle = self.obstacle(&status)?.unwrap_or_default();
        }
        Ok(status)
    }

    /// Why this secondary cannot be a successor.
    fn obstacle(&self, status: &ReplicationStatus) -> Result<Option<String>, RequestError> {
        let archive = self.deps.archiver.as_ref().map(|archiver| archiver.status());
        let obstacle = if status.delay_ms > 0 {
            "it follows with a delay".to_owned()
        } else if status.is_seeding {
            "it is importing a base".to_owned()
        } else if status.comparison.is_some_and(|comparison| !comparison.is_equal) {
            "its keys differ from those of the primary".to_owned()
        } else if let Some(alarm) = self.member().alarms()?.first() {
            format!("it has the alarm {}", alarm.alarm().as_str_name())
        } else if archive.is_none() {
            "it has no --archive-url, which the old primary would follow".to_owned()
        } else if archive.is_some_and(|archive| !archive.is_restorable || archive.lag_ms > ARCHIVE_LAG_MS_MAX) {
            "its own archive is not ready; see `holdfastctl backup status`".to_owned()
        } else {
            status.problem.clone()
        };
        Ok(Some(obstacle).filter(|obstacle| !obstacle.is_empty()))
    }

    /// For `holdfastctl status`. The texts are equal on all members, so that each is shown once.
    pub fn problems(&self) -> Vec<Problem> {
        let now = self.member().peers().wall_clocks().cluster_unix_ms();
        let row = self.member().replication();
        // A secondary that cannot read the archive has that problem already.
        let is_reading = row.progress().is_some_and(|progress| progress.problem.is_empty());
        let mut problems = Vec::from_iter(self.reporting_problem().filter(|_| is_reading));
        problems.extend(problems_of(&row, now));
        problems.extend(self.reading_problem());
        problems.extend(self.secondaries().iter().filter_map(super::secondaries::problem_of));
        problems
    }

    pub fn update_gauges(&self) {
        let (Ok(status), metrics) = (self.status(), &self.member().metrics().role) else { return };
        let role = match status.role() {
            Role::Primary => "primary",
            Role::Secondary if status.successor.is_some() => "demoted",
            Role::Secondary => "secondary",
            Role::Superseded => "superseded",
        };
        for name in ["primary", "secondary", "demoted", "superseded"] {
            metrics.role.with_label_values(&[name]).set((name == role).into());
        }
        // The origin is unknown until the cluster has had a leader.
        metrics.epoch.reset();
        metrics.epoch.with_label_values(&[&status.origin]).set(i64::try_from(status.epoch).unwrap_or(i64::MAX));
        metrics.lag_s.set(status.lag_ms as f64 / 1000.0);
        metrics.delay_s.set(status.delay_ms as f64 / 1000.0);
        metrics.lag_revisions.set(status.lag_revisions);
        metrics.is_stalled.set((!status.problem.is_empty()).into());
        metrics.is_seeding.set(status.is_seeding.into());
        metrics.compared_at.set(status.comparison.map_or(0, |comparison| (comparison.unix_ms / 1000) as i64));
        metrics.has_comparison_failed.set(status.comparison.is_some_and(|comparison| !comparison.is_equal).into());
    }
}

fn status_of(row: &Replication, cluster: ReplicatedCluster, now_unix_ms: u64) -> ReplicationStatus {
    let epoch = row.epoch.clone().unwrap_or_else(|| Epoch::first(cluster.clone()));
    let status = ReplicationStatus {
        primary: if row.is_primary() { Some(cluster.clone()) } else { epoch.primary },
        cluster: Some(cluster),
        epoch: epoch.number,
        origin: epoch.origin,
        has_declined: row.has_declined(),
        is_fork_marked: epoch.fork.is_some() && row.marked_jump == row.last_jump(),
        fork: epoch.fork,
        ..ReplicationStatus::default()
    };
    let Some(following) = row.following.clone() else { return status };
    if let Some(Epoch { primary, fork, .. }) = following.superseded_by {
        return ReplicationStatus { role: Role::Superseded.into(), primary, fork, ..status };
    }
    let progress = following.progress.unwrap_or_default();
    let complete_unix_ms = progress.complete_unix_ms;
    ReplicationStatus {
        role: Role::Secondary.into(),
        successor: following.successor,
        delay_ms: following.delay_ms,
        complete_unix_ms,
        lag_ms: now_unix_ms.saturating_sub(complete_unix_ms),
        problem: progress.problem,
        is_seeding: following.seeding.is_some(),
        comparison: following.comparison,
        ..status
    }
}

fn problems_of(row: &Replication, now_unix_ms: u64) -> Vec<Problem> {
    let status = status_of(row, ReplicatedCluster::default(), now_unix_ms);
    let (primary, changed_ms) =
        (status.primary.clone().unwrap_or_default(), now_unix_ms.saturating_sub(row.changed_unix_ms));
    let aged =
        |text, remedy, age_ms| Problem { age: Some(Duration::from_millis(age_ms)), ..Problem::new(text, remedy) };
    let late_ms = status.lag_ms.saturating_sub(status.delay_ms);
    let progress = match &status.successor {
        _ if status.role() == Role::Superseded => {
            Some(aged(format!("cluster superseded: {primary} was promoted by force"), Remedy::REGION_LOST, changed_ms))
        }
        Some(successor) => {
            let text = format!("no primary known: {primary} was demoted, and no promotion of {successor} was found");
            Some(aged(text, Remedy::NO_PRIMARY, changed_ms))
        }
        None if !status.problem.is_empty() => {
            Some(aged(format!("secondary stalled: {}", status.problem), Remedy::SECONDARY_LAG, late_ms))
        }
        None => (late_ms > LAG_MS_MAX).then(|| {
            aged(
                format!("secondary behind: it may lack the newest writes of {primary}"),
                Remedy::SECONDARY_LAG,
                late_ms,
            )
        }),
    };
    let differing = status.comparison.filter(|comparison| !comparison.is_equal).map(|comparison| {
        let text = format!("secondary differs from {primary} at revision {}", comparison.revision);
        aged(text, Remedy::SECONDARY_DIFFERS, now_unix_ms.saturating_sub(comparison.unix_ms))
    });
    let unmarked = super::records::unmarked_fork(row, now_unix_ms).map(|fork| {
        let old = fork.old_primary.clone().unwrap_or_default();
        let text = format!("old primary not marked: {old} would accept writes, because its archive cannot be written");
        aged(text, Remedy::REGION_LOST, now_unix_ms.saturating_sub(fork.unix_ms))
    });
    [progress, differing, unmarked].into_iter().flatten().collect()
}
