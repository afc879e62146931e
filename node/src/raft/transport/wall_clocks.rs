//! The wall clocks of the other members, and the time that this member writes into the log.
//!
//! A restore to a time stops at the first entry of that time. So an entry that is dated too early brings a later write
//! back, while one that is dated too late only gives an earlier state. A member therefore uses the median of all clocks
//! if its own is behind that.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;
use parking_lot::Mutex;

/// A reading is continued on the monotonic clock for this long, so that it outlives a leader that fails.
const READING_LIFETIME: Duration = Duration::from_secs(3600);
/// A member uses its own clock if that is behind by no more than this. Targets of restores are whole seconds.
const TOLERANCE_MS: u64 = 500;
/// Of two clocks, either may be wrong. The log's time never goes back, so it follows the other one only this far.
const UNCONFIRMED_LEAD_MS_MAX: u64 = 3_600_000;

/// The last reading of each member, and when it arrived. It was taken before, so it is never too late.
#[derive(Default)]
pub struct WallClocks(Mutex<BTreeMap<u64, (u64, rt::Instant)>>);

impl WallClocks {
    /// `unix_ms` is 0 if the member has not sent its clock.
    pub(crate) fn record(&self, member: u64, unix_ms: u64) {
        if unix_ms > 0 {
            self.0.lock().insert(member, (unix_ms, rt::now()));
        }
    }

    pub(crate) fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.0.lock().retain(|member, _| is_member(*member));
    }

    /// This member's wall clock, unless the others show that it is behind.
    pub fn cluster_unix_ms(&self) -> u64 {
        let continued = |(unix_ms, at): &(u64, rt::Instant)| {
            let age = Some(rt::elapsed_since(*at)).filter(|age| *age < READING_LIFETIME)?;
            Some(unix_ms.saturating_add(age.as_millis() as u64))
        };
        let others = self.0.lock().values().filter_map(continued).collect();
        choose(rt::wall_unix_ms(), others)
    }
}

fn choose(own: u64, mut clocks: Vec<u64>) -> u64 {
    let lead_ms_max = if clocks.len() == 1 { UNCONFIRMED_LEAD_MS_MAX } else { u64::MAX };
    clocks.push(own);
    clocks.sort_unstable();
    let median = clocks[clocks.len() / 2];
    if (TOLERANCE_MS..lead_ms_max).contains(&median.saturating_sub(own)) { median } else { own }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_clock_is_outvoted_and_one_fast_clock_is_not_followed() {
        const NOW: u64 = 1_000_000_000;
        const DAY: u64 = 86_400_000;
        assert_eq!(choose(NOW - DAY, vec![NOW, NOW + 5]), NOW);
        assert_eq!(choose(NOW - 600_000, vec![NOW]), NOW);
        for others in [vec![], vec![NOW + DAY], vec![NOW + DAY, NOW + 5], vec![NOW - DAY, NOW - DAY]] {
            assert_eq!(choose(NOW, others), NOW);
        }
    }
}
