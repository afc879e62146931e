//! The detectors of conditions that take time to show, and the one loop that drives them.
//!
//! They count ticks instead of reading the clock, so that a process that was paused does not wake up as impaired.

pub(super) mod apply_lag;
pub(super) mod idempotency_records;
mod joining;
pub(super) mod leader_loss;
pub(super) mod overload;
pub(super) mod read_stall;
pub(super) mod removal;
pub(super) mod replaying;
pub(super) mod space;

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{Condition, Conditions};

use self::apply_lag::ApplyLagDetector;
use self::leader_loss::LeaderLossDetector;
use self::read_stall::ReadStallDetector;
use super::Health;
use crate::member::Deadline;

const TICK: Duration = Duration::from_millis(100);
/// For this long after the start, requests wait for a member that joins or replays: most need less time, and many
/// clients repeat no write.
const HOLD_TIME: Duration = Duration::from_secs(5);
/// The conditions are checked this often meanwhile.
const HOLD_INTERVAL: Duration = Duration::from_millis(10);

/// Runs until Raft stops.
pub async fn run(health: Arc<Health>) {
    let (mut apply_lag, mut read_stall) = (ApplyLagDetector::default(), ReadStallDetector::default());
    let (mut leader_loss, mut before) = (LeaderLossDetector::default(), Conditions::default());
    let replica = health.member.replica();
    let (mut status_watcher, mut next_tick) = (replica.watch_status(), Deadline::after(TICK));
    loop {
        if next_tick.is_expired() {
            next_tick = Deadline::after(rt::periodic_pause(TICK));
            apply_lag.tick(&health);
            read_stall.tick(&health);
        }
        leader_loss.check(&health);
        let now = health.conditions();
        log_changes(&health, std::mem::replace(&mut before, now), now);
        health.update_upstreams();
        let holds_requests =
            (now.has(Condition::Joining) || now.has(Condition::Replaying)) && health.member.uptime() < HOLD_TIME;
        let pause = next_tick.remaining().min(if holds_requests { HOLD_INTERVAL } else { Duration::MAX });
        if let Ok(Err(_raft_has_stopped)) = rt::timeout(pause, replica.changed(&mut status_watcher)).await {
            return;
        }
    }
}

/// The other conditions are logged where their cause is known.
fn log_changes(health: &Health, before: Conditions, now: Conditions) {
    let has_begun = |condition| now.has(condition) && !before.has(condition);
    let has_ended = |condition| before.has(condition) && !now.has(condition);
    if has_begun(Condition::DiskStalled) {
        let replica = health.member.replica();
        health.member.metrics().raft.fsync_stalls.inc();
        tracing::warn!(
            event = "disk",
            waiting_ms = replica.fsync_monitor().current_wait(rt::now()).as_millis(),
            is_leader = replica.is_leader(),
            doc = "docs/runbooks/bad-disk.md#stalls",
            "disk stall detected"
        );
    } else if has_ended(Condition::DiskStalled) {
        tracing::info!(event = "disk", "disk stall ended");
    }
    if has_begun(Condition::ReadStalled) {
        tracing::warn!(event = "disk", doc = "docs/runbooks/bad-disk.md#stalls", "read stall detected");
    } else if has_ended(Condition::ReadStalled) {
        tracing::info!(event = "disk", "read stall ended");
    }
}
