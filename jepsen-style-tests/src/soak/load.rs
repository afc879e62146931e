//! The clients of a soak run: a fixed rate of all kinds of calls, on a fixed amount of data.
//!
//! Keys, prefixes, leases, watches and connections are new all the time, so that a member which remembers something
//! about each of them grows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_client::proto::mvccpb::event::EventType;
use holdfast_client::{Client, Compare, Error, Options, Update};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

use crate::testbed::process::{ProcessCluster, WAIT_TIMEOUT};

const WRITERS: usize = 8;
/// Each write adds a key to the writer's ring, and checks and deletes the oldest.
const RING_KEYS: u64 = 1000;
const KEYS_PER_PREFIX: u64 = 100;
const LEASE_TTL: Duration = Duration::from_secs(3);
const LOCK_TTL_S: i64 = 5;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Write(usize),
    /// Reads an acknowledged key.
    Read,
    List,
    /// Opens a watch in the past, checks its events, and drops it.
    Watch,
    /// Puts a key whose lease expires.
    Lease,
    /// One task for each contender.
    Lock(usize),
    /// Reads once, over a new connection.
    Connect,
}

impl Task {
    fn all() -> impl Iterator<Item = Self> {
        let others = [Self::Read, Self::List, Self::Watch, Self::Lease, Self::Lock(0), Self::Lock(1), Self::Connect];
        (0..WRITERS).map(Self::Write).chain(others)
    }

    fn interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Read => 25,
            Self::Write(_) => 100,
            Self::Watch | Self::Lease | Self::Connect => 500,
            Self::List | Self::Lock(_) => 1000,
        })
    }
}

enum Failure {
    /// Expected during faults.
    Call,
    Violation(String),
}

impl From<Error> for Failure {
    fn from(_: Error) -> Self {
        Self::Call
    }
}

#[derive(Default)]
struct Progress {
    /// For a writer, this is also the number of its next key.
    succeeded: BTreeMap<Task, u64>,
    failed: u64,
}

#[derive(Clone)]
struct Worker {
    client: Client,
    endpoints: Vec<String>,
    progress: Arc<Mutex<Progress>>,
}

pub struct MixedLoad {
    worker: Worker,
    /// A task ends only with a violation.
    tasks: JoinSet<String>,
}

impl MixedLoad {
    pub fn start(cluster: &ProcessCluster) -> Self {
        let worker = Worker { client: cluster.client(), endpoints: cluster.endpoints(), progress: Arc::default() };
        let mut tasks = JoinSet::new();
        for (number, task) in Task::all().enumerate() {
            // Half of the tasks keep to one member each, so that followers have clients too.
            let member = number / 2 % cluster.len();
            let client = if number % 2 == 0 { cluster.client() } else { cluster.client_of(member, CALL_TIMEOUT) };
            tasks.spawn(Worker { client, ..worker.clone() }.run(task));
        }
        Self { worker, tasks }
    }

    /// Waits until each task has succeeded again. Fails if one does not, or has seen a violation.
    pub async fn wait_progress(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for task in Task::all() {
            let before = self.worker.succeeded(task);
            while self.worker.succeeded(task) == before {
                if let Some(ended) = self.tasks.try_join_next() {
                    return Err(ended.unwrap_or_else(|panic| panic.to_string()));
                }
                if Instant::now() > deadline {
                    return Err(format!("{task:?} has not succeeded within {WAIT_TIMEOUT:?} after the fault"));
                }
                tokio::time::sleep(task.interval()).await;
            }
        }
        Ok(())
    }

    pub fn totals(&self) -> String {
        let progress = self.worker.progress.lock();
        format!("{} operations, {} failed", progress.succeeded.values().sum::<u64>(), progress.failed)
    }

    /// Ends the load, and checks that the cluster has the keys of all rings. Returns the totals.
    pub async fn stop(mut self) -> Result<String, String> {
        self.tasks.abort_all();
        // A task may have seen a violation since the last wait for progress.
        while let Some(ended) = self.tasks.join_next().await {
            if !ended.as_ref().is_err_and(JoinError::is_cancelled) {
                return Err(ended.unwrap_or_else(|panic| panic.to_string()));
            }
        }
        for writer in 0..WRITERS {
            let next = self.worker.succeeded(Task::Write(writer));
            // The write that was under way may have deleted the oldest key.
            for number in (next + 1).saturating_sub(RING_KEYS)..next {
                match self.worker.expect_key(writer, number).await {
                    Ok(()) => {}
                    Err(Failure::Call) => return Err(format!("read failed: {}", key_of(writer, number))),
                    Err(Failure::Violation(what)) => return Err(what),
                }
            }
        }
        Ok(self.totals())
    }
}

fn lost(key: &str) -> Failure {
    Failure::Violation(format!("acknowledged write lost or changed: {key}"))
}

fn ring_of(writer: usize) -> String {
    format!("soak/ring/{writer}/")
}

fn key_of(writer: usize, number: u64) -> String {
    format!("{}{:08}/{number:010}", ring_of(writer), number / KEYS_PER_PREFIX)
}

/// Incompressible, and 2 KiB on average: most values have 1 KiB, and one in 16 has 16 KiB.
///
/// Writers share no values. Otherwise these would compress while the writers keep in step, and the archive would seem
/// to grow as faults set them apart.
fn value_of(writer: usize, number: u64) -> Vec<u8> {
    let mut value = vec![0; if number.is_multiple_of(16) { 16 * 1024 } else { 1024 }];
    StdRng::seed_from_u64(number * WRITERS as u64 + writer as u64).fill_bytes(&mut value);
    value
}

impl Worker {
    fn succeeded(&self, task: Task) -> u64 {
        self.progress.lock().succeeded.get(&task).copied().unwrap_or(0)
    }

    async fn run(self, task: Task) -> String {
        let mut clock = tokio::time::interval(task.interval());
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_retry = false;
        loop {
            clock.tick().await;
            let call = tokio::time::timeout(2 * CALL_TIMEOUT, self.call(task, is_retry));
            let result = call.await.unwrap_or(Err(Failure::Call));
            is_retry = result.is_err();
            match result {
                Ok(()) => *self.progress.lock().succeeded.entry(task).or_default() += 1,
                Err(Failure::Call) => self.progress.lock().failed += 1,
                Err(Failure::Violation(what)) => return what,
            }
        }
    }

    async fn call(&self, task: Task, is_retry: bool) -> Result<(), Failure> {
        let (client, number) = (&self.client, self.succeeded(task));
        let any_writer = rand::random_range(0..WRITERS);
        match task {
            Task::Write(writer) => self.write(writer, number, is_retry).await?,
            Task::Read => {
                // From the newer half of the ring, which is not deleted before the call times out.
                let age = rand::random_range(1..RING_KEYS / 2);
                if let Some(written) = self.succeeded(Task::Write(any_writer)).checked_sub(age) {
                    self.expect_key(any_writer, written).await?;
                }
            }
            Task::List => drop(client.get(ring_of(any_writer)).prefix().limit(500).await?),
            Task::Watch => self.watch(any_writer).await?,
            Task::Lease => drop(client.put(format!("soak/leased/{number}"), "").ttl(LEASE_TTL).await?),
            Task::Lock(_) => {
                let lock = client.lock(format!("soak/locks/{}", number / KEYS_PER_PREFIX), LOCK_TTL_S).await?;
                lock.guarded().put("soak/owner", lock.token().to_string()).await?;
                lock.unlock().await?;
            }
            Task::Connect => drop(Client::connect(&self.endpoints, Options::default())?.get("soak/owner").await?),
        }
        Ok(())
    }

    async fn write(&self, writer: usize, number: u64, is_retry: bool) -> Result<(), Failure> {
        let mut txn = self.client.txn().then(self.client.put(key_of(writer, number), value_of(writer, number)));
        if let Some(oldest) = number.checked_sub(RING_KEYS) {
            txn = txn.then(self.client.delete(key_of(writer, oldest)));
            // The earlier attempt may have deleted it.
            if !is_retry {
                txn = txn.when(Compare::value(key_of(writer, oldest)).equal(value_of(writer, oldest)));
            }
        }
        if txn.await?.succeeded { Ok(()) } else { Err(lost(&key_of(writer, number - RING_KEYS))) }
    }

    async fn expect_key(&self, writer: usize, number: u64) -> Result<(), Failure> {
        let key = key_of(writer, number);
        match self.client.get(key.as_str()).await?.kvs.first() {
            Some(kv) if kv.value == value_of(writer, number) => Ok(()),
            _ => Err(lost(&key)),
        }
    }

    /// Watches from the writer's tenth last key until a new one. Each key must appear, in order.
    async fn watch(&self, writer: usize) -> Result<(), Failure> {
        let last = self.succeeded(Task::Write(writer));
        let Some(mut next) = last.checked_sub(10) else { return Ok(()) };
        let first = self.client.get(key_of(writer, next)).await?.kvs.pop();
        let first = first.ok_or_else(|| lost(&key_of(writer, next)))?;
        let mut watch = self.client.watch(ring_of(writer)).prefix().start_revision(first.create_revision).await?;
        while next <= last {
            let Update::Events { events, .. } = watch.next().await.ok_or(Failure::Call)?? else { continue };
            let puts = events.into_iter().filter(|event| event.r#type() == EventType::Put);
            // A write with an unknown outcome is repeated, and may then create a second version.
            for kv in puts.filter_map(|event| event.kv).filter(|kv| kv.version == 1) {
                let expected = key_of(writer, next);
                if kv.key != expected {
                    return Err(Failure::Violation(format!("watch has {} for {expected}", kv.key.escape_ascii())));
                }
                next += 1;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_keys_have_the_same_value() {
        let values = (0..WRITERS).flat_map(|writer| (0..20).map(move |number| value_of(writer, number)));
        assert_eq!(values.collect::<BTreeSet<_>>().len(), WRITERS * 20);
    }
}
