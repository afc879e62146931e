//! Scenarios: fixed sequences of faults and requests that must pass with every seed. Each file ends with its tests.

use holdfast_node::health::Topology;
use holdfast_node::member::Deadline;
use holdfast_node::node::Node;

pub mod agent;
pub mod archive;
pub mod basic;
pub mod bootstrap;
pub mod changes;
pub mod client;
pub mod commits;
pub mod corruption;
pub mod disks;
pub mod gc;
pub mod joining;
pub mod leaders;
pub mod log_size;
pub mod overload;
pub(crate) mod reads;
pub mod snapshots;
pub mod upgrade;
pub mod watches;
pub mod zones;

async fn topology_of(node: &Node, deadline: Deadline) -> Topology {
    let components = node.components();
    components.health.topology(deadline, |by| components.reads.read_barrier(by)).await
}
