//! The state of a secondary, for `replication`, `status`, `topology` and `probe`.

use std::time::Duration;

use holdfast_client::proto::cluster_text;
use holdfast_client::proto::v1::{BaseComparison, Fork, ReplicatedCluster, ReplicationStatus, Secondary};

use crate::output::age::when;
use crate::output::{Object, ToJson, counted, go, to_json};

pub(crate) fn seconds(ms: u64) -> String {
    if ms < 120_000 { format!("{:.1} s", ms as f64 / 1000.0) } else { go::duration(Duration::from_secs(ms / 1000)) }
}

pub(crate) fn lag(status: &ReplicationStatus) -> String {
    let lag = format!("{}, {}", seconds(status.lag_ms), counted(status.lag_revisions.unsigned_abs(), "revision"));
    with_delay(lag, status.delay_ms)
}

fn with_delay(lag: String, delay_ms: u64) -> String {
    if delay_ms == 0 { lag } else { format!("{lag}; the delay is {}", seconds(delay_ms)) }
}

/// A line for each secondary of a primary.
pub(crate) fn secondaries(status: &ReplicationStatus) -> impl Iterator<Item = String> {
    status.secondaries.iter().map(|secondary| {
        let (cluster, revision) = (cluster_text(secondary.cluster.as_ref()), secondary.revision);
        let stalled = if secondary.problem.is_empty() { "" } else { "STALLED " };
        with_delay(
            format!("{cluster}, {stalled}at revision {revision}; lag {}", seconds(secondary.lag_ms)),
            secondary.delay_ms,
        )
    })
}

pub(crate) fn comparison(status: &ReplicationStatus) -> String {
    comparison_text(status.comparison)
}

pub(crate) fn comparison_text(comparison: Option<BaseComparison>) -> String {
    comparison.map_or("none yet".to_owned(), |BaseComparison { unix_ms, revision, is_equal }| {
        format!("{} at revision {revision}, {}", if is_equal { "equal" } else { "DIFFERENT" }, when(unix_ms))
    })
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
        .unless_zero("is_fork_marked", status.is_fork_marked)
        .always("secondaries", status.secondaries.iter().map(ToJson::json).collect::<Vec<_>>())
        .always("warnings", &status.warnings),
    Secondary: secondary => Object::default()
        .message("cluster", secondary.cluster.as_ref())
        .always("reported_unix_ms", secondary.reported_unix_ms)
        .always("lag_ms", secondary.lag_ms)
        .always("delay_ms", secondary.delay_ms)
        .always("revision", secondary.revision)
        .unless_zero("problem", &secondary.problem),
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
