//! Finds out which conditions this member is in. `types/conditions.rs` has the table of their effects.
//!
//! Each condition is read from its source when it is needed, so it is never outdated. A watch channel for each
//! condition wakes the tasks that wait for it, and no others: every open stream waits for one.
//!
//! A stored set of conditions would lag behind, so a member could serve a request after it has found damage. Requests
//! call `Health::has`, so each of its arms must be cheap.

use std::sync::atomic::Ordering;

use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{Condition, Conditions};

use super::{Health, SpaceLevel};
use crate::raft::{GateMode, Rank};

impl Health {
    pub fn has(&self, condition: Condition) -> bool {
        let (member, replica) = (&self.member, self.member.replica());
        match condition {
            Condition::Removed => self.is_removed.load(Ordering::Relaxed),
            Condition::LogCorrupt => !member.applier().corrupt_entries.is_empty(),
            Condition::StateCorrupt => member.store().damage().is_some(),
            Condition::SpacePaused => replica.entry_gate().mode() == GateMode::Paused,
            Condition::DiskFull => self.space.lock().is_full,
            Condition::DiskStalled => replica.fsync_monitor().current_wait(rt::now()) >= member.timing().disk_stall(),
            Condition::Witness => member.is_witness(),
            Condition::ReadStalled => self.read_monitor.is_stalled(),
            Condition::Lagging => self.apply_lag.is_lagging(),
            Condition::Replaying => self.is_replaying(),
            Condition::SpaceAlarm => member.has_space_alarm(),
            Condition::LowSpace => self.space.lock().level != SpaceLevel::Enough,
            Condition::ApplyBlocked => member.applier().stops.is_blocked.load(Ordering::SeqCst),
            Condition::ApplyStalled => self.apply_lag.is_stalled(),
            Condition::ReadHung => self.read_monitor.is_hung(),
            Condition::Joining => self.is_joining(),
            Condition::Restoring => self.awaits_revision_jump(),
            Condition::Learner => replica.is_plain_learner(),
            Condition::NoLeader => replica.live_leader().is_none(),
            Condition::LeaderLost => self.leader_loss.is_lost() && self.has(Condition::NoLeader),
            Condition::NoLeaderYet => !self.leader_loss.has_had_leader() && self.has(Condition::NoLeader),
            Condition::Secondary => !member.applier().role.is_primary(),
            Condition::Detached => member.applier().role.is_detached(),
            Condition::Unknown => false,
        }
    }

    /// All of them, which takes a read of the state. A request should use [`Health::has`].
    pub fn conditions(&self) -> Conditions {
        let now: Conditions = Condition::all().filter(|condition| self.has(*condition)).collect();
        for changed in Condition::all().filter(|condition| self.had_recently(*condition) != now.has(*condition)) {
            let has = now.has(changed);
            self.conditions[changed as usize].send_if_modified(|had| std::mem::replace(had, has) != has);
        }
        now
    }

    /// As of the last tick of the detectors or later. For conditions whose source is too slow for each request.
    pub fn had_recently(&self, condition: Condition) -> bool {
        *self.conditions[condition as usize].borrow_watched()
    }

    /// Whether answers from this member's state may fail, be wrong or be late.
    pub fn is_degraded(&self) -> bool {
        Condition::all().any(|condition| condition.passes_calls_on() && self.has(condition))
    }

    pub async fn wait_for(&self, condition: Condition) {
        self.wait_until(condition, true).await;
    }

    pub async fn wait_for_end(&self, condition: Condition) {
        self.wait_until(condition, false).await;
    }

    async fn wait_until(&self, condition: Condition, wanted: bool) {
        let mut changes = self.conditions[condition as usize].subscribe();
        loop {
            let (known, has) = (*changes.borrow_and_update(), self.has(condition));
            if has == wanted {
                return;
            }
            if known == has {
                // Fails only without a sender, which `self` has.
                let _changed = changes.changed().await;
            } else {
                // Otherwise the channel might see no change.
                self.conditions();
            }
        }
    }

    /// For the choice of a successor, when the leader is gone.
    pub fn rank(&self) -> Rank {
        Rank { can_lead: self.conditions().can_lead(), zone_priority: self.member.leader_priority() }
    }

    /// Why a snapshot that this member sends is urgent. It may need a successor, and it frees no space meanwhile.
    pub fn sender_problem(&self) -> Option<&'static str> {
        let state = self.conditions().state_name();
        if ![Conditions::default().state_name(), Condition::Witness.state_name()].contains(&state) {
            return Some(state);
        }
        let quota = self.member.limits().quota_bytes_max;
        self.member.usage().is_ok_and(|usage| usage.total_bytes > quota / 10 * 9).then_some("quota nearly reached")
    }
}
