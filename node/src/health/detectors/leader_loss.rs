//! Measures for how long this member has been without a leader, and logs when it cannot connect to the one it has.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};

use crate::health::Health;

#[derive(Default)]
pub struct LeaderLoss {
    has_had_leader: AtomicBool,
    is_lost: AtomicBool,
}

impl LeaderLoss {
    pub fn has_had_leader(&self) -> bool {
        self.has_had_leader.load(Ordering::Relaxed)
    }

    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
pub(super) struct LeaderLossDetector {
    leaderless_since: Option<rt::Instant>,
    /// The leader that was last logged as unreachable.
    unreachable: Option<MemberId>,
}

impl LeaderLossDetector {
    pub fn check(&mut self, health: &Health) {
        let has_leader = !health.has(Condition::NoLeader);
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or_else(rt::now));
        let timeout = health.member.timing().leader_lost();
        let is_lost = self.leaderless_since.is_some_and(|since| rt::elapsed_since(since) >= timeout);
        health.leader_loss.is_lost.store(is_lost, Ordering::Relaxed);
        health.leader_loss.has_had_leader.fetch_or(has_leader, Ordering::Relaxed);
        self.log_reachability(health);
    }

    fn log_reachability(&mut self, health: &Health) {
        let (peers, leader) = (health.member.peers(), health.member.replica().live_leader());
        let now = leader.filter(|_| health.member.is_cut_off_from_leader());
        match (std::mem::replace(&mut self.unreachable, now), now) {
            (before, Some(peer_id)) if before != now => tracing::warn!(
                event = "network",
                %peer_id,
                peer_name = peers.name_of(peer_id),
                urls = peers.addresses_of(peer_id.0).join(","),
                error = health.view.failure(peer_id),
                doc = "docs/runbooks/network.md#peer-unreachable",
                "leader unreachable, requests rejected"
            ),
            (Some(peer_id), None) if leader == Some(peer_id) => {
                tracing::info!(event = "network", %peer_id, "leader reachable, requests accepted");
            }
            _ => {}
        }
    }
}
