//! Corrupt entries that a witness has applied. A data member purges such entries, because it can send a snapshot
//! instead. A witness cannot, so it fetches them from its peers, and purges them only when no data member needs them.

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::types::MemberId;

use super::restore_from;
use crate::apply::CorruptEntries;
use crate::member::Member;

/// Restores what the peers have. Returns false if entries are left that may be purged.
pub async fn restore_or_keep(member: &Member) -> bool {
    let (replica, peers) = (member.replica(), member.peers());
    let (unreadable, metrics) = (replica.snapshot_fallback(), &member.metrics().repair);
    let wanted = unreadable.list();
    let missing = CorruptEntries::new(wanted.clone());
    // All at once, because the member that is down would cost a whole timeout.
    let fetch = |member: u64| {
        let restoring = restore_from(peers, member, replica.log(), &missing, metrics);
        restoring.map(move |result| (MemberId(member), result))
    };
    let mut fetches: FuturesUnordered<_> = peers.others().into_iter().map(fetch).collect();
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
    missing.last().is_none_or(|newest| replica.checkpoints().is_data_member_behind(newest.index))
}
