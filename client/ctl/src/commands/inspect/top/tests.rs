//! The report of `top` is complete, safe for a terminal, and fits it.

use holdfast_client::Code;
use holdfast_client::proto::v1::{LaggingWatcher, LoadResponse, LoadRow, SampledCall};

use super::screen::Size;
use super::*;
use crate::output::{ByteStyle, Simple as _};

/// Each request has 1 kB, and takes 2 ms.
pub(super) fn row(name: &str, requests: u64) -> LoadRow {
    let (name, top_method) = (name.to_owned().into(), "Put".into());
    LoadRow { name, requests, bytes: requests * 1000, time_us: requests * 2000, top_method, ..LoadRow::default() }
}

/// Ten seconds in which the user `loader` dominates.
pub(super) fn sample() -> Sample {
    let (member, user) = ("n2".to_owned(), "web".to_owned());
    let (address, key) = ("10.0.0.8:40112".into(), "app/".into());
    let watcher = LaggingWatcher { member: member.clone(), user: user.clone(), address, key, lag_revisions: 900 };
    let (method, client) = ("Range".into(), "10.0.0.8".into());
    let load = LoadResponse {
        from_unix_s: 1000,
        to_unix_s: 1010,
        total: Some(row("", 18_005)),
        prefixes: vec![LoadRow { top_user: "loader".into(), ..row("batch/", 18_000) }, row("\x1b[2J", 5)],
        users: vec![row("loader", 18_000), row("web", 5)],
        clients: vec![row("10.0.0.7", 18_005)],
        lagging_watchers: vec![watcher],
        slowest: vec![SampledCall {
            member,
            method,
            user,
            client,
            bytes: 70,
            time_us: 1_500_000,
            ..Default::default()
        }],
        silent_members: vec!["n3".into()],
        ..LoadResponse::default()
    };
    Sample { load, by: By::Requests, prefix: Vec::new() }
}

fn report(sample: Sample) -> Report {
    Report { offender: Offender::find(&sample), sample }
}

#[test]
fn report_has_rates_shares_and_the_command() {
    let expected = r"1970-01-01T00:16:50Z, last 10 s, by requests: 1800 req/s, 1.8 MB/s, 3.6 s/s
No answer from n3: calls there are missing.
User loader has 100% of the requests. To limit it on each member:
  holdfastctl limits set --tenant-user loader --requests-per-second 100

SHARE  REQ/S  BYTES/S  TIME/S  PREFIX     MOSTLY
 100%   1800   1.8 MB   3.6 s  batch/     Put, loader
   0%    0.5    500 B  1.0 ms  \u{1b}[2J  Put

SHARE  REQ/S  BYTES/S  TIME/S  USER    MOSTLY
 100%   1800   1.8 MB   3.6 s  loader  Put
   0%    0.5    500 B  1.0 ms  web     Put

SHARE  REQ/S  BYTES/S  TIME/S  CLIENT    MOSTLY
 100%   1800   1.8 MB   3.6 s  10.0.0.7  Put

  WATCHER LAG  KEY   USER  ADDRESS         MEMBER
900 revisions  app/  web   10.0.0.8:40112  n2

SLOWEST  BYTES  KEY  METHOD  USER  CLIENT    MEMBER
  1.5 s   70 B  -    Range   web   10.0.0.8  n2
";
    assert_eq!(String::from_utf8(report(sample()).simple(ByteStyle::Raw)).unwrap(), expected);
}

#[test]
fn frame_fits_every_size_and_keeps_the_command_whole() {
    let mut sample = sample();
    sample.load.prefixes.extend((0..30).map(|number| row(&format!("{number}/").repeat(40), 1)));
    let (report, error) = (report(sample), Error::Unavailable { code: Code::Unavailable, message: "down".into() });
    for (columns, rows) in [(1, 1), (20, 5), (40, 24), (80, 24), (200, 60)] {
        let frame = report.fit(Size { columns, rows }, Some(&error), ByteStyle::Raw);
        let used_rows: usize = frame.iter().map(|line| line.chars().count().div_ceil(columns).max(1)).sum();
        assert!(used_rows <= rows, "{columns}x{rows}: {frame:#?}");
        if rows >= 24 {
            assert!(frame[0].starts_with("NOT UP TO DATE") && used_rows + 3 > rows.min(50), "{frame:#?}");
            assert!(frame.iter().any(|line| line.ends_with("--tenant-user loader --requests-per-second 100")));
            assert!(columns < 80 || frame.iter().any(|line| line.starts_with("SLOWEST")), "{frame:#?}");
        }
    }
}

#[test]
fn period_is_between_a_second_and_an_hour() {
    assert_eq!(["1s", "1h", "500ms", "61m"].map(|text| parse_period_s(text).ok()), [Some(1), Some(3600), None, None]);
}
