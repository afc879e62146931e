//! Counters of a client, for monitoring and tests.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::telemetry::Instruments;
use crate::{BreakerState, Client};

/// What a client and its clones have done since it was created. Watches, keep-alives and the client's own pings and
/// queries for the leader and the feature level are not counted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientStats {
    /// Requests of callers.
    pub requests: u64,
    /// Messages handed to a connection: first attempts, retries and hedges.
    pub attempts: u64,
    /// Repetitions of an attempt that may have reached a server, also of one that waits at a silent member.
    pub retries: u64,
    /// Second copies of late requests.
    pub hedges: u64,
    /// Requests that failed because the retry budget had no token in time.
    pub retries_denied: u64,
    /// Writes that were answered with the stored outcome of an earlier attempt.
    pub replays: u64,
    /// The endpoints in use.
    pub endpoints: Vec<EndpointStats>,
}

/// The state of one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndpointStats {
    /// As in [`Client::endpoints`].
    pub address: String,
    /// Whether requests go there.
    pub breaker: BreakerState,
}

/// An event that is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Count {
    Request,
    Attempt,
    Retry,
    Hedge,
    RetryDenied,
    Replay,
}

impl Count {
    pub(crate) const KINDS: usize = Self::Replay as usize + 1;
}

#[derive(Default)]
pub(crate) struct Counters {
    totals: [AtomicU64; Count::KINDS],
    pub(crate) instruments: Instruments,
}

impl Counters {
    pub(crate) fn add(&self, count: Count) {
        self.totals[count as usize].fetch_add(1, Ordering::Relaxed);
        self.instruments.add(count);
    }
}

impl Client {
    /// The counters of this client and its clones, and the state of each endpoint's circuit breaker.
    #[must_use]
    pub fn stats(&self) -> ClientStats {
        let total = |count: Count| self.core.counters.totals[count as usize].load(Ordering::Relaxed);
        let endpoints = self.core.endpoints.all().into_iter();
        ClientStats {
            requests: total(Count::Request),
            attempts: total(Count::Attempt),
            retries: total(Count::Retry),
            hedges: total(Count::Hedge),
            retries_denied: total(Count::RetryDenied),
            replays: total(Count::Replay),
            endpoints: endpoints
                .map(|slot| EndpointStats { address: slot.address.clone(), breaker: slot.breaker_state() })
                .collect(),
        }
    }
}
