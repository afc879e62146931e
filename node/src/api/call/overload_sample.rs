//! Finds out who causes an overload. Rejections do not prefer any client, so they are a sample of the load.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use holdfast_base::rt::Instant;

/// Rejections that one log line is made from.
const SAMPLE_SIZE: usize = 50;
/// Between a log line and the next sample.
const PAUSE: Duration = Duration::from_secs(10);
/// An incomplete sample is discarded after this time: it is of an earlier overload.
const AGE_MAX: Duration = Duration::from_secs(60);
const PREFIX_BYTES_MAX: usize = 64;

/// A request that was rejected for overload.
pub struct Rejected<'a> {
    pub method: &'static str,
    pub user: &'a str,
    pub client: Option<IpAddr>,
    pub key: &'a [u8],
}

#[derive(Default)]
pub struct OverloadSample {
    /// Method, user, client and prefix of each request.
    requests: Vec<[String; 4]>,
    /// May be in the future.
    begins_at: Option<Instant>,
}

impl OverloadSample {
    /// Once the sample is complete, returns its most frequent method, user, client and prefix, each with its share.
    pub fn add(&mut self, request: &Rejected<'_>, now: Instant) -> Option<[String; 4]> {
        match self.begins_at {
            Some(begins_at) if now < begins_at => return None,
            Some(begins_at) if now < begins_at + AGE_MAX => {}
            Some(_) | None => *self = Self { requests: Vec::new(), begins_at: Some(now) },
        }
        let client = request.client.map(|address| address.to_string()).unwrap_or_default();
        let prefix = prefix_of(request.key).escape_ascii().to_string();
        self.requests.push([request.method.to_owned(), request.user.to_owned(), client, prefix]);
        if self.requests.len() < SAMPLE_SIZE {
            return None;
        }
        self.begins_at = Some(now + PAUSE);
        let requests = std::mem::take(&mut self.requests);
        Some(std::array::from_fn(|field| most_frequent(requests.iter().map(|request| request[field].as_str()))))
    }
}

/// Up to the first slash. A key that begins with one keeps two parts, as in `/registry/pods/`.
fn prefix_of(key: &[u8]) -> &[u8] {
    let parts = if key.starts_with(b"/") { 3 } else { 1 };
    let length: usize = key.split_inclusive(|&byte| byte == b'/').take(parts).map(<[u8]>::len).sum();
    &key[..length.min(PREFIX_BYTES_MAX)]
}

fn most_frequent<'a>(values: impl Iterator<Item = &'a str>) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    values.filter(|value| !value.is_empty()).for_each(|value| *counts.entry(value).or_default() += 1);
    let top = counts.into_iter().max_by_key(|(_, count)| *count);
    top.map(|(value, count)| format!("{value} ({} %)", count * 100 / SAMPLE_SIZE)).unwrap_or_default()
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn sample_names_the_largest_source_and_then_pauses() {
        let (mut sample, now) = (OverloadSample::default(), holdfast_base::rt::now());
        let mut reports = |now| {
            let reports = (0..4 * SAMPLE_SIZE).filter_map(|number| {
                let (user, key) = if number % 10 == 0 { ("bob", "web/a") } else { ("ann", "/registry/pods/a/b") };
                sample.add(&Rejected { method: "Txn", user, client: None, key: key.as_bytes() }, now)
            });
            reports.collect::<Vec<_>>()
        };
        assert_eq!(reports(now), [["Txn (100 %)", "ann (90 %)", "", "/registry/pods/ (90 %)"]]);
        assert_eq!(reports(now + PAUSE).len(), 1);
    }
}
