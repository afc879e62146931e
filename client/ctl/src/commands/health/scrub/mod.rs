//! `scrub`: compares the data of all members.
//!
//! Exit codes: 0 all members are equal; 10 a member has damaged or different data; 11 none has, but a member was not
//! compared; 2 no member answered.

mod output;

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};

use clap::Args;
use holdfast_admin::ScrubPace;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_client::proto::v1::{LastScrubResponse, ScrubResult, ScrubbedRange};

use self::output::ScrubOutcome;
use crate::failure::{Failure, warn};
use crate::flags::values;
use crate::output::go;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Compare now, instead of showing the result of the last daily scrub
    #[arg(long)]
    now: bool,
    /// With --now: only keys with this prefix
    #[arg(long, value_name = "PREFIX", requires = "now")]
    prefix: Option<OsString>,
    /// With --now: as slowly as the daily scrub, so that clients do not notice it
    #[arg(long, requires = "now")]
    paced: bool,
}

pub(crate) async fn scrub(session: &Session, args: ScrubArgs) -> Result<(), Failure> {
    let is_new = args.now;
    let outcome = if is_new { run(session, args).await? } else { last(session).await? };
    session.printer.show(&outcome)?;
    let worst = worst(&outcome.result);
    if !is_new && worst != Some(MemberResult::Equal) {
        warn("Note: members may have been repaired or have returned since then; `scrub --now` compares them again");
    }
    match worst {
        Some(MemberResult::Equal) => Ok(()),
        Some(MemberResult::NotCompared | MemberResult::Unknown) | None => Err(Failure::not_compared()),
        Some(MemberResult::Unreadable | MemberResult::Different | MemberResult::Disputed) => {
            Err(Failure::members_differ())
        }
    }
}

async fn run(session: &Session, args: ScrubArgs) -> Result<ScrubOutcome, Failure> {
    let has_terminal = std::io::stderr().is_terminal();
    let (mut ranges, mut bytes) = (Vec::new(), 0);
    let prefix = args.prefix.map(values::bytes).unwrap_or_default();
    let pace = if args.paced { ScrubPace::Background } else { ScrubPace::Full };
    let scrubbed = session.client.scrub(prefix, pace, |range| {
        bytes += range.bytes;
        if has_terminal {
            // Replaces the line. A closed terminal is ignored.
            let _ = write!(std::io::stderr(), "\r{} compared\x1b[K", go::size(bytes));
        }
        merge(&mut ranges, range);
    });
    let scrubbed = scrubbed.await;
    if has_terminal {
        warn("");
    }
    Ok(ScrubOutcome { result: scrubbed?, ranges })
}

fn worst(result: &ScrubResult) -> Option<MemberResult> {
    result.members.iter().map(|member| member.result()).max()
}

async fn last(session: &Session) -> Result<ScrubOutcome, Failure> {
    let LastScrubResponse { result, silent_members, .. } = session.client.last_scrub().await?;
    if !silent_members.is_empty() {
        warn(&format!("Note: no result from {}, which may have a newer one", silent_members.join(", ")));
    }
    let Some(result) = result else {
        return Err(Failure::error("no scrub yet since the members started: one begins after 10 minutes; use --now"));
    };
    let ScrubResult { differences, .. } = &result;
    Ok(ScrubOutcome { ranges: differences.clone(), result })
}

/// Joins adjacent ranges with the same result.
fn merge(ranges: &mut Vec<ScrubbedRange>, next: ScrubbedRange) {
    match ranges.last_mut() {
        Some(last) if last.members == next.members && !next.is_metadata => {
            last.end = next.end;
            last.rows += next.rows;
            last.bytes += next.bytes;
            (last.revision, last.compact_revision) = (next.revision, next.compact_revision);
        }
        _ => ranges.push(next),
    }
}
