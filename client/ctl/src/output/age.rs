//! Times in the past.

use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_client::proto::utc_text;

/// The time, and how long ago that was.
pub(crate) fn when(unix_ms: u64) -> String {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    format!("{} ({} ago)", utc_text(unix_ms), rounded(now_s.saturating_sub(unix_ms / 1000)))
}

/// Seconds in the largest unit of which there are at least two.
pub(crate) fn rounded(age_s: u64) -> String {
    match age_s {
        0..120 => format!("{age_s} s"),
        120..7200 => format!("{} min", age_s / 60),
        7200..172_800 => format!("{} h", age_s / 3600),
        _ => format!("{} days", age_s / 86_400),
    }
}
