//! Transfers leadership when the leader's disk stalls.
//!
//! Heartbeats do not need the disk, so followers do not notice a stall. After one election timeout without a sync, the
//! leader transfers leadership to a voter with a responsive disk, if there is one.

use std::time::Duration;

use holdfast_base::rt;

use super::Ops;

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

impl Ops {
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.replica().fsync_monitor().current_wait(rt::now()) >= self.stall_threshold()
    }

    /// One election timeout, as for a lost leader.
    pub(super) fn stall_threshold(&self) -> Duration {
        Duration::from_millis(self.timing().election_ms)
    }
}

pub async fn run(ops: Ops) {
    let mut stall: Option<Stall> = None;
    loop {
        rt::sleep(TICK).await;
        if !ops.is_disk_stalled() {
            if stall.take().is_some() {
                tracing::info!(event = "disk", "disk stall ended");
            }
            continue;
        }
        if stall.is_none() {
            ops.inner.metrics.fsync_stalls.inc();
            let waiting_ms = ops.replica().fsync_monitor().current_wait(rt::now()).as_millis();
            tracing::warn!(
                event = "disk",
                waiting_ms,
                is_leader = ops.replica().is_leader(),
                doc = "docs/runbooks/disk-stall.md",
                "disk stall detected"
            );
        }
        let stall = stall.get_or_insert_default();
        if ops.replica().is_live_leader() && stall.can_retry() {
            stall.transfer_attempts = stall.transfer_attempts.saturating_add(1);
            stall.last_attempt_at = Some(rt::now());
            // In its own task, to detect the end of the stall.
            rt::spawn(ops.clone().transfer_from_slow_disk());
        }
    }
}
