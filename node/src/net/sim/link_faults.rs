//! Faults on simulated links between nodes: delay, loss, duplication, reordering.
//!
//! gRPC hides single packets, so only their effects are simulated. Lost packets are retransmitted with exponential
//! backoff, until the connection is dead. Messages stay in order within a stream, but not between calls. A duplicate
//! models a retry by a lower layer, which Raft's own messages must tolerate.
//!
//! Links to clients are tested with partitions and lost responses instead.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_base::rt;
use madsim::task::NodeId;
use madsim::time::TimeHandle;
use rand::{Rng, RngExt};

/// First retransmission delay; doubles each time.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// Consecutive losses after which a message never arrives.
const LOSSES_MAX: u32 = 5;
/// Maximum delay of a duplicate.
const DUPLICATE_DELAY_MS_MAX: u64 = 1_000;
/// Unary calls that must tolerate repetition. The first two raise and lift the fences of a migration.
const IDEMPOTENT_CALLS: [&str; 6] = [
    "/etcdserverpb.Maintenance/Alarm",
    "/holdfast.v1.Policy/SetSwitch",
    "/holdfast.peer.v1.Raft/Append",
    "/holdfast.peer.v1.Raft/Vote",
    "/holdfast.peer.v1.Raft/PreVote",
    "/holdfast.peer.v1.Raft/OfferSnapshot",
];

/// By default, there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    pub loss_per_mille: u16,
    /// Minimum and maximum.
    pub delay: Option<(Duration, Duration)>,
    pub duplicate_per_mille: u16,
    /// Per mille of calls held back, and the maximum time.
    pub reorder: Option<(u16, Duration)>,
}

thread_local! {
    static LINK_FAULTS: RefCell<BTreeMap<NodeId, LinkFaults>> = const { RefCell::new(BTreeMap::new()) };
}

/// Applies to the calls of `nodes`, and to their responses. Other nodes keep their faults.
pub fn set_link_faults(faults: LinkFaults, nodes: BTreeSet<NodeId>) {
    LINK_FAULTS.with(|all| all.borrow_mut().extend(nodes.into_iter().map(|node| (node, faults))));
}

/// For calls by the current task's node.
pub(super) fn for_request() -> Option<LinkFaults> {
    for_response(madsim::plugin::node()).filter(|faults| *faults != LinkFaults::default())
}

/// For responses to such calls.
pub(super) fn for_response(caller: NodeId) -> Option<LinkFaults> {
    LINK_FAULTS.with(|all| all.borrow().get(&caller).copied())
}

fn happens(per_mille: u16) -> bool {
    rt::rng().random_range(0..1000) < u32::from(per_mille)
}

fn random_below(most: Duration) -> Duration {
    let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX).max(1);
    Duration::from_micros(rt::rng().next_u64() % most_us)
}

impl LinkFaults {
    /// None if the message never arrives.
    pub(crate) fn delay(&self) -> Option<Duration> {
        let mut late =
            self.delay.map_or(Duration::ZERO, |(least, most)| least + random_below(most.saturating_sub(least)));
        for losses in 0.. {
            if !happens(self.loss_per_mille) {
                break;
            }
            if losses == LOSSES_MAX {
                return None;
            }
            late += RETRANSMIT * 2u32.pow(losses);
        }
        Some(late)
    }

    pub(super) fn reorder_delay(&self) -> Duration {
        match self.reorder {
            Some((per_mille, hold)) if happens(per_mille) => random_below(hold),
            _ => Duration::ZERO,
        }
    }

    /// Delay of a duplicate call, if there is one.
    pub(super) fn duplicate_delay(&self, path: &str) -> Option<Duration> {
        let copied = IDEMPOTENT_CALLS.contains(&path) && happens(self.duplicate_per_mille);
        copied.then(|| random_below(Duration::from_millis(DUPLICATE_DELAY_MS_MAX)))
    }
}

/// Simulation time, independent of the nodes' clocks.
pub(super) fn simulation_time() -> Duration {
    TimeHandle::current().elapsed()
}
