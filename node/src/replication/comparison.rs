//! Compares the keys of a secondary with the hash in each new base of its primary.
//!
//! A base is complete only minutes after its revision, so the keys come from the secondary's history. A base is passed
//! over if that is compacted already. The revision itself is compared at the end of each segment.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::log::Follow;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::v1::BaseComparison;
use holdfast_store::mvcc::RevisionBounds;
use holdfast_store::state;

use super::{PROPOSAL_TIMEOUT, ReplicationError, Replicator};
use crate::archive::{ArchiveError, Progress, hash_keys};
use crate::member::Deadline;

/// Each poll is a listing.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Runs as long as the node.
pub(super) async fn run(replicator: Arc<Replicator>) {
    let mut last_key = String::new();
    rt::every(POLL_INTERVAL, async move || {
        // The follower reports errors of the store.
        if replicator.leads_secondary()
            && let Err(error) = Box::pin(replicator.compare_with_base(&mut last_key)).await
        {
            tracing::debug!(%error, "base not compared");
        }
    })
    .await;
}

impl Replicator {
    /// `last_key` is that of the last base that needs no further attempt.
    async fn compare_with_base(&self, last_key: &mut String) -> Result<(), ReplicationError> {
        let row = self.member().replication();
        let archive = self.archive_of(&row.primary().cloned().unwrap_or_default())?;
        let reached = archive.list_bases().await?.into_iter().rfind(|(index, _)| *index <= row.index());
        let Some((_, key)) = reached.filter(|(_, key)| key != last_key && row.seeding().is_none()) else {
            return Ok(());
        };
        let (base, engine) = (archive.get_base(&key).await?, self.member().store().engine());
        let (revision, last) = (base.info.revision, row.following.as_ref().and_then(|it| it.comparison));
        // By an earlier leader.
        let is_compared = last.is_some_and(|it| it.revision == revision && it.unix_ms >= base.info.created_unix_ms);
        let hashing = rt::spawn_blocking(move || {
            let view = engine.view();
            let bounds = RevisionBounds::load(&*view)?;
            match base.keys_hash().filter(|_| !is_compared && revision >= bounds.oldest().0) {
                None => Ok::<_, ArchiveError>(None),
                Some(_) if revision > bounds.revision.0 => Ok(Some(false)),
                Some(hash) => Ok(Some(hash_keys(&*view, Revision(revision), &Progress::default())?.sha256 == hash)),
            }
        });
        if let Some(is_equal) = hashing.await.map_err(ArchiveError::from)?? {
            self.record_comparison(row.epoch_number(), revision, is_equal).await?;
        }
        *last_key = key;
        Ok(())
    }

    /// Call it after the entries are applied.
    pub(super) async fn compare_revision(&self, epoch: u64, follow: &Follow) -> Result<(), ReplicationError> {
        let engine = self.member().store().engine();
        let read = || {
            let view = engine.view();
            Ok::<_, ArchiveError>((state::replication(&*view)?, RevisionBounds::load(&*view)?.revision))
        };
        let (row, revision) = read()?;
        let is_at_end = (row.epoch_number(), row.index()) == (epoch, follow.after_index + follow.entries.len() as u64);
        let is_known = row.following.and_then(|following| following.comparison).is_some_and(|it| !it.is_equal);
        if !is_at_end || is_known || [0, revision.0].contains(&follow.revision) {
            return Ok(());
        }
        self.record_comparison(epoch, follow.revision, false).await
    }

    async fn record_comparison(&self, epoch: u64, revision: i64, is_equal: bool) -> Result<(), ReplicationError> {
        if !is_equal {
            let doc = "docs/runbooks/secondary.md#differs";
            tracing::error!(event = "replication", revision, doc, "secondary differs from primary");
        }
        let compared = Change::Compared(BaseComparison { unix_ms: rt::wall_unix_ms(), revision, is_equal });
        self.propose(epoch, compared, Deadline::after(PROPOSAL_TIMEOUT)).await
    }
}
