//! Measures for how long this member has been without a leader.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::rt;
use holdfast_base::types::Condition;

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
}

impl LeaderLossDetector {
    pub fn check(&mut self, health: &Health) {
        let has_leader = !health.has(Condition::NoLeader);
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or_else(rt::now));
        let timeout = health.member.timing().leader_lost();
        let is_lost = self.leaderless_since.is_some_and(|since| rt::elapsed_since(since) >= timeout);
        health.leader_loss.is_lost.store(is_lost, Ordering::Relaxed);
        health.leader_loss.has_had_leader.fetch_or(has_leader, Ordering::Relaxed);
    }
}
