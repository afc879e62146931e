//! Workloads: what clients do while faults are injected, and how their histories are checked.
//!
//! ```text
//!   register     put, get, delete, compare-and-set per key: linearizable, revisions and versions included
//!   set          adds elements and reads all of them: none is lost, none appears
//!   list_append  transactions that read lists and append to them: strictly serializable
//!   watch        writers, and watchers that resume their watches: nine guarantees
//!   lease        granted, renewed, revoked or left to expire
//!   txn          transactions with comparisons, nested ones too: linearizable over several keys
//!   compaction   reads and watches of history that is being compacted
//!   membership   adds and removes learners: the list of members is linearizable
//!   mixed        most of these on one store
//!   counter      only in `mixed`: each addition counts once, and a put with a TTL leaves no lease behind
//!   lock         a register under a lock: guarded writes lose nothing, plain ones may
//! ```
//!
//! A workload uses only [`Testbed`]: it has channels to nodes and agents, but no access to them. Its clients run until
//! [`WorkloadContext::is_over`], and record requests and results in a [`Recorder`](crate::history::Recorder). An
//! operation has failed if it certainly did not happen; after any other error its outcome is unknown (`rpc.rs`).
//!
//! To add one: implement [`Workload`], and add a variant to [`WorkloadKind`] and a line above. Written values are
//! unique ([`Client::unique`]), keys begin with the workload's name, time and random numbers come from `rt`, every call
//! has a timeout, and writes that no other client undoes are added to [`WorkloadContext::acknowledged_writes`].

mod client;
mod compaction;
mod counter;
mod keys;
mod lease;
mod list_append;
mod lock;
mod membership;
mod mixed;
mod register;
mod rpc;
mod set;
mod txn;
mod watch;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_node::net;
use parking_lot::Mutex;

use crate::checker::durability::AcknowledgedWrites;
use crate::history::OperationCounts;
use crate::nemesis::FaultPlan;
use crate::report::{Count, Timeline, Violation};
use crate::testbed::Testbed;

pub use client::{Client, Server};
pub use lease::keep_alive;
pub use rpc::{CALL_TIMEOUT, CallResult, await_response};

/// Shared by the clients of a run.
#[derive(Clone)]
pub struct WorkloadContext {
    pub testbed: Arc<dyn Testbed>,
    /// The clusters that clients call: `testbed`, and those that may take its place.
    pub regions: Vec<Arc<dyn Testbed>>,
    /// The index of the region that clients consider the primary.
    pub primary: Arc<AtomicUsize>,
    /// Changes the calls of clients to the region with this index.
    pub wrap_channel: Arc<dyn Fn(usize, net::Channel) -> net::Channel + Send + Sync>,
    pub timeline: Timeline,
    pub acknowledged_writes: Arc<Mutex<AcknowledgedWrites>>,
    /// In each workload.
    pub clients: u64,
    /// Longest pause between two operations of a client.
    pub pause: Duration,
    /// Of a node's clock, in either direction, in millionths.
    pub clock_drift_ppm: u64,
    is_ended: Arc<AtomicBool>,
    bad_responses: Arc<Mutex<Vec<String>>>,
}

impl WorkloadContext {
    pub fn new(testbed: Arc<dyn Testbed>, plan: &FaultPlan, timeline: Timeline) -> Self {
        Self {
            regions: vec![Arc::clone(&testbed)],
            primary: Arc::default(),
            wrap_channel: Arc::new(|_, channel| channel),
            testbed,
            timeline,
            acknowledged_writes: Arc::default(),
            clients: plan.clients,
            pause: plan.pause,
            clock_drift_ppm: plan.clock_drift_ppm,
            is_ended: Arc::default(),
            bad_responses: Arc::default(),
        }
    }

    /// Clients then start no new operation.
    pub fn is_over(&self) -> bool {
        self.is_ended.load(Ordering::Relaxed)
    }

    pub fn end(&self) {
        self.is_ended.store(true, Ordering::Relaxed);
    }

    /// Records a response that is wrong under any fault.
    pub fn report_bad_response(&self, what: &str) {
        self.timeline.record("objection", what);
        self.bad_responses.lock().push(what.to_owned());
    }

    pub fn bad_responses(&self) -> Vec<String> {
        self.bad_responses.lock().clone()
    }

    pub async fn pause_randomly(&self) {
        let longest_us = u64::try_from(self.pause.as_micros()).unwrap_or(u64::MAX).max(1);
        rt::sleep(Duration::from_micros(rt::random_u64() % longest_us)).await;
    }
}

pub trait Workload: Send + Sync {
    /// Called once.
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>>;

    /// Final reads, after all faults and clients have ended.
    fn final_reads(&self, _context: &WorkloadContext) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Called after everything has ended.
    fn check(&self) -> Vec<Violation>;

    fn operation_counts(&self) -> OperationCounts;

    /// For the report.
    fn counts(&self) -> Vec<Count> {
        Vec::new()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadKind {
    Register,
    Set,
    ListAppend,
    Watch,
    Lease,
    Lock,
    /// Without fencing token: lost updates are counted, not reported.
    PlainLock,
    Txn,
    Compaction,
    Membership,
    Mixed,
}

impl WorkloadKind {
    pub const ALL: [Self; 11] = [
        Self::Register,
        Self::Set,
        Self::ListAppend,
        Self::Watch,
        Self::Lease,
        Self::Lock,
        Self::PlainLock,
        Self::Txn,
        Self::Compaction,
        Self::Membership,
        Self::Mixed,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Set => "set",
            Self::ListAppend => "list-append",
            Self::Watch => "watch",
            Self::Lease => "lease",
            Self::Lock => lock::Writes::Guarded.name(),
            Self::PlainLock => lock::Writes::Plain.name(),
            Self::Txn => "txn",
            Self::Compaction => "compaction",
            Self::Membership => "membership",
            Self::Mixed => "mixed",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub fn build(self, context: &WorkloadContext) -> Box<dyn Workload> {
        match self {
            Self::Register => Box::new(register::Register::new(context)),
            Self::Set => Box::new(set::Set::new(context)),
            Self::ListAppend => Box::new(list_append::ListAppend::new(context)),
            Self::Watch => Box::new(watch::Watch::new()),
            Self::Lease => Box::new(lease::Lease::new(context)),
            Self::Lock => Box::new(lock::Lock::new(lock::Writes::Guarded)),
            Self::PlainLock => Box::new(lock::Lock::new(lock::Writes::Plain)),
            Self::Txn => Box::new(txn::Transact::new(context)),
            Self::Compaction => Box::new(compaction::Compact::new()),
            Self::Membership => Box::new(membership::Membership::new(context)),
            Self::Mixed => Box::new(mixed::Mixed::new(context)),
        }
    }
}
