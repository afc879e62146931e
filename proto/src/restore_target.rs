//! The text form of restore targets, times and progress, which `holdfast` and `holdfastctl` share.

use std::fmt;

use chrono::{DateTime, Local, NaiveDateTime, NaiveTime, TimeZone};

use crate::v1::restore_target::Point;
use crate::v1::{ArchivedCluster, BackupProgress, RestorableRange, RestoreTarget};

const FORMS: &str =
    "use latest, revision 1234, 14:31, 14:31:05, 2025-06-30 14:31, 2025-06-30T14:31:05Z, or a time ago like 5m";
const AGE_UNITS_S: [(char, i64); 4] = [('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];
const BAR_WIDTH: u64 = 20;

impl RestoreTarget {
    pub const LATEST: Self = Self { point: None };

    pub fn revision(revision: i64) -> Self {
        Self { point: Some(Point::Revision(revision)) }
    }

    pub fn time(unix_s: u64) -> Self {
        Self { point: Some(Point::UnixS(unix_s)) }
    }

    /// Parses `latest`, `revision N` or `[time] T`. A time without an offset is local, and one without a date is today.
    /// `90s`, `5m`, `1h30m` and `1d` are that long ago.
    ///
    /// # Errors
    /// What is wrong, and the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_at(text, &Local::now())
    }

    fn parse_at<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Result<Self, String> {
        let after = |word| text.trim().strip_prefix(word).map(|rest: &str| rest.trim_start_matches([' ', ':', '=']));
        if text.trim() == "latest" {
            return Ok(Self::LATEST);
        }
        if let Some(number) = after("revision") {
            let revision = number.parse().ok().filter(|revision| *revision > 0);
            return revision.map(Self::revision).ok_or_else(|| format!("invalid revision: {number:?}; {FORMS}"));
        }
        let unix_s = parse_time(after("time").unwrap_or(text.trim()), now)?;
        let target = Self::time(u64::try_from(unix_s).map_err(|_| format!("time before 1970: {text}"))?);
        if unix_s > now.timestamp() {
            return Err(format!("time is in the future: {text} is {target}; add the date, or the offset from UTC"));
        }
        Ok(target)
    }
}

/// In seconds. Each unit occurs at most once, the largest first.
fn parse_age(text: &str) -> Option<i64> {
    let (mut rest, mut age_s) = (text, 0);
    for (unit, unit_s) in AGE_UNITS_S {
        if let Some((number, after)) = rest.split_once(unit) {
            age_s += i64::from(number.parse::<u32>().ok()?) * unit_s;
            rest = after;
        }
    }
    (rest.is_empty() && !text.is_empty()).then_some(age_s)
}

fn parse_time<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Result<i64, String> {
    if let Some(age_s) = parse_age(text) {
        return Ok(now.timestamp() - age_s);
    }
    let spaced = text.replacen('T', " ", 1);
    let mut with_offset = ["%F %T%.f%#z", "%F %R%#z"].iter().map(|form| DateTime::parse_from_str(&spaced, form));
    if let Some(time) = with_offset.find_map(Result::ok) {
        return Ok(time.timestamp());
    }
    let dated = ["%F %T", "%F %R"].iter().find_map(|form| NaiveDateTime::parse_from_str(&spaced, form).ok());
    let today = ["%T", "%R"].iter().find_map(|form| NaiveTime::parse_from_str(text, form).ok());
    let local = dated.or(today.map(|time| now.date_naive().and_time(time)));
    let local = local.ok_or_else(|| format!("invalid target: {text:?}; {FORMS}"))?;
    let time = now.timezone().from_local_datetime(&local).single();
    time.map(|time| time.timestamp()).ok_or_else(|| format!("clocks were changed at {text}; add the offset from UTC"))
}

/// In a form that [`RestoreTarget::parse`] accepts.
impl fmt::Display for RestoreTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.point {
            None => out.write_str("latest"),
            Some(Point::Revision(revision)) => write!(out, "revision {revision}"),
            Some(Point::UnixS(unix_s)) => out.write_str(&utc_text(unix_s.saturating_mul(1000))),
        }
    }
}

/// RFC 3339 in UTC, to the second.
pub fn utc_text(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| format!("{unix_ms} ms after 1970"), |time| time.format("%FT%TZ").to_string())
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "from {} (revision {})", utc_text(self.first_unix_ms), self.first_revision)?;
        write!(out, " to {}", utc_text(self.last_unix_ms))?;
        if self.last_revision > 0 { write!(out, " (revision {})", self.last_revision) } else { Ok(()) }
    }
}

impl fmt::Display for ArchivedCluster {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, members {}", self.name, self.members.join(","))?;
        if self.parent_timeline.is_empty() {
            return Ok(());
        }
        write!(out, ", restored from timeline {} at revision {}", self.parent_timeline, self.parent_revision)
    }
}

/// One line with a bar, the rate and the time left.
impl fmt::Display for BackupProgress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        out.write_str(&self.step)?;
        if self.total_bytes > 0 {
            let percent = (self.done_bytes.saturating_mul(100) / self.total_bytes).min(100);
            let bar: String = (0..BAR_WIDTH).map(|at| if at < percent * BAR_WIDTH / 100 { '#' } else { '-' }).collect();
            write!(out, " [{bar}] {percent}% of {:.1} MB", megabytes(self.total_bytes))?;
        }
        if self.done_bytes == 0 || self.step_elapsed_ms == 0 {
            return Ok(());
        }
        let rate = megabytes(self.done_bytes) * 1000.0 / self.step_elapsed_ms as f64;
        write!(out, ", {rate:.1} MB/s")?;
        match self.total_bytes.checked_sub(self.done_bytes) {
            Some(left) => write!(out, ", {:.0} s left", (megabytes(left) / rate).ceil()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let now = DateTime::parse_from_rfc3339("2025-06-30T15:00:00+02:00").unwrap();
        let target = RestoreTarget::parse_at(text, &now)?;
        assert_eq!(RestoreTarget::parse_at(&target.to_string(), &now), Ok(target));
        Ok(target.to_string())
    }

    #[test]
    fn targets_are_parsed_in_the_local_zone() {
        for (text, expected) in [
            ("latest", "latest"),
            ("revision 17", "revision 17"),
            ("revision:17", "revision 17"),
            ("14:31", "2025-06-30T12:31:00Z"),
            ("time 14:31:05", "2025-06-30T12:31:05Z"),
            ("90s", "2025-06-30T12:58:30Z"),
            ("1h30m", "2025-06-30T11:30:00Z"),
            ("time 2d", "2025-06-28T13:00:00Z"),
            ("2025-06-29 23:59", "2025-06-29T21:59:00Z"),
            ("2025-06-29T23:59:01.750Z", "2025-06-29T23:59:01Z"),
            ("2025-06-29T23:59-05:00", "2025-06-30T04:59:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_future_targets_are_rejected() {
        for text in ["", "1431", "revision", "revision 0", "revision -3", "25:00", "yesterday", "2025-06-29"] {
            assert!(parse(text).unwrap_err().contains("use latest"), "{text}");
        }
        for text in ["m", "-5m", "5ms", "5M", "1.5h", "30m1h", "1h30"] {
            assert!(parse(text).unwrap_err().contains("a time ago"), "{text}");
        }
        assert!(parse("99999d").unwrap_err().contains("before 1970"));
        assert!(parse("15:01").unwrap_err().contains("future"));
    }

    #[test]
    fn progress_shows_rate_and_time_left() {
        let step = "base".to_owned();
        let progress = BackupProgress { step, done_bytes: 25_000_000, total_bytes: 100_000_000, step_elapsed_ms: 500 };
        assert_eq!(progress.to_string(), "base [#####---------------] 25% of 100.0 MB, 50.0 MB/s, 2 s left");
    }
}
