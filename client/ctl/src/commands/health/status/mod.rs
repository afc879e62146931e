//! `status`: whether the cluster works, how many more failures it survives, and what to do about each problem.
//!
//! Exit codes: 0 no problem; 10 writes work, but there is a problem, or the loss of one zone would stop them; 11 no
//! writes; 2 no member answered. For a secondary, the writes are those that it copies from its primary.

mod output;
mod security;

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use holdfast_admin::Diagnosis;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::{Availability, MigrationPhase, ReplicationStatus};

use crate::failure::Failure;
use crate::output::{Format, write};
use crate::session::Session;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H\n";

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Repeat every two seconds
    #[arg(long)]
    watch: bool,
    /// Check each member against the checklist of SECURITY.md instead; exit code 10 with a finding
    #[arg(long, conflicts_with = "watch")]
    security: bool,
}

pub(crate) async fn status(session: &Session, args: StatusArgs) -> Result<(), Failure> {
    if args.security {
        return security::security(session).await;
    }
    let mut ticks = tokio::time::interval(WATCH_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut client = session.client.clone();
    loop {
        ticks.tick().await;
        let diagnosis = client.diagnose().await?;
        if args.watch && session.globals.write_out != Format::Json {
            write(if std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "\n" }.as_bytes())?;
        }
        session.printer.show(&diagnosis)?;
        if !args.watch {
            return outcome(&diagnosis);
        }
        // The given members may be the next to fail.
        if let Some(topology) = &diagnosis.topology {
            client = session.add_members(client, topology).await?;
        }
    }
}

fn outcome(diagnosis: &Diagnosis) -> Result<(), Failure> {
    let topology = diagnosis.topology.as_ref().ok_or_else(Failure::no_answer)?;
    let is_following = topology.replication.as_ref().is_some_and(ReplicationStatus::is_following);
    match topology.availability() {
        Availability::ReadOnly | Availability::NoLeader | Availability::NoQuorum => Err(Failure::unavailable()),
        _ if topology.are_writes_switched_off() => Err(Failure::unavailable()),
        _ if !topology.is_from_primary() && !is_following => Err(Failure::unavailable()),
        // During the copy, that is expected.
        _ if topology.is_blocked_by_migration() && topology.migration_phase() != MigrationPhase::Copying => {
            Err(Failure::unavailable())
        }
        _ if topology.tolerates_any_zone_loss && diagnosis.problems.is_empty() => Ok(()),
        _ => Err(Failure::at_risk()),
    }
}
