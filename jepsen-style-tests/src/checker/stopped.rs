//! A node stops by itself only after a fault, and with the reason that belongs to that fault.

use std::collections::BTreeSet;

use crate::nemesis::Fault;
use crate::testbed::NodeIndex;

/// No fault explains these, even if the message has a disk error.
const BUGS: [&str; 2] = ["panic", "invariant violated"];
/// A file system may become read-only after its first error.
const IO_ERRORS: [&str; 2] = ["Input/output error", "Read-only file system"];
/// A new member reaches no peer, or only peers that have not learned of it.
const JOIN_FAILURES: [&str; 3] = ["no peer reachable", "not a cluster member", "has already been bootstrapped"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    IoError,
    FullDisk,
    Corruption,
    Join,
    /// The node may also join again.
    Removal,
}

impl Cause {
    fn explains(self, reason: &str) -> bool {
        match self {
            Self::IoError => mentions(reason, &IO_ERRORS),
            // A full disk stops no running member.
            Self::FullDisk => reason.contains("startup failed") && reason.to_lowercase().contains("no space left"),
            Self::Corruption => reason.contains("corrupt"),
            Self::Join => is_join_failure(reason),
            Self::Removal => reason.contains("removed from cluster") || is_join_failure(reason),
        }
    }
}

/// The faults so far that may stop a node. They stay after their end, because a node may notice them later.
#[derive(Debug)]
pub struct StopCauses {
    /// A membership change added all later nodes.
    initial_nodes: usize,
    causes: BTreeSet<(NodeIndex, Cause)>,
}

impl StopCauses {
    pub fn new(initial_nodes: usize) -> Self {
        Self { initial_nodes, causes: BTreeSet::new() }
    }

    pub fn record(&mut self, fault: &Fault) {
        self.causes.insert(match *fault {
            Fault::FailWrites { node } | Fault::FailSync { node, .. } => (node, Cause::IoError),
            Fault::FullDisk { node } => (node, Cause::FullDisk),
            Fault::Corruption { node, .. } => (node, Cause::Corruption),
            Fault::MemberRemove { node } => (node, Cause::Removal),
            _ => return,
        });
    }

    /// The campaign begins to remove the added ones among its first `nodes` nodes.
    pub fn record_removal_of_added(&mut self, nodes: usize) {
        self.causes.extend((self.initial_nodes..nodes).map(|node| (node, Cause::Removal)));
    }

    /// Without a `reason`, each cause explains the stop.
    pub fn explain(&self, node: NodeIndex, reason: Option<&str>) -> bool {
        let recorded = self.causes.iter().filter(|(hit, _)| *hit == node).map(|(_, cause)| *cause);
        let mut causes = recorded.chain((node >= self.initial_nodes).then_some(Cause::Join));
        causes.any(|cause| reason.is_none_or(|reason| cause.explains(reason) && !mentions(reason, &BUGS)))
    }
}

/// Whether a new member's start may succeed when it is repeated.
pub fn is_join_failure(reason: &str) -> bool {
    mentions(reason, &JOIN_FAILURES)
}

fn mentions(reason: &str, texts: &[&str]) -> bool {
    texts.iter().any(|text| reason.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::CorruptionTarget;

    const CASES: [(Fault, &str); 4] = [
        (Fault::FailWrites { node: 0 }, "wal write failed: Input/output error"),
        (Fault::FullDisk { node: 0 }, "startup failed: directory unusable: No space left on device"),
        (Fault::Corruption { node: 0, target: CorruptionTarget::State }, "apply failed: state corrupt"),
        (Fault::MemberRemove { node: 0 }, "member removed from cluster"),
    ];

    #[test]
    fn fault_explains_only_its_own_reason_on_its_own_node() {
        for (fault, own_reason) in CASES {
            let mut causes = StopCauses::new(3);
            causes.record(&fault);
            causes.record(&Fault::HungDisk { node: 1 });
            for (_, reason) in CASES {
                assert_eq!(causes.explain(0, Some(reason)), reason == own_reason, "{fault}: {reason}");
            }
            assert!(causes.explain(0, None) && !causes.explain(1, None) && !causes.explain(1, Some(own_reason)));
        }
    }

    #[test]
    fn no_fault_explains_a_bug() {
        let mut causes = StopCauses::new(3);
        CASES.iter().for_each(|(fault, _)| causes.record(fault));
        for reason in [
            "startup failed: listen failed: address already in use",
            "raft invariant violated: applied index decreased",
            "wal write failed: No space left on device",
            "task panicked: apply: Input/output error",
        ] {
            assert!(!causes.explain(0, Some(reason)), "{reason}");
        }
    }

    #[test]
    fn only_an_added_node_may_fail_to_join() {
        let (causes, reason) = (StopCauses::new(3), Some("startup failed: no peer reachable"));
        assert!(causes.explain(3, reason) && !causes.explain(2, reason));
    }

    #[test]
    fn added_node_is_removed_only_on_request() {
        let (mut causes, reason) = (StopCauses::new(3), Some("member removed from cluster"));
        causes.record_removal_of_added(4);
        assert_eq!([2, 3, 4].map(|node| causes.explain(node, reason)), [false, true, false]);
    }
}
