//! `topology`: whether the cluster works, the members by zone, and the effect of losing a zone.
//!
//! Exit codes: 0 the cluster survives the loss of any one zone; 10 it accepts writes, but would not after the loss of
//! one more zone, or zones are not set; 11 it accepts no writes; 2 no member answered.

mod output;

use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::Availability;

use crate::failure::{Failure, warn};
use crate::session::Session;

pub(crate) async fn topology(session: &Session) -> Result<(), Failure> {
    let answer = session.client.topology().await?;
    session.printer.show(&answer)?;
    // Repeated on stderr, for people who run scripts that parse stdout.
    for warning in &answer.warnings {
        warn(&format!("WARNING: {warning}"));
    }
    match answer.availability() {
        _ if answer.are_writes_switched_off() => Err(Failure::unavailable()),
        Availability::Available | Availability::Unknown if answer.tolerates_any_zone_loss => Ok(()),
        Availability::Available | Availability::Unknown => Err(Failure::at_risk()),
        Availability::ReadOnly | Availability::NoLeader | Availability::NoQuorum => Err(Failure::unavailable()),
    }
}
