//! Selects the endpoint of the next attempt.
//!
//! ```text
//! Target::Leader   the leader if known and healthy, else as Any
//! Target::Any      the endpoint used last, as long as it works ("sticky": one warm connection, and a client's own
//!                  requests stay in order); the first choice is random, which spreads clients over the members
//! Target::Zone(z)  a healthy endpoint in that zone, else as Any
//! Target::At(a)    only that endpoint: status, hash and snapshot concern one member
//! ```
//!
//! An endpoint is skipped while it is silent, while its circuit breaker is open, or while it is slow. If all are
//! skipped, the one that is due first is used, and a silent one last. If its breaker is open, [`Endpoints::acquire`]
//! lets one request through at a time as an early probe: the client notices the end of an outage soon, and its callers
//! do not all retry meanwhile.
//!
//! Each answer names its member and the leader. etcd before 3.8 names only the term, and is queried when that changes.
//!
//! With the endpoints of a primary and its secondaries, only `Target::At` reaches those that `clusters` excludes.

mod claims;
mod clusters;
mod liveness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

pub(crate) use self::claims::Claim;
pub(crate) use self::clusters::TermChange;
use self::clusters::{ClusterMember, KnownCluster};
pub(crate) use self::liveness::LATE_MIN;
use self::liveness::{RoundTrips, counting_frames};
use crate::Options;
use crate::connection::batch::batching;
use crate::connection::breaker::{BreakerState, CircuitBreaker};
use crate::connection::connect::{Channel, Connector, not_connected, reason, url_of};
use crate::connection::silence::PingDemand;
use crate::{Error, rt};

/// The interval between two requests while no endpoint works is short at first, because an election is. It grows to the
/// pace at which the retry budget's reserve refills.
const EARLY_PROBE_INTERVAL_MIN: Duration = Duration::from_millis(10);
const EARLY_PROBE_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// An endpoint counts as slow after this many requests in a row that another endpoint answered first.
const LOST_HEDGES_MAX: u32 = 3;
/// How long to skip an endpoint that accepted a request and does not answer; any answer ends it. Longer than an
/// election: meanwhile the other endpoints fail with "no leader", and the hanging one must not be preferred to them.
const SLOW_ENDPOINT_SKIP_TIME: Duration = Duration::from_secs(3);
/// Callers that waited for another caller's connection attempt share its failure if it is not older than this.
const SHARED_FAILURE_AGE_MAX: Duration = Duration::from_millis(100);

/// Which endpoint a request goes to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Target {
    Leader,
    Any,
    Zone(String),
    At(String),
}

pub(crate) struct Endpoint {
    pub(crate) address: String,
    /// Held while connecting, so that concurrent callers make one connection.
    connection: Arc<tokio::sync::RwLock<EndpointConnection>>,
    /// The newest connection that failed. Outside the lock, so that a failed request does not wait for a connect.
    broken_generation: AtomicU64,
    /// Another endpoint belongs to the primary of its cluster, or to a later one.
    is_excluded: AtomicBool,
    /// A query of its cluster's role is running, or has just ended.
    pub(crate) is_role_query_running: AtomicBool,
    /// It does worse than another endpoint at answering pings.
    is_silent: AtomicBool,
    /// Counts the parts of responses.
    frames: Arc<AtomicU64>,
    pub(crate) pings: PingDemand,
    health: Mutex<Health>,
}

#[derive(Default)]
struct EndpointConnection {
    channel: Option<Channel>,
    /// Counts connections, so that a late failure of an old one does not close its successor.
    generation: u64,
    failed: Option<(rt::Instant, Status)>,
}

#[derive(Default)]
struct Health {
    /// The member at this endpoint, once it has answered.
    member_id: Option<u64>,
    cluster_id: Option<u64>,
    claim: Claim,
    /// `Describe` has ended once, perhaps with an error.
    is_probed: bool,
    zone: Option<String>,
    breaker: CircuitBreaker,
    last_failure: String,
    slow_until: Option<rt::Instant>,
    lost_hedges: u32,
    round_trips: RoundTrips,
    silent_since: Option<rt::Instant>,
}

impl EndpointConnection {
    /// Records the result of a connection attempt.
    fn record_attempt(&mut self, connected: Result<Channel, Status>) -> Result<Connection, Status> {
        match connected {
            Ok(channel) => {
                self.generation += 1;
                self.failed = None;
                self.channel = Some(channel.clone());
                Ok(Connection { channel, generation: self.generation })
            }
            Err(status) => {
                self.failed = Some((rt::Instant::now(), status.clone()));
                Err(status)
            }
        }
    }
}

/// A channel, and its generation within the slot.
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    generation: u64,
}

impl Endpoint {
    fn new(address: String) -> Arc<Self> {
        Arc::new(Self {
            address,
            connection: Arc::default(),
            broken_generation: AtomicU64::new(0),
            is_excluded: AtomicBool::new(false),
            is_role_query_running: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
            frames: Arc::default(),
            pings: PingDemand::default(),
            health: Mutex::default(),
        })
    }

    /// The endpoint's channel; connects if there is none. A failure means that nothing was sent. If the caller stops
    /// waiting, the attempt goes on, and a later caller finds the connection.
    pub(crate) async fn connection(&self, connector: &dyn Connector, options: &Options) -> Result<Connection, Status> {
        let Options { connect_timeout, response_bytes_max, .. } = *options;
        let mut link = Arc::clone(&self.connection).write_owned().await;
        if link.generation <= self.broken_generation.load(Ordering::Acquire) {
            link.channel = None;
        }
        if let Some(channel) = &link.channel {
            return Ok(Connection { channel: channel.clone(), generation: link.generation });
        }
        if let Some((when, status)) = &link.failed
            && when.elapsed() < SHARED_FAILURE_AGE_MAX
        {
            return Err(status.clone());
        }
        let (connecting, address) = (connector.connect(&self.address), self.address.clone());
        let frames = Arc::clone(&self.frames);
        let attempt = async move {
            let connected = match rt::timeout(connect_timeout, connecting).await {
                Ok(connected) => {
                    connected.map_err(|status| not_connected(format_args!("{address}: {}", reason(&status))))
                }
                Err(_) => Err(not_connected(format_args!("connect timeout: {address}, {connect_timeout:?}"))),
            };
            link.record_attempt(connected.map(|channel| batching(counting_frames(channel, frames), response_bytes_max)))
        };
        rt::spawn_and_wait(attempt).await.unwrap_or_else(|| Err(not_connected("client stopping")))
    }

    /// The connection if it is established. Concurrent callers do not wait for one another.
    pub(crate) fn established(&self) -> Option<Connection> {
        let link = self.connection.try_read().ok()?;
        let channel =
            link.channel.clone().filter(|_| link.generation > self.broken_generation.load(Ordering::Acquire))?;
        Some(Connection { channel, generation: link.generation })
    }

    /// Makes the next caller open a new connection, unless `broken` was replaced already.
    pub(crate) fn disconnect(&self, broken: &Connection) {
        self.broken_generation.fetch_max(broken.generation, Ordering::AcqRel);
    }

    /// Opens the circuit breaker.
    pub(crate) fn record_failure(&self, status: &Status) {
        let mut health = self.health.lock();
        health.breaker.record_failure(rt::Instant::now());
        status.message().clone_into(&mut health.last_failure);
    }

    /// Records that another endpoint answered a request first, although it got the request later.
    pub(crate) fn record_lost_hedge(&self) {
        let mut health = self.health.lock();
        health.lost_hedges = health.lost_hedges.saturating_add(1);
        if health.lost_hedges >= LOST_HEDGES_MAX {
            health.slow_until = Some(rt::Instant::now() + SLOW_ENDPOINT_SKIP_TIME);
        }
    }

    /// Marks the endpoint as slow. True for the first caller only, so that concurrent callers count as one report.
    pub(crate) fn mark_slow(&self) -> bool {
        let mut health = self.health.lock();
        let now = rt::Instant::now();
        let is_first = health.slow_until.is_none_or(|until| until <= now);
        if is_first {
            health.slow_until = Some(now + SLOW_ENDPOINT_SKIP_TIME);
        }
        is_first
    }

    /// Records an answer from `member`. A known ID stays: the endpoint may have passed the call to another member.
    pub(crate) fn record_response(&self, member: Option<u64>) {
        let mut health = self.health.lock();
        health.slow_until = None;
        health.lost_hedges = 0;
        health.member_id = health.member_id.or(member);
    }

    /// Records a member ID from `Status` or `Describe`. The endpoint stays slow: a leader that is cut off from its
    /// peers, or whose disk hangs, answers those too.
    pub(crate) fn record_member_id(&self, member: u64) {
        self.health.lock().member_id = Some(member);
    }

    pub(crate) fn record_zone(&self, zone: String) {
        self.health.lock().zone = Some(zone);
    }

    pub(crate) fn is_in_zone(&self, zone: &str) -> bool {
        self.health.lock().zone.as_deref() == Some(zone)
    }

    pub(crate) fn breaker_state(&self) -> BreakerState {
        self.health.lock().breaker.state(rt::Instant::now())
    }

    fn member(&self) -> Option<ClusterMember> {
        let health = self.health.lock();
        Some(ClusterMember { cluster_id: health.cluster_id?, member_id: health.member_id? })
    }

    /// Until when the endpoint is skipped, if it is.
    fn skipped_until(&self, now: rt::Instant) -> Option<rt::Instant> {
        let health = self.health.lock();
        health.breaker.blocked_until(now).max(health.slow_until).filter(|until| *until > now)
    }

    /// Whether the endpoint is neither excluded, silent, slow, nor suspected by its breaker.
    fn is_healthy(&self, now: rt::Instant) -> bool {
        let is_skipped = self.is_silent() || self.skipped_until(now).is_some();
        !self.is_excluded() && !is_skipped && self.breaker_state() == BreakerState::Closed
    }
}

pub(crate) struct Endpoints {
    state: Mutex<State>,
    /// Notified when a circuit breaker closes.
    pub(crate) recovered: Notify,
    /// Notified when an endpoint is excluded or silent, or ceases to be.
    choices_changed: Notify,
}

/// No endpoint works, and it is too soon for another probe.
pub(crate) struct AllOpen {
    pub(crate) next_probe_at: rt::Instant,
    pub(crate) last_failure: String,
}

struct State {
    endpoints: Vec<Arc<Endpoint>>,
    /// Index of the endpoint in use.
    current: usize,
    /// By ID.
    clusters: BTreeMap<u64, KnownCluster>,
    next_early_probe_at: rt::Instant,
    early_probe_interval: Duration,
}

impl State {
    /// The indexes of all endpoints, beginning with the one in use.
    fn ring(&self) -> impl Iterator<Item = usize> + use<> {
        let (current, count) = (self.current, self.endpoints.len());
        (0..count).map(move |step| (current + step) % count)
    }

    /// The same without those that are excluded. Never empty.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        self.ring().filter(|&index| !self.endpoints[index].is_excluded())
    }

    /// The index of the endpoint for `Target::Any`.
    fn any(&self, now: rt::Instant) -> usize {
        // `None` is the minimum, and the first of equal endpoints wins.
        let rank = |slot: &Endpoint| (slot.is_silent(), slot.skipped_until(now));
        self.candidates().min_by_key(|&index| rank(&self.endpoints[index])).unwrap_or(self.current)
    }

    fn choose(&mut self, target: &Target, now: rt::Instant) -> Arc<Endpoint> {
        let find_usable = |is_wanted: &dyn Fn(&Endpoint) -> bool| {
            let mut slots = self.candidates().map(|index| &self.endpoints[index]);
            slots.find(|slot| !slot.is_silent() && slot.skipped_until(now).is_none() && is_wanted(slot))
        };
        let preferred = match target {
            Target::At(address) => {
                let known = self.endpoints.iter().find(|slot| url_of(&slot.address) == url_of(address));
                return known.map_or_else(|| Endpoint::new(address.clone()), Arc::clone);
            }
            Target::Leader => self.leader(now).and_then(|leader| find_usable(&|slot| slot.member() == Some(leader))),
            Target::Zone(zone) => find_usable(&|slot| slot.is_in_zone(zone)),
            Target::Any => None,
        };
        if let Some(slot) = preferred {
            return Arc::clone(slot);
        }
        self.current = self.any(now);
        Arc::clone(&self.endpoints[self.current])
    }
}

impl Endpoints {
    pub(crate) fn new(addresses: Vec<String>) -> Result<Self, Error> {
        let addresses = distinct(addresses);
        if addresses.is_empty() {
            return Err(Error::InvalidArgument("no endpoint; give at least one, such as 127.0.0.1:2379".into()));
        }
        let slots: Vec<_> = addresses.into_iter().map(Endpoint::new).collect();
        let current = random_index(slots.len());
        let state = State {
            endpoints: slots,
            current,
            clusters: BTreeMap::new(),
            next_early_probe_at: rt::Instant::now(),
            early_probe_interval: EARLY_PROBE_INTERVAL_MIN,
        };
        Ok(Self { state: Mutex::new(state), recovered: Notify::new(), choices_changed: Notify::new() })
    }

    pub(crate) fn all(&self) -> Vec<Arc<Endpoint>> {
        self.state.lock().endpoints.clone()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.state.lock().endpoints.iter().map(|slot| slot.address.clone()).collect()
    }

    /// Whether there is another endpoint to try.
    pub(crate) fn has_several(&self) -> bool {
        self.state.lock().endpoints.len() > 1
    }

    /// The best endpoint for `target`, even if its breaker is open.
    pub(crate) fn pick(&self, target: &Target) -> Arc<Endpoint> {
        let now = rt::Instant::now();
        let mut state = self.state.lock();
        let slot = state.choose(target, now);
        slot.health.lock().breaker.try_acquire(now);
        slot
    }

    /// Like [`pick`](Self::pick), but an open breaker lets only early probes through.
    pub(crate) fn acquire(&self, target: &Target) -> Result<Arc<Endpoint>, AllOpen> {
        let now = rt::Instant::now();
        let mut state = self.state.lock();
        let slot = state.choose(target, now);
        let mut health = slot.health.lock();
        if !health.breaker.try_acquire(now) {
            if now < state.next_early_probe_at {
                let last_failure = health.last_failure.clone();
                return Err(AllOpen { next_probe_at: state.next_early_probe_at, last_failure });
            }
            state.next_early_probe_at = now + state.early_probe_interval;
            state.early_probe_interval = (state.early_probe_interval * 3 / 2).min(EARLY_PROBE_INTERVAL_MAX);
            health.breaker.begin_early_probe(now);
        }
        drop(health);
        Ok(slot)
    }

    /// The next healthy endpoint after `slot` that is not one of `busy`.
    pub(crate) fn pick_other(&self, slot: &Arc<Endpoint>, busy: &[Arc<Endpoint>]) -> Option<Arc<Endpoint>> {
        let now = rt::Instant::now();
        let state = self.state.lock();
        let index = state.endpoints.iter().position(|other| Arc::ptr_eq(other, slot))?;
        let mut others = state.endpoints[index + 1..].iter().chain(&state.endpoints[..index]);
        others.find(|other| other.is_healthy(now) && !busy.iter().any(|it| Arc::ptr_eq(it, other))).cloned()
    }

    /// All addresses: those of healthy endpoints first, excluded ones last, and among equals those in `zone`.
    pub(crate) fn addresses_by_preference(&self, zone: Option<&str>) -> Vec<String> {
        let now = rt::Instant::now();
        let state = self.state.lock();
        let mut slots: Vec<_> = state.ring().map(|index| &state.endpoints[index]).collect();
        slots.sort_by_cached_key(|slot| {
            (slot.is_excluded(), !slot.is_healthy(now), !zone.is_some_and(|zone| slot.is_in_zone(zone)))
        });
        slots.into_iter().map(|slot| slot.address.clone()).collect()
    }

    /// Records that `slot` works, and wakes the requests that wait for an endpoint.
    pub(crate) fn close_breaker(&self, slot: &Endpoint) {
        let was_open = slot.health.lock().breaker.close();
        if was_open {
            self.state.lock().early_probe_interval = EARLY_PROBE_INTERVAL_MIN;
            self.recovered.notify_waiters();
        }
    }

    /// Replaces the endpoints by the `addresses` of one cluster. Those that may belong to its primary or its
    /// secondaries stay, and so do connections.
    pub(crate) fn replace(&self, addresses: Vec<String>, cluster_id: u64) {
        let addresses = distinct(addresses);
        if addresses.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        let in_use = url_of(&state.endpoints[state.current].address);
        let is_listed = |slot: &Endpoint| addresses.iter().any(|address| url_of(address) == url_of(&slot.address));
        let others = state.endpoints.iter().filter(|slot| !is_listed(slot) && state.may_be_partner(slot, cluster_id));
        let others: Vec<_> = others.cloned().collect();
        let mut old: BTreeMap<String, Arc<Endpoint>> =
            state.endpoints.drain(..).map(|slot| (url_of(&slot.address), slot)).collect();
        state.endpoints = addresses
            .into_iter()
            .map(|address| old.remove(&url_of(&address)).unwrap_or_else(|| Endpoint::new(address)))
            .inspect(|slot| {
                slot.health.lock().cluster_id.get_or_insert(cluster_id);
            })
            .chain(others)
            .collect();
        state.current = state.endpoints.iter().position(|slot| url_of(&slot.address) == in_use).unwrap_or(0);
        self.update_exclusions(&mut state);
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
fn random_index(count: usize) -> usize {
    (rt::random_fraction() * count as f64) as usize % count
}

/// Trimmed, without empty entries and duplicates, in the order given.
fn distinct(addresses: Vec<String>) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for address in addresses {
        let address = address.trim().trim_end_matches('/').to_owned();
        if !address.is_empty() && !kept.iter().any(|other| url_of(other) == url_of(&address)) {
            kept.push(address);
        }
    }
    kept
}

#[cfg(test)]
mod tests;
