//! Rate limits for log lines that clients or failing members can cause.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::rt;

/// Allows one line per interval, and counts the others.
#[derive(Debug)]
pub struct LogLimit {
    interval: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: Option<rt::Instant>,
    suppressed: u64,
}

impl State {
    fn admit(&mut self, interval: Duration, now: rt::Instant) -> Option<u64> {
        if self.last.is_some_and(|last| now - last < interval) {
            self.suppressed += 1;
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl LogLimit {
    pub fn new(interval: Duration) -> Self {
        Self { interval, state: Mutex::new(State::default()) }
    }

    /// If a line may be logged at `now`, how many were suppressed since the last one.
    pub fn admit(&self, now: rt::Instant) -> Option<u64> {
        self.state.lock().admit(self.interval, now)
    }
}

/// Allows one line a minute for each key, such as a member, and another at once if the reason changes. Cheap to clone;
/// clones share it.
#[derive(Clone, Debug, Default)]
pub struct KeyedLogLimit<K> {
    logged: Arc<Mutex<BTreeMap<K, (String, State)>>>,
}

impl<K: Ord> KeyedLogLimit<K> {
    const INTERVAL: Duration = Duration::from_secs(60);

    /// Like [`LogLimit::admit`], for a line about `key`.
    pub fn admit(&self, key: K, reason: &str, now: rt::Instant) -> Option<u64> {
        let mut logged = self.logged.lock();
        let (last_reason, state) = logged.entry(key).or_default();
        if last_reason != reason {
            reason.clone_into(last_reason);
            *state = State::default();
        }
        state.admit(Self::INTERVAL, now)
    }

    /// Allows the next line about `key` at once. True if there was one before.
    pub fn clear<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.logged.lock().remove(key).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_per_interval_is_logged_and_others_are_counted() {
        let limit = LogLimit::new(Duration::from_secs(10));
        let start = rt::now();
        let admit = |seconds| limit.admit(start + Duration::from_secs(seconds));
        assert_eq!([admit(0), admit(1), admit(9), admit(10), admit(20)], [Some(0), None, None, Some(2), Some(0)]);
    }

    #[test]
    fn same_line_is_logged_once_a_minute_per_key() {
        let limit = KeyedLogLimit::<String>::default();
        let start = rt::now();
        let admit = |member: &str, reason, seconds| {
            limit.clone().admit(member.to_owned(), reason, start + Duration::from_secs(seconds))
        };
        assert_eq!([admit("a:1", "expired", 0), admit("a:1", "expired", 59)], [Some(0), None]);
        assert_eq!(admit("b:1", "expired", 59), Some(0), "another member");
        assert_eq!(admit("a:1", "unknown issuer", 59), Some(0), "another reason");
        assert_eq!([admit("a:1", "unknown issuer", 118), admit("a:1", "unknown issuer", 119)], [None, Some(1)]);
        assert!(limit.clear("a:1") && !limit.clear("a:1"));
        assert_eq!(admit("a:1", "unknown issuer", 120), Some(0), "the limit was cleared");
    }
}
