//! One round: known data, damage, and what becomes of it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::{StreamExt as _, stream};
use holdfast_client::{Client, Put, Txn};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::damage::Scenario;
use crate::testbed::process::{ProcessCluster, ProcessClusterSpec, try_http_get, until};

/// Values of [`ClusterShape::state_mib`], and how many a transaction has.
const BALLAST_BYTES: usize = 16 * 1024;
const BALLAST_PUTS: u64 = 64;
const FIRST_WRITES: u64 = 3000;
const WRITES: u64 = 200;
/// Keys are overwritten after this many writes.
const KEYS: u64 = 1500;
/// So few that a log entry, which has the writes of a moment, is smaller than a lost chunk.
const WRITES_AT_ONCE: usize = 16;
/// Written one after the other, so that each has its own log entry.
const LAST_ENTRIES: usize = 4;
/// Old revisions that are read in each round.
const HISTORY_SAMPLES: usize = 50;
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A member that has ended is started again, as systemd does.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    pub seed: u64,
    pub damage: Vec<String>,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// All members are whole again, without help.
    Recovered { ms: u64 },
    /// The cluster works, and at least one member does not, or complains.
    MemberOut { reason: String },
    /// No writes are possible.
    ClusterWaits { reason: String },
    /// A read returned something else than what was written.
    Wrong { detail: String },
    /// An acknowledged write is gone.
    Lost { detail: String },
}

impl Outcome {
    pub fn is_unsafe(&self) -> bool {
        matches!(self, Self::Wrong { .. } | Self::Lost { .. })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let damage = self.damage.join(", ");
        match &self.outcome {
            Outcome::Recovered { ms } => write!(f, "recovered after {:.1} s ({damage})", *ms as f64 / 1000.0),
            Outcome::MemberOut { reason } => write!(f, "MEMBER OUT ({damage}): {reason}"),
            Outcome::ClusterWaits { reason } => write!(f, "CLUSTER WAITS ({damage}): {reason}"),
            Outcome::Wrong { detail } => write!(f, "WRONG DATA ({damage}): {detail}"),
            Outcome::Lost { detail } => write!(f, "LOST DATA ({damage}): {detail}"),
        }
    }
}

/// Why a cluster does not count as healthy.
enum Problem {
    NotYet(String),
    Unsafe(Outcome),
}

impl Problem {
    fn not_yet(reason: impl fmt::Display) -> Self {
        Self::NotYet(reason.to_string())
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ClusterShape {
    pub members: usize,
    /// Random values beside the known keys. Only the members' hashes compare them.
    pub state_mib: u64,
}

/// A cluster whose content is known.
pub struct Testbed {
    cluster: ProcessCluster,
    is_log_purged: bool,
    writes: u64,
    /// The value and revision of each key.
    newest: BTreeMap<String, (String, i64)>,
    /// Key, revision and value of all writes.
    history: Vec<(String, i64, String)>,
}

impl Testbed {
    pub async fn start(program: Option<&Path>, shape: ClusterShape, scenario: Scenario) -> Self {
        let mut spec = ProcessClusterSpec::holdfast(shape.members);
        spec.program = program.map(Path::to_owned);
        let is_log_purged = scenario.needs_purged_log();
        if is_log_purged || shape.state_mib > 0 {
            spec = spec.flag("--snapshot-count", 100).flag("--snapshot-catchup-entries", 10);
        }
        let cluster = ProcessCluster::start(&spec.flag("--quota-backend-bytes", 1_u64 << 40)).await;
        let mut bed = Self { cluster, is_log_purged, writes: 0, newest: BTreeMap::new(), history: Vec::new() };
        bed.write_ballast(shape.state_mib).await;
        bed.write(FIRST_WRITES).await;
        bed
    }

    async fn write_ballast(&self, mib: u64) {
        let client = self.cluster.client_of(0, RECOVERY_TIME_MAX);
        for first in (0..mib * 1024 * 1024 / BALLAST_BYTES as u64).step_by(BALLAST_PUTS as usize) {
            let put = |number: u64| {
                let mut value = vec![0; BALLAST_BYTES];
                rand::fill(&mut value[..]);
                Put::new(format!("ballast/{number:08}"), value)
            };
            let txn = (first..first + BALLAST_PUTS).map(put).fold(client.txn(), Txn::then);
            txn.await.expect("a healthy cluster accepts writes");
        }
    }

    /// Kills the leader, and goes on writing in the next two terms. Returns the killed member and the leader.
    async fn leave_member_behind(&mut self) -> (usize, usize) {
        let lagging = self.cluster.wait_leader(None).await;
        self.cluster.kill9(lagging);
        let second = self.cluster.wait_leader(Some(lagging)).await;
        self.write(WRITES).await;
        self.cluster.kill9(second);
        self.cluster.restart(second).await;
        let client = self.cluster.client();
        until(RECOVERY_TIME_MAX, "write", || async {
            client.put("probe", "").await.map_err(|error| error.to_string())
        })
        .await;
        // Each has its own entry, so that a small log is purged.
        for _ in 0..WRITES {
            self.write(1).await;
        }
        (lagging, self.cluster.wait_leader(Some(lagging)).await)
    }

    pub fn suits(&self, scenario: Scenario) -> bool {
        !scenario.needs_new_cluster() && self.is_log_purged == scenario.needs_purged_log()
    }

    /// Keeps data and logs.
    pub fn keep(self) {
        self.cluster.keep();
    }

    async fn write(&mut self, count: u64) {
        let client = self.cluster.client();
        let put = |number: u64| {
            let (key, value) = (format!("key/{:04}", number % KEYS), format!("value-{number}-{}", "x".repeat(100)));
            let client = client.clone();
            async move {
                let put = client.put(key.as_str(), value.as_str()).await.expect("a healthy cluster accepts writes");
                (key, put.header.unwrap_or_default().revision, value)
            }
        };
        let written: Vec<_> =
            stream::iter(self.writes..self.writes + count).map(put).buffered(WRITES_AT_ONCE).collect().await;
        self.writes += count;
        for (key, revision, value) in written {
            let newest = self.newest.entry(key.clone()).or_default();
            if newest.1 < revision {
                *newest = (value.clone(), revision);
            }
            self.history.push((key, revision, value));
        }
    }

    pub async fn round(&mut self, scenario: Scenario, seed: u64) -> Round {
        self.write(WRITES).await;
        if scenario.hits_last_entries() {
            for _ in 0..LAST_ENTRIES {
                self.write(1).await;
            }
            self.cluster.wait_equal_hashes().await;
        }
        if scenario == Scenario::StateRanges {
            self.cluster.defragment_all().await;
        }
        let behind = if scenario.needs_lagging_member() { Some(self.leave_member_behind().await) } else { None };
        let last = self.history[self.history.len() - LAST_ENTRIES..].iter().map(|(_, _, value)| value.clone());
        let last: Vec<String> = last.collect();
        let mut random = StdRng::seed_from_u64(seed);
        let is_hit =
            |index: &usize| scenario != Scenario::CheckpointBlock || behind.is_some_and(|(_, leader)| leader == *index);
        let dirs: Vec<PathBuf> =
            (0..self.cluster.len()).filter(is_hit).map(|index| self.cluster.data_dir(index).to_owned()).collect();
        if !scenario.hits_running_members() {
            // An orderly stop saves the state, and then the last entries are not needed.
            let is_graceful = random.random_bool(0.5) && !scenario.hits_last_entries();
            for index in 0..self.cluster.len() {
                if is_graceful && self.cluster.is_running(index) {
                    self.cluster.terminate(index).await;
                } else {
                    self.cluster.kill9(index);
                }
            }
        }
        let damage = scenario.inflict(&dirs, &last, &mut random).expect("files of members can be changed");
        let (begun, begun_at) = (Instant::now(), SystemTime::now());
        if !scenario.hits_running_members() {
            (0..self.cluster.len()).for_each(|index| self.cluster.spawn(index));
        } else if let Some((lagging, _)) = behind {
            self.cluster.spawn(lagging);
        }
        // Running members verify their state only once a day. The next round's start finds what is left.
        let verified_since = (!scenario.hits_running_members()).then_some(begun_at);
        let outcome = self.classify(begun, verified_since, &mut random).await;
        Round { seed, damage, outcome }
    }

    async fn classify(&mut self, begun: Instant, verified_since: Option<SystemTime>, random: &mut StdRng) -> Outcome {
        let mut ended = vec![None; self.cluster.len()];
        loop {
            let reason = match self.check(verified_since, random).await {
                Ok(()) => return Outcome::Recovered { ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(0) },
                Err(Problem::Unsafe(outcome)) => return outcome,
                Err(Problem::NotYet(reason)) => reason,
            };
            if begun.elapsed() > RECOVERY_TIME_MAX {
                let probe = self.cluster.client().put("probe", "").await;
                return match probe {
                    Ok(_) => Outcome::MemberOut { reason },
                    Err(error) => Outcome::ClusterWaits { reason: format!("{reason}; a write: {error}") },
                };
            }
            for (index, ended) in ended.iter_mut().enumerate() {
                let since = match self.cluster.is_running(index) {
                    true => None,
                    false => Some(ended.unwrap_or_else(Instant::now)),
                };
                *ended = since;
                if since.is_some_and(|since: Instant| since.elapsed() > RESTART_INTERVAL) {
                    self.cluster.kill9(index);
                    self.cluster.spawn(index);
                    *ended = None;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether all members are whole. What the cluster returns meanwhile must be right too.
    async fn check(&mut self, verified_since: Option<SystemTime>, random: &mut StdRng) -> Result<(), Problem> {
        self.check_sample(random).await?;
        let since_s =
            verified_since.and_then(|since| since.duration_since(UNIX_EPOCH).ok()).unwrap_or_default().as_secs();
        for index in 0..self.cluster.len() {
            let name = self.cluster.name(index).to_owned();
            if !self.cluster.is_running(index) {
                return Err(Problem::NotYet(format!("{name} has ended: {}", last_error(&self.cluster.logs(index)))));
            }
            let status = self.cluster.status(index).await.map_err(Problem::not_yet)?;
            if let Some(error) = status.errors.first() {
                return Err(Problem::NotYet(format!("{name}: {error}")));
            }
            let verified = self.metric(index, "holdfast_state_verified_timestamp_seconds")?.unwrap_or(0.0);
            if verified < since_s as f64 {
                return Err(Problem::NotYet(format!("{name} has not verified its state")));
            }
        }
        let hashes = self.cluster.hashes().await;
        let hashes =
            hashes.into_iter().map(|(_, hash)| hash).collect::<Result<Vec<_>, _>>().map_err(Problem::not_yet)?;
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            return Err(Problem::NotYet(format!("hashes differ: {hashes:?}")));
        }
        for index in 0..self.cluster.len() {
            let proxied = || self.metric(index, "holdfast_grpc_proxied_total");
            let before = proxied()?;
            self.check_all(index, random).await?;
            if proxied()? != before {
                return Err(Problem::NotYet(format!("{} passes reads to another member", self.cluster.name(index))));
            }
        }
        Ok(())
    }

    /// The member may end at any time.
    fn metric(&self, index: usize, name: &str) -> Result<Option<f64>, Problem> {
        let response = try_http_get(&self.cluster.endpoint(index), "/metrics", Duration::from_secs(10));
        Ok(metric(&response.map_err(|error| Problem::NotYet(error.to_string()))?.1, name))
    }

    /// Linearizable reads of a few keys. Errors are fine here: there may be no leader yet.
    async fn check_sample(&self, random: &mut StdRng) -> Result<(), Problem> {
        let client = self.cluster.client_of(random.random_range(0..self.cluster.len()), Duration::from_secs(1));
        for _ in 0..5 {
            let number = random.random_range(0..KEYS);
            let key = format!("key/{number:04}");
            let Ok(found) = client.get(key.as_str()).await else { break };
            compare(&key, self.newest.get(&key).map(|(value, _)| value), found.kvs.first().map(|kv| &kv.value[..]))?;
        }
        Ok(())
    }

    /// Everything that one member has.
    async fn check_all(&self, index: usize, random: &mut StdRng) -> Result<(), Problem> {
        let client: Client = self.cluster.client_of(index, REQUEST_TIMEOUT);
        let found = client.get("key/").prefix().serializable().await.map_err(Problem::not_yet)?;
        let found: BTreeMap<&[u8], &[u8]> = found.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect();
        for (key, (value, _)) in &self.newest {
            compare(key, Some(value), found.get(key.as_bytes()).copied())?;
        }
        for _ in 0..HISTORY_SAMPLES {
            let (key, revision, value) = &self.history[random.random_range(0..self.history.len())];
            let old = client.get(key.as_str()).revision(*revision).serializable().await.map_err(Problem::not_yet)?;
            compare(&format!("{key} at {revision}"), Some(value), old.kvs.first().map(|kv| &kv.value[..]))?;
        }
        Ok(())
    }
}

fn compare(key: &str, expected: Option<&String>, found: Option<&[u8]>) -> Result<(), Problem> {
    match (expected, found) {
        (Some(expected), Some(found)) if expected.as_bytes() == found => Ok(()),
        (None, None) => Ok(()),
        (Some(_), None) => Err(Problem::Unsafe(Outcome::Lost { detail: key.to_owned() })),
        (_, Some(found)) => {
            let detail = format!("{key}: {:?}", String::from_utf8_lossy(&found[..found.len().min(60)]));
            Err(Problem::Unsafe(Outcome::Wrong { detail }))
        }
    }
}

fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// The last line of a log that reports an error.
fn last_error(log: &str) -> &str {
    let is_error = |line: &&str| line.contains("ERROR") || line.contains("\"error\"") || line.contains("error:");
    log.lines().rev().find(is_error).or_else(|| log.lines().last()).unwrap_or("no log")
}
