//! A client: its connections to nodes and agents, and its unique values.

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
/// Where there are agents, one in so many calls goes to a node.
const DIRECT_CALL_SPARSENESS: u64 = 4;

/// Where a client sends a call, by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Server {
    Node(NodeIndex),
    Agent(usize),
}

/// Sends one request at a time, each to any node or agent.
pub struct Client {
    pub process: Process,
    context: WorkloadContext,
    /// By region and server.
    channels: BTreeMap<(usize, Server), net::Channel>,
    values: u64,
}

impl Client {
    /// `number` must be unique in the run.
    pub fn new(context: &WorkloadContext, number: u64) -> Self {
        Self { process: Process(number), context: context.clone(), channels: BTreeMap::new(), values: 0 }
    }

    pub fn channel(&mut self, region: usize, server: Server) -> net::Channel {
        let testbed = &self.context.regions[region];
        let connect = || {
            let channel = match server {
                Server::Node(node) => testbed.channel(node),
                Server::Agent(agent) => testbed.agents().swap_remove(agent),
            };
            (self.context.wrap_channel)(region, channel)
        };
        self.channels.entry((region, server)).or_insert_with(connect).clone()
    }

    /// Region and server, even if that is down or disconnected. Mostly in the primary.
    pub fn random_server(&self) -> (usize, Server) {
        let regions = &self.context.regions;
        // Calls before the end test that the other regions reject them; the final reads must succeed.
        let is_stray = regions.len() > 1 && !self.context.is_over() && self.below(ANY_REGION_SPARSENESS) == 0;
        let region = if is_stray { self.index(regions.len()) } else { self.context.primary.load(Ordering::Relaxed) };
        if self.context.is_over() {
            // No agent, because the final reads are the reference for its answers, and no node that was removed.
            let members = regions[region].data_members();
            return (region, Server::Node(members[self.index(members.len())]));
        }
        let agents = regions[region].agents().len();
        if agents > 0 && self.below(DIRECT_CALL_SPARSENESS) != 0 {
            return (region, Server::Agent(self.index(agents)));
        }
        (region, Server::Node(self.index(regions[region].nodes())))
    }

    /// To a [`Self::random_server`].
    pub fn random_channel(&mut self) -> net::Channel {
        let (region, server) = self.random_server();
        self.channel(region, server)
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
