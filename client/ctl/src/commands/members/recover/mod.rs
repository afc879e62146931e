//! `recover`: shows the plan of a recovery, waits for a confirmation, and follows its execution.
//!
//! The members make all decisions (`node/recovery/`). `search.rs` finds the one that has the plan.

mod output;
mod search;
mod set_aside;

use std::time::{Duration, Instant};

use clap::Args;
use holdfast_backup::ProgressLine;
use holdfast_client::proto::v1::recovery_status::{Done, Status};
use holdfast_client::proto::v1::{RecoveryPlan, RecoveryRequest, RestoreTarget};
use tokio::time::sleep;

use self::output::{Recovered, ShownPlan};
use self::search::{Found, Member, Search};
use super::peer_port::PeerPortArgs;
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::input;
use crate::session::Session;

pub(crate) const HELP: &str = "\
Without --to and --undo, it is for a cluster that has lost its quorum for good, and takes a survivor or the archive,
whichever has more. One member begins a new cluster; the others set their data aside, and join. If the command is
interrupted, run it again. It needs root, or if all members are empty, a member's peer certificate. The exit code is
10 if the new cluster exists, but was not seen serving.";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Take the cluster back, also if it works: revision N, or a time: 14:31 (today, local), 2025-06-30T14:31:05Z
    #[arg(long, value_name = "TARGET", num_args = 1..=3, groups = ["action", "back"])]
    to: Vec<String>,
    /// Go back to the data that the last recovery has set aside
    #[arg(long, groups = ["action", "back"])]
    undo: bool,
    /// Only list the writes that were set aside [default: those of the member that has most]
    #[arg(long, value_name = "MEMBER", num_args = 0..=1, default_missing_value = "", group = "action")]
    #[arg(conflicts_with = "dry_run")]
    lost_writes: Option<String>,
    /// Only delete the data that was set aside, on all members
    #[arg(long, group = "action")]
    discard: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for a confirmation
    #[arg(long)]
    yes: bool,
    /// Repeat the last --to or --undo; otherwise that is reported as done
    #[arg(long, requires = "back")]
    again: bool,
    /// Take the survivor, although the archive has more
    #[arg(long, conflicts_with = "action")]
    without_archive: bool,
    /// The cluster in the archive, if the members cannot choose: its ID, or its timeline
    #[arg(long, value_name = "ID", conflicts_with_all = ["undo", "lost_writes", "discard"])]
    timeline: Option<String>,
    /// How long to wait for members that start, and for the new cluster. A restore may take longer
    #[arg(long, default_value = "30s", value_parser = positive_duration)]
    timeout: Duration,
    #[command(flatten)]
    peer_port: PeerPortArgs,
}

impl RecoverArgs {
    fn request(&self) -> Result<RecoveryRequest, Failure> {
        let to = (!self.to.is_empty()).then(|| RestoreTarget::parse(&self.to.join(" "))).transpose();
        let to = to.map_err(|wrong| Failure::args(format!("--to: {wrong}")))?;
        Ok(RecoveryRequest {
            to: to.filter(|to| *to != RestoreTarget::LATEST),
            is_undo: self.undo,
            timeline: self.timeline.clone().unwrap_or_default(),
            ignores_archive: self.without_archive,
            is_repetition: self.again,
        })
    }

    fn confirm(&self, question: &str) -> Result<(), Failure> {
        match self.yes || input::confirm(question) {
            true => Ok(()),
            false => Err(Failure::error("not confirmed, nothing changed; type yes, or use --yes")),
        }
    }
}

pub(crate) async fn recover(session: &Session, args: &RecoverArgs) -> Result<(), Failure> {
    if let Some(member) = &args.lost_writes {
        return set_aside::list_lost_writes(session, member).await;
    }
    session.printer.reject_table()?;
    if args.discard {
        return set_aside::discard(session, args).await;
    }
    let (search, request) = (Search { session, args, clients: Default::default() }, args.request()?);
    let (host, fingerprint) = match search.until_found(&request).await? {
        (host, Found::Done(done)) => {
            let is_serving = done.is_serving || wait_until_serving(&search, &host, done.fingerprint).await;
            return finish(session, &Recovered { done: Done { is_serving, ..done }, is_new: false, request });
        }
        (_, Found::Running(_)) if args.dry_run => return Err(Failure::error("this recovery is running already")),
        (host, Found::Running(fingerprint)) => {
            warn("Note: this recovery is running already; waiting for it");
            (host, fingerprint)
        }
        (host, Found::Plan(plan)) => {
            let (fingerprint, shown) = (plan.fingerprint, ShownPlan { plan, request: &request });
            if args.dry_run {
                return session.printer.show(&shown);
            }
            shown.lines().iter().for_each(|line| warn(line));
            args.confirm(&shown.question())?;
            (host, fingerprint)
        }
    };
    let (host, done) = execute(&search, &request, host, fingerprint).await?;
    done.warnings.iter().for_each(|warning| warn(&format!("WARNING: {warning}")));
    let is_serving = wait_until_serving(&search, &host, done.fingerprint).await;
    finish(session, &Recovered { done: Done { is_serving, ..done }, is_new: true, request })
}

fn finish(session: &Session, recovered: &Recovered) -> Result<(), Failure> {
    session.printer.show(recovered)?;
    if recovered.done.is_serving { Ok(()) } else { Err(Failure::at_risk()) }
}

async fn execute(
    search: &Search<'_>,
    request: &RecoveryRequest,
    mut host: Member,
    fingerprint: u64,
) -> Result<(Member, Done), Failure> {
    let mut progress_line = ProgressLine::new();
    loop {
        match search.execute(&host, fingerprint).await? {
            Some(Status::Done(done)) => return Ok((host, done)),
            Some(Status::Running(running)) => progress_line.show(&running.progress.unwrap_or_default()),
            // The member has restarted, before or after the switch.
            _ => {
                progress_line.clear();
                sleep(POLL_INTERVAL).await;
                let found = search.until_found(&RecoveryRequest { is_repetition: false, ..request.clone() }).await;
                let advice = |it: Failure| Failure::error(format!("outcome unknown, run this again: {}", it.message()));
                host = match found.map_err(advice)? {
                    (host, Found::Done(done)) if done.fingerprint == fingerprint || !request.is_repetition => {
                        return Ok((host, done));
                    }
                    (host, Found::Running(same) | Found::Plan(RecoveryPlan { fingerprint: same, .. }))
                        if same == fingerprint =>
                    {
                        host
                    }
                    _ => return Err(Failure::error("the plan has changed, and was not executed; run this again")),
                };
            }
        }
    }
}

/// Returns false after `--timeout`, and at once if the new cluster does not let this user in.
async fn wait_until_serving(search: &Search<'_>, host: &Member, fingerprint: u64) -> bool {
    let deadline = Instant::now() + search.args.timeout;
    let endpoints = search.session.endpoints.iter().cloned().map(Member::Running);
    let members: Vec<_> = if let Member::Running(_) = host { vec![host.clone()] } else { endpoints.collect() };
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        for member in &members {
            match search.execute(member, fingerprint).await {
                Ok(Some(Status::Done(done))) if done.is_serving => return true,
                Ok(_) => {}
                Err(_rejected) => return false,
            }
        }
    }
    false
}
