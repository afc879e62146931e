//! Removes the files of a transfer that this member no longer needs, such as after a new leader has sent the missing
//! entries from its log.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchSender as _;

use super::SnapshotReceiver;
use crate::apply::Applier;

/// Longer than a transfer may stall.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node stops. A member that applies no entries, or is damaged, keeps the files for the next attempt.
pub async fn remove_abandoned(receiver: SnapshotReceiver, applier: Arc<Applier>) {
    let applied = || applier.applied.borrow_watched().index;
    // After a start, the member applies entries that it had before.
    rt::sleep(CHECK_INTERVAL).await;
    loop {
        let before = applied();
        rt::sleep(CHECK_INTERVAL).await;
        if applied() == before || applier.store.damage().is_some() || !applier.corrupt_entries.is_empty() {
            continue;
        }
        let receiver = receiver.clone();
        if let Err(error) = rt::spawn_blocking(move || receiver.remove_idle_transfers()).await.and_then(|done| done) {
            tracing::warn!(%error, "snapshot removal failed");
        }
    }
}
