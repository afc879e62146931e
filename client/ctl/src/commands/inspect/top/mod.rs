//! `top`: the prefixes, users and clients that load the cluster, over all members.

mod offender;
mod output;
mod sample;
mod screen;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::LoadRequest;
use holdfast_client::{Client, Error};

use self::offender::Offender;
use self::output::Report;
use self::sample::{By, Sample};
use self::screen::Screen;
use crate::failure::{Failure, warn};
use crate::flags::values::bytes;
use crate::flags::values::positive_duration;
use crate::interruption::Interruptions;
use crate::output::{Format, line};
use crate::session::Session;

pub(crate) const HELP: &str = "\
The numbers are estimates from a sample of the calls. A call counts for its first key, and the events of a watch count
as bytes. TIME/S is the sum of the calls' durations in each second. Without the role root or holdfast:monitor, only
your own calls count.";

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Members keep no older calls.
const PERIOD_S_MAX: u32 = 3600;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Count only calls whose first key has this prefix
    prefix: Option<OsString>,
    /// What makes a load heavy
    #[arg(long, value_enum, default_value = "requests")]
    by: By,
    /// How far back to count, up to 1h; above a minute, in whole minutes
    #[arg(long, default_value = "10s", value_parser = parse_period_s)]
    period: u32,
    /// Maximum number of rows in each list
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Print once and exit [default if the output is no terminal]
    #[arg(long)]
    once: bool,
    /// Repeat every two seconds [default on a terminal]
    #[arg(long, conflicts_with = "once")]
    watch: bool,
}

fn parse_period_s(text: &str) -> Result<u32, String> {
    let period = positive_duration(text)?;
    let period_s = u32::try_from(period.as_secs()).ok().filter(|_| period.subsec_nanos() == 0);
    period_s.filter(|period_s| *period_s <= PERIOD_S_MAX).ok_or_else(|| "use 1s to 1h, in whole seconds".to_owned())
}

pub(crate) async fn top(session: &Session, args: TopArgs) -> Result<(), Failure> {
    // A first failure ends the command, because its likely cause is a wrong flag.
    let mut report = fetch(&session.client, &args).await?;
    let is_terminal = std::io::stdout().is_terminal();
    if args.once || !(args.watch || is_terminal) {
        return session.printer.show(&report);
    }
    let mut interruptions = Interruptions::listen()?;
    let screen = (is_terminal && session.globals.write_out == Format::Simple).then(Screen::enter).transpose()?;
    tokio::select! {
        biased;
        _ = interruptions.next() => {}
        failure = refresh(session, &args, &mut report, screen.as_ref()) => failure?,
    }
    let Some(screen) = screen else { return Ok(()) };
    drop(screen);
    // Text cannot be selected well on a screen that is redrawn.
    report.advice(session.globals.byte_style()).iter().try_for_each(|text| line(text))
}

/// Shows `report`, and replaces it at intervals. Ends only if the output fails.
async fn refresh(
    session: &Session,
    args: &TopArgs,
    report: &mut Report,
    screen: Option<&Screen>,
) -> Result<(), Failure> {
    let (mut client, mut error) = (session.client.clone(), None::<Error>);
    loop {
        match (screen, &error) {
            (Some(screen), _) => screen.draw(|size| report.fit(size, error.as_ref(), session.globals.byte_style()))?,
            (None, None) => session.printer.show(report)?,
            (None, Some(error)) => warn(&format!("Warning: refresh failed, retrying: {error}")),
        }
        (client, ()) = tokio::join!(with_all_members(session, client), tokio::time::sleep(REFRESH_INTERVAL));
        error = fetch(&client, args).await.map(|newer| *report = newer).err();
    }
}

/// The given members may be the next to fail.
async fn with_all_members(session: &Session, client: Client) -> Client {
    let Ok(topology) = client.with_timeout(REFRESH_INTERVAL).topology().await else { return client };
    let wider = session.add_members(client.clone(), &topology).await;
    wider.map_or(client, |wider| session.globals.request.apply(wider))
}

async fn fetch(client: &Client, args: &TopArgs) -> Result<Report, Error> {
    let prefix = args.prefix.clone().map(bytes).unwrap_or_default();
    let measure = args.by.to_measure().into();
    let request = LoadRequest { seconds: args.period, measure, prefix: prefix.clone().into(), limit: args.limit };
    let sample = Sample { load: client.load(request).await?, by: args.by, prefix };
    let offender = match Offender::find(&sample) {
        // Without the present limits, the command might raise one.
        Some(offender) => client.policy_serializable().await.ok().map(|policy| offender.with_present_limit(&policy)),
        None => None,
    };
    Ok(Report { sample, offender })
}

#[cfg(test)]
mod tests;
