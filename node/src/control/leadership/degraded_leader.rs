//! Transfers leadership when the leader's state is damaged, does not follow its log, or does not answer reads. All
//! writes wait for that state. A witness always transfers it.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Condition;

use crate::control::{LeadershipController, TransferReason};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before the next attempt. Doubles up to `RETRY_INTERVAL_MAX`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(8);

/// Why this member should give up leadership. `disk_stall.rs` handles the log.
fn reason_to_transfer(leadership: &LeadershipController) -> Option<TransferReason> {
    if !leadership.member.replica().is_live_leader() || leadership.health.has(Condition::DiskStalled) {
        None
    } else if leadership.member.is_witness() {
        Some(TransferReason::Witness)
    } else if leadership.member.store().damage().is_some() {
        Some(TransferReason::StateCorrupt)
    } else if leadership.health.has(Condition::ApplyStalled) {
        Some(TransferReason::ApplyStalled)
    } else {
        leadership.health.has(Condition::ReadHung).then_some(TransferReason::ReadStall)
    }
}

pub async fn run(leadership: Arc<LeadershipController>) {
    let mut retry_interval = RETRY_INTERVAL;
    loop {
        let Some(reason) = reason_to_transfer(&leadership) else {
            retry_interval = RETRY_INTERVAL;
            rt::sleep(POLL_INTERVAL).await;
            continue;
        };
        // Without a target, this leader stays. A witness retries soon: writes wait until a data member leads.
        if leadership.transfer_to_healthy_voter(reason).await.is_none() && leadership.member.is_witness() {
            retry_interval = POLL_INTERVAL;
        }
        rt::sleep(retry_interval).await;
        retry_interval = (retry_interval * 2).min(RETRY_INTERVAL_MAX);
    }
}
