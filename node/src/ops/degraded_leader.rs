//! Transfers leadership when the leader's state is damaged, does not follow its log, or does not answer reads. All
//! writes wait for that state. A witness always transfers it.

use std::time::Duration;

use holdfast_base::rt;

use super::{Ops, TransferReason};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before the next attempt. Doubles up to `RETRY_INTERVAL_MAX`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(8);

/// Why this member should give up leadership. `disk_stall.rs` handles the log.
fn reason_to_transfer(ops: &Ops) -> Option<TransferReason> {
    if !ops.replica().is_live_leader() || ops.is_disk_stalled() {
        None
    } else if ops.is_witness() {
        Some(TransferReason::Witness)
    } else if ops.store().damage().is_some() {
        Some(TransferReason::StateCorrupt)
    } else if ops.inner.apply_lag.is_stalled() {
        Some(TransferReason::ApplyStalled)
    } else {
        ops.inner.read_monitor.is_hung().then_some(TransferReason::ReadStall)
    }
}

pub async fn run(ops: Ops) {
    let mut retry_interval = RETRY_INTERVAL;
    loop {
        let Some(reason) = reason_to_transfer(&ops) else {
            retry_interval = RETRY_INTERVAL;
            rt::sleep(POLL_INTERVAL).await;
            continue;
        };
        // Without a target, this leader stays. A witness retries soon: writes wait until a data member leads.
        if ops.transfer_to_healthy_voter(reason).await.is_none() && ops.is_witness() {
            retry_interval = POLL_INTERVAL;
        }
        rt::sleep(retry_interval).await;
        retry_interval = (retry_interval * 2).min(RETRY_INTERVAL_MAX);
    }
}
