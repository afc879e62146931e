//! Output of `migrate`.

use holdfast_client::proto::v1::{
    BackupProgress, MigrationPhase, MigrationProgress, MigrationSource, MigrationStatus, SourceClients,
};

use crate::output::age::when;
use crate::output::replication::{comparison_text, seconds};
use crate::output::{ByteStyle, Object, Simple, Tabular, counted, go, lines, to_json};

const RUNBOOK: &str = "docs/runbooks/migration.md";

/// For a cluster that does not answer, or cannot check a login for lack of a quorum.
pub(super) const UNKNOWN_PHASE: &str = "The phase is unknown. If a cut-over has begun, the source may reject writes \
    until this cluster has a quorum again. Do not lift its fence before you have read docs/runbooks/migration.md.";

/// The output of `migrate status`.
pub(super) struct Report {
    pub(super) status: MigrationStatus,
    /// By a quorum.
    pub(super) is_confirmed: bool,
}

/// The output of the other commands.
pub(super) struct Outcome {
    status: MigrationStatus,
    headline: Option<String>,
}

impl Outcome {
    pub(super) fn new(status: MigrationStatus) -> Self {
        Self { status, headline: None }
    }

    pub(super) fn compared(status: MigrationStatus) -> Self {
        Self { headline: Some(format!("Comparison: {}", comparison_text(status.comparison))), status }
    }
}

pub(super) fn has_moved(status: &MigrationStatus) -> bool {
    matches!(status.phase(), MigrationPhase::Moved | MigrationPhase::Finished)
}

pub(super) fn problem(status: &MigrationStatus) -> Option<&str> {
    status.progress.as_ref().map(|progress| progress.problem.as_str()).filter(|problem| !problem.is_empty())
}

pub(super) fn has_signs(member: &SourceClients) -> bool {
    member.calls_per_s > 0 || member.watch_streams > 0 || member.keep_alive_streams > 0
}

fn prefix(status: &MigrationStatus) -> Option<String> {
    let prefix = status.source.as_ref().map(|source| &source.prefix).filter(|prefix| !prefix.is_empty());
    prefix.map(|prefix| ByteStyle::Raw.escaped(prefix))
}

fn endpoints(status: &MigrationStatus) -> String {
    status.source.as_ref().map(|source| source.endpoints.join(",")).unwrap_or_default()
}

/// With a prefix, the source is a Holdfast.
pub(super) fn source_name(status: &MigrationStatus) -> &'static str {
    if prefix(status).is_some() { "the source" } else { "etcd" }
}

/// One line for each member of the source that has other clients, or whose metrics cannot be read.
pub(super) fn client_lines(clients: &[SourceClients]) -> Vec<String> {
    let line = |member: &SourceClients| {
        if !member.error.is_empty() {
            return Some(format!("unknown at {}: {}", member.endpoint, member.error));
        }
        let signs = [
            (member.calls_per_s, "call", " per second"),
            (member.watch_streams, "watch stream", ""),
            (member.keep_alive_streams, "keep-alive stream", ""),
        ];
        let seen = signs.into_iter().filter(|(count, ..)| *count > 0);
        let seen: Vec<_> = seen.map(|(count, noun, unit)| counted(count, noun) + unit).collect();
        has_signs(member).then(|| format!("{} at {}", seen.join(", "), member.endpoint))
    };
    let lines: Vec<_> = clients.iter().filter_map(line).collect();
    if lines.is_empty() && !clients.is_empty() { vec!["no sign of any".to_owned()] } else { lines }
}

/// What the phase means for clients, and which command comes next.
pub(super) fn next_steps(status: &MigrationStatus) -> Vec<String> {
    let (source, revision) = (source_name(status), status.cutover_revision);
    let scope = prefix(status).map(|prefix| format!(" to {prefix}")).unwrap_or_default();
    let (state, next) = match status.phase() {
        MigrationPhase::None => (
            "No migration has been started on this cluster.".to_owned(),
            "`migrate check --from ENDPOINTS`, then `migrate start --from ENDPOINTS`".to_owned(),
        ),
        MigrationPhase::Copying => (
            format!("This cluster copies {source}, and serves no keys meanwhile. Clients must use {source}."),
            "wait until `migrate status` shows that it follows".to_owned(),
        ),
        MigrationPhase::Following => (
            format!("This cluster follows {source}, which still decides. Clients may use either."),
            "move all clients to this cluster's endpoints, then run `migrate cutover`".to_owned(),
        ),
        MigrationPhase::CuttingOver => (
            format!("A cut-over is under way, and writes{scope} wait. The cluster completes or undoes it by itself."),
            "`migrate cutover` waits for the result".to_owned(),
        ),
        MigrationPhase::Moved if problem(status).is_some() => {
            (format!("This cluster decides, after revision {revision}."), String::new())
        }
        MigrationPhase::Moved => (
            format!("This cluster decides, after revision {revision}; {source} accepts no writes{scope}."),
            match prefix(status) {
                None => "when no client uses etcd, stop it and run `migrate finish`".to_owned(),
                Some(prefix) => format!("when no client uses {prefix} at the source, run `migrate finish`"),
            },
        ),
        MigrationPhase::Finished => (
            format!("The migration is finished. This cluster decides, and no longer connects to {source}."),
            "if a user or a certificate was made for the migration, delete it".to_owned(),
        ),
        MigrationPhase::Aborted => (
            format!("The migration is aborted: {source} decides, and this cluster serves no keys."),
            format!("keep all clients on {source}; `migrate start` with the same source continues"),
        ),
        MigrationPhase::Failed => (
            "The migration has FAILED. This cluster serves no keys, and cannot continue.".to_owned(),
            format!("move all clients back to {source}, empty the members, and start again; see {RUNBOOK}"),
        ),
    };
    let reason = match status.phase() {
        _ if status.reason.is_empty() => None,
        MigrationPhase::Following => Some(format!("The last cut-over was undone: {}", status.reason)),
        _ => Some(format!("Reason: {}", status.reason)),
    };
    let problem = problem(status).map(|problem| format!("Problem: {problem}"));
    let next = match (&problem, status.phase()) {
        (Some(_), phase) if phase != MigrationPhase::Failed => format!("resolve the problem; see {RUNBOOK}"),
        _ => next,
    };
    [state].into_iter().chain(reason).chain(problem).chain([format!("Next: {next}")]).collect()
}

/// In place of [`next_steps`]. Only a quorum lifts a fence, and one member may not know of the last cut-over.
fn steps_without_quorum(status: &MigrationStatus) -> Vec<String> {
    use MigrationPhase::{Aborted, Copying, CuttingOver, Failed, Following};
    if !matches!(status.phase(), Copying | Following | CuttingOver | Aborted | Failed) {
        return next_steps(status);
    }
    let (source, endpoints) = (source_name(status), endpoints(status));
    let (list, lift) = match prefix(status) {
        None => {
            let etcdctl = format!("etcdctl --endpoints {endpoints}");
            (format!("`{etcdctl} alarm list` then shows CORRUPT"), format!("{etcdctl} alarm disarm"))
        }
        Some(prefix) => {
            let ctl = format!("holdfastctl --endpoints {endpoints} switch");
            (format!("`{ctl} list` then shows prefix-writes"), format!("{ctl} on prefix-writes --prefix {prefix}"))
        }
    };
    let cause = if status.phase() == CuttingOver { "A cut-over has begun, so" } else { "If a cut-over has begun," };
    vec![
        format!("This cluster has NO QUORUM. {cause} {source} may be fenced, and reject writes:"),
        format!("{list}."),
        "Next: start the members that are down. With a quorum, they complete or undo a cut-over by themselves.".into(),
        "Only if the quorum is lost for good:".to_owned(),
        "  1. Stop ALL members of this cluster, and empty them before they start again. Otherwise both sides may"
            .into(),
        "     accept writes. If the cut-over was completed, the writes since then are lost.".to_owned(),
        format!("  2. {lift}"),
        format!("  3. Move all clients back to {source}. See {RUNBOOK}."),
    ]
}

fn facts(status: &MigrationStatus) -> Vec<(&'static str, String)> {
    let (phase, progress) = (status.phase(), status.progress.clone().unwrap_or_default());
    let rate = match status.source.as_ref().map_or(0, |source| source.bytes_per_s_max) {
        0 => "no rate limit".to_owned(),
        rate => format!("read at up to {}/s", go::size(rate)),
    };
    let mut facts = vec![
        ("Phase", format!("{}, since {}", phase.name().replace('_', " "), when(status.phase_unix_ms))),
        ("Source", endpoints(status)),
        ("", format!("cluster {:x}, version {}, {rate}", status.source_cluster_id, status.source_version)),
    ];
    facts.extend(prefix(status).map(|prefix| ("Prefix", prefix)));
    facts.push(("Revision", status.header.unwrap_or_default().revision.to_string()));
    match phase {
        MigrationPhase::Copying => facts.extend(progress.copy.map(|copy| ("Copy", copy.to_string()))),
        MigrationPhase::Following | MigrationPhase::CuttingOver => {
            let revisions = counted(status.lag_revisions.max(0).unsigned_abs(), "revision");
            facts.push(("Lag", format!("{revisions}, at most {}", seconds(status.lag_ms))));
        }
        MigrationPhase::Moved if progress.held_leases > 0 => {
            let leases = counted(progress.held_leases, "lease");
            facts.push(("Held", format!("{leases}, renewed at the source or not checked there")));
        }
        _ => {}
    }
    facts.extend(has_moved(status).then(|| ("Cut-over", format!("after revision {}", status.cutover_revision))));
    if phase != MigrationPhase::Copying {
        facts.push(("Comparison", comparison_text(status.comparison)));
    }
    if matches!(phase, MigrationPhase::CuttingOver | MigrationPhase::Moved) && problem(status).is_none() {
        facts.push((
            "Fence",
            match prefix(status) {
                None => format!("alarm CORRUPT of memberID {}", status.fence_id),
                Some(_) => format!("switch prefix-writes with id {:x}", status.fence_id),
            },
        ));
    }
    let clients = client_lines(&status.clients).into_iter().enumerate();
    facts.extend(clients.map(|(index, line)| (if index == 0 { "Clients at etcd" } else { "" }, line)));
    facts
}

/// Labels and values in two columns. An empty label continues the one above.
pub(super) fn columns(facts: Vec<(&str, String)>) -> impl Iterator<Item = String> {
    facts.into_iter().map(|(label, value)| {
        let label = if label.is_empty() { String::new() } else { format!("{label}:") };
        format!("{label:<17}{value}")
    })
}

impl Simple for Report {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let Self { status, is_confirmed } = self;
        if status.phase() == MigrationPhase::None {
            return lines(next_steps(status).into_iter());
        }
        let steps = if *is_confirmed { next_steps(status) } else { steps_without_quorum(status) };
        lines(columns(facts(status)).chain([String::new()]).chain(steps))
    }
}

impl Simple for Outcome {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.headline.clone().into_iter().chain(next_steps(&self.status)))
    }
}

impl Tabular for Report {}
impl Tabular for Outcome {}

fn status_object(status: &MigrationStatus) -> Object {
    Object::default()
        .message("header", status.header.as_ref())
        .always("phase", status.phase().name())
        .always("phase_unix_ms", status.phase_unix_ms)
        .unless_zero("reason", &status.reason)
        .message("source", status.source.as_ref())
        .unless_zero("source_cluster_id", status.source_cluster_id)
        .unless_zero("source_version", &status.source_version)
        .message("progress", status.progress.as_ref())
        .always("lag_ms", status.lag_ms)
        .always("lag_revisions", status.lag_revisions)
        .message("comparison", status.comparison.as_ref())
        .unless_zero("fence_id", status.fence_id)
        .unless_zero("cutover_revision", status.cutover_revision)
        .messages("clients", &status.clients)
}

to_json!(
    Report: report => status_object(&report.status).always("is_confirmed", report.is_confirmed),
    Outcome: outcome => status_object(&outcome.status),
    MigrationSource: source => Object::default()
        .always("endpoints", &source.endpoints)
        .bytes("prefix", &source.prefix)
        .always("bytes_per_s_max", source.bytes_per_s_max),
    MigrationProgress: progress => Object::default()
        .always("complete_unix_ms", progress.complete_unix_ms)
        .always("source_revision", progress.source_revision)
        .unless_zero("problem", &progress.problem)
        .message("copy", progress.copy.as_ref())
        .always("held_leases", progress.held_leases),
    BackupProgress: copy => Object::default()
        .always("step", &copy.step)
        .always("done_bytes", copy.done_bytes)
        .always("total_bytes", copy.total_bytes)
        .always("step_elapsed_ms", copy.step_elapsed_ms),
    SourceClients: member => Object::default()
        .always("endpoint", &member.endpoint)
        .unless_zero("error", &member.error)
        .always("calls_per_s", member.calls_per_s)
        .always("watch_streams", member.watch_streams)
        .always("keep_alive_streams", member.keep_alive_streams),
);
