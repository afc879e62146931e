//! Transfers leadership when the leader's state is damaged, or does not follow its log. All writes wait for that state.
//! A witness always does.

use std::time::Duration;

use super::Ops;
use crate::rt;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before the next attempt. Doubles up to `RETRY_INTERVAL_MAX`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(8);

/// Why this member should give up leadership, and the section of the guide about it. `disk_stall.rs` handles the log.
fn reason_to_transfer(ops: &Ops) -> Option<(&'static str, &'static str)> {
    if !ops.replica().is_live_leader() || ops.is_disk_stalled() {
        None
    } else if ops.is_witness() {
        Some(("witness", "docs/ZONES.md#witness"))
    } else if ops.store().damage().is_some() {
        Some(("state corrupt", "docs/OPERATIONS.md#state-corrupt"))
    } else {
        ops.inner.apply_lag.is_stalled().then_some(("apply stalled", "docs/OPERATIONS.md#member-lagging"))
    }
}

pub async fn run(ops: Ops) {
    let mut retry_interval = RETRY_INTERVAL;
    loop {
        let Some((reason, doc)) = reason_to_transfer(&ops) else {
            retry_interval = RETRY_INTERVAL;
            rt::sleep(POLL_INTERVAL).await;
            continue;
        };
        match ops.transfer_to_healthy_voter().await {
            Ok(Some(to)) => {
                let peer_name = ops.peers().name_of(to);
                tracing::warn!(event = "leader", target_id = %to, peer_name, reason, doc, "leadership transferred");
            }
            // Writes wait until a data member has caught up.
            Ok(None) if ops.is_witness() => retry_interval = POLL_INTERVAL,
            // Better this leader than none.
            Ok(None) => {}
            Err(error) => tracing::warn!(reason, %error, "leadership transfer failed"),
        }
        rt::sleep(retry_interval).await;
        retry_interval = (retry_interval * 2).min(RETRY_INTERVAL_MAX);
    }
}
