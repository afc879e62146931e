//! Durations, sizes and quoted strings in the format of Go's standard library, which etcdctl uses and scripts parse.

use std::time::Duration;

/// In nanoseconds.
const SECOND: u128 = 1_000_000_000;
/// The letter after a backslash, and its byte.
const ESCAPES: [(char, u8); 9] =
    [('a', 7), ('b', 8), ('t', b'\t'), ('n', b'\n'), ('v', 11), ('f', 12), ('r', b'\r'), ('"', b'"'), ('\\', b'\\')];

/// `1.5s`, `2m0.25s`, `657.137µs`: the format `%v` of a `time.Duration`.
pub(crate) fn duration(time: Duration) -> String {
    let ns = time.as_nanos();
    match ns {
        0 => "0s".into(),
        1..1_000 => format!("{ns}ns"),
        1_000..1_000_000 => decimal(ns, 1_000, "µs"),
        1_000_000..1_000_000_000 => decimal(ns, 1_000_000, "ms"),
        1_000_000_000..60_000_000_000 => decimal(ns, SECOND, "s"),
        _ => {
            let (hours, minutes) = (time.as_secs() / 3600, time.as_secs() / 60 % 60);
            // From a minute on, fractions stay in seconds: 1m0.25s.
            let seconds = decimal(ns % (60 * SECOND), SECOND, "s");
            if hours > 0 { format!("{hours}h{minutes}m{seconds}") } else { format!("{minutes}m{seconds}") }
        }
    }
}

/// `ns` in a unit of `unit` nanoseconds, without trailing zeros.
fn decimal(ns: u128, unit: u128, name: &str) -> String {
    let (whole, rest) = (ns / unit, ns % unit);
    let width = unit.ilog10() as usize;
    let digits = format!("{rest:0width$}");
    let digits = digits.trim_end_matches('0');
    if digits.is_empty() { format!("{whole}{name}") } else { format!("{whole}.{digits}{name}") }
}

/// The format `%q`: in double quotes, with escapes for what is not printable.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    // After a letter, because Rust escapes a combining mark only at the start.
    let is_printable = |letter| letter == '\'' || format!("a{letter}").escape_debug().count() == 2;
    let escaped = |letter: char| match (ESCAPES.iter().find(|(_, byte)| char::from(*byte) == letter), u32::from(letter))
    {
        (Some((name, _)), _) => format!("\\{name}"),
        _ if is_printable(letter) => letter.to_string(),
        (None, code @ ..0x80) => format!("\\x{code:02x}"),
        (None, code @ ..0x1_0000) => format!("\\u{code:04x}"),
        (None, code) => format!("\\U{code:08x}"),
    };
    let pieces = bytes.utf8_chunks().flat_map(|chunk| {
        chunk.valid().chars().map(escaped).chain(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")))
    });
    format!("\"{}\"", pieces.collect::<String>())
}

/// Parses a double-quoted string at the start of `text`. Also returns the rest.
pub(crate) fn parse_quoted(text: &str) -> Result<(Vec<u8>, &str), String> {
    let mut rest = text.strip_prefix('"').ok_or_else(|| format!("double quotes missing: {text}"))?;
    let mut bytes = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\']).ok_or_else(|| format!("unclosed quote: {text}"))?);
        bytes.extend(plain.as_bytes());
        if let Some(after) = special.strip_prefix('"') {
            return Ok((bytes, after));
        }
        let invalid = || format!("invalid escape in {text}; write a backslash as \\\\");
        rest = parse_escape(&special[1..], &mut bytes).ok_or_else(invalid)?;
    }
}

/// Adds the bytes of the escape whose backslash was before `text`. Returns the rest.
fn parse_escape<'a>(text: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    let kind = text.chars().next()?;
    let (digits, radix) = match kind {
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        '0'..='7' => (0..3, 8),
        _ => {
            bytes.push(ESCAPES.iter().chain(&[('\'', b'\'')]).find(|(name, _)| *name == kind)?.1);
            return Some(&text[1..]);
        }
    };
    let code = u32::from_str_radix(text.get(digits.clone()).filter(|digits| !digits.starts_with('+'))?, radix).ok()?;
    match kind {
        'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
        _ => bytes.push(u8::try_from(code).ok()?),
    }
    Some(&text[digits.end..])
}

/// `20 kB`, `1.5 MB`: powers of 1000, two digits.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1000);
    #[allow(clippy::cast_precision_loss)]
    let scaled = (bytes as f64 / 1000f64.powi(exponent.cast_signed()) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent as usize - 1];
    if scaled < 10.0 { format!("{scaled:.1} {unit}") } else { format!("{scaled:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::text::{parse_duration, parse_size};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::output::age;

    #[test]
    fn durations_are_formatted_like_go() {
        for (ns, text) in [
            (0, "0s"),
            (17, "17ns"),
            (657_137, "657.137µs"),
            (1_500_000, "1.5ms"),
            (5_000_689_723, "5.000689723s"),
            (60_000_000_000, "1m0s"),
            (90_250_000_000, "1m30.25s"),
            (60_250_000_000, "1m0.25s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(ns)), text);
        }
    }

    #[test]
    fn all_that_is_printed_is_read_back() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let number = random.random::<u64>() >> random.random_range(1..64);
            let time = Duration::from_nanos(number);
            assert_eq!(parse_duration(&duration(time)), Ok(time));
            // Sizes and ages are rounded, so they are read back only as closely.
            assert_eq!(
                parse_size(&size(number)).map(|read| read.abs_diff(number) <= number / 20),
                Ok(true),
                "{number}"
            );
            let age = age::rounded(time.as_secs());
            assert_eq!(parse_duration(&age).map(|read| age::rounded(read.as_secs())), Ok(age));
            let bytes = [&number.to_le_bytes()[..], random.random::<char>().to_string().as_bytes()].concat();
            assert_eq!(parse_quoted(&quoted(&bytes)), Ok((bytes, "")));
        }
    }

    #[test]
    fn strings_are_quoted_like_go() {
        let bytes = ["it's \"é\"\n\0\u{200b}".as_bytes(), b"\xff"].concat();
        assert_eq!(quoted(&bytes), r#""it's \"é\"\n\x00\u200b\xff""#);
        assert_eq!(parse_quoted(r#""caf\u00e9\101\U0001F600" b"#), Ok(("caféA😀".into(), " b")));
        for text in [r#""C:\dir""#, r#""\u12""#, r#""\ud83d""#, r#""\x+1""#, r#""\777""#] {
            assert!(parse_quoted(text).unwrap_err().starts_with("invalid escape"), "{text}");
        }
    }

    #[test]
    fn sizes_are_formatted_like_etcdctl() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (20_480, "20 kB"),
            (1_549_999, "1.5 MB"),
            (9_999_999, "10 MB"),
            (2_147_483_648, "2.1 GB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
