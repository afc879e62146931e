//! One grammar each for durations, sizes, times and endpoints, and the one place where bytes become text.
//!
//! The server and `holdfastctl` share them. What a `*_text` function writes, its `parse_*` function reads. An error is
//! a message for people.

mod restore_target;
#[cfg(test)]
mod tests;
mod time;
pub mod yaml;

use std::io::Read;
use std::time::Duration;

use encoding_rs_io::DecodeReaderBytesBuilder;

pub use self::time::{TimeError, exact_utc_text, parse_past_time, parse_time, utc_text};
pub use crate::endpoint::{Endpoint, Transport, parse_endpoint};

/// Go's limit, about 292 years. Adding it to an `Instant` cannot overflow.
const DURATION_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
const SAVE_AS_UTF8: &str = "save it as UTF-8";
const SECOND_NS: u128 = 1_000_000_000;
const DURATION_UNITS_NS: [(&str, u128); 7] = [
    ("d", 86_400 * SECOND_NS),
    ("h", 3600 * SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("s", SECOND_NS),
    ("ms", 1_000_000),
    ("us", 1000),
    ("ns", 1),
];

/// Parses `500ms`, `1.5h`, `1h30m`, `90min`, `7d`, `1w`, `10 minutes`. Only 0 needs no unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // One part at a time, because humantime's own sum can panic.
    let mut parts = duration_parts(text.trim()).map(parse_duration_part);
    let first = parts.next().flatten();
    match first.and_then(|first| parts.try_fold(first, |sum, part| Some(sum.saturating_add(part?)))) {
        Some(duration) if duration <= DURATION_MAX => Ok(duration),
        Some(_) => Err(format!("{text:?} is too long: at most 292 years")),
        None => Err(format!("{text:?} is not a duration; write a number and a unit, such as 500ms, 10s, 1h30m or 7d")),
    }
}

/// Like [`parse_duration`], but a number without a unit is seconds, as in etcd's TTLs.
pub fn parse_seconds_or_duration(text: &str) -> Result<Duration, String> {
    let unit = if text.trim().parse::<u64>().is_ok() { "s" } else { "" };
    parse_duration(&format!("{}{unit}", text.trim()))
}

/// Each is a number and what follows it.
fn duration_parts(mut text: &str) -> impl Iterator<Item = &str> {
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    std::iter::from_fn(move || {
        let rest = text.trim_start_matches(is_numeric).trim_start_matches(|letter| !is_numeric(letter));
        let part = &text[..text.len() - rest.len()];
        text = rest;
        Some(part).filter(|part| !part.is_empty())
    })
}

fn parse_duration_part(part: &str) -> Option<Duration> {
    // Go accepts `.5s`.
    let zero = if part.starts_with('.') { "0" } else { "" };
    // humantime takes `5M` for months, where people mean minutes.
    humantime::parse_duration(&format!("{zero}{part}")).ok().filter(|_| !part.contains('M'))
}

/// Exact, and one word: `1h30m`, `7d`, `1s500ms`.
pub fn duration_text(duration: Duration) -> String {
    let (mut text, mut rest_ns) = (String::new(), duration.as_nanos());
    for (unit, unit_ns) in DURATION_UNITS_NS {
        if rest_ns >= unit_ns {
            text += &format!("{}{unit}", rest_ns / unit_ns);
            rest_ns %= unit_ns;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Parses `4096`, `1.5GB`, `64MiB`, `8Gi` as bytes. `kB` and `k` are 1,000, `KiB` and `Ki` 1,024.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let trimmed = text.trim();
    let without_bytes = trimmed.trim_end_matches(['B', 'b', ' ']);
    if let Ok(bytes) = without_bytes.parse() {
        return Ok(bytes);
    }
    let has_factor = without_bytes.ends_with(char::is_alphabetic);
    match trimmed.parse() {
        // bytesize saturates.
        Ok(bytesize::ByteSize(u64::MAX)) => Err(format!("{text:?} is too large: less than 16EiB is needed")),
        // 0 often means "no limit".
        Ok(bytesize::ByteSize(0)) if trimmed.contains(|digit| matches!(digit, '1'..='9')) => {
            Err(format!("{text:?} is less than one byte"))
        }
        Ok(bytesize::ByteSize(bytes)) if has_factor => Ok(bytes),
        _ => Err(format!("{text:?} is not a size; write whole bytes or add a unit, such as 4096, 1.5GB or 64MiB")),
    }
}

/// Exact, and one word, in the largest unit that divides it: `64MiB`, `10MB`, `4097`.
pub fn size_text(bytes: u64) -> String {
    use bytesize::{GB, GIB, KB, KIB, MB, MIB, TB, TIB};
    let units =
        [("TiB", TIB), ("TB", TB), ("GiB", GIB), ("GB", GB), ("MiB", MIB), ("MB", MB), ("KiB", KIB), ("kB", KB)];
    let unit = units.into_iter().find(|(_, unit_bytes)| bytes > 0 && bytes.is_multiple_of(*unit_bytes));
    unit.map_or_else(|| bytes.to_string(), |(unit, unit_bytes)| format!("{}{unit}", bytes / unit_bytes))
}

/// Whether a terminal interprets it: a control character, a line break, or one that reorders the text around it.
pub fn is_interpreted(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. The mark is removed, and line ends stay.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    String::from_utf8(transcode(bytes)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        format!("line {} is not UTF-8; {SAVE_AS_UTF8}", valid.split(|byte| *byte == b'\n').count())
    })
}

/// Like [`decode`], for a file whose comments may have any encoding. The caller rejects U+FFFD outside of them.
pub fn decode_lossy(bytes: &[u8]) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&transcode(bytes)?).into_owned())
}

fn transcode(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let mut utf8 = Vec::new();
    decoding(bytes).read_to_end(&mut utf8).map_err(|error| error.to_string())?;
    if utf8.iter().take(2).any(|byte| *byte == 0) {
        return Err(format!("it is binary, UTF-32, or UTF-16 without a byte order mark; {SAVE_AS_UTF8}"));
    }
    Ok(utf8)
}

/// Like [`decode`], for a stream. Bytes that are not UTF-8 pass unchanged, so the caller must check them.
pub fn decoding<R: Read>(bytes: R) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes)
}
