//! Moves leadership to the preferred zones (`--preferred-leader-zones`).
//!
//! Each member derives its own priority from its own flag, and leadership only moves to a higher one. So members with
//! different flags cannot pass it in a circle.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;

use crate::control::{LeadershipController, TransferReason};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polls in a row in which a preferred member must be healthy. Doubles if leadership comes back soon, because a member
/// that fails again and again would cost an election each time.
const HEALTHY_POLLS_MIN: u32 = 5;
const HEALTHY_POLLS_MAX: u32 = 640;
/// After this time without a transfer, the next one waits for the minimum again.
const CALM_TIME: Duration = Duration::from_secs(1800);

/// Returns at once on a member of the best zone.
pub async fn run(leadership: Arc<LeadershipController>) {
    if leadership.member.leader_priority() as usize == leadership.member.placement().leader_zones.len() {
        return;
    }
    let (mut polls, mut polls_needed, mut transferred_at) = (0, HEALTHY_POLLS_MIN, rt::now());
    loop {
        rt::sleep(POLL_INTERVAL).await;
        let successor =
            if leadership.member.replica().is_live_leader() { leadership.preferred_successor().await } else { None };
        polls = successor.map_or(0, |_| polls + 1);
        if rt::elapsed_since(transferred_at) > CALM_TIME {
            polls_needed = HEALTHY_POLLS_MIN;
        }
        let Some(to) = successor.filter(|_| polls >= polls_needed) else { continue };
        (polls, polls_needed, transferred_at) = (0, HEALTHY_POLLS_MAX.min(polls_needed * 2), rt::now());
        leadership.transfer_automatically(to, TransferReason::PreferredZone).await;
    }
}
