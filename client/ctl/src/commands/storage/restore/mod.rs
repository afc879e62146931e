//! `restore`: brings the keys of a prefix back to an earlier time or revision, in the running cluster.
//!
//! Exit codes: 0 restored; 10 some keys were not, and the output names them.

mod output;

use std::ffi::OsString;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_admin::{KeyOutcome, PrefixRestore, RestoreEvent};
use holdfast_backup::ProgressLine;
use holdfast_client::proto::v1::RestoreTarget;

use self::output::{RestoreTotals, RestoredKey};
use crate::failure::{Failure, warn};
use crate::flags::values::explicit_prefix;
use crate::session::Session;

pub(crate) const HELP: &str = "\
Writes back what differs, as ordinary transactions. Each key is written only if it has not changed since it was
compared. Uses the cluster's history, or the archive if that is compacted.

  + deleted since, restored     ~ changed since, restored     - created since, deleted
  = created since, kept         ! not restored

A time without an offset is local time, and means the state before it.";

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Keys that begin with this
    #[arg(long, required_unless_present = "all")]
    prefix: Option<OsString>,
    /// All keys
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// revision N, a time (14:31, 14:31:05, 2025-06-30 14:31, 2025-06-30T14:31:05Z), or a time ago (5m)
    #[arg(long, value_name = "TARGET", num_args = 1..=3, required = true)]
    to: Vec<String>,
    /// Read the target, which may be `latest`, from the archive of an earlier cluster; its ID, or its timeline
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
    /// Show the differences with their values, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Write only what the dry run that printed this revision has shown; keys that differ from then are conflicts
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    as_shown_at: Option<i64>,
    /// Also delete keys that were created since
    #[arg(long)]
    delete_newer: bool,
    /// Restore keys whose lease is gone, without a lease; they will not expire
    #[arg(long)]
    without_lease: bool,
}

pub(crate) async fn restore(session: &Session, args: RestoreArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let target = RestoreTarget::parse(&args.to.join(" "))
        .map_err(|wrong| Failure::args(format!("--to: {}", wrong.replace("latest, ", ""))))?;
    let restore = PrefixRestore {
        prefix: explicit_prefix(args.prefix, args.all)?.into(),
        target,
        timeline: args.timeline,
        deletes_newer: args.delete_newer,
        drops_lost_leases: args.without_lease,
        is_dry_run: args.dry_run,
        compared_revision: args.as_shown_at,
    };
    let mut totals = RestoreTotals { target, is_dry_run: args.dry_run, ..RestoreTotals::default() };
    let (mut line, mut printed) = (ProgressLine::new(), Ok(()));
    let restoring = session.client.restore_prefix(&restore, |event| match event {
        RestoreEvent::Progress(progress) => line.show(progress),
        RestoreEvent::Warning(warning) => {
            line.clear();
            warn(&format!("Warning: {warning}"));
        }
        RestoreEvent::Comparing { .. } if args.dry_run => {}
        // Now, because the command may be interrupted.
        RestoreEvent::Comparing { revision } => {
            line.clear();
            warn(&format!("The state before this restore is revision {revision}. If it is interrupted, repeat it."));
        }
        RestoreEvent::Key(difference, outcome) => {
            line.clear();
            *match outcome {
                KeyOutcome::Restored | KeyOutcome::RestoredWithoutLease => &mut totals.restored,
                KeyOutcome::Deleted => &mut totals.deleted,
                KeyOutcome::KeptNewer => &mut totals.kept_newer,
                KeyOutcome::LeaseGone => &mut totals.lease_gone,
                KeyOutcome::Conflict | KeyOutcome::TooLarge => &mut totals.not_written,
            } += 1;
            // A reader that has left must not interrupt the restore.
            if printed.is_ok() {
                printed = session.printer.show(&RestoredKey { difference, outcome, has_values: args.dry_run });
            }
        }
    });
    let summary = restoring.await;
    drop(line);
    if summary.is_err() && !args.dry_run && totals.restored + totals.deleted > 0 {
        warn(&format!(
            "THE PREFIX IS RESTORED IN PART: {} keys restored, {} deleted.",
            totals.restored, totals.deleted
        ));
    }
    totals.summary = summary?;
    if !args.dry_run {
        let RestoreTotals { restored, deleted, .. } = totals;
        let prefix = restore.prefix[..restore.prefix.len().min(200)].escape_ascii();
        let detail = format!("prefix \"{prefix}\" to {target}: {restored} keys restored, {deleted} deleted");
        // Only the role root may record events, and the restore is done.
        let _recorded = session.client.record_event("restore", "prefix restored", &detail).await;
    }
    printed?;
    session.printer.show(&totals)?;
    if totals.lease_gone + totals.not_written > 0 { Err(Failure::at_risk()) } else { Ok(()) }
}
