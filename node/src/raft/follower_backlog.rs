//! Whether a follower's apply is falling behind the leader's.
//!
//! The leader proposes writes as fast as it applies them. Under overload a follower that was delayed once would then
//! never catch up, and its locks would wait for the whole backlog. So the leader slows down meanwhile
//! (`ops/propose.rs`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use crate::rt::{self, Instant};

/// Fewer entries are in flight. A member with more is catching up or cannot apply, and the leader does not wait for it.
const BACKLOG_ENTRIES: RangeInclusive<u64> = 5..=256;
/// For a member that stops answering.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct FollowerBacklog {
    /// The members whose last response had a backlog.
    reported_at: Mutex<BTreeMap<u64, Instant>>,
}

impl FollowerBacklog {
    pub(super) fn record(&self, member: u64, unapplied_entries: u64) {
        let mut reported_at = self.reported_at.lock();
        if BACKLOG_ENTRIES.contains(&unapplied_entries) {
            reported_at.insert(member, rt::now());
        } else {
            reported_at.remove(&member);
        }
    }

    pub fn exists(&self) -> bool {
        let mut reported_at = self.reported_at.lock();
        reported_at.retain(|_, at| rt::elapsed_since(*at) < REPORT_AGE_MAX);
        !reported_at.is_empty()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn backlog_lasts_until_each_follower_has_caught_up_or_is_far_behind() {
        let backlog = FollowerBacklog::default();
        for (member, entries, expected) in [(1, 2, false), (1, 9, true), (2, 0, true), (2, 9, true), (1, 2, true)] {
            backlog.record(member, entries);
            assert_eq!(backlog.exists(), expected, "member {member}, {entries} entries");
        }
        backlog.record(2, 1000);
        assert!(!backlog.exists());
    }
}
