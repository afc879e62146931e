//! Planned faults, and their resolution to a concrete [`Fault`] at injection, when the leader is known.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt::TestRng;

use super::fault::{CorruptionTarget, Fault, FaultClass, ServerSettings, Stop, SyncFailure};
use super::partition::Partition;
use crate::testbed::NodeIndex;

/// Drawn from the seed before the cluster exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// Since the start of the faults.
    pub at: Duration,
    pub class: FaultClass,
    pub duration: Duration,
    /// Seed for the remaining choices, such as target and severity.
    pub seed: u64,
}

/// The cluster at injection.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Indexed by node.
    pub zones: Vec<String>,
    pub members: Vec<NodeIndex>,
    pub leader: Option<NodeIndex>,
    /// Only one membership change at a time.
    pub is_membership_changing: bool,
}

/// Smaller clusters lose no member.
const MEMBERS_MIN: usize = 3;
const MEMBERS_MAX: usize = 7;
const WALL_JUMP_MS_MAX: u64 = 60_000;
/// In either direction, in millionths.
pub(super) const CLOCK_DRIFT_PPM_MAX: u64 = 100_000;

impl PlannedFault {
    /// `None` if the fault is not possible in this state.
    pub fn resolve(&self, view: &ClusterView) -> Option<Fault> {
        let mut rng = TestRng::new(self.seed);
        if view.members.is_empty() {
            return None;
        }
        let node = target(view, &mut rng);
        match self.class {
            FaultClass::Isolate
            | FaultClass::OneWay
            | FaultClass::Sides
            | FaultClass::Ring
            | FaultClass::Bridge
            | FaultClass::Zone
            | FaultClass::Clients
            | FaultClass::Flap => partition(self.class, view, node, &mut rng).map(Fault::Partition),
            FaultClass::Loss => Some(Fault::Loss { per_mille: per_mille(&mut rng, 10, 300) }),
            FaultClass::Delay => {
                let most = rng.between_ms(5, 300);
                Some(Fault::Delay { least: most / 10, most })
            }
            FaultClass::Duplicate => Some(Fault::Duplicate { per_mille: per_mille(&mut rng, 10, 200) }),
            FaultClass::Reorder => {
                let per_mille = per_mille(&mut rng, 50, 500);
                Some(Fault::Reorder { per_mille, hold: rng.between_ms(5, 200) })
            }
            FaultClass::SlowDisk => Some(Fault::SlowDisk { node, longest: rng.between_ms(10, 1_500) }),
            FaultClass::HungDisk => Some(Fault::HungDisk { node }),
            FaultClass::HungApply => Some(Fault::HungApply { node }),
            FaultClass::FailWrites => Some(Fault::FailWrites { node }),
            FaultClass::FailSync => {
                let when = if rng.one_in(2) { SyncFailure::Once } else { SyncFailure::Always };
                Some(Fault::FailSync { node, when })
            }
            FaultClass::FullDisk => Some(Fault::FullDisk { node }),
            FaultClass::MemberAdd | FaultClass::LearnerAdd | FaultClass::MemberRemove => {
                members(self.class, view, node, &mut rng)
            }
            FaultClass::MoveLeader => {
                let others: Vec<_> = view.members.iter().copied().filter(|other| Some(*other) != view.leader).collect();
                (!others.is_empty()).then(|| Fault::MoveLeader { to: rng.pick(&others) })
            }
            FaultClass::RollingRestart => {
                let settings = if rng.one_in(2) { ServerSettings::Mixed } else { ServerSettings::Uniform };
                Some(Fault::RollingRestart { settings })
            }
            // The other members must have an intact copy.
            FaultClass::Corruption => {
                let target = rng.pick(&[CorruptionTarget::Log, CorruptionTarget::State, CorruptionTarget::Vote]);
                (!view.is_membership_changing).then_some(Fault::Corruption { node, target })
            }
            FaultClass::DiskLoss => (!view.is_membership_changing).then_some(Fault::DiskLoss { node }),
            FaultClass::Kill
            | FaultClass::KillMany
            | FaultClass::Pause
            | FaultClass::PowerLoss
            | FaultClass::PowerLossOfAll
            | FaultClass::Restart
            | FaultClass::ClockRate
            | FaultClass::ClockJump => Some(machine(self.class, view, node, &mut rng)),
        }
    }
}

/// The leader in half of the cases.
fn target(view: &ClusterView, rng: &mut TestRng) -> NodeIndex {
    match view.leader.filter(|leader| view.members.contains(leader)) {
        Some(leader) if rng.one_in(2) => leader,
        _ => rng.pick(&view.members),
    }
}

fn per_mille(rng: &mut TestRng, least: u64, most: u64) -> u16 {
    u16::try_from(rng.between(least, most)).expect("at most 1000")
}

fn partition(class: FaultClass, view: &ClusterView, node: NodeIndex, rng: &mut TestRng) -> Option<Partition> {
    let nodes = view.zones.len();
    let minority = (view.members.len() - 1) / 2;
    let some_side = |rng: &mut TestRng| -> BTreeSet<NodeIndex> {
        let others: Vec<_> = view.members.iter().copied().filter(|other| *other != node).collect();
        // On the smaller side, so that the leader is often in the minority.
        rng.sample(&others, minority.saturating_sub(1)).into_iter().chain([node]).collect()
    };
    match class {
        FaultClass::OneWay => Some(if rng.one_in(2) {
            Partition::block_inbound(node, nodes)
        } else {
            Partition::block_outbound(node, nodes)
        }),
        FaultClass::Sides => Some(Partition::sides(&some_side(rng), nodes)),
        FaultClass::Ring => Some(Partition::ring(&rng.shuffled(&view.members), nodes)),
        FaultClass::Bridge => {
            let others: Vec<_> = view.members.iter().copied().filter(|other| *other != node).collect();
            let side = rng.sample(&others, others.len() / 2).into_iter().collect();
            Some(Partition::bridge(node, &side, nodes))
        }
        FaultClass::Zone => Some(Partition::zone(&view.zones[node], &view.zones)),
        FaultClass::Clients => {
            let count = 1 + rng.index(view.members.len());
            Some(Partition::from_clients(rng.sample(&view.members, count).into_iter().collect()))
        }
        FaultClass::Flap => Some(match rng.below(3) {
            0 => Partition::isolate(node, nodes),
            1 => Partition::block_outbound(node, nodes),
            _ => Partition::sides(&some_side(rng), nodes),
        }),
        _ => Some(Partition::isolate(node, nodes)),
    }
}

fn members(class: FaultClass, view: &ClusterView, node: NodeIndex, rng: &mut TestRng) -> Option<Fault> {
    let count = view.members.len();
    if view.is_membership_changing {
        return None;
    }
    let zone = rng.pick(&view.zones);
    match class {
        FaultClass::MemberRemove => (count > MEMBERS_MIN).then_some(Fault::MemberRemove { node }),
        _ if count >= MEMBERS_MAX => None,
        FaultClass::LearnerAdd => Some(Fault::LearnerAdd { zone }),
        _ => Some(Fault::MemberAdd { zone }),
    }
}

fn machine(class: FaultClass, view: &ClusterView, node: NodeIndex, rng: &mut TestRng) -> Fault {
    match class {
        FaultClass::KillMany => {
            let count = 2 + rng.index(view.members.len().saturating_sub(1).max(1));
            Fault::Kill { nodes: rng.sample(&view.members, count) }
        }
        FaultClass::Pause => Fault::Pause { nodes: vec![node] },
        FaultClass::PowerLoss => Fault::PowerLoss { nodes: vec![node], left: policy(rng) },
        FaultClass::PowerLossOfAll => Fault::PowerLoss { nodes: view.members.clone(), left: policy(rng) },
        FaultClass::Restart => {
            let stop = if rng.one_in(2) { Stop::Graceful } else { Stop::Killed };
            Fault::Restart { node, stop }
        }
        FaultClass::ClockRate => {
            let ppm = 1_000_000 - CLOCK_DRIFT_PPM_MAX + rng.below(2 * CLOCK_DRIFT_PPM_MAX + 1);
            Fault::ClockRate { node, ppm }
        }
        FaultClass::ClockJump => {
            let ms = i64::try_from(rng.below(2 * WALL_JUMP_MS_MAX + 1)).expect("small") - WALL_JUMP_MS_MAX as i64;
            Fault::ClockJump { node, ms }
        }
        _ => Fault::Kill { nodes: vec![node] },
    }
}

fn policy(rng: &mut TestRng) -> CrashPolicy {
    rng.pick(&CrashPolicy::ALL)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> ClusterView {
        let zones = ["a", "a", "b", "b", "c"].map(str::to_owned).to_vec();
        ClusterView { zones, members: (0..5).collect(), leader: Some(3), is_membership_changing: false }
    }

    fn resolved(class: FaultClass, view: &ClusterView) -> Vec<Fault> {
        let planned = |seed| PlannedFault { at: Duration::ZERO, class, duration: Duration::ZERO, seed };
        (0..200).filter_map(|seed| planned(seed).resolve(view)).collect()
    }

    #[test]
    fn every_fault_class_resolves_deterministically() {
        for class in FaultClass::ALL {
            let faults = resolved(class, &view());
            assert!(!faults.is_empty(), "{class} is never injected");
            assert_eq!(faults, resolved(class, &view()));
            assert_eq!(FaultClass::by_name(class.name()), Some(class));
        }
    }

    #[test]
    fn leader_is_preferred_target() {
        let hits = resolved(FaultClass::Kill, &view())
            .iter()
            .filter(|fault| **fault == Fault::Kill { nodes: vec![3] })
            .count();
        assert!((100..150).contains(&hits), "{hits} of 200");
    }

    #[test]
    fn membership_faults_respect_cluster_size_limits() {
        let busy = ClusterView { is_membership_changing: true, ..view() };
        let small = ClusterView { members: vec![0, 1, 2], ..view() };
        let full = ClusterView { members: (0..7).collect(), ..view() };
        assert!(
            resolved(FaultClass::MemberAdd, &busy).is_empty() && resolved(FaultClass::MemberRemove, &busy).is_empty()
        );
        assert!(
            resolved(FaultClass::MemberRemove, &small).is_empty()
                && !resolved(FaultClass::MemberAdd, &small).is_empty()
        );
        assert!(resolved(FaultClass::LearnerAdd, &full).is_empty());
    }

    #[test]
    fn split_partition_keeps_a_majority_connected() {
        for fault in resolved(FaultClass::Sides, &view()) {
            let Fault::Partition(cut) = fault else { panic!("{fault}") };
            let heard = |node| (0..5).filter(|from| !cut.links.contains(&(*from, node))).count();
            assert!((0..5).any(|node| heard(node) >= 3), "{cut}: no node hears a majority");
        }
    }
}
