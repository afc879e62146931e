//! A running cluster under test, of Holdfast or etcd: its processes, leader and revision.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::{Client, Options, Put, Txn};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest, StatusRequest, StatusResponse};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::bench::dataset::Dataset;
use crate::bench::error::BenchError;
use crate::bench::host::disk_usage::allocated_bytes;
use crate::bench::host::proc_stat::{self, Cpu, IdleDetector};
use crate::bench::target::{BenchKind, BenchTarget};
use crate::testbed::process::{NodeIndex, ProcessCluster};

const START_LIMIT: Duration = Duration::from_secs(60);
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);
const FILL_LIMIT: Duration = Duration::from_secs(300);
const COMPACTION_LIMIT: Duration = Duration::from_secs(120);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(15);
pub const CALL_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Members that were stopped have missed heartbeats, and may elect another leader.
pub const ELECTION_WAIT: Duration = Duration::from_secs(1);
const FILL_TASKS: usize = 48;
/// As many operations as a server allows by default.
pub const FILL_TXN_PUTS: usize = 128;
/// With larger values, a transaction would exceed 1 MiB.
pub const FILL_VALUE_BYTES_MAX: usize = 8192;
const FILL_TXNS_IN_FLIGHT: usize = 3;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// For a restart or a catch-up with a large state.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(1800);
const PROBE_KEYS: usize = 30;

pub struct BenchCluster {
    pub contender: BenchTarget,
    processes: ProcessCluster,
    /// In the order of `processes`.
    members: Vec<Member>,
    is_paused: bool,
}

/// The connection to a member.
struct Member {
    url: String,
    channel: Channel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    at: usize,
    term: u64,
}

/// All members have applied this revision.
#[derive(Clone, Copy, Debug)]
pub struct ReplicatedState {
    pub leader: Leader,
    pub revision: i64,
}

impl BenchCluster {
    /// Creates `folder`. Returns when each member accepts writes and all agree on the leader.
    pub async fn start(contender: &BenchTarget, folder: &Path) -> Result<Self, BenchError> {
        std::fs::create_dir_all(folder).map_err(|source| BenchError::File { path: folder.to_owned(), source })?;
        let mut processes = ProcessCluster::prepare(&contender.spec(folder));
        let mut members = Vec::new();
        for (at, url) in processes.endpoints().into_iter().enumerate() {
            if let Some(delay) = &contender.peer_delay {
                let proxy = delay.start_proxy(processes.peer_address(at)).map_err(BenchError::Proxy)?;
                processes.set_peer_proxy(at, proxy);
            }
            let channel = endpoint(&url)?.connect_lazy();
            members.push(Member { url, channel });
        }
        // Not `ProcessCluster::start`: the null server has no status, and a failure here is an error, not a panic.
        (0..members.len()).for_each(|at| processes.spawn(at));
        let mut cluster = Self { contender: contender.clone(), processes, members, is_paused: false };
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    pub fn pids(&self) -> Vec<u32> {
        (0..self.members.len()).filter_map(|at| self.processes.pid(at)).collect()
    }

    /// Sum of all members.
    pub fn disk_bytes(&self) -> u64 {
        (0..self.members.len()).map(|at| allocated_bytes(self.processes.data_dir(at))).sum()
    }

    /// Fails if a member has exited.
    pub fn check(&mut self) -> Result<(), BenchError> {
        (0..self.members.len()).try_for_each(|at| self.check_member(at))
    }

    fn check_member(&mut self, at: NodeIndex) -> Result<(), BenchError> {
        let Some(status) = self.processes.exit_status(at) else { return Ok(()) };
        let name = format!("{} of {}", self.processes.name(at), self.contender.label);
        Err(BenchError::Ended { name, status: status.to_string(), log: self.processes.logs(at) })
    }

    pub fn pause(&mut self) -> Result<(), BenchError> {
        self.check()?;
        self.is_paused = true;
        (0..self.members.len()).for_each(|at| self.processes.pause(at));
        Ok(())
    }

    pub async fn resume(&mut self) -> Result<(), BenchError> {
        if !std::mem::take(&mut self.is_paused) {
            return Ok(());
        }
        self.check()?;
        (0..self.members.len()).for_each(|at| self.processes.resume(at));
        if self.members.len() > 1 {
            tokio::time::sleep(ELECTION_WAIT).await;
        }
        self.wait_ready().await
    }

    async fn wait_ready(&mut self) -> Result<(), BenchError> {
        let begun = Instant::now();
        loop {
            self.check()?;
            let Err(not_yet) = self.try_ready().await else { return Ok(()) };
            if begun.elapsed() > START_LIMIT {
                return Err(self.not_ready(START_LIMIT, not_yet.to_string()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_ready(&self) -> Result<(), BenchError> {
        for member in &self.members {
            member.put(Bytes::from_static(b"ready"), Bytes::from_static(b"?")).await?;
        }
        self.leader().await.map(|_| ())
    }

    fn not_ready(&self, limit: Duration, why: String) -> BenchError {
        let log = self.processes.logs(0);
        BenchError::NotReady { name: self.contender.label.clone(), seconds: limit.as_secs(), why, log }
    }

    /// Fails if the members disagree.
    async fn leader(&self) -> Result<Leader, BenchError> {
        if self.contender.kind == BenchKind::Null {
            return Ok(Leader { at: 0, term: 0 });
        }
        let mut seen = Vec::new();
        for member in &self.members {
            let status = member.status().await?;
            let id = status.header.map_or(0, |header| header.member_id);
            seen.push((id, status.leader, status.raft_term));
        }
        let (_, leader, term) = seen[0];
        let at = seen.iter().position(|(id, _, _)| *id == leader);
        match at {
            Some(at) if leader != 0 && seen.iter().all(|(_, l, t)| (*l, *t) == (leader, term)) => {
                Ok(Leader { at, term })
            }
            _ => Err(self.members[0].failed("leader", "members disagree on the leader")),
        }
    }

    /// Waits until all members agree on the leader and have applied everything, so that serializable gets find the
    /// data.
    pub async fn wait_replicated(&self) -> Result<ReplicatedState, BenchError> {
        let begun = Instant::now();
        loop {
            let not_yet = match self.try_replicated().await {
                Ok(converged) => return Ok(converged),
                Err(not_yet) => not_yet,
            };
            if begun.elapsed() > REPLICATION_TIMEOUT {
                return Err(self.not_ready(REPLICATION_TIMEOUT, not_yet.to_string()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_replicated(&self) -> Result<ReplicatedState, BenchError> {
        let revision = self.members[0].get(b"ready", Consistency::Linearizable).await?.revision;
        for member in &self.members {
            let at = member.get(b"ready", Consistency::Serializable).await?.revision;
            if at < revision {
                return Err(member.failed("catch up", format!("at revision {at}, behind {revision}")));
            }
        }
        Ok(ReplicatedState { leader: self.leader().await?, revision })
    }

    /// The leader's first.
    pub fn urls(&self, leader: Leader) -> Vec<String> {
        let mut urls: Vec<_> = self.members.iter().map(|member| member.url.clone()).collect();
        urls.rotate_left(leader.at);
        urls
    }

    pub async fn fill(&self, dataset: &Arc<Dataset>) -> Result<(), BenchError> {
        if self.contender.kind == BenchKind::Null {
            return Ok(());
        }
        let mut tasks = JoinSet::new();
        for first in 0..FILL_TASKS {
            let member = &self.members[first % self.members.len()];
            let mut kv = KvClient::new(member.channel.clone());
            let puts = dataset.fill(first, FILL_TASKS);
            tasks.spawn(async move {
                for put in puts {
                    kv.put(put).await?;
                }
                Ok::<(), Status>(())
            });
        }
        let filled = timeout(FILL_LIMIT, async {
            while let Some(task) = tasks.join_next().await {
                task?.map_err(|status| self.members[0].failed("fill", describe(&status)))?;
            }
            Ok(())
        });
        filled.await.unwrap_or_else(|_| Err(self.members[0].failed("fill", "timeout")))
    }

    /// With the leader's URL, for errors.
    pub async fn connect(&self) -> Result<(Client, String), BenchError> {
        let urls = self.urls(self.wait_replicated().await?.leader);
        let (url, options) = (urls[0].clone(), Options { request_timeout: CLIENT_TIMEOUT, ..Options::default() });
        Ok((Client::connect(urls, options).map_err(|error| BenchError::call("connect", &url, error))?, url))
    }

    /// Much faster than [`Self::fill`], and in random order. `progress` gets the number of keys written so far.
    pub async fn fill_in_transactions(&self, dataset: &Dataset, progress: impl FnMut(usize)) -> Result<(), BenchError> {
        let puts = dataset.scattered().map(|(key, value)| Put::new(key.to_vec(), value.to_vec()));
        self.put_in_transactions(puts, progress).await
    }

    pub async fn put_in_transactions(
        &self,
        puts: impl Iterator<Item = Put>,
        mut progress: impl FnMut(usize),
    ) -> Result<(), BenchError> {
        let (client, url) = self.connect().await?;
        let write = async |puts: Vec<Put>| {
            let count = puts.len();
            puts.into_iter().fold(client.txn(), Txn::then).await.map(|_| count)
        };
        let mut txns = stream::iter(puts).chunks(FILL_TXN_PUTS).map(&write).buffer_unordered(FILL_TXNS_IN_FLIGHT);
        let mut written = 0;
        while let Some(count) = txns.try_next().await.map_err(|error| BenchError::call("fill", &url, error))? {
            written += count;
            progress(written);
        }
        Ok(())
    }

    /// Kills a follower. Returns the time from its next start until it serves a linearizable read.
    pub async fn restart_follower(&mut self) -> Result<Duration, BenchError> {
        let ReplicatedState { leader, revision } = self.wait_replicated().await?;
        let at = (leader.at + 1) % self.members.len();
        self.processes.kill9(at);
        self.start_again(at, revision).await
    }

    /// Replaces a follower by a new, empty member. Returns the time from its start until it serves a linearizable read.
    pub async fn replace_follower(&mut self) -> Result<Duration, BenchError> {
        let ReplicatedState { leader, revision } = self.wait_replicated().await?;
        let at = (leader.at + 1) % self.members.len();
        let id = self.members[at].status().await?.header.map_or(0, |header| header.member_id);
        let url = self.members[leader.at].url.clone();
        let client = Client::connect([url.clone()], Options::default());
        let client = client.map_err(|error| BenchError::call("connect", &url, error))?;
        change_members(&url, async || client.member_remove(id).await.map(drop)).await?;
        self.processes.kill9(at);
        self.processes.wipe(at);
        // As a voter, because etcd's learners serve no linearizable reads.
        let peer_url = &self.processes.peer_url(at);
        change_members(&url, async || client.member_add([peer_url], JoinAs::Voter).await.map(drop)).await?;
        self.processes.add_flag(at, "--initial-cluster-state=existing");
        self.start_again(at, revision).await
    }

    /// Waits until the member has `revision` in its own state too.
    async fn start_again(&mut self, at: usize, revision: i64) -> Result<Duration, BenchError> {
        let begun = Instant::now();
        self.processes.spawn(at);
        for consistency in [Consistency::Linearizable, Consistency::Serializable] {
            while !self.members[at].get(b"ready", consistency).await.is_ok_and(|read| read.revision >= revision) {
                self.check_member(at)?;
                if begun.elapsed() > RECOVERY_TIMEOUT {
                    return Err(self.members[at].failed("get", format!("not served after {RECOVERY_TIMEOUT:?}")));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(begun.elapsed())
    }

    /// Compacts history during a run of this `duration`, without waiting for GC. Returns the number of compactions.
    pub async fn compact_periodically(&self, interval: Duration, duration: Duration) -> Result<u32, BenchError> {
        let (member, begun, mut compactions) = (&self.members[0], Instant::now(), 0);
        let mut compacted = member.get(b"ready", Consistency::Serializable).await?.revision;
        for due in (1..).map(|number| interval * number).take_while(|due| *due < duration) {
            sleep(due.saturating_sub(begun.elapsed())).await;
            // Not the newest revision, which the compaction after the run may need.
            let revision = member.get(b"ready", Consistency::Serializable).await?.revision - 1;
            if revision > compacted {
                member.compact(CompactionRequest { revision, physical: false }).await?;
                (compacted, compactions) = (revision, compactions + 1);
            }
        }
        Ok(compactions)
    }

    /// Compacts all history, so that each run starts with the same amount of data. Then waits until the members are
    /// idle, because the response only waits for the GC of one member, and for no rewrite of files.
    pub async fn compact(&self, revision: i64) -> Result<Option<Cpu>, BenchError> {
        self.members[0].compact(CompactionRequest { revision, physical: true }).await?;
        Ok(self.wait_idle().await)
    }

    /// Returns the members' CPU counters at the end of their background work, or `None` if they stay busy.
    pub async fn wait_idle(&self) -> Option<Cpu> {
        let (pids, begun) = (self.pids(), Instant::now());
        let mut detector = IdleDetector::new(proc_stat::cpu(&pids));
        while begun.elapsed() < IDLE_WAIT_MAX {
            sleep(IdleDetector::INTERVAL).await;
            if let Some(idle_from) = detector.sample(proc_stat::cpu(&pids)) {
                return Some(idle_from);
            }
        }
        eprintln!("bench: {} is still busy in the background, which slows its next run", self.contender.label);
        None
    }

    /// Values written through one member must be read through every member.
    pub async fn verify(&self) -> Result<(), BenchError> {
        if self.contender.kind == BenchKind::Null {
            return Ok(());
        }
        for number in 0..PROBE_KEYS {
            let (key, value) = (format!("probe/{number}"), Bytes::from(format!("value {number}")));
            self.members[number % self.members.len()].put(key.clone().into(), value.clone()).await?;
            for member in &self.members {
                let read = member.get(key.as_bytes(), Consistency::Linearizable).await?.value;
                if read.as_ref() != Some(&value) {
                    let what = format!("wrong value: {key} is {read:?} through {}, written as {value:?}", member.url);
                    return Err(BenchError::WrongAnswer { server: self.contender.label.clone(), what });
                }
            }
        }
        Ok(())
    }
}

impl Drop for BenchCluster {
    /// Prints the crashes, for which `ProcessCluster` would panic. `bench large` must still print its results then.
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|at| self.processes.kill9(at));
        if let Some(crashes) = self.processes.take_crashes() {
            eprintln!("bench: {}: {crashes}", self.contender.label);
        }
    }
}

struct Read {
    revision: i64,
    value: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq)]
enum Consistency {
    Linearizable,
    Serializable,
}

impl Member {
    async fn compact(&self, request: CompactionRequest) -> Result<(), BenchError> {
        match timeout(COMPACTION_LIMIT, KvClient::new(self.channel.clone()).compact(request)).await {
            Ok(answer) => answer.map(|_| ()).map_err(|status| self.failed("compact", describe(&status))),
            Err(_) => Err(self.failed("compact", "timeout")),
        }
    }

    fn failed(&self, what: &'static str, why: impl ToString) -> BenchError {
        BenchError::call(what, &self.url, why)
    }

    async fn limited<T>(
        &self,
        what: &'static str,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, BenchError> {
        match timeout(CALL_LIMIT, call).await {
            Ok(answer) => {
                answer.map(tonic::Response::into_inner).map_err(|status| self.failed(what, describe(&status)))
            }
            Err(_) => Err(self.failed(what, format!("timeout after {} s", CALL_LIMIT.as_secs()))),
        }
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), BenchError> {
        let mut kv = KvClient::new(self.channel.clone());
        self.limited("put", kv.put(PutRequest { key, value, ..PutRequest::default() })).await.map(|_| ())
    }

    async fn get(&self, key: &[u8], consistency: Consistency) -> Result<Read, BenchError> {
        let serializable = consistency == Consistency::Serializable;
        let request = RangeRequest { key: Bytes::copy_from_slice(key), serializable, ..RangeRequest::default() };
        let mut kv = KvClient::new(self.channel.clone());
        let answer = self.limited("get", kv.range(request)).await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        Ok(Read { revision, value: answer.kvs.into_iter().next().map(|kv| kv.value) })
    }

    async fn status(&self) -> Result<StatusResponse, BenchError> {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        self.limited("status", maintenance.status(StatusRequest::default())).await
    }
}

/// Retries, because etcd rejects a change while its members have been connected for less than five seconds.
async fn change_members(
    url: &str,
    change: impl AsyncFn() -> Result<(), holdfast_client::Error>,
) -> Result<(), BenchError> {
    let begun = Instant::now();
    while let Err(error) = change().await {
        if begun.elapsed() > START_LIMIT {
            return Err(BenchError::call("change of members", url, error));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub fn endpoint(url: &str) -> Result<Endpoint, BenchError> {
    let parsed = Endpoint::from_shared(url.to_owned());
    let parsed = parsed.map_err(|e| BenchError::Call { what: "connect", url: url.to_owned(), why: e.to_string() })?;
    Ok(parsed.connect_timeout(CALL_LIMIT))
}

fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn exited_process_error_has_log_tail() {
        let folder = tempfile::tempdir().expect("a folder");
        // The shell takes the first argument, `serve`, for a script, and reports that it is missing.
        let program = "sh".into();
        let label = "shell".to_owned();
        let shell = BenchTarget { kind: BenchKind::Holdfast, label, program, flags: Vec::new(), peer_delay: None };
        let Err(error) = BenchCluster::start(&shell, folder.path()).await else { panic!("the shell serves") };
        let BenchError::Ended { status, log, .. } = error else { panic!("{error}") };
        assert!(status.starts_with("exit status: "), "{status}");
        assert!(log.contains("serve"), "{log}");
    }
}
