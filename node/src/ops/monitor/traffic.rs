//! One sample of this member's traffic for each second of the last day, in memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use holdfast_proto::v1::TrafficSample;

use super::Monitor;
use crate::metrics::{TrafficMeter, TrafficTotals};
use crate::rt;

/// 3.5 MB.
const SAMPLES_MAX: usize = 24 * 3600;
const STEPS_MAX: u64 = 300;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Samples(VecDeque<TrafficSample>);

pub fn step_s(period: &Range<u64>) -> u64 {
    period.end.saturating_sub(period.start).div_ceil(STEPS_MAX).max(1)
}

impl Samples {
    fn push(&mut self, sample: TrafficSample) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// Steps are aligned with the start of the period.
    pub(super) fn of_period(&self, period: &Range<u64>) -> Vec<TrafficSample> {
        let (step_s, mut steps) = (step_s(period), BTreeMap::new());
        let recent = self.0.iter().rev().take_while(|sample| sample.unix_s >= period.start);
        for sample in recent.filter(|sample| sample.unix_s < period.end) {
            let unix_s = sample.unix_s - (sample.unix_s - period.start) % step_s;
            let step = steps.entry(unix_s).or_insert(TrafficSample { unix_s, ..TrafficSample::default() });
            step.requests += sample.requests;
            step.errors += sample.errors;
            step.rejected += sample.rejected;
            step.leaderless_ms = step.leaderless_ms.saturating_add(sample.leaderless_ms);
            step.p99_us = step.p99_us.max(sample.p99_us);
        }
        steps.into_values().collect()
    }
}

fn sample(unix_s: u64, before: &TrafficTotals, now: &TrafficTotals, leaderless: Duration) -> TrafficSample {
    TrafficSample {
        unix_s,
        requests: now.requests - before.requests,
        errors: now.errors - before.errors,
        rejected: now.rejected - before.rejected,
        p99_us: (now.p99_since(before) * 1e6) as u32,
        leaderless_ms: leaderless.as_millis() as u32,
    }
}

pub(super) async fn run(monitor: Monitor, meter: TrafficMeter) {
    let (mut unix_s, mut before, mut leaderless) = (rt::wall_unix_ms() / 1000, meter.totals(), Duration::ZERO);
    // A start is no outage.
    let mut had_leader = false;
    loop {
        rt::sleep(LEADER_POLL_INTERVAL).await;
        if let Some(fault) = rt::take_ended_fault() {
            tracing::info!(event = "gameday", %fault, "fault ended");
        }
        let has_leader = monitor.ops().replica().live_leader().is_some();
        had_leader |= has_leader;
        if had_leader && !has_leader {
            leaderless += LEADER_POLL_INTERVAL;
        }
        let now_s = rt::wall_unix_ms() / 1000;
        if now_s != unix_s {
            let now = meter.totals();
            monitor.inner.samples.lock().push(sample(unix_s, &before, &now, std::mem::take(&mut leaderless)));
            (unix_s, before) = (now_s, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_period_has_sums_and_the_worst_latency() {
        let mut samples = Samples::default();
        for unix_s in 0..SAMPLES_MAX as u64 + 1000 {
            samples.push(TrafficSample { unix_s, requests: 2, p99_us: unix_s as u32, ..TrafficSample::default() });
        }
        assert!(samples.of_period(&(0..1000)).is_empty(), "older than a day");
        let steps = samples.of_period(&(1000..4000));
        assert_eq!((steps.len(), steps[1].unix_s, steps[1].requests, steps[1].p99_us), (300, 1010, 20, 1019));
    }
}
