//! The links of a cluster of processes: a TCP proxy in front of every peer port and every client port.
//!
//! ```text
//!   n1 --connects to the URL that n2 advertises--> [proxy of n2's peer port] --> n2
//!        bytes n1 -> n2 follow the rule of (n1, n2), bytes n2 -> n1 that of (n2, n1)
//!   clients --------------------------------------> [proxy of n2's client port] --> n2
//!        the rules of (clients, n2) and (n2, clients)
//! ```
//!
//! A rule applies to a pair of nodes, but all members connect to the same advertised address, so the proxy must
//! identify the connecting member. Three ways were considered:
//!
//! - *One advertised address for each pair*: impossible, as a member has the same peer URL for all others.
//! - *A network namespace for each node*: needs root, a bridge and an address plan, and drops packets instead of
//!   controlling the bytes of an open connection.
//! - *The owner of the socket*: `/proc/net/tcp` has the inode of the connecting socket, and `/proc/<pid>/fd` its
//!   process. [`dialler`] does this. It needs Linux, but no root and no support by the server, so it also works for a
//!   real etcd, with or without TLS.
//!
//! A rule can let one direction through, hold it (connections stay open, as when packets are lost), refuse it
//! (connections are reset), delay or throttle it, simulate lost segments, and reset all connections once. TCP never
//! loses, duplicates or reorders the data that a program reads, so neither does the proxy.
//!
//! A proxy listens only while its node does, so that clients of a stopped node know that nothing was sent. Unlike
//! with lost packets, a connection over a held link is established, but stays silent: the kernel completes the
//! handshake before the proxy sees the connection.

mod connection;
mod dialler;
mod proxy;
mod pump;
mod rule;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_base::rt::TestRng;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::testbed::NodeIndex;
use proxy::Proxy;
pub use rule::{LinkMode, Rule};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    Node(NodeIndex),
    /// And any other process that is not a node.
    Clients,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Peer,
    Client,
}

/// Clones share the links; the proxies stop when the last one is dropped.
#[derive(Clone)]
pub struct Links {
    shared: Arc<Shared>,
}

struct Shared {
    rules: Mutex<BTreeMap<(End, End), watch::Sender<Rule>>>,
    pids: Arc<Mutex<BTreeMap<NodeIndex, u32>>>,
    /// Nodes that accept no connections, but open their own.
    closed: Mutex<BTreeSet<NodeIndex>>,
    /// Incremented when a node starts or stops, or its ports open or close.
    node_changes: watch::Sender<u64>,
    proxies: Mutex<Vec<AbortHandle>>,
    seed: u64,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.proxies.lock().iter().for_each(AbortHandle::abort);
    }
}

impl Links {
    /// The seed determines jitter and lost segments.
    pub(super) fn new(seed: u64) -> Self {
        let rules = Mutex::new(BTreeMap::new());
        let (pids, comings_and_goings) = (Arc::default(), watch::Sender::new(0));
        let (closed, proxies) = (Mutex::default(), Mutex::default());
        let shared = Shared { rules, pids, closed, node_changes: comings_and_goings, proxies, seed };
        Self { shared: Arc::new(shared) }
    }

    /// The proxy listens at `at`. Must be called within a runtime.
    pub(super) fn add(&self, node: NodeIndex, port: Port, at: SocketAddr, target: SocketAddr) {
        // Weak, so that the proxies stop when the links are dropped.
        let links = Arc::downgrade(&self.shared);
        let news = self.shared.node_changes.subscribe();
        let task = tokio::spawn(Proxy::new(node, port, at, target, links).run(news));
        self.shared.proxies.lock().push(task.abort_handle());
    }

    /// Sockets of this process now belong to the node.
    pub(super) fn node_runs(&self, node: NodeIndex, pid: u32) {
        self.shared.pids.lock().insert(node, pid);
        self.shared.node_changes.send_modify(|count| *count += 1);
    }

    pub(super) fn node_ended(&self, node: NodeIndex) {
        self.shared.pids.lock().remove(&node);
        self.shared.node_changes.send_modify(|count| *count += 1);
    }

    /// Resets all connections to the node, and refuses new ones. Those that the node opens are not affected, unlike
    /// with a rule.
    pub fn close_ports(&self, node: NodeIndex) {
        self.shared.closed.lock().insert(node);
        self.shared.node_changes.send_modify(|count| *count += 1);
    }

    pub fn open_ports(&self, node: NodeIndex) {
        self.shared.closed.lock().remove(&node);
        self.shared.node_changes.send_modify(|count| *count += 1);
    }

    /// Applies at once, also to bytes in flight.
    pub fn set(&self, from: End, to: End, rule: Rule) {
        self.shared.sender(from, to).send_modify(|now| *now = Rule { resets: now.resets, ..rule });
    }

    pub fn rule(&self, from: End, to: End) -> Rule {
        *self.shared.sender(from, to).borrow()
    }

    pub fn set_both(&self, one: End, other: End, rule: Rule) {
        self.set(one, other, rule);
        self.set(other, one, rule);
    }

    pub fn reset(&self, one: End, other: End) {
        self.shared.sender(one, other).send_modify(|rule| rule.resets += 1);
    }

    pub fn clear(&self) {
        for rule in self.shared.rules.lock().values() {
            rule.send_modify(|now| *now = Rule { resets: now.resets, ..Rule::default() });
        }
    }
}

impl Shared {
    /// Whether the node runs and accepts connections.
    fn is_open(&self, node: NodeIndex) -> bool {
        self.pids.lock().contains_key(&node) && !self.closed.lock().contains(&node)
    }

    fn sender(&self, from: End, to: End) -> watch::Sender<Rule> {
        self.rules.lock().entry((from, to)).or_insert_with(|| watch::Sender::new(Rule::default())).clone()
    }

    /// Equal seeds give equal delays on the same link.
    fn seed_of(&self, from: End, to: End, connection: u64) -> u64 {
        let number = |end| match end {
            End::Clients => 0,
            End::Node(index) => index as u64 + 1,
        };
        let link = number(from) << 40 | number(to) << 32 | connection & 0xffff_ffff;
        TestRng::new(self.seed ^ TestRng::new(link).next_u64()).next_u64()
    }
}
