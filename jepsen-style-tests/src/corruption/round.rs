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

use super::damage::{Before, read_mutable_files};
use super::disk_fault;
use super::scenario::{Scenario, Setup};
use crate::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, metric_value, try_http_get, until};

/// Values of [`ClusterShape::state_mib`], and how many a transaction has.
const BALLAST_BYTES: usize = 16 * 1024;
const BALLAST_PUTS: u64 = 64;
const DISK_MB: u64 = 1024;
const FIRST_WRITES: u64 = 3000;
const WRITES: u64 = 200;
/// About 3 MiB of entries.
const LONG_LOG_WRITES: u64 = 18_000;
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
    pub shape: ClusterShape,
    pub scenario: Scenario,
    pub seed: u64,
    pub damage: Vec<String>,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// All members are whole again, without help.
    Recovered { ms: u64 },
    /// The cluster works, and at least one member does not, and logs why.
    MemberOut { reason: String },
    /// No writes are possible, and a member logs why.
    ClusterWaits { reason: String },
    /// One of these two, and no member logs an error. Or a member has crashed.
    Unexplained { reason: String },
    /// A read returned something else than what was written.
    Wrong { detail: String },
    /// An acknowledged write is gone.
    Lost { detail: String },
}

impl Outcome {
    pub fn is_right_for(&self, scenario: Scenario) -> bool {
        match self {
            Self::Recovered { .. } => true,
            Self::ClusterWaits { .. } | Self::MemberOut { .. } => !scenario.is_survivable(),
            Self::Unexplained { .. } | Self::Wrong { .. } | Self::Lost { .. } => false,
        }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let damage = self.damage.join(", ");
        match &self.outcome {
            Outcome::Recovered { ms } => write!(f, "recovered after {:.1} s ({damage})", *ms as f64 / 1000.0),
            Outcome::MemberOut { reason } => write!(f, "MEMBER OUT ({damage}): {reason}"),
            Outcome::ClusterWaits { reason } => write!(f, "CLUSTER WAITS ({damage}): {reason}"),
            Outcome::Unexplained { reason } => write!(f, "UNEXPLAINED ({damage}): {reason}"),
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterShape {
    pub members: usize,
    /// Random values beside the known keys. Only the members' hashes compare them.
    pub state_mib: u64,
}

impl fmt::Display for ClusterShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state_mib {
            0 => write!(f, "{} members", self.members),
            mib => write!(f, "{} members, {mib} MiB of state", self.members),
        }
    }
}

/// A cluster whose content is known.
pub struct Testbed {
    cluster: ProcessCluster,
    /// With [`Setup::OwnDisks`]. Dropped after the cluster, whose processes have files on them.
    disks: Vec<SmallDisk>,
    shape: ClusterShape,
    setup: Setup,
    writes: u64,
    /// The value and revision of each key.
    newest: BTreeMap<String, (String, i64)>,
    /// Key, revision and value of all writes.
    history: Vec<(String, i64, String)>,
}

impl Testbed {
    /// `Err` describes why this machine cannot mount the disks that the scenario needs.
    pub async fn start(program: Option<&Path>, shape: ClusterShape, scenario: Scenario) -> Result<Self, String> {
        let mut spec = ProcessClusterSpec::holdfast(shape.members).flag("--quota-backend-bytes", 1_u64 << 40);
        spec.program = program.map(Path::to_owned);
        let setup = scenario.setup();
        // With own disks too, so that faults also hit checkpoints and purges.
        if setup != Setup::WholeLog || shape.state_mib > 0 {
            spec = spec.flag("--snapshot-count", 100).flag("--snapshot-catchup-entries", 10);
        }
        let own_disks = if setup == Setup::OwnDisks { shape.members } else { 0 };
        let mount = |_| SmallDisk::mount(DISK_MB + 3 * shape.state_mib);
        let disks = (0..own_disks).map(mount).collect::<Result<Vec<_>, _>>()?;
        let mut cluster = ProcessCluster::prepare(&spec);
        disks.iter().enumerate().for_each(|(index, disk)| cluster.set_data_dir(index, disk.root().join("data")));
        (0..cluster.len()).for_each(|index| cluster.spawn(index));
        cluster.wait_formed().await;
        let mut bed = Self { cluster, disks, shape, setup, writes: 0, newest: BTreeMap::new(), history: Vec::new() };
        bed.write_ballast(shape.state_mib).await;
        bed.write(FIRST_WRITES).await;
        Ok(bed)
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
        // A large state always has a purged log.
        let is_equivalent = self.shape.state_mib > 0 && ![self.setup, scenario.setup()].contains(&Setup::OwnDisks);
        !scenario.needs_new_cluster() && (self.setup == scenario.setup() || is_equivalent)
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
        let mut random = StdRng::seed_from_u64(seed);
        let (damage, outcome) = match self.setup {
            Setup::OwnDisks => self.hit_disks(scenario, seed, &mut random).await,
            Setup::WholeLog | Setup::PurgedLog => self.hit_files(scenario, &mut random).await,
        };
        let outcome = match self.cluster.take_crashes() {
            Some(reason) if outcome.is_right_for(scenario) => Outcome::Unexplained { reason },
            _ => outcome,
        };
        Round { shape: self.shape, scenario, seed, damage, outcome }
    }

    async fn hit_disks(&mut self, scenario: Scenario, seed: u64, random: &mut StdRng) -> (Vec<String>, Outcome) {
        let prefix = format!("load/{seed}/");
        let (damage, writes) = disk_fault::inflict(scenario, &mut self.cluster, &mut self.disks, &prefix, random).await;
        let mut outcome = self.classify(None, random).await;
        if matches!(outcome, Outcome::Recovered { .. })
            && let Err(detail) = writes.try_check(&self.cluster.client(), &prefix).await
        {
            outcome = Outcome::Lost { detail };
        }
        (damage, outcome)
    }

    async fn hit_files(&mut self, scenario: Scenario, random: &mut StdRng) -> (Vec<String>, Outcome) {
        let mut before = Before::default();
        if scenario == Scenario::LostWrite {
            let dir = self.cluster.data_dir(random.random_range(0..self.cluster.len()));
            before.files = read_mutable_files(dir).expect("files of members can be read");
        }
        // The end of the log may be in any chunk.
        let is_long = scenario == Scenario::LogChunks && random.random_bool(0.5);
        self.write(if is_long { random.random_range(WRITES..LONG_LOG_WRITES) } else { WRITES }).await;
        if scenario.hits_last_entries() {
            for _ in 0..LAST_ENTRIES {
                self.write(1).await;
            }
        }
        self.cluster.wait_equal_hashes().await;
        if scenario == Scenario::StateRanges {
            self.cluster.defragment_all().await;
        }
        let behind = if scenario.needs_lagging_member() { Some(self.leave_member_behind().await) } else { None };
        let last = self.history[self.history.len() - LAST_ENTRIES..].iter().map(|(_, _, value)| value.clone());
        before.last_values = last.collect();
        let is_hit =
            |index: &usize| scenario != Scenario::CheckpointBlock || behind.is_some_and(|(_, leader)| leader == *index);
        let dirs: Vec<PathBuf> =
            (0..self.cluster.len()).filter(is_hit).map(|index| self.cluster.data_dir(index).to_owned()).collect();
        if !scenario.hits_running_members() {
            // An orderly stop saves the state, and then the last entries are not needed.
            self.stop_all(random.random_bool(0.5) && !scenario.hits_last_entries()).await;
        }
        let damage = scenario.inflict(&dirs, &before, random).expect("files of members can be changed");
        if !scenario.hits_running_members() {
            return (damage, self.start_and_classify(random).await);
        }
        behind.into_iter().for_each(|(lagging, _)| self.cluster.spawn(lagging));
        let running_ms = match self.classify(None, random).await {
            Outcome::Recovered { ms } => ms,
            other => return (damage, other),
        };
        // Running members verify their files only once a day, so the damage may still be there.
        self.write(WRITES).await;
        self.stop_all(random.random_bool(0.5)).await;
        match self.start_and_classify(random).await {
            Outcome::Recovered { ms } => (damage, Outcome::Recovered { ms: ms.max(running_ms) }),
            other => (damage, other),
        }
    }

    async fn stop_all(&mut self, is_graceful: bool) {
        for index in 0..self.cluster.len() {
            if is_graceful && self.cluster.is_running(index) {
                self.cluster.terminate(index).await;
            } else {
                self.cluster.kill9(index);
            }
        }
    }

    async fn start_and_classify(&mut self, random: &mut StdRng) -> Outcome {
        let started = SystemTime::now();
        (0..self.cluster.len()).for_each(|index| self.cluster.spawn(index));
        self.classify(Some(started), random).await
    }

    /// After the time for a recovery has passed.
    async fn classify_stuck(&self, reason: String) -> Outcome {
        let probe = self.cluster.client().put("probe", "").await;
        let logs: Vec<String> = (0..self.cluster.len()).map(|index| self.cluster.log_text(index)).collect();
        let Some(logged) = logs.iter().find_map(|log| last_error(log)) else { return Outcome::Unexplained { reason } };
        let reason = format!("{reason}; logged: {logged}");
        if probe.is_ok() { Outcome::MemberOut { reason } } else { Outcome::ClusterWaits { reason } }
    }

    async fn classify(&mut self, verified_since: Option<SystemTime>, random: &mut StdRng) -> Outcome {
        let begun = Instant::now();
        let mut ended = vec![None; self.cluster.len()];
        loop {
            let reason = match self.check(verified_since, random).await {
                Ok(()) => return Outcome::Recovered { ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(0) },
                Err(Problem::Unsafe(outcome)) => return outcome,
                Err(Problem::NotYet(reason)) => reason,
            };
            if begun.elapsed() > RECOVERY_TIME_MAX {
                return self.classify_stuck(reason).await;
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
                let log = self.cluster.log_text(index);
                return Err(Problem::NotYet(format!("{name} has ended: {}", last_error(&log).unwrap_or("no error"))));
            }
            let status = self.cluster.status(index).await.map_err(Problem::not_yet)?;
            if let Some(error) = status.errors.first() {
                return Err(Problem::NotYet(format!("{name}: {error}")));
            }
            let verified = self.metric(index, "holdfast_state_verified_timestamp_seconds")?.unwrap_or(0.0);
            if verified < since_s as f64 {
                return Err(Problem::NotYet(format!("{name} has not verified its state")));
            }
            if self.metric(index, "holdfast_wal_corrupt_entries")? > Some(0.0) {
                return Err(Problem::NotYet(format!("{name} has corrupt log entries")));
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
        Ok(metric_value(&response.map_err(|error| Problem::NotYet(error.to_string()))?.1, name))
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

/// The last line of a log that reports an error, or links to the documentation of a problem.
fn last_error(log: &str) -> Option<&str> {
    log.lines().rfind(|line| ["ERROR", "\"error\"", "error:", "docs/runbooks/"].iter().any(|mark| line.contains(mark)))
}
