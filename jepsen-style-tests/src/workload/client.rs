//! A client: its connections to the nodes, and its unique values.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use holdfast_base::rt;
use holdfast_node::net;

use super::WorkloadContext;
use crate::history::Process;
use crate::testbed::NodeIndex;

/// Between the first values of two clients.
const VALUES_EACH: u64 = 1_000_000;
/// One in so many calls goes to any region, and not to the primary.
const ANY_REGION_SPARSENESS: u64 = 3;

/// Sends one request at a time, each to any node.
pub struct Client {
    pub process: Process,
    context: WorkloadContext,
    /// By region and node.
    channels: BTreeMap<(usize, NodeIndex), net::Channel>,
    values: u64,
}

impl Client {
    /// `number` must be unique in the run.
    pub fn new(context: &WorkloadContext, number: u64) -> Self {
        Self { process: Process(number), context: context.clone(), channels: BTreeMap::new(), values: 0 }
    }

    pub fn channel(&mut self, region: usize, node: NodeIndex) -> net::Channel {
        let connect = || (self.context.wrap_channel)(region, self.context.regions[region].channel(node));
        self.channels.entry((region, node)).or_insert_with(connect).clone()
    }

    /// Region and node, even if that is down or disconnected. Mostly in the primary.
    pub fn random_node(&self) -> (usize, NodeIndex) {
        let regions = &self.context.regions;
        // Calls before the end test that the other regions reject them; the final reads must succeed.
        let is_stray = regions.len() > 1 && !self.context.is_over() && self.below(ANY_REGION_SPARSENESS) == 0;
        let region = if is_stray { self.index(regions.len()) } else { self.context.primary.load(Ordering::Relaxed) };
        (region, self.index(regions[region].nodes()))
    }

    /// To a [`Self::random_node`].
    pub fn random_channel(&mut self) -> net::Channel {
        let (region, node) = self.random_node();
        self.channel(region, node)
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
