//! When an attempt that has not answered gets a second one on another member. The first goes on in `overdue`.
//!
//! ```text
//!                                        it is late                         its endpoint is silent
//!   a linearizable read of one key       after the 95th percentile          at once
//!   a small write with a key             after twice that, at least 25 ms   at once
//!   other reads, P2, idempotent writes   never                              at once
//!   a scan, a large write with a key     never                              if it stays so for 250 ms
//!   other writes                         never                              never
//! ```
//!
//! The left column is a guess, so it has only cheap requests, and tokens that retries do not need. Serializable reads
//! would go back in time when they change the member. The guess is what reaches a follower when the leader still
//! answers pings, but no longer its followers. The right column is a retry: `connection/silence.rs` has the evidence.
//!
//! Until a request of its kind has succeeded, one is late when a ping would be.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;
use tonic::{Response, Status};

use super::HasHeader;
use super::attempts::Call;
use super::overdue::Overdue;
use crate::connection::connect::Channel;
use crate::connection::endpoints::{Endpoint, LATE_MIN, Target};
use crate::retry::RequestKind;
use crate::stats::Count;
use crate::{Priority, rt};

/// Requests that the percentile is taken from.
const SAMPLES_MAX: usize = 200;
/// The percentile is computed after each of the first so many requests, and then after every so many.
const SAMPLES_PER_UPDATE: usize = 20;
/// Shorter delays are noise of the scheduler, and below the resolution of the timer.
const READ_HEDGE_DELAY_MIN: Duration = Duration::from_millis(2);
/// A larger write is not sent twice on a guess.
const SMALL_WRITE_BYTES_MAX: usize = 64 * 1024;
/// A large write gets this much more time for each KiB, because a ping may wait behind its upload. 10 MB a second.
const UPLOAD_TIME_PER_KIB: Duration = Duration::from_micros(100);
/// An expensive request outlasts a silence this long, which it may have caused itself.
const EXPENSIVE_SILENCE_MIN: Duration = Duration::from_millis(250);
/// With this many attempts still running, only a timeout begins another one. A request that is not cheap has one.
const OVERDUE_MAX: usize = 3;

/// The latency of recent requests that may be hedged.
#[derive(Default)]
pub(crate) struct Latencies {
    point_reads: Mutex<Window>,
    small_writes: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    samples: Vec<Duration>,
    /// Index of the next sample.
    next: usize,
    p95: Option<Duration>,
}

impl Window {
    fn record(&mut self, latency: Duration) {
        match self.samples.get_mut(self.next) {
            Some(oldest) => *oldest = latency,
            None => self.samples.push(latency),
        }
        self.next = (self.next + 1) % SAMPLES_MAX;
        if !self.has_enough_samples() || self.next.is_multiple_of(SAMPLES_PER_UPDATE) {
            let rank = (self.samples.len() * 95 / 100).saturating_sub(1);
            self.p95 = Some(*self.samples.clone().select_nth_unstable(rank).1);
        }
    }

    fn has_enough_samples(&self) -> bool {
        self.samples.len() >= SAMPLES_PER_UPDATE
    }
}

impl<Q, R, S, F> Call<'_, Q, S>
where
    Q: Clone,
    R: HasHeader,
    S: Fn(Channel, tonic::Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    /// Returns when the attempt at `slot` should get a second one, whose token it has then taken.
    pub(super) async fn wait_for_hedge(&self, slot: &Arc<Endpoint>, overdue: &Overdue<F>) {
        if matches!(self.route.target, Target::At(_)) {
            return pending().await;
        }
        let late_after = self.late_after(slot);
        let after_silence = async {
            // Also for a write without a key: the pings keep the next ones away.
            self.core.wait_until_left(slot, Some(late_after)).await;
            if self.route.is_expensive || self.route.request_bytes > SMALL_WRITE_BYTES_MAX {
                self.wait_for_lasting_silence(slot).await;
            }
            if !self.can_add_attempt(overdue) || !Box::pin(self.take_retry_token()).await {
                pending::<()>().await;
            }
        };
        let after_delay = async {
            if let Some(delay) = self.hedge_delay(late_after) {
                rt::sleep(delay).await;
                if self.try_hedge(slot, overdue) {
                    return;
                }
            }
            pending::<()>().await;
        };
        select(pin!(after_silence), pin!(after_delay)).await;
    }

    /// For a request that is expensive to repeat, and may itself have delayed a ping.
    async fn wait_for_lasting_silence(&self, slot: &Arc<Endpoint>) {
        loop {
            rt::sleep(EXPENSIVE_SILENCE_MIN).await;
            if self.core.endpoints.should_leave(slot) {
                return;
            }
            self.core.wait_until_left(slot, None).await;
        }
    }

    /// Records that `winner` has answered, and the endpoints of the overdue attempts have not.
    pub(super) fn record_winner(&self, winner: &Arc<Endpoint>, overdue: &Overdue<F>) {
        let Some(latency) = self.first_sent.map(|sent| sent.elapsed()) else { return };
        winner.record_call_latency(latency);
        if let Some(window) = self.window() {
            window.lock().record(latency);
        }
        for loser in overdue.endpoints().iter().filter(|loser| !Arc::ptr_eq(loser, winner)) {
            loser.record_lost_hedge();
            // A leader that is cut off has answered its last ping, but has now missed an election.
            if latency >= loser.late_after() {
                self.core.ping_now(loser);
            }
        }
    }

    /// The latencies of this kind of request, if it is cheap enough to be hedged.
    fn window(&self) -> Option<&Mutex<Window>> {
        let latencies = &self.core.latencies;
        if self.route.is_point_read && !self.route.is_serializable {
            return Some(&latencies.point_reads);
        }
        (self.route.accepts_key && self.route.request_bytes <= SMALL_WRITE_BYTES_MAX).then_some(&latencies.small_writes)
    }

    fn late_after(&self, slot: &Endpoint) -> Duration {
        if let Some(p95) = self.window().and_then(|window| window.lock().p95) {
            return (p95 * 2).max(LATE_MIN);
        }
        let kib = u32::try_from(self.route.request_bytes / 1024).unwrap_or(u32::MAX);
        slot.late_after() + UPLOAD_TIME_PER_KIB * kib
    }

    /// `None` if the attempt is not hedged on a guess.
    fn hedge_delay(&self, late_after: Duration) -> Option<Duration> {
        let window = self.window().filter(|_| !self.is_hedge && self.priority() != Priority::P2)?;
        if self.route.request_kind == RequestKind::Write {
            return Some(late_after);
        }
        let window = window.lock();
        let p95 = window.p95.filter(|_| window.has_enough_samples());
        self.core.options.hedge_reads.then(|| p95.map_or(late_after, |p95| p95.max(READ_HEDGE_DELAY_MIN)))
    }

    fn can_add_attempt(&self, overdue: &Overdue<F>) -> bool {
        // The running attempt must time out before the cluster can forget the outcome of the next one.
        let is_key_too_short = self.key.as_ref().is_some_and(|key| key.repeat_time_left() < self.attempt_wait());
        let has_time = rt::Instant::now() < self.latest_start();
        let overdue_max = if self.window().is_some() { OVERDUE_MAX } else { 1 };
        self.can_repeat() && !is_key_too_short && has_time && overdue.endpoints().len() < overdue_max
    }

    fn try_hedge(&self, slot: &Arc<Endpoint>, overdue: &Overdue<F>) -> bool {
        let has_other = self.core.endpoints.pick_other(slot, &overdue.endpoints()).is_some();
        let is_hedged = has_other && self.can_add_attempt(overdue) && self.core.budget.try_take_for_hedge();
        if is_hedged {
            self.core.counters.add(Count::Hedge);
        }
        is_hedged
    }
}
