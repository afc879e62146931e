//! The state of a secondary, for `replication`, `status`, `topology` and `probe`.

use std::time::Duration;

use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::proto::v1::{BaseComparison, Fork, ReplicatedCluster, ReplicationStatus};

use crate::output::age::when;
use crate::output::{Object, counted, go, to_json};

/// Beyond the delay. An idle primary causes up to 8 s.
const LAG_MS_MAX: u64 = 30_000;

pub(crate) fn seconds(ms: u64) -> String {
    if ms < 120_000 { format!("{:.1} s", ms as f64 / 1000.0) } else { go::duration(Duration::from_secs(ms / 1000)) }
}

pub(crate) fn lag(status: &ReplicationStatus) -> String {
    let lag = format!("{}, {}", seconds(status.lag_ms), counted(status.lag_revisions.unsigned_abs(), "revision"));
    if status.delay_ms == 0 { lag } else { format!("{lag}; the delay is {}", seconds(status.delay_ms)) }
}

pub(crate) fn comparison(status: &ReplicationStatus) -> String {
    status.comparison.map_or("none yet".to_owned(), |BaseComparison { unix_ms, revision, is_equal }| {
        format!("{} at revision {revision}, {}", if is_equal { "equal" } else { "DIFFERENT" }, when(unix_ms))
    })
}

/// Each with its runbook.
pub(crate) fn problems(status: &ReplicationStatus) -> Vec<String> {
    let is_secondary = status.role() == Role::Secondary;
    let is_late = status.lag_ms > status.delay_ms + LAG_MS_MAX && status.successor.is_none();
    let is_unmarked = status.role() == Role::Primary && status.fork.is_some() && !status.is_fork_marked;
    [
        (status.role() == Role::Superseded, "this cluster never accepts writes again", "region-lost"),
        (status.successor.is_some(), "no cluster accepts writes until the switch ends", "no-primary"),
        (is_unmarked, "the old primary's archive is not marked yet, so it may accept writes", "region-lost"),
        (!status.problem.is_empty(), status.problem.as_str(), "secondary-lag"),
        (status.is_seeding, "it loads a new base, and serves no keys meanwhile", "secondary-lag"),
        (is_secondary && is_late, "nothing recent has arrived from the primary", "secondary-lag"),
        (is_secondary && status.comparison.is_some_and(|it| !it.is_equal), "its keys differ", "secondary-differs"),
    ]
    .into_iter()
    .filter(|(is_present, ..)| *is_present)
    .map(|(_, problem, runbook)| format!("{problem}; see docs/runbooks/{runbook}.md"))
    .collect()
}

to_json!(
    ReplicationStatus: status => Object::default()
        .message("header", status.header.as_ref())
        .always("role", status.role().as_str_name().to_lowercase())
        .always("epoch", status.epoch)
        .always("origin", &status.origin)
        .message("cluster", status.cluster.as_ref())
        .message("primary", status.primary.as_ref())
        .message("successor", status.successor.as_ref())
        .unless_zero("has_declined", status.has_declined)
        .unless_zero("obstacle", &status.obstacle)
        .always("delay_ms", status.delay_ms)
        .always("complete_unix_ms", status.complete_unix_ms)
        .always("lag_ms", status.lag_ms)
        .always("lag_revisions", status.lag_revisions)
        .unless_zero("problem", &status.problem)
        .unless_zero("is_seeding", status.is_seeding)
        .message("comparison", status.comparison.as_ref())
        .message("fork", status.fork.as_ref())
        .unless_zero("is_fork_marked", status.is_fork_marked),
    ReplicatedCluster: cluster => Object::default()
        .always("id", cluster.id)
        .always("name", &cluster.name)
        .always("client_urls", &cluster.client_urls)
        .always("archive_url", &cluster.archive_url)
        .always("timeline", &cluster.timeline),
    BaseComparison: comparison => Object::default()
        .always("unix_ms", comparison.unix_ms)
        .always("revision", comparison.revision)
        .always("is_equal", comparison.is_equal),
    Fork: fork => Object::default()
        .always("unix_ms", fork.unix_ms)
        .message("old_primary", fork.old_primary.as_ref())
        .message("old_successor", fork.old_successor.as_ref())
        .always("last_index", fork.last_index)
        .always("last_revision", fork.last_revision)
        .always("complete_unix_ms", fork.complete_unix_ms)
        .always("first_revision", fork.first_revision),
);
