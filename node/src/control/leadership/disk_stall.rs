//! Transfers leadership when the leader's disk stalls.
//!
//! Heartbeats do not need the disk, so followers do not notice a stall. After one election timeout without a sync, the
//! leader transfers leadership to a voter with a responsive disk, if there is one.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Condition;

use crate::control::LeadershipController;

const TICK: Duration = Duration::from_millis(50);
/// Delay before retrying a failed leadership transfer. Doubles each time.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(2);
const TRANSFER_RETRY_INTERVAL_MAX: Duration = Duration::from_secs(16);

#[derive(Default)]
struct Stall {
    transfer_attempts: u32,
    last_attempt_at: Option<rt::Instant>,
}

impl Stall {
    fn can_retry(&self) -> bool {
        self.last_attempt_at.is_none_or(|at| rt::elapsed_since(at) >= self.retry_interval())
    }

    fn retry_interval(&self) -> Duration {
        let doublings = self.transfer_attempts.saturating_sub(1).min(u32::BITS - 1);
        TRANSFER_RETRY_INTERVAL.saturating_mul(1 << doublings).min(TRANSFER_RETRY_INTERVAL_MAX)
    }
}

pub async fn run(leadership: Arc<LeadershipController>) {
    let mut stall: Option<Stall> = None;
    loop {
        rt::sleep(TICK).await;
        if !leadership.health.has(Condition::DiskStalled) {
            stall = None;
            continue;
        }
        let stall = stall.get_or_insert_default();
        if leadership.member.replica().is_live_leader() && stall.can_retry() {
            stall.transfer_attempts = stall.transfer_attempts.saturating_add(1);
            stall.last_attempt_at = Some(rt::now());
            // In its own task, to detect the end of the stall.
            rt::spawn(leadership.clone().transfer_from_slow_disk());
        }
    }
}
