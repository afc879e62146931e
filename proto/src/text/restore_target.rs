//! The text form of restore targets, times and progress, which `holdfast` and `holdfastctl` share.

use std::fmt;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use super::time::{TimeError, exact_utc_text, parse_past_time_at};
use crate::v1::restore_target::Point;
use crate::v1::{ArchivedCluster, BackupProgress, RestorableRange, RestoreTarget};

const BAR_WIDTH: u64 = 20;

impl RestoreTarget {
    /// Parses `latest`, `revision N` or `[time] T`. A time without an offset is local, and one without a date is today.
    /// `90s`, `1.5h` and `10 minutes ago` are that long ago.
    ///
    /// # Errors
    /// What is wrong, and the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_at(text, &ZonedDateTime::now())
    }

    /// Like [`Self::parse`], but a time without an offset is in UTC, and the present is given.
    ///
    /// # Errors
    /// What is wrong, and the accepted forms.
    pub fn parse_in_utc(text: &str, now_unix_ms: u64) -> Result<Self, String> {
        let now = Timestamp::from_millisecond(now_unix_ms.cast_signed()).map_err(|error| error.to_string())?;
        Self::parse_at(text, &now.to_zoned_datetime(TimeZone::UTC))
    }

    fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Self, String> {
        let invalid = || format!("invalid target: {text:?}; use latest, revision 1234, {}", TimeError::FORMS);
        let after = |word| text.trim().strip_prefix(word).map(|rest: &str| rest.trim_start_matches([' ', ':', '=']));
        if text.trim() == "latest" {
            return Ok(Self::LATEST);
        }
        if let Some(number) = after("revision") {
            return number.parse().ok().filter(|revision| *revision > 0).map(Self::revision).ok_or_else(invalid);
        }
        match parse_past_time_at(after("time").unwrap_or(text), now) {
            Ok(unix_ms) => Ok(Self::time_ms(unix_ms)),
            Err(TimeError::Invalid(_)) => Err(invalid()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// In a form that [`RestoreTarget::parse`] accepts.
impl fmt::Display for RestoreTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.point, self.unix_ms()) {
            (Some(Point::Revision(revision)), _) => write!(out, "revision {revision}"),
            (_, Some(unix_ms)) => out.write_str(&exact_utc_text(unix_ms)),
            _ => out.write_str("latest"),
        }
    }
}

impl RestorableRange {
    /// The times that restore the first and the last revision.
    pub fn targets(&self) -> [RestoreTarget; 2] {
        [self.first_unix_ms, self.last_unix_ms].map(|written_ms| RestoreTarget::time_ms(written_ms.saturating_add(1)))
    }
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, last] = self.targets();
        write!(out, "from {first} (revision {}) to {last}", self.first_revision)?;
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
        let berlin = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = ZonedDateTime::new("2025-06-30T15:00:00+02:00".parse().unwrap(), berlin);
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
            ("2025-06-29T23:59:01.750Z", "2025-06-29T23:59:01.750Z"),
            ("2025-06-29 23:59:01.5", "2025-06-29T21:59:01.500Z"),
            ("09:55:22.716307+00", "2025-06-30T09:55:22.716Z"),
            ("9:55 UTC", "2025-06-30T09:55:00Z"),
            ("2025-06-29", "2025-06-28T22:00:00Z"),
            ("2025-06-29 UTC", "2025-06-29T00:00:00Z"),
            ("2025-06-29 23:59:01 +0000 UTC", "2025-06-29T23:59:01Z"),
            ("2025-06-29 23:59:01 +0530", "2025-06-29T18:29:01Z"),
            ("1.5h", "2025-06-30T11:30:00Z"),
            ("10 minutes ago", "2025-06-30T12:50:00Z"),
            ("now", "2025-06-30T13:00:00Z"),
            ("2025-06-29T23:59-05:00", "2025-06-30T04:59:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_future_targets_are_rejected() {
        for text in ["", "1431", "revision", "revision 0", "revision -3", "25:00", "yesterday", "2025-02-31"] {
            assert!(parse(text).unwrap_err().contains("use latest"), "{text}");
        }
        for text in ["0", "m", "-5m", "5M", "1h30", "ago", "14:31 CET", "20250629"] {
            assert!(parse(text).unwrap_err().contains("a time ago"), "{text}");
        }
        assert!(parse("99999d").unwrap_err().contains("before 1970"));
        assert!(parse("2025-03-30 02:30").unwrap_err().contains("clocks were changed"));
        assert!(parse("2024-10-27 02:30").unwrap_err().contains("clocks were changed"));
        assert!(parse("15:01").unwrap_err().contains("future"));
    }

    #[test]
    fn progress_shows_rate_and_time_left() {
        let step = "base".to_owned();
        let progress = BackupProgress { step, done_bytes: 25_000_000, total_bytes: 100_000_000, step_elapsed_ms: 500 };
        assert_eq!(progress.to_string(), "base [#####---------------] 25% of 100.0 MB, 50.0 MB/s, 2 s left");
    }
}
