//! Detects that the state's disk does not answer the reads of clients and scrubs.
//!
//! Apply may need no disk for a long time, so the member would seem healthy. While its reads are stalled, it passes
//! calls on (`upstreams.rs`). If a read hangs, it also gives up leadership (`control/leadership/`) and its waiters.
//!
//! A client can make a read long on a healthy disk, so its duration does not count. A read is *blocked* while its
//! thread uses no processor time at all: then a single access to the disk has not returned.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;

use crate::health::Health;

/// A read that is blocked this long starts a stall. Clients usually wait for 5 s, so a peer can still answer.
const STALL_TICKS: u64 = 20;
/// A read that is blocked this long hangs. If all disks are only slow, leadership must not move in a circle.
const HUNG_TICKS: u64 = 100;
/// A stall lasts this much longer than its reads, because a member that passes calls on learns nothing about its
/// disk. The time doubles with each stall that begins within the maximum after the last.
const RECOVERY_TICKS_MIN: u64 = 50;
const RECOVERY_TICKS_MAX: u64 = 8 * RECOVERY_TICKS_MIN;

#[derive(Debug, Default)]
pub struct ReadMonitor {
    is_stalled: AtomicBool,
    is_hung: AtomicBool,
}

impl ReadMonitor {
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }
}

/// For each busy thread with its processor time, the ticks since that has changed.
struct BlockedThreads<Thread>(BTreeMap<(Thread, Duration), u64>);

impl<Thread: Copy + Ord> BlockedThreads<Thread> {
    /// Returns the longest block, in ticks.
    fn tick(&mut self, busy: impl IntoIterator<Item = (Thread, Duration)>) -> u64 {
        self.0 = busy.into_iter().map(|sample| (sample, self.0.get(&sample).map_or(0, |ticks| ticks + 1))).collect();
        self.0.values().copied().max().unwrap_or(0)
    }
}

/// All in ticks.
#[derive(Default)]
struct StallTimer {
    now: u64,
    stalled_until: u64,
    recovery: u64,
}

impl StallTimer {
    /// Returns whether reads are stalled.
    fn tick(&mut self, longest_block: u64) -> bool {
        self.now += 1;
        if longest_block >= STALL_TICKS {
            self.recovery = match self.now.checked_sub(self.stalled_until) {
                None => self.recovery,
                Some(..RECOVERY_TICKS_MAX) => (2 * self.recovery).clamp(RECOVERY_TICKS_MIN, RECOVERY_TICKS_MAX),
                Some(_) => RECOVERY_TICKS_MIN,
            };
            self.stalled_until = self.now + self.recovery;
        }
        self.now < self.stalled_until
    }
}

pub(super) struct ReadStallDetector {
    blocked: BlockedThreads<rt::ThreadClock>,
    timer: StallTimer,
}

impl Default for ReadStallDetector {
    fn default() -> Self {
        Self { blocked: BlockedThreads(BTreeMap::new()), timer: StallTimer::default() }
    }
}

impl ReadStallDetector {
    pub fn tick(&mut self, health: &Health) {
        let pools = [rt::lookups(), rt::reads(), rt::essential_reads()];
        let busy = pools.iter().flat_map(|pool| pool.busy_threads());
        let longest_block = self.blocked.tick(busy.filter_map(|thread| Some((thread, thread.cpu_time()?))));
        health.read_monitor.is_stalled.store(self.timer.tick(longest_block), Ordering::Relaxed);
        health.read_monitor.is_hung.store(longest_block >= HUNG_TICKS, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_is_blocked_while_it_is_busy_and_its_clock_stands_still() {
        let mut blocked = BlockedThreads(BTreeMap::new());
        let samples: [&[u64]; 7] = [&[1, 5], &[2, 5], &[3, 5], &[4, 6], &[5, 6], &[6], &[7, 6]];
        let longest = samples.map(|times| blocked.tick(times.iter().copied().map(Duration::from_nanos).enumerate()));
        assert_eq!(longest, [0, 1, 2, 0, 1, 0, 0]);
    }

    #[test]
    fn recovery_takes_longer_while_stalls_recur() {
        let mut timer = StallTimer::default();
        let recovery_after = |healthy_ticks| {
            assert!((0..healthy_ticks).all(|_| !timer.tick(STALL_TICKS - 1)));
            assert!((STALL_TICKS..HUNG_TICKS).all(|blocked| timer.tick(blocked)));
            (1..1000).find(|_| !timer.tick(0)).unwrap() / RECOVERY_TICKS_MIN
        };
        assert_eq!([1, 1, 1, 1, 1, RECOVERY_TICKS_MAX].map(recovery_after), [1, 2, 4, 8, 8, 1]);
    }
}
