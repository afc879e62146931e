//! One sample of this member's traffic for each second of the last day, in memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use holdfast_base::metrics::{TrafficMeter, TrafficTotals};
use holdfast_base::rt;
use holdfast_proto::v1::TrafficSample;

use super::Monitor;

/// 3.5 MB.
const SAMPLES_MAX: usize = 24 * 3600;
const STEPS_MAX: u64 = 300;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader counts as lost once it has been silent this long. A failover ends before members call their leader lost.
const SILENT_HEARTBEATS: u64 = 3;

pub(super) struct Samples {
    meter: TrafficMeter,
    finished: VecDeque<TrafficSample>,
    /// The second that is being counted, and the totals at its start.
    current: (u64, TrafficTotals),
    /// In that second.
    leaderless: Duration,
}

pub fn step_s(period: &Range<u64>) -> u64 {
    period.end.saturating_sub(period.start).div_ceil(STEPS_MAX).max(1)
}

impl Samples {
    pub(super) fn new(meter: TrafficMeter, unix_s: u64) -> Self {
        Self { current: (unix_s, meter.totals()), meter, finished: VecDeque::new(), leaderless: Duration::ZERO }
    }

    fn push(&mut self, sample: TrafficSample) {
        if self.finished.len() == SAMPLES_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back(sample);
    }

    /// Finishes the current sample if its second is over.
    fn advance_to(&mut self, unix_s: u64) {
        if unix_s != self.current.0 {
            let now = self.meter.totals();
            self.push(self.current_sample(&now));
            (self.current, self.leaderless) = ((unix_s, now), Duration::ZERO);
        }
    }

    fn current_sample(&self, now: &TrafficTotals) -> TrafficSample {
        let (unix_s, before) = &self.current;
        TrafficSample {
            unix_s: *unix_s,
            requests: now.requests - before.requests,
            errors: now.errors - before.errors,
            rejected: now.rejected - before.rejected,
            p99_us: (now.p99_since(before) * 1e6) as u32,
            leaderless_ms: self.leaderless.as_millis() as u32,
        }
    }

    /// Steps are aligned with the start of the period. The unfinished sample counts too, so that a report right after
    /// an incident has its last requests.
    pub(super) fn of_period(&self, period: &Range<u64>) -> Vec<TrafficSample> {
        let (step_s, mut steps) = (step_s(period), BTreeMap::new());
        let current = self.current_sample(&self.meter.totals());
        let recent = self.finished.iter().chain([&current]).rev().take_while(|sample| sample.unix_s >= period.start);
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

pub(super) async fn run(monitor: Monitor) {
    let silence = Duration::from_millis(monitor.member().timing().heartbeat_ms * SILENT_HEARTBEATS);
    // The time up to which the samples cover the leader. `None` before the first one: a start is no outage.
    let mut counted_until: Option<rt::Instant> = None;
    let replica = monitor.member().replica();
    let mut status_watcher = replica.watch_status();
    let (mut had_leader, mut last_term) = (false, replica.term());
    loop {
        // Also at each change, because an election may begin and end between two polls.
        let pause = rt::periodic_pause(LEADER_POLL_INTERVAL);
        if let Ok(Err(_raft_has_stopped)) = rt::timeout(pause, replica.changed(&mut status_watcher)).await {
            rt::sleep(pause).await;
        }
        if let Some(fault) = rt::take_ended_fault() {
            tracing::info!(event = "gameday", %fault, "fault ended");
        }
        let (now, term) = (rt::now(), replica.term());
        let has_leader = replica.leader_heard_within(silence).is_some();
        let mut samples = monitor.inner.samples.lock();
        // The silence before it was noticed counts too. An orderly transfer has none.
        samples.leaderless += match counted_until {
            Some(from) if !had_leader => now - from,
            Some(_) if term != last_term => replica.suspicion().suspected_for(last_term).unwrap_or_default(),
            Some(_) if !has_leader && replica.leader().is_some() => silence,
            _ => Duration::ZERO,
        };
        counted_until = (has_leader || counted_until.is_some()).then_some(now);
        (had_leader, last_term) = (has_leader, term);
        let unix_s = rt::wall_unix_ms() / 1000;
        samples.advance_to(unix_s);
        monitor.inner.load.advance_to(unix_s, monitor.member().hub().published());
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::metrics::{Metrics, NodeLabels, RpcKind};

    use super::*;

    #[test]
    fn request_counts_once_before_and_after_its_sample_is_finished() {
        let grpc = Metrics::new(&NodeLabels::default()).grpc;
        let mut samples = Samples::new(TrafficMeter::new(&grpc), 42);
        grpc.method(RpcKind::Unary, "etcdserverpb.KV", "Put").finish(tonic::Code::Unavailable as i32, 4.0);
        let errors = |samples: &Samples, end| samples.of_period(&(0..end)).iter().map(|step| step.errors).sum::<u64>();
        assert_eq!([42, 43, 44].map(|end| errors(&samples, end)), [0, 1, 1]);
        samples.advance_to(43);
        assert_eq!([42, 43, 44].map(|end| errors(&samples, end)), [0, 1, 1]);
    }

    #[test]
    fn long_period_has_sums_and_the_worst_latency() {
        let mut samples = Samples::new(TrafficMeter::new(&Metrics::new(&NodeLabels::default()).grpc), u64::MAX);
        for unix_s in 0..SAMPLES_MAX as u64 + 1000 {
            samples.push(TrafficSample { unix_s, requests: 2, p99_us: unix_s as u32, ..TrafficSample::default() });
        }
        assert!(samples.of_period(&(0..1000)).is_empty(), "older than a day");
        let steps = samples.of_period(&(1000..4000));
        assert_eq!((steps.len(), steps[1].unix_s, steps[1].requests, steps[1].p99_us), (300, 1010, 20, 1019));
    }
}
