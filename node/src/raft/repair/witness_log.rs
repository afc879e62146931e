//! Corrupt entries that a witness has applied. A data member purges such entries, because it can send a snapshot
//! instead. A witness cannot, so it fetches them from its peers, and purges them only when no data member needs them.

use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::types::MemberId;
use holdfast_store::wal::Wal;

use super::entry_repair::restore_from;
use crate::apply::CorruptEntries;
use crate::raft::ReplicaDeps;
use crate::raft::log::snapshot_fallback::SnapshotFallback;
use crate::raft::snapshot::checkpoints::Checkpoints;
use crate::raft::transport::peers::PeerPool;

pub struct WitnessLog {
    peers: PeerPool,
    log: Arc<Wal>,
    checkpoints: Checkpoints,
    metrics: RepairMetrics,
}

impl WitnessLog {
    /// `None` on other members.
    pub(crate) fn of(deps: &ReplicaDeps, checkpoints: &Checkpoints) -> Option<Self> {
        let (peers, log) = (Some(deps.peers.clone()).filter(PeerPool::is_witness)?, Arc::clone(&deps.log));
        Some(Self { peers, log, checkpoints: checkpoints.clone(), metrics: deps.metrics.repair.clone() })
    }

    /// Restores what the peers have. Returns false if entries are left that may be purged.
    pub(crate) async fn keeps(&self, unreadable: &SnapshotFallback) -> bool {
        let wanted = unreadable.list();
        let missing = CorruptEntries::new(wanted.clone());
        // All at once, because the member that is down would cost a whole timeout.
        let fetch = |member: u64| {
            let restoring = restore_from(&self.peers, member, &self.log, &missing, &self.metrics);
            restoring.map(move |result| (MemberId(member), result))
        };
        let mut fetches: FuturesUnordered<_> = self.peers.others().into_iter().map(fetch).collect();
        while !missing.is_empty()
            && let Some((peer_id, result)) = fetches.next().await
        {
            if let Err(error) = result {
                tracing::debug!(%peer_id, %error, "log entries not fetched");
            }
        }
        let missing = missing.list();
        let restored = wanted.into_iter().filter(|log_id| missing.binary_search(log_id).is_err());
        restored.for_each(|log_id| unreadable.remove_restored(log_id));
        missing.last().is_none_or(|newest| self.checkpoints.is_data_member_behind(newest.index))
    }
}
