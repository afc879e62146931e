//! Points in time, as milliseconds after 1970.

use std::fmt;

use jiff::civil::Date;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use super::parse_duration;

const DATE_FORMATS: [&str; 4] = ["%F ", "%FT", "%Ft", ""];
const CLOCK_FORMATS: [&str; 2] = ["%T%.f", "%R"];
const OFFSET_FORMATS: [&str; 3] = ["", " %:::z", " %z"];
const UTC_NAMES: [&str; 5] = ["UTC", "utc", "GMT", "Z", "z"];

/// Why a text is not accepted as a time. Each has the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeError {
    Invalid(String),
    /// The local time occurs twice or never.
    ClocksChanged(String),
    /// `TZ` names a zone that this machine lacks.
    ZoneUnknown(String),
    Before1970(String),
    Future {
        text: String,
        unix_ms: u64,
    },
}

impl TimeError {
    /// For messages that list what is accepted.
    pub const FORMS: &str = "a time like 14:31, 2025-06-30, 2025-06-30 14:31 UTC or 2025-06-30T14:31:05.250Z, or a \
                             time ago like 5m";
}

impl fmt::Display for TimeError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) => write!(out, "invalid time: {text:?}; use {}", Self::FORMS),
            Self::ClocksChanged(text) => write!(out, "clocks were changed at {text}; add the offset from UTC"),
            Self::ZoneUnknown(text) => write!(out, "time zone of TZ not found; add the offset from UTC to {text}"),
            Self::Before1970(text) => write!(out, "time before 1970: {text}"),
            Self::Future { text, unix_ms } => {
                let time = exact_utc_text(*unix_ms);
                write!(out, "time is in the future: {text} is {time}; add the date, or the offset from UTC")
            }
        }
    }
}

impl std::error::Error for TimeError {}

/// Parses a date, a time of day, or both, with an optional `Z`, `UTC` or offset. Without one it is local. A date alone
/// is its start, and a time alone is today. A duration, with or without `ago`, is that long before `now`.
///
/// Digits beyond milliseconds have no effect, because writes are dated to the millisecond.
pub fn parse_time(text: &str) -> Result<u64, TimeError> {
    parse_time_at(text, &ZonedDateTime::now())
}

/// Like [`parse_time`], but rejects the future.
pub fn parse_past_time(text: &str) -> Result<u64, TimeError> {
    parse_past_time_at(text, &ZonedDateTime::now())
}

pub(crate) fn parse_past_time_at(text: &str, now: &ZonedDateTime) -> Result<u64, TimeError> {
    let unix_ms = parse_time_at(text, now)?;
    // By whole seconds, because a listing names the millisecond after its last write.
    if (unix_ms / 1000).cast_signed() > now.timestamp().as_second() {
        return Err(TimeError::Future { text: text.to_owned(), unix_ms });
    }
    Ok(unix_ms)
}

fn parse_time_at(text: &str, now: &ZonedDateTime) -> Result<u64, TimeError> {
    let text = text.trim();
    let age = if text == "now" { "0s" } else { text.strip_suffix("ago").unwrap_or(text) };
    let unix_ms = match parse_duration(age) {
        // A bare 0 may be meant as a revision.
        Ok(age) if text != "0" => now.timestamp().as_millisecond() - age.as_millis() as i64,
        _ => parse_calendar_time(text, now)?.as_millisecond(),
    };
    u64::try_from(unix_ms).map_err(|_| TimeError::Before1970(text.to_owned()))
}

fn parse_calendar_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, TimeError> {
    let invalid = || TimeError::Invalid(text.to_owned());
    let in_utc = UTC_NAMES.iter().find_map(|name| text.strip_suffix(name));
    let fields = parse_fields(in_utc.unwrap_or(text).trim_end()).ok_or_else(invalid)?;
    let zone = match fields.offset().or(in_utc.map(|_| Offset::UTC)) {
        Some(offset) => TimeZone::fixed(offset),
        None if now.time_zone().is_unknown() && std::env::var_os("TZ").is_some() => {
            return Err(TimeError::ZoneUnknown(text.to_owned()));
        }
        None => now.time_zone().clone(),
    };
    let date: Date = match fields.year() {
        Some(_) => fields.to_date().map_err(|_| invalid())?,
        None => zone.to_datetime(now.timestamp()).date(),
    };
    let time = date.to_datetime(fields.to_time().map_err(|_| invalid())?);
    zone.to_timestamp(time).map_err(|_| invalid())?;
    zone.to_ambiguous_timestamp(time).unambiguous().map_err(|_| TimeError::ClocksChanged(text.to_owned()))
}

fn parse_fields(text: &str) -> Option<BrokenDownTime> {
    let with_clock = |date| CLOCK_FORMATS.map(|clock| OFFSET_FORMATS.map(|offset| format!("{date}{clock}{offset}")));
    let mut formats = DATE_FORMATS.into_iter().flat_map(with_clock).flatten().chain(["%F".to_owned()]);
    formats.find_map(|format| BrokenDownTime::parse(format, text).ok())
}

/// RFC 3339 in UTC, to the second. For a time that a person may give back to a command, use [`exact_utc_text`].
pub fn utc_text(unix_ms: u64) -> String {
    exact_utc_text(unix_ms - unix_ms % 1000)
}

/// RFC 3339 in UTC, with milliseconds unless they are 0.
pub fn exact_utc_text(unix_ms: u64) -> String {
    match i64::try_from(unix_ms).map(Timestamp::from_millisecond) {
        Ok(Ok(time)) if unix_ms.is_multiple_of(1000) => time.to_string(),
        Ok(Ok(time)) => format!("{time:.3}"),
        _ => format!("{unix_ms} ms after 1970"),
    }
}
