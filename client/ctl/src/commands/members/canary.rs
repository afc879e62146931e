//! What `upgrade run` and `gameday` share: a client that keeps writing and reading, the health of the cluster, and the
//! key that keeps a second such command from running.
//!
//! A secondary accepts no writes. There the client only reads, also with a quorum, and there is no such key.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{Availability, MemberRole, TopologyMember, TopologyResponse};
use holdfast_client::{Client, Compare, Error, Get, Put};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::failure::{Failure, warn};
use crate::output::{go, name_or_id};

const OWNER_KEY: &str = "/holdfast/maintenance/owner";
const CANARY_KEY: &str = "/holdfast/maintenance/canary";
const LEASE_TTL_S: i64 = 15;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// Under load, this many entries are in flight.
const LAG_ENTRIES_MAX: u64 = 1000;
const DETAIL_CHARS_MAX: usize = 500;

pub(crate) fn is_healthy(member: &TopologyMember) -> bool {
    ["ok", "witness"].contains(&member.health.as_str()) && is_caught_up(member)
}

pub(crate) fn is_caught_up(member: &TopologyMember) -> bool {
    member.lag_entries <= LAG_ENTRIES_MAX
}

/// What keeps the cluster from taking a planned fault. Empty if it works and all members are healthy.
pub(crate) fn obstacles(topology: &TopologyResponse) -> Vec<String> {
    let outage = (topology.availability() != Availability::Available).then(|| topology.summary.clone());
    let unhealthy = topology.members.iter().filter(|member| !is_healthy(member)).map(|member| {
        let name = name_or_id(&member.name, member.id);
        format!("member {name} is {}", if member.health == "ok" { "behind" } else { &member.health })
    });
    outage.into_iter().chain(unhealthy).chain(failed_reconnects(topology, |_, _| true)).collect()
}

/// The connections between members that a restart would end for good, if `counts` selects their two ends.
pub(crate) fn failed_reconnects(
    topology: &TopologyResponse,
    counts: impl Fn(&TopologyMember, &TopologyMember) -> bool,
) -> Vec<String> {
    let name = |member: &TopologyMember| name_or_id(&member.name, member.id);
    let of_member = |from: &TopologyMember| {
        if from.cannot_reconnect_to.contains(&from.id) && counts(from, from) {
            return Some(format!("the TLS files of {} are invalid", name(from)));
        }
        let failed = topology.members.iter().filter(|to| from.cannot_reconnect_to.contains(&to.id) && counts(from, to));
        let names: Vec<_> = failed.map(name).collect();
        (!names.is_empty()).then(|| format!("new connections fail from {} to {}", name(from), names.join(", ")))
    };
    topology.members.iter().filter_map(of_member).collect()
}

/// A voter that is away for `time`, the value of `flag`, must return well before a standby takes its place.
pub(crate) fn standby_risk(topology: &TopologyResponse, flag: &str, time: Duration) -> Option<String> {
    let is_standby = |it: &TopologyMember| (it.role(), it.member_role()) == (Role::Learner, MemberRole::Standby);
    let limit = Duration::from_secs(topology.standby_delay_s) / 2;
    (time > limit && topology.members.iter().any(is_standby)).then(|| {
        format!(
            "a standby might replace a voter for good; use at most {flag} {}, or raise --standby-delay",
            go::duration(limit)
        )
    })
}

/// The right to disturb the cluster. It ends with this process.
pub(crate) struct Maintenance {
    client: Client,
    /// `None` on a secondary.
    session: Option<holdfast_client::Session>,
    /// Of its events.
    kind: &'static str,
}

impl Maintenance {
    pub(crate) async fn begin(
        client: &Client,
        topology: &TopologyResponse,
        kind: &'static str,
    ) -> Result<Self, Failure> {
        if !topology.is_from_primary() {
            warn(
                "Note: this cluster is not a primary, so only reads are measured, and nothing keeps a second \
                 `upgrade run` or `gameday` from starting",
            );
            return Ok(Self { client: client.clone(), session: None, kind });
        }
        let session = client.session(LEASE_TTL_S).await?;
        let user =
            std::env::var("SUDO_USER").or_else(|_| std::env::var("USER")).unwrap_or_else(|_| "unknown".to_owned());
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let owner = format!("{kind} by {user}@{}, process {}", host.trim(), std::process::id());
        let claim = Put::new(OWNER_KEY, owner).lease(session.lease());
        if !client.txn().when(Compare::missing(OWNER_KEY)).then(claim).await?.succeeded {
            warn(&format!("Not started: {}", Self::rival(client).await?.unwrap_or_else(|| "try again".to_owned())));
            return Err(Failure::unavailable());
        }
        Ok(Self { client: client.clone(), session: Some(session), kind })
    }

    /// Describes the command that has the right, if one has.
    pub(crate) async fn rival(client: &Client) -> Result<Option<String>, Error> {
        let owner = client.get(OWNER_KEY).serializable().await?.kvs.pop();
        let advice = format!("wait until it has ended; if it was killed, {LEASE_TTL_S} s more");
        Ok(owner.map(|it| format!("another command disturbs the cluster: {}; {advice}", it.value.escape_ascii())))
    }

    pub(crate) fn canary(&self, client: Client) -> Canary {
        let log = Arc::new(Mutex::new(Log::new()));
        let lease = self.session.as_ref().map(holdfast_client::Session::lease);
        Canary { task: tokio::spawn(write_and_read(client, lease, Arc::clone(&log))), log }
    }

    /// Adds an event to the journal. A version without one, or a cluster in trouble, does not stop the command.
    pub(crate) async fn record(&self, message: &str, detail: &str) {
        let detail: String = detail.chars().take(DETAIL_CHARS_MAX).collect();
        if let Err(error) = self.client.record_event(self.kind, message, &detail).await {
            warn(&format!("Note: event not recorded: {error}"));
        }
    }

    pub(crate) async fn end(self) {
        if let Some(session) = self.session {
            // The lease expires otherwise.
            let _revoked = session.close().await;
        }
    }
}

/// Writes and reads one key until it is dropped.
pub(crate) struct Canary {
    task: JoinHandle<()>,
    log: Arc<Mutex<Log>>,
}

struct Log {
    /// Of the requests that succeeded.
    latencies: Vec<Duration>,
    failed: usize,
    last_error: String,
    last_success: Instant,
    longest_gap: Duration,
}

impl Log {
    fn new() -> Self {
        let (latencies, last_error) = Default::default();
        Self { latencies, failed: 0, last_error, last_success: Instant::now(), longest_gap: Duration::ZERO }
    }

    fn add(&mut self, sent: Instant, result: Result<(), Error>) {
        match result {
            Ok(()) => {
                self.latencies.push(sent.elapsed());
                self.longest_gap = self.longest_gap.max(self.last_success.elapsed());
                self.last_success = Instant::now();
            }
            Err(error) => (self.failed, self.last_error) = (self.failed + 1, error.to_string()),
        }
    }
}

/// Without a lease, a linearizable status takes the place of the write: it needs the leader and a quorum too.
async fn write_and_read(client: Client, lease: Option<i64>, log: Arc<Mutex<Log>>) {
    loop {
        let sent = Instant::now();
        let confirmed = match lease {
            Some(lease) => Put::new(CANARY_KEY, "").lease(lease).with(&client).await.map(drop),
            None => client.replication_status().await.map(drop),
        };
        log.lock().add(sent, confirmed);
        let (sent, get) = (Instant::now(), Get::new(CANARY_KEY).with(&client));
        let read = if lease.is_some() { get } else { get.serializable() }.await;
        log.lock().add(sent, read.map(drop));
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

/// What a canary has seen in one phase.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    pub(crate) requests: usize,
    pub(crate) failed: usize,
    pub(crate) last_error: String,
    /// Not the p99, which a few hundred requests do not determine.
    pub(crate) p90: Duration,
    /// Without a request that succeeded, the current one included.
    pub(crate) longest_gap: Duration,
}

impl Canary {
    /// Of the current phase.
    pub(crate) fn observe(&self) -> Observation {
        let mut log = self.log.lock();
        log.latencies.sort();
        Observation {
            requests: log.latencies.len() + log.failed,
            failed: log.failed,
            last_error: log.last_error.clone(),
            p90: log.latencies.get(log.latencies.len() * 9 / 10).copied().unwrap_or_default(),
            longest_gap: log.longest_gap.max(log.last_success.elapsed()),
        }
    }

    /// Begins the next phase. A gap that goes on counts for it too.
    pub(crate) fn end_phase(&self) -> Observation {
        let observation = self.observe();
        let mut log = self.log.lock();
        *log = Log { last_success: log.last_success, ..Log::new() };
        observation
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Observation {
    /// Why the cluster did not serve the canary.
    pub(crate) fn violation(&self, gap_max: Duration) -> Option<String> {
        let Self { failed, requests, last_error, longest_gap, .. } = self;
        if *failed > 0 {
            return Some(format!("{failed} of {requests} requests failed: {last_error}"));
        }
        (*longest_gap > gap_max)
            .then(|| format!("no request succeeded for {longest_gap:.1?}; --max-gap is {gap_max:?}"))
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, failed, p90, longest_gap, .. } = self;
        write!(f, "{requests} requests, {failed} failed, p90 {p90:.1?}, longest gap {}ms", longest_gap.as_millis())
    }
}
