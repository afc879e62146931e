//! Moves leadership to the preferred zones (`--preferred-leader-zones`).
//!
//! Each member derives its own priority from its own flag, and leadership only moves to a higher one. So members with
//! different flags cannot pass it in a circle.

use std::time::Duration;

use holdfast_base::rt;

use super::{Ops, TransferReason};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polls in a row in which a preferred member must be healthy. Doubles if leadership comes back soon, because a member
/// that fails again and again would cost an election each time.
const HEALTHY_POLLS_MIN: u32 = 5;
const HEALTHY_POLLS_MAX: u32 = 640;
/// After this time without a transfer, the next one waits for the minimum again.
const CALM_TIME: Duration = Duration::from_secs(1800);

/// Higher for an earlier zone; 0 for one that is not listed.
pub(super) fn priority(zones: &[String], zone: &str) -> u32 {
    zones.iter().position(|listed| listed == zone).map_or(0, |position| (zones.len() - position) as u32)
}

/// Returns at once on a member of the best zone.
pub async fn run(ops: Ops) {
    if ops.inner.leader_priority as usize == ops.placement().leader_zones.len() {
        return;
    }
    let (mut polls, mut polls_needed, mut transferred_at) = (0, HEALTHY_POLLS_MIN, rt::now());
    loop {
        rt::sleep(POLL_INTERVAL).await;
        let successor = if ops.replica().is_live_leader() { ops.preferred_successor().await } else { None };
        polls = successor.map_or(0, |_| polls + 1);
        if rt::elapsed_since(transferred_at) > CALM_TIME {
            polls_needed = HEALTHY_POLLS_MIN;
        }
        let Some(to) = successor.filter(|_| polls >= polls_needed) else { continue };
        (polls, polls_needed, transferred_at) = (0, HEALTHY_POLLS_MAX.min(polls_needed * 2), rt::now());
        ops.transfer_automatically(to, TransferReason::PreferredZone).await;
    }
}
