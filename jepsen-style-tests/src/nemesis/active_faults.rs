//! The combined state of all active faults, however they overlap.
//!
//! A testbed updates it at the start and end of each fault, and then sets links, disks and processes accordingly. So
//! the end of one partition does not restore a link that another still cuts.

use std::collections::BTreeSet;
use std::time::Duration;

use super::fault::Fault;
use crate::testbed::NodeIndex;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// From, to.
    pub cut: BTreeSet<(NodeIndex, NodeIndex)>,
    pub clients_cut: BTreeSet<NodeIndex>,
    pub loss_per_mille: u16,
    pub delay: Option<(Duration, Duration)>,
    pub duplicate_per_mille: u16,
    pub reorder: Option<(u16, Duration)>,
}

#[derive(Clone, Debug, Default)]
pub struct ActiveFaults {
    faults: Vec<Fault>,
}

impl ActiveFaults {
    pub fn begin(&mut self, fault: &Fault) {
        self.faults.push(fault.clone());
    }

    /// Returns whether it was active.
    pub fn end(&mut self, fault: &Fault) -> bool {
        let index = self.faults.iter().position(|active| active == fault);
        if let Some(index) = index {
            self.faults.remove(index);
        }
        index.is_some()
    }

    pub fn end_all(&mut self) -> Vec<Fault> {
        std::mem::take(&mut self.faults)
    }

    pub fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// The union of all cut links, and the worst of everything else.
    pub fn links(&self) -> LinkFaults {
        let mut links = LinkFaults::default();
        for fault in &self.faults {
            match fault {
                Fault::Partition(cut) => {
                    links.cut.extend(&cut.links);
                    links.clients_cut.extend(&cut.clients);
                }
                Fault::Loss { per_mille } => links.loss_per_mille = links.loss_per_mille.max(*per_mille),
                Fault::Delay { least, most } => links.delay = links.delay.max(Some((*least, *most))),
                Fault::Duplicate { per_mille } => {
                    links.duplicate_per_mille = links.duplicate_per_mille.max(*per_mille);
                }
                Fault::Reorder { per_mille, hold } => links.reorder = links.reorder.max(Some((*per_mille, *hold))),
                _ => {}
            }
        }
        links
    }

    pub fn is_down(&self, node: NodeIndex) -> bool {
        self.faults.iter().any(|fault| match fault {
            Fault::Kill { nodes } | Fault::PowerLoss { nodes, .. } => nodes.contains(&node),
            Fault::MemberRemove { node: removed } => *removed == node,
            _ => false,
        })
    }

    pub fn is_paused(&self, node: NodeIndex) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::Pause { nodes } if nodes.contains(&node)))
    }

    /// Whether a fault may make the node stop by itself.
    pub fn may_stop(&self, node: NodeIndex) -> bool {
        self.faults.iter().any(|fault| match fault {
            Fault::FailWrites { node: hit }
            | Fault::FailSync { node: hit, .. }
            | Fault::FullDisk { node: hit }
            | Fault::HungDisk { node: hit }
            | Fault::Corruption { node: hit, .. }
            | Fault::MemberRemove { node: hit } => *hit == node,
            _ => false,
        })
    }

    /// Set by the newest fault.
    pub fn clock_ppm(&self, node: NodeIndex) -> Option<u64> {
        self.faults.iter().rev().find_map(|fault| match fault {
            Fault::ClockRate { node: hit, ppm } if *hit == node => Some(*ppm),
            _ => None,
        })
    }

    pub fn slow_disk(&self, node: NodeIndex) -> Option<Duration> {
        let slow = self.faults.iter().filter_map(|fault| match fault {
            Fault::SlowDisk { node: hit, longest } if *hit == node => Some(*longest),
            _ => None,
        });
        slow.max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::Partition;

    #[test]
    fn ending_one_fault_keeps_overlapping_faults() {
        let mut active = ActiveFaults::default();
        let (one, other) =
            (Fault::Partition(Partition::isolate(0, 3)), Fault::Partition(Partition::block_inbound(1, 3)));
        let down = Fault::Kill { nodes: vec![0, 1] };
        for fault in [&one, &other, &down, &Fault::Loss { per_mille: 5 }, &Fault::Loss { per_mille: 50 }] {
            active.begin(fault);
        }
        assert!(active.end(&one) && !active.end(&one));
        let links = active.links();
        assert_eq!((links.cut, links.loss_per_mille), (BTreeSet::from([(0, 1), (2, 1)]), 50));
        assert!(active.is_down(0) && !active.is_down(2));
        active.begin(&down);
        active.end(&down);
        assert!(active.is_down(1), "the second of two equal faults is still active");
        assert_eq!(active.end_all().len(), 4);
        assert_eq!(active.links(), LinkFaults::default());
    }
}
