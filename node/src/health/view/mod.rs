//! What the other members have last reported about themselves, each report with its age.
//!
//! One task probes all members (`probes.rs`), and every loop that needs the status of another member reads it here.
//! Direct queries remain for a bootstrap, a removal, an operator's `status`, and the moment before a transfer.

mod probes;
pub(super) mod reconnects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::HelloResponse;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::probes::run;
use crate::member::ClockReading;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// While this member passes calls on, so that it soon notices an upstream that fails.
const URGENT_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// A member's answer to a probe.
#[derive(Clone, Debug)]
pub struct Report {
    pub status: Arc<HelloResponse>,
    pub received_at: rt::Instant,
    pub round_trip: Duration,
}

/// The last probe of a member that has ended.
struct LastProbe {
    sent_at: rt::Instant,
    result: Result<Report, String>,
    /// From the last probe that had an answer.
    clock: Option<ClockReading>,
}

pub struct ClusterView {
    last_probes: Mutex<BTreeMap<MemberId, LastProbe>>,
    answer_timeout: Duration,
    /// What the probes of a leader carry to each voter.
    may_pause: Mutex<BTreeMap<MemberId, bool>>,
    is_urgent: AtomicBool,
    /// Starts the next probes at once.
    wakeup: Notify,
}

impl ClusterView {
    pub(super) fn new(answer_timeout: Duration) -> Self {
        let (last_probes, may_pause, is_urgent, wakeup) = Default::default();
        Self { last_probes, answer_timeout, may_pause, is_urgent, wakeup }
    }

    /// `None` if the member's last probe has failed, or the answer to the next one is overdue.
    pub fn report(&self, member: MemberId) -> Option<Report> {
        let report = self.last_probes.lock().get(&member)?.result.clone().ok()?;
        (rt::elapsed_since(report.received_at) < self.interval() + self.answer_timeout).then_some(report)
    }

    /// The member's monotonic clock. It outlasts the report, because a write to a slow member needs its deadline most.
    pub(super) fn clock(&self, member: MemberId) -> Option<ClockReading> {
        self.last_probes.lock().get(&member)?.clock
    }

    /// Why the member's last probe has failed.
    pub fn failure(&self, member: MemberId) -> Option<String> {
        self.last_probes.lock().get(&member)?.result.clone().err()
    }

    /// Whether a probe that was sent at `since` or later has ended.
    pub(super) fn has_probed_since(&self, member: MemberId, since: rt::Instant) -> bool {
        self.last_probes.lock().get(&member).is_some_and(|probe| probe.sent_at >= since)
    }

    /// Sends these permissions with all further probes. See `control/space/`.
    pub fn set_may_pause(&self, voters: BTreeMap<MemberId, bool>) {
        let mut current = self.may_pause.lock();
        if *current != voters && !voters.is_empty() {
            self.wakeup.notify_one();
        }
        *current = voters;
    }

    pub(super) fn set_urgent(&self, is_urgent: bool) {
        if !self.is_urgent.swap(is_urgent, Ordering::Relaxed) && is_urgent {
            self.wakeup.notify_one();
        }
    }

    fn interval(&self) -> Duration {
        if self.is_urgent.load(Ordering::Relaxed) { URGENT_PROBE_INTERVAL } else { PROBE_INTERVAL }
    }

    fn record(&self, member: MemberId, sent_at: rt::Instant, result: Result<HelloResponse, String>) {
        let received_at = rt::now();
        let round_trip = received_at - sent_at;
        let result = result.map(|status| Report { status: Arc::new(status), received_at, round_trip });
        let mut last_probes = self.last_probes.lock();
        let clock = match &result {
            Ok(report) => ClockReading::new(report.status.clock_ms, report.received_at),
            Err(_) => last_probes.get(&member).and_then(|probe| probe.clock),
        };
        last_probes.insert(member, LastProbe { sent_at, result, clock });
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn report_lasts_until_a_probe_fails_or_is_overdue() {
        let (view, member, timeout) = (ClusterView::new(Duration::from_secs(1)), MemberId(2), Duration::from_secs(1));
        assert!(view.report(member).is_none() && !view.has_probed_since(member, rt::now()));
        view.record(member, rt::now(), Ok(HelloResponse::default()));
        rt::sleep(timeout + URGENT_PROBE_INTERVAL).await;
        assert!(view.report(member).is_some() && !view.has_probed_since(member, rt::now()));
        view.set_urgent(true);
        assert!(view.report(member).is_none());

        view.record(member, rt::now(), Ok(HelloResponse { clock_ms: 7, ..HelloResponse::default() }));
        view.record(member, rt::now(), Err("refused".to_owned()));
        assert!(view.report(member).is_none() && view.clock(member).is_some());
        assert_eq!(view.failure(member).as_deref(), Some("refused"));
    }
}
