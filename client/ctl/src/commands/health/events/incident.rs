//! Output of `incident`: a post-incident report in Markdown, with graphs for Mermaid.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::{Event, TrafficResponse, TrafficSample};

use super::output::{details, printable, time};
use crate::output::go;

/// Warnings in the section "What happened". The timeline has all.
const FINDINGS_MAX: usize = 10;
const BRIEF_MS: u64 = 3000;
/// Requests that are affected this close to an end of the period may be so beyond it.
const EDGE_MS: u64 = 1000;
const READY: &str = "ready to serve client requests";

pub(super) struct Incident {
    /// By time.
    pub(super) events: Vec<Event>,
    pub(super) silent_members: Vec<String>,
    pub(super) journal_begins_unix_ms: u64,
    pub(super) traffic: TrafficResponse,
}

fn duration(ms: u64) -> String {
    go::duration(Duration::from_millis(ms))
}

/// For a table, and without Markdown of its own.
fn escaped(text: &str) -> String {
    let escape = |letter| ["\\|<*`[".contains(letter).then_some('\\'), Some(letter)];
    printable(text).chars().flat_map(escape).flatten().collect()
}

/// Events of one family report a fault and its end.
fn family(event: &Event) -> &str {
    match event.kind.as_str() {
        "damage" => "repair",
        "crash" => "member",
        kind => kind,
    }
}

fn field<'e>(event: &'e Event, name: &str) -> Option<&'e str> {
    event.fields.iter().find(|field| field.name == name).map(|field| field.value.as_str())
}

fn peer(event: &Event) -> Option<&str> {
    field(event, "peer_name")
}

/// Whether a later ordinary event shows that the fault is over.
fn ends(event: &Event, warning: &Event) -> bool {
    let is_back = |name: &str| event.message == READY && event.member == name;
    if warning.kind != "network" {
        return family(event) == family(warning) || is_back(&warning.member);
    }
    // Either side may have been the one that was cut off, and only a leader notices that a peer is back.
    let is_reached = |name: &str| ["network", "leader"].contains(&event.kind.as_str()) && peer(event) == Some(name);
    // A peer has no name before its first start is complete.
    let has_same_id = field(warning, "peer_id").is_some_and(|id| field(event, "peer_id") == Some(id));
    peer(warning).is_some_and(|name| is_back(name) || is_reached(name))
        || event.kind == "network" && (has_same_id || is_reached(&warning.member))
}

fn is_repetition(event: &Event, first: &Event) -> bool {
    event.message == first.message
        && ["peer_name", "switch"].iter().all(|name| field(event, name) == field(first, name))
}

fn is_warning(event: &Event) -> bool {
    event.level != "info"
}

impl Incident {
    /// Of all members together. The cluster counts as leaderless only while no member has a leader.
    fn steps(&self) -> Vec<TrafficSample> {
        let mut steps = BTreeMap::new();
        // A member that has started during a step has missed a part of it, so the earlier ones decide.
        let mut members: Vec<_> = self.traffic.members.iter().collect();
        members.sort_by_key(|member| member.started_unix_ms);
        for (member, sample) in members.iter().flat_map(|member| member.samples.iter().map(move |it| (member, it))) {
            let add = |sum: &mut TrafficSample| {
                sum.requests += sample.requests;
                sum.errors += sample.errors;
                sum.rejected += sample.rejected;
                sum.p99_us = sum.p99_us.max(sample.p99_us);
                if member.started_unix_ms <= sample.unix_s * 1000 {
                    sum.leaderless_ms = sum.leaderless_ms.min(sample.leaderless_ms);
                }
            };
            steps.entry(sample.unix_s).and_modify(add).or_insert(*sample);
        }
        steps.into_values().collect()
    }

    /// In Unix milliseconds, to a whole step.
    fn impact(&self, steps: &[TrafficSample]) -> Option<Range<u64>> {
        let mut affected = steps.iter().filter(|step| step.errors + step.rejected > 0 || step.leaderless_ms > 0);
        let first = affected.next()?;
        Some(
            first.unix_s * 1000..(affected.next_back().unwrap_or(first).unix_s + u64::from(self.traffic.step_s)) * 1000,
        )
    }

    /// Each warning with the time of its end. Without brief ones, as at each start, unless requests were affected
    /// meanwhile.
    fn faults(&self, affected: Option<&Range<u64>>) -> Vec<(&Event, Option<u64>)> {
        let with_end = |(at, warning): (usize, &'_ Event)| {
            let end = self.events[at + 1..].iter().find(|event| !is_warning(event) && ends(event, warning));
            (&self.events[at], end.map(|event| event.unix_ms))
        };
        let matters = |(warning, end): &(&Event, Option<u64>)| {
            let end = end.unwrap_or(u64::MAX);
            let has_impact = affected.is_some_and(|it| it.start <= end && warning.unix_ms <= it.end);
            warning.level == "error" || has_impact || end - warning.unix_ms >= BRIEF_MS
        };
        self.events.iter().enumerate().filter(|(_, event)| is_warning(event)).map(with_end).filter(matters).collect()
    }

    fn summary(&self, steps: &[TrafficSample]) -> Vec<String> {
        let sum = |of: fn(&TrafficSample) -> u64| steps.iter().map(of).sum::<u64>();
        let (requests, errors, rejected) = (sum(|it| it.requests), sum(|it| it.errors), sum(|it| it.rejected));
        let share = errors as f64 * 100.0 / requests.max(1) as f64;
        let slowest = steps.iter().map(|step| step.p99_us).max().unwrap_or(0);
        let impact = match steps {
            [] => "unknown: no member has traffic data of this period".to_owned(),
            _ => format!(
                "{errors} of {requests} requests failed ({share:.2} %), {rejected} were rejected; p99 of the slowest \
                 second {:.1} ms; {} without a leader",
                f64::from(slowest) / 1000.0,
                duration(sum(|it| it.leaderless_ms.into()))
            ),
        };
        let mut rows = vec!["| | |".to_owned(), "|---|---|".to_owned(), format!("| Impact | {impact} |")];
        let affected = self.impact(steps);
        let faults = self.faults(affected.as_ref());
        let warned = faults.first().map(|(warning, _)| *warning);
        let begins = affected.iter().map(|it| it.start).chain(warned.map(|event| event.unix_ms));
        let Some(began) = begins.min() else {
            let requests = if steps.is_empty() { "" } else { " and no failed request" };
            rows.push(format!("| Duration | no lasting warning{requests} in this period |"));
            return rows;
        };
        let detection = match (warned, &affected) {
            (None, _) => "no member has recorded a warning in this period".to_owned(),
            (Some(first), Some(affected)) if affected.start < first.unix_ms => {
                format!("at most {} after requests were first affected", duration(first.unix_ms - affected.start))
            }
            (Some(first), Some(affected)) => {
                format!("{} before requests were first affected", duration(affected.start - first.unix_ms))
            }
            (Some(_), None) if steps.is_empty() => "a member has warned; the effect on requests is unknown".to_owned(),
            (Some(_), None) => "a member has warned, and no counted request was affected".to_owned(),
        };
        let recovered = faults.iter().try_fold(0, |latest: u64, (_, end)| Some(latest.max((*end)?)));
        let ended = recovered.map(|at| at.max(affected.as_ref().map_or(0, |it| it.end)));
        let is_ongoing = affected.as_ref().is_some_and(|it| it.end + EDGE_MS >= self.traffic.to_unix_s * 1000);
        let lasted = match ended {
            Some(ended) if is_ongoing => {
                format!("{}, until {} or later; see `holdfastctl status`", duration(ended - began), utc_text(ended))
            }
            Some(ended) => format!("{}, until {}", duration(ended - began), utc_text(ended)),
            None => "no event of this period marks its end; see `holdfastctl status`".to_owned(),
        };
        let may_be_earlier = began < self.traffic.from_unix_s * 1000 + EDGE_MS;
        let earlier = if may_be_earlier { " or earlier; repeat with an earlier `--from`" } else { "" };
        rows.push(format!("| Began | {}{earlier} |", utc_text(began)));
        rows.push(format!("| Detection | {detection} |"));
        rows.push(format!("| Duration | {lasted} |"));
        rows.extend(
            affected.map(|it| format!("| Requests affected | {} to {} |", utc_text(it.start), utc_text(it.end))),
        );
        rows
    }

    /// The first of each distinct warning.
    fn findings(&self, steps: &[TrafficSample]) -> Vec<String> {
        let mut first: Vec<(&Event, usize)> = Vec::new();
        for (event, _) in self.faults(self.impact(steps).as_ref()) {
            match first.iter_mut().find(|(other, _)| is_repetition(event, other)) {
                Some((_, times)) => *times += 1,
                None => first.push((event, 1)),
            }
        }
        let finding = |(event, times): (&Event, usize)| {
            let again = if times > 1 { format!(" ({times} times)") } else { String::new() };
            let [member, message, details] = [&event.member, &event.message, &details(event)].map(|it| escaped(it));
            format!("1. {}, {member}: **{message}**{again}. {details}", time(event.unix_ms))
        };
        let findings: Vec<String> = first.into_iter().take(FINDINGS_MAX).map(finding).collect();
        if findings.is_empty() { vec!["No member has recorded a lasting warning.".to_owned()] } else { findings }
    }

    fn graph(&self, steps: &[TrafficSample], title: &str, value: impl Fn(&TrafficSample) -> f64) -> String {
        let TrafficResponse { from_unix_s, to_unix_s, step_s, .. } = self.traffic;
        let at = |unix_s| steps.iter().find(|step| step.unix_s == unix_s).map_or(0.0, &value);
        let values: Vec<f64> = (from_unix_s..to_unix_s).step_by(step_s.max(1) as usize).map(at).collect();
        let top = values.iter().copied().fold(1.0, f64::max).ceil();
        let values: Vec<String> = values.iter().map(|value| format!("{value:.1}")).collect();
        format!(
            "```mermaid\nxychart-beta\n  title \"{title}\"\n  x-axis \"seconds after {}\" 0 --> {}\n  \
             y-axis 0 --> {top}\n  line [{}]\n```\n",
            utc_text(from_unix_s * 1000),
            (values.len() as u64 - 1).max(1) * u64::from(step_s),
            values.join(", ")
        )
    }

    fn limits(&self) -> Vec<String> {
        let from_ms = self.traffic.from_unix_s * 1000;
        let silent = self
            .silent_members
            .iter()
            .map(|name| format!("- {} did not answer: its traffic is missing.", escaped(name)));
        let late = self.traffic.members.iter().filter(|member| member.started_unix_ms > from_ms).map(|member| {
            format!(
                "- {} started at {}: its earlier traffic is missing.",
                escaped(&member.name),
                utc_text(member.started_unix_ms)
            )
        });
        let begins = self.journal_begins_unix_ms;
        let journal = (begins > from_ms).then(|| format!("- The journal begins at {}.", utc_text(begins)));
        let always = [
            "- Members keep their traffic for a day, and count only the requests that reach them.",
            "- A request that its client gives up counts as failed only if it had a gRPC timeout.",
            "- Latencies are estimated from a histogram, and may be off by a factor of two.",
        ];
        silent.chain(late).chain(journal).chain(always.map(str::to_owned)).collect()
    }

    pub(super) fn markdown(&self) -> String {
        let (steps, step_s) = (self.steps(), f64::from(self.traffic.step_s));
        let row = |event: &Event| {
            let cells =
                [&time(event.unix_ms), &event.member, &event.level, &event.kind, &event.message, &details(event)];
            format!("| {} |", cells.map(|cell| escaped(cell)).join(" | "))
        };
        let head =
            ["| time | members | level | kind | event | details |", "|---|---|---|---|---|---|"].map(str::to_owned);
        let graphs = match steps.as_slice() {
            [] => vec!["No data.".to_owned()],
            steps => vec![
                self.graph(steps, "Requests per second", |step| step.requests as f64 / step_s),
                self.graph(steps, "Failed and rejected per second", |step| {
                    (step.errors + step.rejected) as f64 / step_s
                }),
                self.graph(steps, "Latency, p99 in ms", |step| f64::from(step.p99_us) / 1000.0),
            ],
        };
        let sections = [
            ("Summary", self.summary(&steps)),
            ("What happened", self.findings(&steps)),
            ("Graphs", graphs),
            ("Timeline", head.into_iter().chain(self.events.iter().map(row)).collect()),
            ("Limits of this report", self.limits()),
            ("Cause and follow-up", vec!["*To be written by the operators.*".to_owned()]),
        ];
        let [from, to] = [self.traffic.from_unix_s, self.traffic.to_unix_s].map(|unix_s| utc_text(unix_s * 1000));
        let sections = sections.map(|(title, lines)| format!("## {title}\n\n{}\n", lines.join("\n").trim_end()));
        format!("# Incident report, {from} to {to}\n\n{}", sections.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::{EventField, MemberTraffic};

    use super::*;

    fn report(events: &[(u64, &str, &str)]) -> String {
        incident(events).markdown()
    }

    fn incident(events: &[(u64, &str, &str)]) -> Incident {
        let sample = |unix_s, errors, leaderless_ms| TrafficSample {
            unix_s,
            requests: 50,
            errors,
            leaderless_ms,
            ..Default::default()
        };
        let member = |samples| MemberTraffic { samples, ..MemberTraffic::default() };
        let members = vec![
            member(vec![sample(10, 0, 1000), sample(11, 5, 1000), sample(12, 0, 0)]),
            member(vec![sample(10, 0, 0), sample(11, 1, 750), sample(12, 0, 0)]),
        ];
        let events = events.iter().map(|(unix_ms, level, kind)| {
            let [level, kind, message] = [*level, *kind, "a|b"].map(str::to_owned);
            Event { unix_ms: *unix_ms, level, kind, message, ..Event::default() }
        });
        let traffic = TrafficResponse { from_unix_s: 9, to_unix_s: 20, step_s: 1, members, header: None };
        Incident { events: events.collect(), silent_members: Vec::new(), journal_begins_unix_ms: 0, traffic }
    }

    #[test]
    fn impact_at_the_ends_of_the_period_may_go_beyond_them() {
        let mut incident = incident(&[]);
        let is_open = |incident: &Incident| ["or earlier", "or later"].map(|it| incident.markdown().contains(it));
        assert_eq!(is_open(&incident), [false, false]);
        (incident.traffic.from_unix_s, incident.traffic.to_unix_s) = (11, 13);
        assert_eq!(is_open(&incident), [true, true]);
    }

    #[test]
    fn report_without_traffic_claims_nothing_about_requests() {
        for events in [&[][..], &[(11_400, "warn", "network")]] {
            let mut incident = incident(events);
            incident.traffic.members.clear();
            let text = incident.markdown();
            assert!(!text.contains("was affected") && !text.contains("no failed request"), "{text}");
        }
    }

    #[test]
    fn restarted_leader_does_not_hide_the_time_without_one() {
        let mut incident = incident(&[]);
        let samples = vec![TrafficSample { unix_s: 11, ..Default::default() }];
        incident.traffic.members.insert(0, MemberTraffic { started_unix_ms: 11_900, samples, ..Default::default() });
        assert!(incident.markdown().contains("750ms without a leader"));
    }

    #[test]
    fn each_switch_is_a_finding() {
        let mut incident = incident(&[(11_000, "warn", "switch"), (11_400, "warn", "switch")]);
        for (event, value) in incident.events.iter_mut().zip(["watch-history", "prefix batch/"]) {
            event.fields.push(EventField { name: "switch".to_owned(), value: value.to_owned() });
        }
        assert_eq!(incident.findings(&[]).len(), 2);
    }

    #[test]
    fn warning_about_a_peer_without_a_name_ends() {
        let about = |id: &str, name: &str| {
            let fields = [("peer_id", id), ("peer_name", name)];
            let fields = fields.map(|(name, value)| EventField { name: name.to_owned(), value: value.to_owned() });
            Event { member: "n2".to_owned(), kind: "network".to_owned(), fields: fields.into(), ..Event::default() }
        };
        assert_eq!([about("a1", "n1"), about("a3", "n3")].map(|event| ends(&event, &about("a1", ""))), [true, false]);
    }

    #[test]
    fn brief_warning_without_impact_is_not_the_beginning() {
        let text = report(&[(2000, "warn", "disk"), (2500, "info", "disk"), (11_400, "warn", "network")]);
        assert!(text.contains("| Began | 1970-01-01T00:00:11Z |") && !text.contains("(2 times)"), "{text}");
    }

    #[test]
    fn report_has_impact_detection_and_duration() {
        let text = report(&[(11_400, "error", "damage"), (12_000, "warn", "repair"), (15_000, "info", "repair")]);
        for part in [
            "6 of 300 requests failed (2.00 %)",
            "750ms without a leader",
            "at most 400ms after",
            "| 4s, until",
            "a\\|b",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(
            report(&[(11_400, "warn", "network"), (15_000, "info", "leader")])
                .contains("no event of this period marks")
        );
    }
}
