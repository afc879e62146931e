//! How long committed entries wait for their apply on the followers. The leader slows down for them
//! (`requests/admission/pacer.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt::{self, Instant};
use parking_lot::Mutex;

/// A member with a longer wait passes its calls to others (`health/detectors/apply_lag.rs`), so the leader ignores it.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// For a member that stops answering.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct FollowerBacklog {
    /// The wait in each member's last response, and when that arrived.
    reports: Mutex<BTreeMap<u64, (Duration, Instant)>>,
}

impl FollowerBacklog {
    pub fn record(&self, member: u64, wait: Duration) {
        self.reports.lock().insert(member, (wait, rt::now()));
    }

    pub fn longest_wait(&self) -> Duration {
        let mut reports = self.reports.lock();
        reports.retain(|_, (wait, at)| *wait < WAIT_MAX && rt::elapsed_since(*at) < REPORT_AGE_MAX);
        reports.values().map(|(wait, _)| *wait).max().unwrap_or_default()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn backlog_lasts_until_each_follower_has_caught_up_or_is_far_behind() {
        let backlog = FollowerBacklog::default();
        for (member, wait_ms, expected_ms) in [(1, 9, 9), (2, 0, 9), (2, 30, 30), (1, 2, 30), (2, 5000, 2)] {
            backlog.record(member, Duration::from_millis(wait_ms));
            assert_eq!(backlog.longest_wait().as_millis(), expected_ms, "member {member}, {wait_ms} ms");
        }
    }
}
