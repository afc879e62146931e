//! Status queries: leader, progress and hashes.

use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::StatusResponse;

use super::cluster::ProcessCluster;
use super::wait::{WAIT_TIMEOUT, until};
use crate::testbed::NodeIndex;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const HASH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

impl ProcessCluster {
    pub async fn status(&self, index: NodeIndex) -> Result<StatusResponse, String> {
        let node = &self.nodes[index];
        if node.pid().is_none() || node.is_paused() {
            return Err(format!("{} is not running", self.name(index)));
        }
        let (client, endpoint) = self.watcher_of(index, STATUS_TIMEOUT);
        client.status(&endpoint).await.map_err(|error| format!("{}: {error}", self.name(index)))
    }

    async fn statuses(&self) -> Vec<Result<StatusResponse, String>> {
        join_all((0..self.len()).map(|index| self.status(index))).await
    }

    /// Reports itself as leader in the highest term.
    pub async fn leader(&self) -> Option<NodeIndex> {
        let statuses = self.statuses().await;
        let leads = |status: &StatusResponse| {
            status.leader != 0 && status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
        };
        let named = statuses.iter().enumerate().filter_map(|(index, status)| Some((index, status.as_ref().ok()?)));
        named.filter(|(_, status)| leads(status)).max_by_key(|(_, status)| status.raft_term).map(|(index, _)| index)
    }

    /// A new cluster raises its feature level a moment after its start. That ends the tokens that it has issued before.
    pub(super) async fn wait_feature_level(&self) {
        for node in 0..self.len() {
            until(WAIT_TIMEOUT, "feature level", || async {
                let supported = self.client_of(node, Duration::from_secs(5)).supports_idempotency_keys().await;
                if matches!(supported, Ok(true)) { Ok(()) } else { Err(format!("{supported:?}")) }
            })
            .await;
        }
    }

    /// Other than `not`.
    pub async fn wait_leader(&self, not: Option<NodeIndex>) -> NodeIndex {
        let what = match not {
            None => "leader".to_owned(),
            Some(not) => format!("leader other than {}", self.name(not)),
        };
        until(WAIT_TIMEOUT, &what, || async {
            self.leader().await.filter(|leader| Some(*leader) != not).ok_or_else(|| "no leader".to_owned())
        })
        .await
    }

    /// All nodes must have the same leader, and all members have published their client URLs.
    pub async fn wait_formed(&self) {
        until(WAIT_TIMEOUT, "cluster", || async {
            let statuses = self.statuses().await.into_iter().collect::<Result<Vec<_>, _>>()?;
            let leaders: Vec<u64> = statuses.iter().map(|status| status.leader).collect();
            if leaders.contains(&0) || leaders.iter().any(|leader| *leader != leaders[0]) {
                return Err(format!("different leaders: {leaders:x?}"));
            }
            let members =
                self.client_of(0, STATUS_TIMEOUT).member_list().await.map_err(|error| error.to_string())?.members;
            let published = members.iter().filter(|member| !member.client_ur_ls.is_empty()).count();
            if published == self.len() { Ok(()) } else { Err(format!("{published} members have published their URLs")) }
        })
        .await;
    }

    /// The node must have a leader, and what the others had applied at the time of the call.
    pub async fn wait_caught_up(&self, index: NodeIndex) {
        self.wait_caught_up_within(index, WAIT_TIMEOUT).await;
    }

    /// For large stores.
    pub async fn wait_caught_up_within(&self, index: NodeIndex, limit: Duration) {
        let others = self.statuses().await;
        let target = others.iter().flatten().map(|status| status.raft_applied_index).max().unwrap_or(0);
        until(limit, &format!("{} that has caught up", self.name(index)), || async {
            let status = self.status(index).await?;
            match status.leader {
                0 => Err("no leader known".to_owned()),
                _ if status.raft_applied_index < target => {
                    Err(format!("applied {} of {target}", status.raft_applied_index))
                }
                _ => Ok(()),
            }
        })
        .await;
    }

    /// Waits until the node answers from its own state, and passes no reads to another member.
    pub async fn wait_serving_locally(&self, index: NodeIndex, limit: Duration) {
        until(limit, &format!("answer from the state of {}", self.name(index)), || async {
            let own = self.status(index).await?.header.unwrap_or_default().member_id;
            let read = self.client_of(index, limit).get("any").await.map_err(|error| error.to_string())?;
            let answered = read.header.unwrap_or_default().member_id;
            if answered == own { Ok(()) } else { Err(format!("answered by {answered:x}")) }
        })
        .await;
    }

    /// Covers the node's whole history.
    pub async fn hash_kv(&self, index: NodeIndex) -> Result<Hash, String> {
        self.hash_kv_within(index, HASH_TIMEOUT).await
    }

    /// For large stores.
    pub async fn hash_kv_within(&self, index: NodeIndex, limit: Duration) -> Result<Hash, String> {
        let (client, endpoint) = self.watcher_of(index, limit);
        let failed = |error| format!("{}: {error}", self.name(index));
        let answer = client.hash_kv(&endpoint, 0).await.map_err(failed)?;
        let (header, hash) = match self.server {
            // Its `HashKV` covers only the keys.
            super::Server::Holdfast => client.hash(&endpoint).await.map(|it| (it.header, it.hash)).map_err(failed)?,
            super::Server::Etcd => (answer.header, answer.hash),
        };
        let revision = header.map_or(0, |header| header.revision);
        Ok(Hash { revision, compact_revision: answer.compact_revision, hash })
    }

    /// # Panics
    /// If the node does not run, or this is not Linux.
    pub fn resident_bytes(&self, index: NodeIndex) -> u64 {
        self.memory_bytes(index, "VmRSS:")
    }

    /// The highest [`Self::resident_bytes`] since the process started.
    pub fn peak_resident_bytes(&self, index: NodeIndex) -> u64 {
        self.memory_bytes(index, "VmHWM:")
    }

    fn memory_bytes(&self, index: NodeIndex, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.nodes[index].pid().expect("the node runs"));
        let status = std::fs::read_to_string(path).expect("the process status is readable");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("it has memory");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number of KiB") * 1024
    }

    pub fn open_descriptors(&self, index: NodeIndex) -> usize {
        let descriptors = format!("/proc/{}/fd", self.nodes[index].pid().expect("the node runs"));
        std::fs::read_dir(descriptors).expect("the descriptors are listed").count()
    }

    /// The name and the nice value of each thread.
    pub fn nice_values(&self, index: NodeIndex) -> Vec<(String, i32)> {
        let threads = format!("/proc/{}/task", self.nodes[index].pid().expect("the node runs"));
        let threads = std::fs::read_dir(threads).expect("the threads are listed").flatten();
        // A thread may have ended since the listing.
        let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        let parse = |stat: &str| {
            let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
            Some((name.to_owned(), fields.split_whitespace().nth(16)?.parse().ok()?))
        };
        stats.map(|stat| parse(&stat).expect("the format of proc_pid_stat(5)")).collect()
    }

    /// Without paused nodes.
    pub async fn hashes(&mut self) -> Vec<(NodeIndex, Result<Hash, String>)> {
        let awake: Vec<_> =
            (0..self.len()).filter(|index| self.is_running(*index) && !self.nodes[*index].is_paused()).collect();
        join_all(awake.into_iter().map(|index| self.hash_of(index))).await
    }

    async fn hash_of(&self, index: NodeIndex) -> (NodeIndex, Result<Hash, String>) {
        (index, self.hash_kv(index).await)
    }

    /// Returns the common hash.
    ///
    /// # Panics
    /// If a node does not run, or if they still differ after [`WAIT_TIMEOUT`].
    pub async fn wait_equal_hashes(&mut self) -> Hash {
        for index in 0..self.len() {
            assert!(self.is_running(index), "{} is not running", self.name(index));
        }
        let this = &*self;
        until(WAIT_TIMEOUT, "equal hash on all nodes", || async {
            let hashes = join_all((0..this.len()).map(|index| this.hash_kv(index))).await;
            let hashes = hashes.into_iter().collect::<Result<Vec<_>, _>>()?;
            let first = *hashes.first().ok_or("no nodes")?;
            if hashes.iter().all(|other| *other == first) {
                Ok(first)
            } else {
                Err(format!("hashes differ: {hashes:?}"))
            }
        })
        .await
    }
}
