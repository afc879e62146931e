//! Flow control for replication, based on the measured rate of each follower's link.
//!
//! ```text
//!   entries ---> [ at most WINDOW of the measured rate ] ----> one stream to the follower ---> answers, in order
//!                                                                 each within ANSWER_TIMEOUT, and twice the time
//!                                                                 that the bytes before it take at that rate
//! ```
//!
//! So slow links are fully used and never dropped, queued entries hardly delay a leader change, and a hung follower is
//! detected within seconds. After a timeout the rate estimate is halved, and the next attempt has twice the time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use holdfast_base::rt;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Time for a follower to sync and answer, without the transfer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_millis(2000);

/// The rate before the first measurement.
const INITIAL_RATE: u64 = 1024 * 1024;
/// In bytes per second. A slower link counts as broken.
const RATE_MIN: u64 = 16 * 1024;
/// Maximum data in flight, as time at the measured rate.
const WINDOW: Duration = Duration::from_millis(1000);
const WINDOW_BYTES_MIN: u64 = 512 * 1024;
const WINDOW_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Smaller messages measure the round trip, not the rate.
const MEASURED_BYTES_MIN: u64 = 64 * 1024;
/// Minimum total transfer time for a measurement.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(100);

/// The rates of all followers, kept across streams. Clones share them.
#[derive(Clone, Debug)]
pub struct Flows {
    answer_timeout: Duration,
    rates: Arc<Mutex<BTreeMap<u64, Arc<Mutex<Rate>>>>>,
}

impl Default for Flows {
    fn default() -> Self {
        Self::new(ANSWER_TIMEOUT)
    }
}

impl Flows {
    /// `answer_timeout` excludes the transfer time.
    pub fn new(answer_timeout: Duration) -> Self {
        Self { answer_timeout, rates: Arc::default() }
    }

    pub fn open(&self, member: u64) -> Flow {
        let rate = Arc::clone(self.rates.lock().entry(member).or_default());
        let answer_timeout = self.answer_timeout;
        Flow { inner: Arc::new(Inner { answer_timeout, rate, sent: Mutex::default(), window_freed: Notify::new() }) }
    }
}

#[derive(Debug)]
struct Rate {
    bytes_per_s: u64,
    /// Since the last measurement.
    bytes: u64,
    time: Duration,
    /// Unanswered bytes of the last stream, perhaps still in transit before those of the next.
    carried_over_bytes: u64,
}

impl Default for Rate {
    fn default() -> Self {
        Self { bytes_per_s: INITIAL_RATE, bytes: 0, time: Duration::ZERO, carried_over_bytes: 0 }
    }
}

impl Rate {
    fn window_bytes(&self) -> u64 {
        let bytes = u128::from(self.bytes_per_s) * WINDOW.as_millis() / 1000;
        u64::try_from(bytes).unwrap_or(u64::MAX).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
    }

    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_millis(bytes.saturating_mul(1000) / self.bytes_per_s)
    }

    fn measure(&mut self, bytes: u64, took: Duration) {
        self.carried_over_bytes = 0;
        if bytes < MEASURED_BYTES_MIN {
            return;
        }
        self.bytes += bytes;
        self.time += took;
        if self.time >= MEASURED_TIME_MIN {
            let measured = u128::from(self.bytes) * 1000 / self.time.as_millis().max(1);
            let measured = u64::try_from(measured).unwrap_or(u64::MAX);
            self.bytes_per_s = (self.bytes_per_s / 2 + measured / 2).max(RATE_MIN);
            (self.bytes, self.time) = (0, Duration::ZERO);
        }
    }

    fn slow_down(&mut self, unanswered: u64) {
        self.carried_over_bytes = self.carried_over_bytes.max(unanswered);
        if unanswered >= MEASURED_BYTES_MIN {
            self.bytes_per_s = (self.bytes_per_s / 2).max(RATE_MIN);
        }
    }
}

/// The messages in flight on one stream. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Flow {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    answer_timeout: Duration,
    rate: Arc<Mutex<Rate>>,
    sent: Mutex<Sent>,
    /// Notified when the window has space.
    window_freed: Notify,
}

#[derive(Debug, Default)]
struct Sent {
    /// Length and send time of each unanswered message.
    unanswered: VecDeque<(u64, rt::Instant)>,
    last_answer: Option<rt::Instant>,
    /// No more messages follow.
    is_closed: bool,
}

impl Sent {
    fn bytes(&self) -> u64 {
        self.unanswered.iter().map(|(bytes, _)| bytes).sum()
    }
}

impl Flow {
    /// Waits until the window has space for this message, and counts it as sent. A single message always fits.
    pub async fn send(&self, bytes: usize) {
        let bytes = bytes as u64;
        loop {
            let window = self.inner.rate.lock().window_bytes();
            {
                let mut sent = self.inner.sent.lock();
                if sent.unanswered.is_empty() || sent.bytes() + bytes <= window {
                    sent.unanswered.push_back((bytes, rt::now()));
                    return;
                }
            }
            self.inner.window_freed.notified().await;
        }
    }

    /// Records the answer to the oldest message.
    pub fn answered(&self) {
        let now = rt::now();
        let mut sent = self.inner.sent.lock();
        if let Some((bytes, at)) = sent.unanswered.pop_front() {
            // Until the previous answer, the link was busy with other messages.
            let started = sent.last_answer.map_or(at, |last| last.max(at));
            self.inner.rate.lock().measure(bytes, now - started);
        }
        sent.last_answer = Some(now);
        drop(sent);
        self.inner.window_freed.notify_one();
    }

    pub fn unanswered_bytes(&self) -> u64 {
        self.inner.sent.lock().bytes()
    }

    pub fn is_all_answered(&self) -> bool {
        self.inner.sent.lock().unanswered.is_empty()
    }

    /// Returns `messages`, and records when the last one has been taken.
    pub fn close_after<T>(self, messages: impl Stream<Item = T>) -> impl Stream<Item = T> {
        messages.chain(futures::stream::poll_fn(move |_| {
            self.inner.sent.lock().is_closed = true;
            Poll::Ready(None)
        }))
    }

    /// Whether the last message has been sent and answered.
    pub fn is_finished(&self) -> bool {
        let sent = self.inner.sent.lock();
        sent.is_closed && sent.unanswered.is_empty()
    }

    /// How long the next answer may take.
    pub fn answer_timeout(&self) -> Duration {
        let bytes = self.inner.sent.lock().bytes();
        let rate = self.inner.rate.lock();
        self.inner.answer_timeout + rate.time_for(bytes + rate.carried_over_bytes) * 2
    }

    /// Called when an answer timed out.
    pub fn timed_out(&self) {
        let bytes = self.inner.sent.lock().bytes();
        self.inner.rate.lock().slow_down(bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use holdfast_base::rt::Rt;
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn window_and_timeout_follow_the_measured_rate() {
        let mut rate = Rate::default();
        for _ in 0..20 {
            rate.measure(MIB, Duration::from_millis(10));
        }
        assert!(rate.window_bytes() > 30 * MIB, "{rate:?}");
        assert!(rate.time_for(MIB) < Duration::from_millis(25), "{rate:?}");
        // 12 Mbit/s.
        for _ in 0..20 {
            rate.measure(MIB, Duration::from_millis(700));
        }
        assert!((MIB..2 * MIB).contains(&rate.window_bytes()), "{rate:?}");
        let before = rate.bytes_per_s;
        rate.measure(100, Duration::from_secs(1));
        assert_eq!(rate.bytes_per_s, before, "a small message does not change the rate");
    }

    #[test]
    fn late_answer_doubles_the_next_timeout() {
        let flows = Flows::default();
        let mut timeouts = Vec::new();
        for _ in 0..5 {
            let flow = flows.open(2);
            assert!(flow.send(1_500_000).now_or_never().is_some());
            timeouts.push(flow.answer_timeout() - ANSWER_TIMEOUT);
            flow.timed_out();
        }
        // From the second on, bytes of the previous stream may still be in transit.
        assert!(timeouts.windows(2).all(|pair| pair[1] >= pair[0] * 2), "{timeouts:?}");
        assert!(timeouts[4] > Duration::from_secs(60), "a value of 1.5 MB passes at 50 kB/s: {timeouts:?}");
        assert!(flows.open(3).answer_timeout() == ANSWER_TIMEOUT, "another member is another link");
    }

    #[test]
    fn stalled_follower_with_little_in_flight_times_out_soon() {
        let flows = Flows::default();
        for _ in 0..10 {
            let flow = flows.open(2);
            assert!(flow.send(1000).now_or_never().is_some());
            assert!(flow.answer_timeout() < ANSWER_TIMEOUT + Duration::from_millis(10));
            flow.timed_out();
        }
    }

    #[test]
    fn message_beyond_the_window_waits_for_an_answer() {
        let flow = Flows::default().open(2);
        Rt::run(async {
            flow.send(5_000_000).now_or_never().expect("one message alone is sent, whatever its length");
            let mut waiting = std::pin::pin!(flow.send(1000));
            assert!(waiting.as_mut().now_or_never().is_none());
            flow.answered();
            waiting.await;
            assert!(!flow.is_all_answered());
        });
    }
}
