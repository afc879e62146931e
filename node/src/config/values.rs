//! Parsers of single values. Each returns the value, or what it expected.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_proto::text::{duration_text, parse_duration, parse_size, size_text};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(pub String);

pub fn expected<T>(what: impl Into<String>) -> Result<T, InvalidValue> {
    Err(InvalidValue(what.into()))
}

/// A whole number in a range, both bounds included.
pub fn number(least: u64, most: u64) -> impl Fn(&str) -> Result<u64, InvalidValue> + Clone {
    move |text| match text.trim().parse() {
        Ok(number) if (least..=most).contains(&number) => Ok(number),
        _ if most == u64::MAX => expected(format!("a whole number, {least} or more")),
        _ => expected(format!("a whole number from {least} to {most}")),
    }
}

/// A size in a range.
pub fn bytes(least: u64, most: u64) -> impl Fn(&str) -> Result<u64, InvalidValue> + Clone {
    move |text| match parse_size(text) {
        Ok(bytes) if bytes < least => expected(format!("at least {}", size_text(least))),
        Ok(bytes) if bytes > most => expected(format!("at most {}", size_text(most))),
        Ok(bytes) => Ok(bytes),
        Err(_) => expected("a whole number of bytes, or a size like 512MiB or 1.5GB"),
    }
}

/// With less than a MiB a second, a transfer could be taken for stalled.
pub fn snapshot_rate(text: &str) -> Result<u64, InvalidValue> {
    match bytes(0, u64::MAX)(text)? {
        rate if rate > 0 && rate < 1024 * 1024 => expected("at least 1MiB, or 0 for no limit"),
        rate => Ok(rate),
    }
}

pub fn switch(text: &str) -> Result<bool, InvalidValue> {
    match text.trim() {
        // All spellings that Go accepts.
        "true" | "TRUE" | "True" | "t" | "T" | "1" => Ok(true),
        "false" | "FALSE" | "False" | "f" | "F" | "0" => Ok(false),
        _ => expected("true or false"),
    }
}

pub fn duration(text: &str) -> Result<Duration, InvalidValue> {
    parse_duration(text).or_else(|_| expected("a length of time like 500ms, 10s, 1h30m or 7d, up to 292 years"))
}

pub fn positive_duration(text: &str) -> Result<Duration, InvalidValue> {
    match duration(text)? {
        Duration::ZERO => expected("a length of time above 0, like 10s"),
        duration => Ok(duration),
    }
}

/// From 1 to `most` of `unit`: a number as in etcd, or a duration.
pub fn in_unit(unit: Duration, most: u64) -> impl Fn(&str) -> Result<u64, InvalidValue> + Clone {
    move |text| {
        let exact = duration(text).ok().filter(|duration| duration.as_nanos().is_multiple_of(unit.as_nanos()));
        let count = exact.and_then(|duration| u64::try_from(duration.as_nanos() / unit.as_nanos()).ok());
        match text.trim().parse().ok().or(count) {
            Some(count) if (1..=most).contains(&count) => Ok(count),
            _ => {
                let [shortest, longest] = [unit, unit * most as u32].map(duration_text);
                expected(format!("a whole number from 1 to {most}, or a duration from {shortest} to {longest}"))
            }
        }
    }
}

/// The parts between commas that are not empty.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

pub fn list(text: &str) -> Result<Vec<String>, InvalidValue> {
    Ok(split_list(text).map(str::to_owned).collect())
}

pub fn path(text: &str) -> Result<PathBuf, InvalidValue> {
    std::path::absolute(text).or_else(|_| expected("a path"))
}

pub fn member_name(text: &str) -> Result<String, InvalidValue> {
    let is_name =
        !text.is_empty() && text.len() <= 255 && !text.contains([',', '=', '/']) && !text.contains(char::is_control);
    if is_name { Ok(text.to_owned()) } else { expected("a name of 1 to 255 bytes without ',', '=' and '/'") }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionMode {
    Periodic,
    Revision,
}

pub fn compaction_mode(text: &str) -> Result<CompactionMode, InvalidValue> {
    match text {
        "periodic" => Ok(CompactionMode::Periodic),
        "revision" => Ok(CompactionMode::Revision),
        _ => expected("periodic or revision"),
    }
}

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Hours or revisions, depending on the [`CompactionMode`].
    Count(i64),
    Time(Duration),
}

pub fn keep(text: &str) -> Result<Keep, InvalidValue> {
    match text.trim().parse() {
        Ok(count @ 0..) => Ok(Keep::Count(count)),
        _ => duration(text).map(Keep::Time).or_else(|time| expected(format!("a whole number, or {time}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_must_fit() {
        assert_eq!(["1h30m", "1.5h", "90min", "5400000000000ns"].map(duration), [5400; 4].map(seconds));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        for text in ["", "10", "s", "10x", "-1s", "1h30", "ten seconds", "200000d"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }

    fn seconds(count: u64) -> Result<Duration, InvalidValue> {
        Ok(Duration::from_secs(count))
    }

    #[test]
    fn number_with_an_implied_unit_may_be_a_duration() {
        let milliseconds = in_unit(Duration::from_millis(1), 2000);
        assert_eq!(["1500", "1500ms", "1.5s"].map(&milliseconds), [Ok(1500), Ok(1500), Ok(1500)]);
        for text in ["0", "3s", "1500us", "1.5"] {
            assert!(milliseconds(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn numbers_out_of_range_are_rejected() {
        assert_eq!(number(1, 9)("5"), Ok(5));
        assert_eq!(number(1, 9)("10"), expected("a whole number from 1 to 9"));
        assert_eq!(number(0, u64::MAX)("-1"), expected("a whole number, 0 or more"));
    }

    #[test]
    fn range_of_bytes_applies_after_the_unit() {
        assert_eq!([" 2KiB", "2Ki", "2.5kB", "2000"].map(bytes(2000, 3000)), [2048, 2048, 2500, 2000].map(Ok));
        assert_eq!(bytes(0, 2048)("3KiB"), expected("at most 2KiB"));
        assert_eq!(bytes(512 << 20, u64::MAX)("512MB"), expected("at least 512MiB"));
        for text in ["2 potatoes", "99999999999TiB", ""] {
            assert!(bytes(0, u64::MAX)(text).unwrap_err().0.contains("512MiB"), "{text:?}");
        }
    }
}
