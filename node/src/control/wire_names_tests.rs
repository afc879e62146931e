//! Texts that members of different versions compare with one another. A changed one breaks rolling upgrades.

use super::membership::STALE_INCARNATION;
use crate::health::LEADER_CAPABLE_STATES;
use crate::health::NodeState;

#[test]
fn state_names_never_change() {
    let names = [
        (NodeState::Ok, "ok"),
        (NodeState::NoSpace, "no-space"),
        (NodeState::LowSpace, "low-space"),
        (NodeState::Removed, "removed"),
        (NodeState::LogCorrupt { corrupt_entries: Vec::new() }, "log-corrupt"),
        (NodeState::StateCorrupt, "state-corrupt"),
        (NodeState::DiskStalled, "disk-stalled"),
        (NodeState::ReadStalled, "read-stalled"),
        (NodeState::SpacePaused, "space-paused"),
        (NodeState::DiskFull, "disk-full"),
        (NodeState::Lagging, "lagging"),
    ];
    for (state, name) in &names {
        assert_eq!(state.name(), *name);
    }
    assert_eq!(
        LEADER_CAPABLE_STATES,
        [NodeState::Ok, NodeState::NoSpace, NodeState::LowSpace].map(|state| state.name())
    );
}

#[test]
fn rejections_never_change() {
    assert_eq!(STALE_INCARNATION, "ran-before");
}
