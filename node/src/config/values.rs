//! Parsers of single values. Each returns the value, or what it expected.

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue(pub String);

pub fn expected<T>(what: impl Into<String>) -> Result<T, InvalidValue> {
    Err(InvalidValue(what.into()))
}

/// A whole number in a range, both bounds included.
pub fn number(text: &str, least: u64, most: u64) -> Result<u64, InvalidValue> {
    match text.trim().parse() {
        Ok(number) if (least..=most).contains(&number) => Ok(number),
        _ if most == u64::MAX => expected(format!("a whole number, {least} or more")),
        _ => expected(format!("a whole number from {least} to {most}")),
    }
}

/// A number of bytes in a range, with an optional unit.
pub fn bytes(text: &str, least: u64, most: u64) -> Result<u64, InvalidValue> {
    match holdfast_proto::parse_size(text.trim()) {
        Ok(bytes) if bytes < least => expected(format!("at least {}", exact_size(least))),
        Ok(bytes) if bytes > most => expected(format!("at most {}", exact_size(most))),
        Ok(bytes) => Ok(bytes),
        Err(_) => expected("a whole number of bytes, or of kB, MB, GB, TB, KiB, MiB, GiB or TiB"),
    }
}

/// In a form that [`bytes()`] accepts.
fn exact_size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{}MiB", bytes >> 20),
        10.. => format!("{}KiB", bytes >> 10),
        _ => bytes.to_string(),
    }
}

pub fn switch(text: &str) -> Result<Switch, InvalidValue> {
    match text.trim() {
        // All spellings that Go accepts.
        "true" | "TRUE" | "True" | "t" | "T" | "1" => Ok(Switch::On),
        "false" | "FALSE" | "False" | "f" | "F" | "0" => Ok(Switch::Off),
        _ => expected("true or false"),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    On,
    Off,
}

/// A duration in Go's format, and with days: numbers with units, without separators.
pub fn duration(text: &str) -> Result<Duration, InvalidValue> {
    const EXPECTED_FORMAT: &str = "a length of time like 500ms, 10s, 1h30m or 7d";
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return expected(EXPECTED_FORMAT);
    }
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let Ok(amount) = rest[..digits].parse::<f64>() else { return expected(EXPECTED_FORMAT) };
        rest = &rest[digits..];
        let letters = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
        let unit = match &rest[..letters] {
            "d" => 86_400.0,
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return expected(EXPECTED_FORMAT),
        };
        seconds += amount * unit;
        rest = &rest[letters..];
    }
    Duration::try_from_secs_f64(seconds).or_else(|_| expected(EXPECTED_FORMAT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_are_parsed() {
        assert_eq!(duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("1.5h"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("5000000000ns"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        for text in ["", "10", "s", "10x", "-1s", "1h30", "ten seconds"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn numbers_out_of_range_are_rejected() {
        assert_eq!(number("5", 1, 9), Ok(5));
        assert_eq!(number("10", 1, 9), expected("a whole number from 1 to 9"));
        assert_eq!(number("-1", 0, u64::MAX), expected("a whole number, 0 or more"));
    }

    #[test]
    fn range_of_bytes_applies_after_the_unit() {
        assert_eq!(bytes(" 2KiB", 2000, 3000), Ok(2048));
        assert_eq!(bytes("2000", 2000, 3000), Ok(2000));
        assert_eq!(bytes("3KiB", 2000, 3000), expected("at most 3000"));
        assert_eq!(bytes("512MB", 512 << 20, u64::MAX), expected("at least 512MiB"));
        for text in ["2K", "2.5kB", ""] {
            assert!(bytes(text, 0, 3000).unwrap_err().0.contains("KiB, MiB"), "{text:?}");
        }
    }
}
