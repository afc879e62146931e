//! Finds out whether the cluster accepts idempotency keys, in which zone each endpoint is, and its role.
//!
//! A probe sends `Topology.Describe` to all endpoints, in a task of its own. At most one runs at a time. Callers wait
//! only for the responses that decide their question, so a dead endpoint does not delay them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_proto::metadata::IDEMPOTENCY_FEATURE_LEVEL;
use holdfast_proto::v1::topology_client::TopologyClient;
use holdfast_proto::v1::{DescribeRequest, DescribeResponse};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tonic::{Code, Status};

use crate::call::idempotency::keys_unsupported;
use crate::client_core::ClientCore;
use crate::connection::connect::request_timeout_text;
use crate::connection::endpoints::{Claim, Connection, Endpoint};
use crate::retry::{self, FailureKind, RequestKind};
use crate::{Client, Error, rt};

/// How long the zones, and at most a negative result, are used before the next probe.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The same after a probe without any response, and for callers that cannot go on without a key.
const SHORT_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between probes while a caller waits for any member to respond.
const PROBE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait for the first probe of a request that can go on without its result.
const FIRST_PROBE_WAIT_MAX: Duration = Duration::from_millis(500);
/// Once most endpoints have answered, a caller that needs all of them waits at least this long for the rest.
const REST_WAIT_MIN: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Discovery {
    /// Not in a watch channel, which wakes its waiters in a random order: one seed must give one simulated run.
    findings: RwLock<Findings>,
    changed: Notify,
}

#[derive(Default)]
struct Findings {
    /// `None` until a member has responded to the latest probe. A positive result stays: feature levels only grow.
    accepts_keys: Option<bool>,
    is_probing: bool,
    probes: u32,
    first_begun_at: Option<rt::Instant>,
    /// When the first probe had the answers that requests cannot do without.
    most_answered_at: Option<rt::Instant>,
    finished_at: Option<rt::Instant>,
    last_failure: Option<Status>,
}

impl Discovery {
    /// Forgets a positive result, after a member has rejected a key.
    pub(crate) fn forget(&self) {
        self.update(|findings| (findings.accepts_keys, findings.finished_at) = (None, None));
    }

    pub(crate) fn is_probing(&self) -> bool {
        self.findings.read().is_probing
    }

    fn accepts_keys(&self) -> Option<bool> {
        self.findings.read().accepts_keys
    }

    /// Short at first: the members of a new cluster report a low level until they have applied the log.
    fn negative_result_age_max(&self) -> Duration {
        let growth = 2_u32.saturating_pow(self.findings.read().probes.saturating_sub(1));
        SHORT_REFRESH_INTERVAL.saturating_mul(growth).min(REFRESH_INTERVAL)
    }

    async fn wait_until(&self, deadline: rt::Instant, is_decided: impl Fn(&Findings) -> bool) {
        let must_wait = |findings: &Findings| findings.is_probing && !is_decided(findings);
        loop {
            let changed = self.changed.notified();
            if !must_wait(&self.findings.read()) {
                return;
            }
            if rt::timeout_at(deadline, changed).await.is_err() {
                return;
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut Findings)) {
        change(&mut self.findings.write());
        self.changed.notify_waiters();
    }

    /// Waits briefly, and only until one probe has ended: later ones run in the background.
    async fn wait_for_first_probe(&self, deadline: rt::Instant, is_decided: impl Fn(&Findings) -> bool) {
        let soon = rt::Instant::now() + (rt::time_until(deadline) / 4).min(FIRST_PROBE_WAIT_MAX);
        self.wait_until(soon, |findings| findings.finished_at.is_some() || is_decided(findings)).await;
    }
}

impl ClientCore {
    /// Whether the cluster accepts keys. `None` if no member has responded yet.
    pub(crate) async fn accepts_keys(self: &Arc<Self>, deadline: rt::Instant) -> Option<bool> {
        match self.discovery.accepts_keys() {
            Some(true) => return Some(true),
            Some(false) => self.start_probe(self.discovery.negative_result_age_max()),
            None => self.start_probe(SHORT_REFRESH_INTERVAL),
        }
        self.discovery.wait_for_first_probe(deadline, |findings| findings.accepts_keys.is_some()).await;
        self.discovery.accepts_keys()
    }

    /// Whether the server of this connection accepts keys. Fails if it cannot respond now: then a write without a
    /// key would probably end with an unknown outcome.
    pub(crate) async fn server_accepts_keys(
        self: &Arc<Self>,
        slot: &Endpoint,
        connection: &Connection,
        wait: Duration,
    ) -> Result<bool, Status> {
        let level = match self.describe(slot, connection, wait).await {
            Ok(description) => description.map(|description| description.feature_level),
            // A gateway may allow only etcd's methods.
            Err(status) if retry::classify(&status) == FailureKind::Rejected => None,
            Err(status) => {
                self.record_failure(slot, connection, &status);
                return Err(retry::after_failed_probe(&status));
            }
        };
        let accepts_keys = level >= Some(IDEMPOTENCY_FEATURE_LEVEL);
        self.discovery.update(|it| it.accepts_keys = it.accepts_keys.max(Some(accepts_keys)));
        Ok(accepts_keys)
    }

    /// Whether the cluster accepts keys. A negative result needs a recent probe of all members, because one may lag.
    pub(crate) async fn confirm_keys(self: &Arc<Self>, deadline: rt::Instant) -> Result<bool, Error> {
        loop {
            match self.discovery.accepts_keys() {
                Some(true) => return Ok(true),
                Some(false) => self.start_probe(SHORT_REFRESH_INTERVAL),
                None => self.start_probe(PROBE_RETRY_INTERVAL),
            }
            self.discovery.wait_until(deadline, |findings| findings.accepts_keys == Some(true)).await;
            if let Some(accepts_keys) = self.discovery.accepts_keys() {
                return Ok(accepts_keys);
            }
            if rt::time_until(deadline) <= PROBE_RETRY_INTERVAL {
                let failure = self.discovery.findings.read().last_failure.clone();
                let status = failure.unwrap_or_else(|| Status::deadline_exceeded("no endpoint answered in time"));
                return Err(Error::Unavailable { code: status.code(), message: status.message().to_owned() });
            }
            rt::sleep(PROBE_RETRY_INTERVAL).await;
        }
    }

    /// Fails unless the server of this connection knows idempotency keys. etcd may have taken over the address since
    /// the probe, and would execute a repeated write again. Not cached, because a channel reconnects by itself.
    pub(crate) async fn require_holdfast(
        self: &Arc<Self>,
        slot: &Endpoint,
        connection: &Connection,
        wait: Duration,
    ) -> Result<(), Status> {
        let description = self.describe(slot, connection, wait).await.map_err(|status| {
            self.record_failure(slot, connection, &status);
            retry::after_failed_probe(&status)
        })?;
        description.map(drop).ok_or_else(keys_unsupported)
    }

    /// Keeps the zones of the endpoints up to date. The first callers wait briefly for an endpoint in `zone`.
    pub(crate) async fn learn_zones(self: &Arc<Self>, zone: &str, deadline: rt::Instant) {
        let has_response = self.discovery.accepts_keys().is_some();
        self.start_probe(if has_response { REFRESH_INTERVAL } else { SHORT_REFRESH_INTERVAL });
        let is_found = || self.endpoints.all().iter().any(|slot| slot.is_in_zone(zone));
        self.wait_for_most_endpoints(deadline, REST_WAIT_MIN, is_found).await;
    }

    /// The first callers wait briefly for an endpoint of the primary. A secondary would serve some of their requests.
    /// They also wait for most other endpoints, which may belong to an unrelated primary.
    pub(crate) async fn learn_roles(self: &Arc<Self>, deadline: rt::Instant) {
        let is_probed = self.discovery.findings.read().finished_at.is_some();
        if is_probed || !self.endpoints.has_several() {
            return;
        }
        self.start_probe(REFRESH_INTERVAL);
        self.wait_for_most_endpoints(deadline, Duration::ZERO, || false).await;
        self.endpoints.skip_choice_unless_probed();
    }

    /// Waits until `is_found`, or until most endpoints and one of the primary have answered the first probe. The rest
    /// then get as long again, and `rest_min`: enough for those that are up and equally near.
    async fn wait_for_most_endpoints(&self, deadline: rt::Instant, rest_min: Duration, is_found: impl Fn() -> bool) {
        let Self { discovery, endpoints, .. } = self;
        let begun = discovery.findings.read().first_begun_at.unwrap_or_else(rt::Instant::now);
        let is_late = begun.elapsed() >= FIRST_PROBE_WAIT_MAX;
        let has_most = || (is_late || endpoints.has_most_claims()) && endpoints.has_confirmed_choice();
        discovery.wait_for_first_probe(deadline, |_| is_found() || has_most()).await;
        if is_found() {
            return;
        }
        let answered_at = *discovery.findings.write().most_answered_at.get_or_insert_with(rt::Instant::now);
        let end = (answered_at + (answered_at - begun).max(rest_min)).min(begun + FIRST_PROBE_WAIT_MAX);
        let rest = rt::time_until(end).min(rt::time_until(deadline) / 4);
        if !rest.is_zero() {
            discovery.wait_until(rt::Instant::now() + rest, |_| is_found()).await;
        }
    }

    /// Starts a probe, unless one is running or ended less than `age_max` ago.
    fn start_probe(self: &Arc<Self>, age_max: Duration) {
        let mut findings = self.discovery.findings.write();
        if findings.is_probing || findings.finished_at.is_some_and(|end| end.elapsed() < age_max) {
            return;
        }
        findings.is_probing = true;
        findings.first_begun_at.get_or_insert_with(rt::Instant::now);
        findings.probes = findings.probes.saturating_add(1);
        findings.accepts_keys = findings.accepts_keys.filter(|accepts_keys| *accepts_keys);
        drop(findings);
        let core = Arc::clone(self);
        rt::spawn_detached(async move {
            let slots = core.endpoints.all();
            join_all(slots.iter().map(|slot| core.probe(slot))).await;
            core.discovery.update(|findings| {
                findings.is_probing = false;
                findings.finished_at = Some(rt::Instant::now());
            });
        });
    }

    async fn probe(self: &Arc<Self>, slot: &Endpoint) {
        let level = self.description_of(slot).await.map(|it| it.map_or(0, |description| description.feature_level));
        slot.record_probe();
        self.discovery.update(|findings| match level {
            // One member at the level is enough.
            Ok(level) => findings.accepts_keys = findings.accepts_keys.max(Some(level >= IDEMPOTENCY_FEATURE_LEVEL)),
            Err(status) => findings.last_failure = Some(status),
        });
    }

    /// Like [`describe`](Self::describe), and connects first.
    pub(super) async fn description_of(self: &Arc<Self>, slot: &Endpoint) -> Result<Option<DescribeResponse>, Status> {
        let timeout = self.options.read_attempt_timeout;
        let opened = self.open(slot, rt::Instant::now() + self.options.connect_timeout + timeout).await;
        let connection = opened.inspect_err(|_| slot.record_claim(Claim::Silent))?;
        let description = self.describe(slot, &connection, timeout).await;
        if description.as_ref().is_err_and(retry::is_transport_error) {
            slot.disconnect(&connection);
        }
        description
    }

    /// Records the endpoint's member, zone, role and claim, and the leader. `None` for a server without `Describe`.
    pub(super) async fn describe(
        self: &Arc<Self>,
        slot: &Endpoint,
        connection: &Connection,
        wait: Duration,
    ) -> Result<Option<DescribeResponse>, Status> {
        let mut stub = TopologyClient::new(connection.channel.clone());
        // A member that is starting holds a call for a part of its timeout, and then reports what it waits for.
        let mut request = tonic::Request::new(DescribeRequest {});
        request.set_timeout(wait);
        let sent = rt::Instant::now();
        match rt::timeout(wait, stub.describe(request)).await {
            Ok(Ok(response)) => {
                slot.record_round_trip(sent);
                let description = response.into_inner();
                let header = description.header.unwrap_or_default();
                self.endpoints.record_role(header.cluster_id, &description);
                slot.record_member_id(header.member_id);
                self.record_header(slot, &header);
                slot.record_claim(Claim::of(&description));
                slot.record_zone(description.zone.clone());
                Ok(Some(description))
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                slot.record_round_trip(sent);
                if self.endpoints.has_several() {
                    // Its answer names the cluster.
                    let _recorded = self.status_of(slot).await;
                }
                slot.record_claim(Claim::Etcd);
                Ok(None)
            }
            Ok(Err(status)) if !retry::is_timeout(&status) => {
                let is_rejected = retry::classify(&status) == FailureKind::Rejected;
                slot.record_claim(if is_rejected { Claim::NotPrimary } else { Claim::Silent });
                Err(status)
            }
            Ok(Err(_)) | Err(_) => {
                slot.record_claim(Claim::Silent);
                Err(Status::deadline_exceeded(request_timeout_text(&slot.address)))
            }
        }
    }
}

impl Client {
    /// Waits up to 0.5 s for the endpoints, and checks that they do not belong to unrelated primaries. Once most have
    /// answered, the rest get as long again, and at least 50 ms. Every request checks that too, but only with the
    /// endpoints that have answered so far. Needs no quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`], with a text that names two such endpoints.
    pub async fn check_endpoints(&self) -> Result<(), Error> {
        if !self.core.endpoints.has_several() {
            return Ok(());
        }
        self.core.start_probe(REFRESH_INTERVAL);
        self.core.wait_for_most_endpoints(self.request_deadline(), REST_WAIT_MIN, || false).await;
        self.core.require_one_primary().await.map_err(|status| retry::into_error(RequestKind::Read, &status))
    }

    /// Whether the cluster executes a write with an idempotency key at most once. etcd does not, nor does Holdfast
    /// below feature level 3. Needs no quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member responds before the deadline.
    pub async fn supports_idempotency_keys(&self) -> Result<bool, Error> {
        self.core.confirm_keys(self.request_deadline()).await
    }
}
