//! What the pings of one endpoint have shown: how long an answer may take, and whether the endpoint is silent.
//!
//! `connection/silence.rs` sends the pings, and decides.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http_body_util::BodyExt as _;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::{Endpoint, Endpoints};
use crate::connection::connect::Channel;
use crate::rt;

/// No answer is late before this time. Shorter delays are the usual pauses of a busy machine.
pub(crate) const LATE_MIN: Duration = Duration::from_millis(25);
const LATE_MAX: Duration = Duration::from_secs(1);
/// A ping is late after this many usual round trips, which is enough for a new connection with TLS.
const ROUND_TRIPS_MAX: u32 = 3;
/// A slower answer shows an outage, and not how long the next ping may take.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How fast the slowest recent answer is forgotten.
const PEAK_HALF_LIFE: Duration = Duration::from_secs(10);

/// The round trips of an endpoint's pings.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// Falls at once, and rises slowly.
    usual: Option<Duration>,
    /// The slowest recent one, and when it ended.
    peak: Option<(Duration, rt::Instant)>,
}

impl RoundTrips {
    fn peak(&self, now: rt::Instant) -> Duration {
        let Some((peak, at)) = self.peak else { return Duration::ZERO };
        peak.mul_f64(0.5_f64.powf(now.saturating_duration_since(at).div_duration_f64(PEAK_HALF_LIFE)))
    }

    fn late_after(&self, now: rt::Instant) -> Duration {
        (self.usual.unwrap_or_default() * ROUND_TRIPS_MAX).max(self.peak(now) * 2).clamp(LATE_MIN, LATE_MAX)
    }

    /// One sample at most doubles the time allowed.
    fn record(&mut self, round_trip: Duration, now: rt::Instant) {
        let Some(usual) = self.usual else { return self.usual = Some(round_trip) };
        if round_trip > PAUSE_MAX.max(usual * 2) {
            return;
        }
        let sample = round_trip.min(self.late_after(now));
        self.usual = Some(sample.min(usual) + sample.saturating_sub(usual) / 8);
        if sample > self.peak(now) {
            self.peak = Some((sample, now));
        }
    }

    /// No round trip takes longer than a whole call. This corrects a first ping that a starting member has held.
    pub(super) fn limit_to(&mut self, call: Duration) {
        self.usual = self.usual.map(|usual| usual.min(call));
    }
}

/// Counts the parts of all responses that arrive. A ping may wait behind a large response, which is no silence.
pub(super) fn counting_frames(channel: Channel, frames: Arc<AtomicU64>) -> Channel {
    Channel::new(channel.map_response(move |response: http::Response<Body>| {
        frames.fetch_add(1, Ordering::Relaxed);
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                frames.fetch_add(1, Ordering::Relaxed);
                frame
            }))
        })
    }))
}

impl Endpoint {
    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Acquire)
    }

    /// Changes whenever a part of a response is read.
    pub(crate) fn frame_count(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    /// How long a ping may take.
    pub(crate) fn late_after(&self) -> Duration {
        self.health.lock().round_trips.late_after(rt::Instant::now())
    }

    /// Records an answer that needed no quorum. A ping that was sent during a silence measures only its end.
    pub(crate) fn record_round_trip(&self, sent: rt::Instant) {
        let now = rt::Instant::now();
        let mut health = self.health.lock();
        if health.silent_since.is_none_or(|since| sent < since) {
            health.round_trips.record(now.saturating_duration_since(sent), now);
        }
    }

    pub(crate) fn record_call_latency(&self, latency: Duration) {
        self.health.lock().round_trips.limit_to(latency);
    }
}

impl Endpoints {
    pub(crate) fn set_silent(&self, slot: &Endpoint, is_silent: bool) {
        if slot.is_silent.swap(is_silent, Ordering::AcqRel) == is_silent {
            return;
        }
        tracing::debug!(endpoint = slot.address, is_silent, "endpoint silence changed");
        slot.health.lock().silent_since = is_silent.then(rt::Instant::now);
        self.choices_changed.notify_waiters();
        self.recovered.notify_waiters();
    }

    /// The endpoints that could take over from `slot`.
    pub(crate) fn alternatives(&self, slot: &Arc<Endpoint>) -> Vec<Arc<Endpoint>> {
        let mut others = self.all();
        others.retain(|other| !Arc::ptr_eq(other, slot) && !other.is_excluded());
        others
    }

    /// A stream may outlive the entry of its endpoint.
    pub(crate) fn is_listed(&self, slot: &Arc<Endpoint>) -> bool {
        self.state.lock().endpoints.iter().any(|listed| Arc::ptr_eq(listed, slot))
    }

    /// Whether what waits for `slot` should move. The next choice is then another endpoint.
    pub(crate) fn should_leave(&self, slot: &Endpoint) -> bool {
        let is_usable = |other: &Arc<Endpoint>| !other.is_excluded() && !other.is_silent();
        slot.is_excluded() || slot.is_silent() && self.state.lock().endpoints.iter().any(is_usable)
    }

    /// Checks `condition` whenever an endpoint is excluded or silent, or ceases to be.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.choices_changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn after(samples_ms: &[u64], now: rt::Instant) -> RoundTrips {
        let mut round_trips = RoundTrips::default();
        samples_ms.iter().for_each(|sample| round_trips.record(ms(*sample), now));
        round_trips
    }

    #[test]
    fn allowed_time_follows_the_distance_above_a_floor() {
        let now = rt::Instant::now();
        assert_eq!(
            [&[][..], &[1, 1], &[80, 80]].map(|samples| after(samples, now).late_after(now)),
            [25, 25, 240].map(ms)
        );
    }

    #[test]
    fn allowed_time_doubles_with_each_pause_and_returns() {
        let now = rt::Instant::now();
        let paused = after(&[1, 300, 1, 300, 1], now);
        assert_eq!(paused.late_after(now), ms(100));
        assert_eq!(paused.late_after(now + 3 * PEAK_HALF_LIFE), LATE_MIN);
        assert_eq!(after(&[1, 1900], now).late_after(now), LATE_MIN, "an outage is no pause");
    }
}
