//! `replication promote --force`: shows what is lost, waits for a confirmation, and promotes.

use std::time::Duration;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::cluster_text;
use holdfast_client::proto::v1::ReplicationStatus;
use holdfast_client::proto::v1::promote_request::Force;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_proto::text::{exact_utc_text, parse_past_time};
use tokio::time::{sleep, timeout};

use super::output::{Outcome, name};
use crate::failure::{Failure, warn};
use crate::input;
use crate::output::go;
use crate::output::replication::seconds;
use crate::session::Session;

/// An idle primary writes to its archive at least every minute.
const ALIVE_WITHIN_MS: u64 = 75_000;
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// The cluster accepts writes meanwhile, and keeps trying afterwards.
const MARK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(super) struct ForceArgs {
    /// Without the primary: loses the writes that have not arrived, and stops that cluster for good
    #[arg(long)]
    pub(super) force: bool,
    /// Keep only the writes before this time: 14:31 (today, local), 2025-06-30T14:31:05Z, or latest. Required on a
    /// delayed secondary
    #[arg(long, value_name = "TIME", num_args = 1..=3, requires = "force")]
    at: Vec<String>,
    /// The least revision to continue at, if the clock gives none above those issued
    #[arg(long, value_name = "N", requires = "force", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Do not wait for a confirmation
    #[arg(long, requires = "force")]
    yes: bool,
}

impl ForceArgs {
    /// 0 for all writes.
    fn at_unix_ms(&self) -> Result<u64, Failure> {
        match self.at.join(" ").as_str() {
            "" if self.at.is_empty() => Ok(0),
            "latest" => Ok(0),
            time => Ok(parse_past_time(time).map_err(|wrong| Failure::args(format!("--at: {wrong}")))?.max(1)),
        }
    }
}

pub(super) async fn promote(session: &Session, args: &ForceArgs) -> Result<(), Failure> {
    let (at_unix_ms, revision) = (args.at_unix_ms()?, args.revision.unwrap_or(0));
    let client = &session.client;
    let status = client.replication_status().await?;
    if status.role() == Role::Primary {
        return session.printer.show(&Outcome::primary(status, "was the primary already"));
    }
    if status.delay_ms > 0 && args.at.is_empty() {
        return Err(Failure::args(format!(
            "cluster {} stays {} behind on purpose; use --at TIME to stop before a mistake, or --at latest",
            name(&status),
            go::duration(Duration::from_millis(status.delay_ms))
        )));
    }
    let dry_run = Force { at_unix_ms, revision, dry_run: true, complete_unix_ms: 0 };
    let preview = client.with_timeout(DRY_RUN_TIMEOUT).promote_by_force(status.epoch, dry_run).await?;
    consequences(&status, &preview, at_unix_ms).iter().for_each(|line| warn(line));
    if !args.yes && !input::confirm("Type yes to promote: ") {
        return Err(Failure::error("not confirmed, nothing changed; type yes, or use --yes"));
    }
    // No more may be lost than was confirmed.
    let complete_unix_ms = preview.fork.as_ref().map_or(0, |fork| fork.complete_unix_ms);
    let force = Force { dry_run: false, complete_unix_ms, ..dry_run };
    let mut promoted = client.promote_by_force(preview.epoch, force).await?;
    let _marked_or_late = timeout(MARK_TIMEOUT, async {
        while !promoted.is_fork_marked {
            sleep(POLL_INTERVAL).await;
            promoted.is_fork_marked = client.replication_status().await.is_ok_and(|now| now.is_fork_marked);
        }
    })
    .await;
    session.printer.show(&outcome(promoted))
}

/// `preview` is the response of the dry run.
fn consequences(status: &ReplicationStatus, preview: &ReplicationStatus, at_unix_ms: u64) -> Vec<String> {
    let fork = preview.fork.clone().unwrap_or_default();
    let (old, age_ms) = (cluster_text(fork.old_primary.as_ref()), fork.unix_ms.saturating_sub(fork.complete_unix_ms));
    let mut lines = vec![
        format!("This makes cluster {} the primary by force. It is {}.", name(status), status.role_text()),
        // A delayed secondary knows the revision only once it has applied the writes.
        match fork.last_revision {
            0 => format!("  Kept:          the writes before {}", exact_utc_text(fork.complete_unix_ms)),
            revision => format!("  Kept:          revisions up to {revision}"),
        },
        format!(
            "  Lost at most:  the writes acknowledged since {} ({} ago)",
            exact_utc_text(fork.complete_unix_ms),
            seconds(age_ms)
        ),
        format!("  Continues at:  revision {}, or a little higher as the clock advances", fork.first_revision),
        "  Clients:       older revisions are compacted; watches must read again".to_owned(),
    ];
    let stopped = [&fork.old_primary, &fork.old_successor].map(Option::as_ref).into_iter().flatten();
    let condition = if status.successor.is_some() { "for good if it has further writes" } else { "FOR GOOD" };
    lines.extend(
        stopped.filter(|cluster| !status.is_from(Some(cluster))).map(|cluster| {
            format!("  Stopped:       cluster {cluster}, {condition}; to serve again, it must be emptied")
        }),
    );
    if status.delay_ms > 0 {
        lines.push("                 also any cluster that has become the primary within the delay".to_owned());
        lines.push("  Users:         the newest ones of the primary, whatever the time".to_owned());
    }
    if status.comparison.is_some_and(|comparison| !comparison.is_equal) {
        lines.push("WARNING: its keys differ from those of the primary; a restore of the archive may be better".into());
    }
    if !preview.problem.is_empty() {
        lines.push(format!("WARNING: the primary may be alive, and its archive may have more: {}", preview.problem));
    }
    if status.successor.is_some() {
        lines.push(
            "WARNING: a switchover is under way. If both clusters answer, repeat `replication switchover` instead: it \
             loses nothing."
                .to_owned(),
        );
    } else if at_unix_ms == 0 && age_ms < ALIVE_WITHIN_MS && status.role() == Role::Secondary {
        lines.push(format!(
            "WARNING: THE PRIMARY MAY BE ALIVE: cluster {old} wrote to its archive {} ago. If it answers, use \
             `replication switchover` instead: it loses nothing.",
            seconds(age_ms)
        ));
    }
    lines
}

fn outcome(status: ReplicationStatus) -> Outcome {
    let fork = status.fork.clone().unwrap_or_default();
    let mut outcome = Outcome::primary(status, "is the primary");
    outcome.lines.extend([
        format!(
            "Revision {} is followed by {}. No write from before {} is lost.",
            fork.last_revision,
            fork.first_revision,
            exact_utc_text(fork.complete_unix_ms)
        ),
        if outcome.status.is_fork_marked {
            "The old primary's archive is marked: that cluster stops accepting writes as soon as it reads the mark."
        } else {
            "The old primary's archive is NOT MARKED yet; this cluster keeps trying. `replication status` shows when \
             it is."
        }
        .to_owned(),
        "Stop the old primary, or keep clients away from it: if it lives on without its archive, it accepts writes, \
         which are lost, and its clients keep their locks. Only guarded writes on this cluster, and resources that \
         check fencing tokens, are safe against those clients."
            .to_owned(),
        "Next: `holdfastctl replication lost-writes`, and docs/runbooks/region-lost.md".to_owned(),
    ]);
    outcome
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::Fork;

    use super::*;

    #[test]
    fn switchover_is_advised_only_while_the_archive_advances_and_no_write_is_to_be_dropped() {
        let status = ReplicationStatus { role: Role::Secondary.into(), ..ReplicationStatus::default() };
        // An idle primary's last record may be a minute old.
        let cases = [(8000, 0, true), (60_000, 0, true), (90_000, 0, false), (8000, 1, false)];
        for (age_ms, at_unix_ms, is_advised) in cases {
            let fork = Some(Fork { unix_ms: 100_000, complete_unix_ms: 100_000 - age_ms, ..Fork::default() });
            let text = consequences(&status, &ReplicationStatus { fork, ..status.clone() }, at_unix_ms).join("\n");
            assert_eq!(text.contains("replication switchover"), is_advised, "{text}");
        }
    }
}
