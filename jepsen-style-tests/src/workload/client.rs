//! A client: its connections to the nodes, and its unique values.

use std::collections::BTreeMap;

use holdfast_base::rt;
use holdfast_node::net;

use super::WorkloadContext;
use crate::history::Process;
use crate::testbed::NodeIndex;

/// Between the first values of two clients.
const VALUES_EACH: u64 = 1_000_000;

/// Sends one request at a time, each to any node.
pub struct Client {
    pub process: Process,
    context: WorkloadContext,
    channels: BTreeMap<NodeIndex, net::Channel>,
    values: u64,
}

impl Client {
    /// `number` must be unique in the run.
    pub fn new(context: &WorkloadContext, number: u64) -> Self {
        Self { process: Process(number), context: context.clone(), channels: BTreeMap::new(), values: 0 }
    }

    pub fn channel(&mut self, node: NodeIndex) -> net::Channel {
        self.channels.entry(node).or_insert_with(|| self.context.testbed.channel(node)).clone()
    }

    /// To any node, even if that is down or disconnected.
    pub fn random_channel(&mut self) -> net::Channel {
        let node = self.index(self.context.testbed.nodes());
        self.channel(node)
    }

    /// Never returned again, to any client.
    pub fn unique(&mut self) -> u64 {
        self.values += 1;
        assert!(self.values < VALUES_EACH, "one client's values have run into the next one's");
        (self.process.0 + 1) * VALUES_EACH + self.values
    }

    pub fn below(&self, bound: u64) -> u64 {
        rt::random_u64() % bound
    }

    pub fn index(&self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("an index fits")
    }

    pub fn context(&self) -> &WorkloadContext {
        &self.context
    }
}
