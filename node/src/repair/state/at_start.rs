//! Replaces a state that cannot be opened by a snapshot. `node/state_recovery.rs` does this before the member runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, MemberId};
use holdfast_store::storage::{EngineError, EngineFactory, Store};

use super::attempts::try_each_peer;
use crate::raft::{PeerPool, SnapshotReceiver, fetch_snapshot};

/// Returns the directory of a snapshot that covers `index`, or why each peer has failed to send one.
pub async fn fetch_at_start(
    peers: &PeerPool,
    receiver: &SnapshotReceiver,
    index: u64,
    metrics: &RepairMetrics,
) -> Result<PathBuf, String> {
    let fetch = |member| async move {
        tracing::info!(peer_id = %MemberId(member), "fetching snapshot");
        let transfer = fetch_snapshot(peers, member, index, receiver, metrics).await?;
        let receiver = receiver.clone();
        Ok(rt::spawn_blocking(move || receiver.finish(&transfer)).await??.dir)
    };
    try_each_peer(peers, peers.others(), fetch).await
}

/// The damaged state is kept until the new one is verified and installed.
pub fn install_at_start(
    engines: Arc<dyn EngineFactory>,
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    level: FeatureLevel,
    received: &Path,
) -> Result<(), EngineError> {
    Store::set_aside(disk.as_ref(), data_dir)?;
    let store = Store::open(engines, Arc::clone(disk), data_dir, level)?;
    store.set_unconfirmed(true)?;
    store.install_checked(received, |engine| engine.verify())?;
    drop(store);
    Store::remove_set_aside(disk.as_ref(), data_dir)
}
