//! What people write is read, and what is printed is read back.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Seeded numbers up to `max`, of all magnitudes, and often round.
fn numbers(max: u64) -> impl Iterator<Item = u64> {
    let mut random = StdRng::seed_from_u64(1);
    let numbers = (0..2000).map(move |_| {
        let number = random.random_range(0..=max) >> random.random_range(0..max.ilog2());
        let unit = [1000u64, 1024, 60_000][random.random_range(0..3)].pow(random.random_range(0..4));
        number - number % unit
    });
    numbers.chain([0, max])
}

#[test]
fn printed_durations_are_read_back() {
    for duration in numbers(i64::MAX.unsigned_abs()).map(Duration::from_nanos) {
        assert_eq!(parse_duration(&duration_text(duration)), Ok(duration));
    }
    assert_eq!(duration_text(Duration::from_millis(91_800_500)), "1d1h30m500ms");
}

#[test]
fn printed_sizes_are_read_back() {
    for bytes in numbers(u64::MAX) {
        assert_eq!(parse_size(&size_text(bytes)), Ok(bytes));
    }
    assert_eq!([64 << 20, 10_000_000, 4097].map(size_text), ["64MiB", "10MB", "4097"]);
}

#[test]
fn printed_times_are_read_back() {
    const YEAR_9000_MS: u64 = 221_845_392_000_000;
    for unix_ms in numbers(YEAR_9000_MS) {
        assert_eq!(parse_time(&exact_utc_text(unix_ms)), Ok(unix_ms));
        assert_eq!(parse_time(&utc_text(unix_ms)), Ok(unix_ms / 1000 * 1000));
    }
}

#[test]
fn durations_are_read_as_people_write_them() {
    for (texts, ms) in [
        (&["0", "0s"][..], 0),
        (&["500ms", ".5s", "0.5 s", "500000µs", "500000000ns"], 500),
        (&["1.5h", "90min", "1h30m", "1h 30m", "1h30m0s", " 90 minutes "], 5_400_000),
        (&["1.5d", "36h"], 129_600_000),
        (&["1w", "7d", "7 days"], 604_800_000),
    ] {
        for text in texts {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }
    for text in [
        "",
        "10",
        "s",
        "10x",
        "-1s",
        "1h30",
        "5M",
        "1 2s",
        "1e9s",
        "1,5h",
        "ten seconds",
        "300y",
        "99999999999999999999s",
    ] {
        assert!(parse_duration(text).is_err(), "{text:?}");
    }
    assert!(parse_duration("18446744073709551615s1000ms").unwrap_err().contains("too long"));
}

#[test]
fn sizes_have_decimal_and_binary_units() {
    for (text, bytes) in [
        ("+4096", 4096),
        ("17 B", 17),
        ("2 kb", 2000),
        ("5M", 5_000_000),
        ("1.5GB", 1_500_000_000),
        ("64MiB", 64 << 20),
        ("8Gi", 8 << 30),
    ] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for text in ["", "MB", "1.5", "1.5B", "0.0001kB", "-1", "1+1", "1,5GB", "99999999TiB", "18446744073709551616"] {
        assert!(parse_size(text).is_err(), "{text}");
    }
}

#[test]
fn endpoints_are_read_whole_or_rejected() {
    for (text, expected) in [
        (" a.example:2379 ", "a.example:2379"),
        ("HTTPS://a.example/", "https://a.example"),
        ("http://[::1]:2379", "http://[::1]:2379"),
        ("unixs:///run/a b", "unixs:///run/a b"),
    ] {
        assert_eq!(parse_endpoint(text).unwrap().to_string(), expected);
        assert_eq!(parse_endpoint(expected), parse_endpoint(text));
    }
    for text in
        ["", ":1", "a:", "a:65536", "a:x", "::1:2379", "a:1/v3", "u:p@a:1", "ftp://a:1", "://a:1", "unix://", "a b"]
    {
        assert!(parse_endpoint(text).is_err(), "{text:?}");
    }
    assert!(!parse_endpoint("http://user:secret@a:1").unwrap_err().contains("secret"));
}

#[test]
fn files_are_decoded_as_editors_save_them() {
    const TEXT: &str = "grün: 👩\r\n";
    let marked = format!("\u{feff}{TEXT}");
    let utf16 = |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
    for bytes in
        [TEXT.into(), marked.clone().into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)]
    {
        assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
    }
    assert_eq!(decode(b"").as_deref(), Ok(""));
    assert_eq!(decode(b"a").as_deref(), Ok("a"));
    assert_eq!(decode_lossy(b"# gr\xfcn").as_deref(), Ok("# gr\u{fffd}n"));
    assert!(decode(b"a\ngr\xfcn").unwrap_err().starts_with("line 2 is not UTF-8"));
    assert!(decode(&utf16("a: b", u16::to_le_bytes)).unwrap_err().contains("UTF-16 without"));
}
