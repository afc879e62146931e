//! The links that a partition cuts: directed, so that one-way partitions need no special case.

use std::collections::BTreeSet;
use std::fmt;

use crate::testbed::NodeIndex;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Description for the timeline.
    pub shape: String,
    /// From, to.
    pub links: BTreeSet<(NodeIndex, NodeIndex)>,
    /// Clients cannot reach these nodes.
    pub clients: BTreeSet<NodeIndex>,
}

impl Partition {
    fn of(shape: impl Into<String>, nodes: usize, is_cut: impl Fn(NodeIndex, NodeIndex) -> bool) -> Self {
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let links = pairs.filter(|(from, to)| from != to && is_cut(*from, *to)).collect();
        Self { shape: shape.into(), links, clients: BTreeSet::new() }
    }

    /// Clients can still reach it, which reveals stale reads.
    pub fn isolate(node: NodeIndex, nodes: usize) -> Self {
        Self::of(format!("{} alone", name(node)), nodes, |from, to| from == node || to == node)
    }

    /// Receives nothing, but can send.
    pub fn block_inbound(node: NodeIndex, nodes: usize) -> Self {
        Self::of(format!("{} deaf", name(node)), nodes, |_, to| to == node)
    }

    /// Can send nothing, but receives.
    pub fn block_outbound(node: NodeIndex, nodes: usize) -> Self {
        Self::of(format!("{} mute", name(node)), nodes, |from, _| from == node)
    }

    pub fn sides(side: &BTreeSet<NodeIndex>, nodes: usize) -> Self {
        let names: Vec<String> = side.iter().map(|node| name(*node)).collect();
        let shape = format!("{} on one side", names.join(" "));
        Self::of(shape, nodes, |from, to| side.contains(&from) != side.contains(&to))
    }

    /// Connects each node only to its two neighbours in a circle: with five nodes each sees a majority, and no two the
    /// same one. Fewer than four nodes form a chain, as all would be neighbours.
    pub fn ring(order: &[NodeIndex], nodes: usize) -> Self {
        let closed = order.len() > 3;
        let index = |node: NodeIndex| order.iter().position(|other| *other == node);
        let far = |from: NodeIndex, to: NodeIndex| {
            let (Some(one), Some(other)) = (index(from), index(to)) else { return true };
            let apart = one.abs_diff(other);
            !(apart == 1 || closed && apart == order.len() - 1)
        };
        let names: Vec<String> = order.iter().map(|node| name(*node)).collect();
        Self::of(format!("ring {}", names.join(" ")), nodes, far)
    }

    /// Two sides, connected only through one node.
    pub fn bridge(bridge: NodeIndex, side: &BTreeSet<NodeIndex>, nodes: usize) -> Self {
        let shape = format!("{} the only bridge", name(bridge));
        Self::of(shape, nodes, |from, to| from != bridge && to != bridge && side.contains(&from) != side.contains(&to))
    }

    /// Isolates the zone, from clients too.
    pub fn zone(zone: &str, zones: &[String]) -> Self {
        let inside = |node: NodeIndex| zones[node] == zone;
        let mut cut = Self::of(format!("zone {zone} gone"), zones.len(), |from, to| inside(from) != inside(to));
        cut.clients = (0..zones.len()).filter(|node| inside(*node)).collect();
        cut
    }

    /// The nodes can still reach one another.
    pub fn from_clients(clients: BTreeSet<NodeIndex>) -> Self {
        let names: Vec<String> = clients.iter().map(|node| name(*node)).collect();
        Self { shape: format!("clients without {}", names.join(" ")), links: BTreeSet::new(), clients }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.shape)
    }
}

pub(super) fn name(node: NodeIndex) -> String {
    format!("n{}", node + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(cut: &Partition, nodes: usize) -> Vec<(NodeIndex, NodeIndex)> {
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs.filter(|pair| pair.0 != pair.1 && !cut.links.contains(pair)).collect()
    }

    #[test]
    fn partitions_cut_expected_links() {
        assert_eq!(whole(&Partition::isolate(0, 3), 3), [(1, 2), (2, 1)]);
        assert_eq!(whole(&Partition::block_inbound(0, 3), 3), [(0, 1), (0, 2), (1, 2), (2, 1)]);
        assert_eq!(whole(&Partition::block_outbound(0, 3), 3), [(1, 0), (1, 2), (2, 0), (2, 1)]);
        assert_eq!(whole(&Partition::sides(&BTreeSet::from([0, 1]), 4), 4), [(0, 1), (1, 0), (2, 3), (3, 2)]);
        let bridge = Partition::bridge(2, &BTreeSet::from([0, 1]), 5);
        assert!(!bridge.links.contains(&(0, 2)) && !bridge.links.contains(&(2, 4)) && bridge.links.contains(&(1, 3)));
        let zones = ["a", "a", "b"].map(str::to_owned);
        let zone = Partition::zone("a", &zones);
        assert_eq!((whole(&zone, 3), zone.clients), (vec![(0, 1), (1, 0)], BTreeSet::from([0, 1])));
    }

    #[test]
    fn majorities_ring_gives_each_node_a_different_majority() {
        let ring = Partition::ring(&[3, 0, 4, 1, 2], 5);
        let heard = |node| whole(&ring, 5).into_iter().filter(move |link| link.1 == node).map(|link| link.0);
        let majorities: BTreeSet<BTreeSet<NodeIndex>> =
            (0..5).map(|node| heard(node).chain([node]).collect()).collect();
        assert!(majorities.len() == 5 && majorities.iter().all(|all| all.len() == 3), "{majorities:?}");
        assert_eq!(whole(&Partition::ring(&[0, 1, 2], 3), 3), [(0, 1), (1, 0), (1, 2), (2, 1)]);
    }
}
