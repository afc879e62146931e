//! The testbeds in which a cluster can run, and their common interface.
//!
//! ```text
//!   workload ------------------- channel, spawn ---->  Testbed  <---- inject_fault, end_fault, heal ---- nemesis
//!   campaign ---- leader, status_samples, hash -----------^
//!                                     /      \
//!                       sim: one process,     process: real processes,
//!                       simulated links,      real files, a proxy on
//!                       clocks and disks      every link
//! ```
//!
//! Workloads and fault plans run in both. For an unsupported fault a testbed returns [`FaultResult::Unsupported`].

use std::future::Future;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_node::net;

use crate::checker::durability::AcknowledgedWrites;
use crate::checker::log_matching::Applied;
use crate::checker::monotonic::StatusSample;
use crate::nemesis::Fault;

#[cfg(not(madsim))]
pub mod process;
#[cfg(madsim)]
pub mod sim;

/// From 0. A node that leaves the cluster and comes back keeps its index.
pub type NodeIndex = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultResult {
    Injected,
    /// Not supported by this testbed, or not possible at the moment.
    Unsupported,
}

/// Covers a node's whole history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

/// Every call to a node must run in a task of [`Testbed::spawn`]: in the simulator that is the clients' machine, and
/// other tasks have no address to connect from. Time and random numbers come from `rt`.
pub trait Testbed: Send + Sync {
    /// Members or not. The number may grow, but never shrinks.
    fn nodes(&self) -> usize;

    /// Nodes that should be members: those that the nemesis removed are not included.
    fn members(&self) -> Vec<NodeIndex>;

    /// Without witnesses.
    fn data_members(&self) -> Vec<NodeIndex> {
        self.members()
    }

    /// Whether all of [`Testbed::members`] vote, and no membership change is in progress. True if this cannot be
    /// determined.
    fn is_membership_stable(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn zone(&self, node: NodeIndex) -> String;

    /// Uses the clients' link to this node, which faults can cut. Connects on first use, and reconnects.
    fn channel(&self, node: NodeIndex) -> net::Channel;

    /// A channel to each agent that serves this cluster.
    fn agents(&self) -> Vec<net::Channel> {
        Vec::new()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> rt::JoinHandle<()>;

    /// Adds a line to the testbed's log.
    fn log(&self, line: &str);

    /// Lasts until [`Testbed::end_fault`] or [`Testbed::heal`]. Faults without duration, such as a restart, are
    /// complete on return.
    fn inject_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, FaultResult>;

    /// Other active faults continue, even of the same class and on the same node.
    fn end_fault<'a>(&'a self, fault: &'a Fault) -> BoxFuture<'a, ()>;

    /// Ends all faults: everything works, and every node runs.
    fn heal(&self) -> BoxFuture<'_, ()>;

    /// Reports itself as leader in the highest term.
    fn leader(&self) -> BoxFuture<'_, Option<NodeIndex>>;

    /// Status of each node that responds.
    fn status_samples(&self) -> BoxFuture<'_, Vec<StatusSample>>;

    /// Last applied entries, if the testbed has access to them.
    fn applied(&self) -> Vec<Applied> {
        Vec::new()
    }

    /// Or why it cannot be read.
    fn hash(&self, node: NodeIndex) -> BoxFuture<'_, Result<StateHash, String>>;

    /// Restores random revisions from the archive, if the cluster has one. Returns what differs from the writes.
    fn check_archive<'a>(&'a self, _writes: &'a AcknowledgedWrites) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }

    /// Since the last call, with the reasons.
    fn halted_nodes(&self) -> Vec<(NodeIndex, String)>;

    /// False for etcd, whose reasons are not checked.
    fn runs_holdfast(&self) -> bool {
        true
    }
}

/// Runs a task on the clients' machine, and returns its result.
///
/// # Panics
/// If the task panics.
pub async fn run_as_client<T, F>(testbed: &Arc<dyn Testbed>, work: F) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let task = testbed.spawn(Box::pin(async move {
        // The receiver may have been dropped.
        let _unheard = sender.send(work.await);
    }));
    match receiver.await {
        Ok(answer) => answer,
        Err(oneshot::Canceled) => match task.await {
            Ok(()) => panic!("task ended without an answer"),
            Err(error) => panic!("client task panicked: {error}"),
        },
    }
}
