//! `events` and `incident`: the journal of the cluster, and a report about a period of it.

mod incident;
mod output;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::{Event, EventsResponse};
use holdfast_proto::text::parse_past_time;

use self::incident::Incident;
use self::output::Timeline;
use crate::failure::{Failure, warn};
use crate::output::{Format, line};
use crate::session::Session;

/// Members that log the same within this time have seen the same thing.
const SAME_EVENT_MS: u64 = 5000;
const KINDS: [&str; 18] = [
    "alarm",
    "archive",
    "scrub",
    "configuration",
    "crash",
    "damage",
    "disk",
    "gameday",
    "leader",
    "member",
    "membership",
    "network",
    "overload",
    "repair",
    "replication",
    "restore",
    "switch",
    "upgrade",
];

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// A local time (14:31, 2025-06-30 14:31, 2025-06-30T14:31:05Z), or a time ago (90m)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    from: Option<u64>,
    /// The same [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    to: Option<u64>,
    /// Only these kinds, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = KINDS)]
    kind: Vec<String>,
    /// Only this many of the newest; 0 is all [default: 50, or all with --from]
    #[arg(long)]
    limit: Option<usize>,
}

#[derive(Debug, Args)]
pub(crate) struct IncidentArgs {
    /// Some minutes before it began: a local time (14:31, 2025-06-30 14:31, 2025-06-30T14:31:05Z), or a time ago (90m)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    from: u64,
    /// The same [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    to: Option<u64>,
}

fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The times are in Unix milliseconds.
async fn fetch(session: &Session, from: u64, to: Option<u64>) -> Result<EventsResponse, Failure> {
    if to.is_some_and(|to| to <= from) {
        return Err(Failure::args("--to must be later than --from"));
    }
    Ok(session.client.events(from..to.unwrap_or(u64::MAX)).await?)
}

/// Joins what several members have logged alike. Its `member` then lists them.
fn merged(events: Vec<Event>) -> Vec<Event> {
    let mut merged: Vec<Event> = Vec::new();
    for event in events {
        let is_recent =
            |other: &&mut Event| other.unix_ms + SAME_EVENT_MS >= event.unix_ms && !changes_peer(&event, other);
        let mut recent = merged.iter_mut().rev().take_while(is_recent);
        let is_alike = |other: &&mut Event| other.message == event.message && other.fields == event.fields;
        match recent.find(is_alike).filter(|other| other.member.split(',').all(|name| name != event.member)) {
            Some(other) => other.member = format!("{},{}", other.member, event.member),
            None => merged.push(event),
        }
    }
    merged
}

/// Whether `event` reports another state of the same peer. It must stay behind `earlier`, or an outage would seem over.
fn changes_peer(event: &Event, earlier: &Event) -> bool {
    let peer = event.fields.iter().find(|field| field.name == "peer_id");
    event.kind == earlier.kind && event.message != earlier.message && peer.is_some_and(|id| earlier.fields.contains(id))
}

pub(crate) async fn events(session: &Session, args: EventsArgs) -> Result<(), Failure> {
    let EventsResponse { mut events, silent_members, oldest_unix_ms, .. } =
        fetch(session, args.from.unwrap_or(0), args.to).await?;
    events.retain(|event| args.kind.is_empty() || args.kind.contains(&event.kind));
    // Programs get each member's own event.
    let mut events = if session.globals.write_out == Format::Json { events } else { merged(events) };
    let limit = args.limit.or(args.from.is_none().then_some(50)).filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let omitted = events.drain(..events.len().saturating_sub(limit)).len();
    if omitted > 0 {
        warn(&format!("Note: {omitted} older events are not shown; use --from or --limit"));
    }
    if args.from.is_some_and(|from| from < oldest_unix_ms) {
        warn(&format!("Note: the journal begins at {}", utc_text(oldest_unix_ms)));
    }
    session.printer.show(&Timeline(events))?;
    if !silent_members.is_empty() {
        warn(&format!("Note: no answer from {}; their last events may be missing", silent_members.join(", ")));
    }
    Ok(())
}

pub(crate) async fn incident(session: &Session, args: IncidentArgs) -> Result<(), Failure> {
    if session.globals.write_out != Format::Simple {
        return Err(Failure::feature("the report is Markdown; `events -w json` has its events"));
    }
    let EventsResponse { events, silent_members, oldest_unix_ms, .. } = fetch(session, args.from, args.to).await?;
    // The end is exclusive, and requests may have failed in the current second.
    let to = args.to.map_or_else(|| now_unix_s() + 1, |to| to.div_ceil(1000));
    let traffic = session.client.traffic(Duration::from_secs(to.saturating_sub(args.from / 1000)), Some(to)).await?;
    let incident = Incident { events: merged(events), silent_members, journal_begins_unix_ms: oldest_unix_ms, traffic };
    incident.markdown().trim_end().lines().try_for_each(line)
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::EventField;

    use super::*;

    #[test]
    fn only_alike_events_of_different_members_are_merged() {
        let events = [("n1", "a", 0), ("n2", "b", 1), ("n2", "a", 2), ("n1", "a", 3), ("n3", "b", 9000)];
        let events = events.map(|(member, message, unix_ms)| Event {
            member: member.to_owned(),
            message: message.to_owned(),
            unix_ms,
            ..Event::default()
        });
        let members: Vec<String> = merged(events.to_vec()).into_iter().map(|event| event.member).collect();
        assert_eq!(members, ["n1,n2", "n2", "n1", "n3"]);
    }

    #[test]
    fn second_outage_of_a_peer_is_not_merged_into_the_first() {
        let fields = vec![EventField { name: "peer_id".to_owned(), value: "3".to_owned() }];
        let events = [("n1", "unreachable"), ("n2", "reachable"), ("n2", "unreachable")].map(|(member, message)| {
            Event { member: member.to_owned(), message: message.to_owned(), fields: fields.clone(), ..Event::default() }
        });
        assert_eq!(merged(events.to_vec()), events);
    }
}
