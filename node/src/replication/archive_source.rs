//! The archive of the primary as the source of a secondary: its log, its bases, and the records that name the next
//! primary.
//!
//! If the log has a gap, the leader proposes what a later base has changed, as events and rows. If each member
//! installed that base instead, apply would depend on the store, and the secondary's own archive would end there.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::log::followed_entry::Payload;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Epoch, Follow, FollowProgress, FollowedEntry, Import, Replication};
use holdfast_proto::peer::ClusterReplacement;
use holdfast_proto::v1::ReplicatedCluster;
use holdfast_store::state::replication::{members_of, next_import};
use holdfast_store::state::{self, CommittedPayload};
use holdfast_store::storage::Engine;
use holdfast_store::wal::RawEntry;

use super::follower::{Next, Source};
use super::{PROPOSAL_TIMEOUT, ReplicationError, Replicator, STORE_TIMEOUT, within};
use crate::apply::entry::{self, KIND_BATCH};
use crate::archive::{
    ArchiveError, LogTail, Progress, SignalReader, SourceEnd, Stop, hash_keys, is_future, unix_ms_of,
};
use crate::member::Deadline;

/// Between two checks for a record of an epoch, and for an expected record of the log's end.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Of the entries in one command, as in a batch of the primary. A larger entry gets its own.
const FOLLOW_BYTES_MAX: usize = 512 * 1024;
const FOLLOW_ENTRIES_MAX: usize = 1024;
const IMPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ArchiveSource<'a> {
    replicator: &'a Replicator,
    /// Of this epoch.
    reader: Option<(u64, LogTail)>,
    /// A promotion that ends the epoch.
    next_epoch: Option<Epoch>,
    checked_at: Option<rt::Instant>,
    /// Of the primary's timeline.
    signals: SignalReader,
    /// Until then no new record of the log's end is expected.
    end_due_at: Option<rt::Instant>,
    is_paced: bool,
    /// The restored cluster that has taken the primary's place.
    replacement: Option<ClusterReplacement>,
    /// Otherwise it reads on where a forced promotion has left the history.
    follows_forks: bool,
}

impl<'a> ArchiveSource<'a> {
    pub fn new(replicator: &'a Replicator) -> Self {
        Self {
            replicator,
            reader: None,
            next_epoch: None,
            checked_at: None,
            signals: SignalReader::default(),
            end_due_at: None,
            is_paced: false,
            replacement: None,
            follows_forks: true,
        }
    }

    /// For a caller that polls for good. It saves requests, and a call may miss what was stored a moment ago.
    #[must_use]
    pub fn paced(self) -> Self {
        Self { is_paced: true, ..self }
    }

    #[must_use]
    pub fn ignoring_forks(self) -> Self {
        Self { follows_forks: false, ..self }
    }

    /// The time before which the archive has all writes.
    pub async fn find_end(&mut self, row: &Replication) -> Result<u64, ArchiveError> {
        if let Next::Gap(reason) = self.next(row, 0).await? {
            return Err(ArchiveError::Local(format!("gap in the primary's archive: {reason}")));
        }
        let Some((_, tail)) = &mut self.reader else { return Ok(0) };
        tail.find_end(row.index(), 0).await?;
        Ok(tail.end().unix_ms.max(tail.end().written_unix_ms))
    }

    async fn check_epochs(&mut self, row: &Replication) -> Result<(), ArchiveError> {
        let mut is_due = true;
        if let Some((_, tail)) = self.reader.as_mut().filter(|_| self.is_paced && row.successor().is_none()) {
            is_due = self.signals.poll(tail.archive()).await?;
            tail.set_paced(self.signals.has_signals());
        }
        if is_due {
            self.next_epoch = self.find_next_epoch(row).await?;
            self.signals.record_listing();
        }
        Ok(())
    }

    /// After a demotion, either cluster may be promoted, and the archive of the other may be away.
    async fn find_next_epoch(&mut self, row: &Replication) -> Result<Option<Epoch>, ArchiveError> {
        let mut result = Ok(None);
        for cluster in row.successor().into_iter().chain(row.primary()) {
            let finding = self.find_next_epoch_at(cluster, row);
            match if row.successor().is_some() { within(STORE_TIMEOUT, finding).await } else { finding.await } {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn find_next_epoch_at(
        &mut self,
        cluster: &ReplicatedCluster,
        row: &Replication,
    ) -> Result<Option<Epoch>, ArchiveError> {
        let archive = self.replicator.archive_of(cluster)?;
        let (mut listed, replacement) = archive.list_epochs_and_replacement().await?;
        self.replacement = replacement.or(self.replacement.take());
        let number = row.epoch_number().saturating_add(1);
        // A delayed secondary comes to the others later.
        listed.retain(|entry| entry.number <= number);
        let origin = self.replicator.origin();
        if self.follows_forks
            && let Some(forced) = archive.last_forced(listed.clone(), row.last_jump(), &origin).await?
        {
            return Ok(Some(forced));
        }
        for entry in listed.iter().filter(|entry| (entry.number, entry.jump) == (number, 0)) {
            let epoch = archive.get_epoch(entry, &origin).await?;
            if row.successor().is_some() && epoch.as_ref().is_some_and(|epoch| row.leads_to(epoch, row.index())) {
                return Ok(epoch);
            }
        }
        Ok(None)
    }

    /// The entries after the position, up to `last_index`.
    async fn next_entries(
        tail: &mut LogTail,
        row: &Replication,
        (last_index, until_unix_ms): (u64, u64),
    ) -> Result<Next, ArchiveError> {
        let position = row.position().map(|it| LogId { term: it.term, index: it.index }).unwrap_or_default();
        let Some((segment, stored_unix_ms)) = tail.segment_after(position).await? else {
            let SourceEnd { revision, index, unix_ms, .. } = tail.end();
            let complete_unix_ms = if index <= position.index { unix_ms } else { 0 };
            let progress = FollowProgress { complete_unix_ms, source_revision: revision, problem: String::new() };
            return Ok(tail.gap_after(position.index).map_or(Next::Wait(progress), Next::Gap));
        };
        // An entry of a leader whose clock was far ahead would never be due.
        let is_due = |unix_ms| if is_future(unix_ms) { stored_unix_ms } else { unix_ms } < until_unix_ms;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for raw in segment.entries_after(position.index).iter().take(FOLLOW_ENTRIES_MAX) {
            bytes += raw.payload.len();
            let is_full = bytes > FOLLOW_BYTES_MAX && !entries.is_empty();
            if is_full || raw.log_id.index > last_index || !unix_ms_of(raw).is_none_or(is_due) {
                break;
            }
            entries.push(to_followed(raw)?);
        }
        let is_whole = position.index + entries.len() as u64 == segment.last().index;
        let revision = segment.revision.filter(|_| is_whole).map_or(0, |revision| revision.0);
        let (after_index, source_revision) = (position.index, tail.end().revision);
        Ok(match entries.is_empty() {
            true => {
                Next::Wait(FollowProgress { complete_unix_ms: until_unix_ms, source_revision, ..Default::default() })
            }
            false => Next::Change(Change::Follow(Follow { after_index, entries, source_revision, revision })),
        })
    }

    /// Proposes the difference to `base`, as long as this member leads.
    async fn import(&self, base: Arc<dyn Engine>, row: &Replication) -> Result<(), ReplicationError> {
        let (at_base, member) = {
            let primary = row.primary().cloned().unwrap_or_default();
            (state::follower_of(&*base.view(), primary).map_err(ArchiveError::from)?, self.replicator.member())
        };
        if at_base.last_jump() != row.last_jump() {
            return Err(ReplicationError::rejected("it is from after a forced promotion; create this secondary again"));
        }
        while self.replicator.leads_secondary() && member.replication().index() == row.index() {
            let (own, base, at_base) = (member.store().engine(), Arc::clone(&base), at_base.clone());
            let import = rt::spawn_blocking(move || checked_import(&*own, &*base, &at_base));
            let import = Change::Import(import.await.map_err(ArchiveError::from)??);
            // The download was costly, so it waits for a quorum or for space.
            if let Err(error) =
                self.replicator.propose(row.epoch_number(), import, Deadline::after(PROPOSAL_TIMEOUT)).await
            {
                if matches!(&error, ReplicationError::Rejected(_)) && !error.is_transient() {
                    return Err(error);
                }
                rt::sleep(IMPORT_RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// The import ends only if it has led to the keys of the base.
fn checked_import(own: &dyn Engine, base: &dyn Engine, at_base: &Replication) -> Result<Import, ArchiveError> {
    let import = next_import(&*own.view(), &*base.view(), at_base)?;
    let hash = |engine: &dyn Engine| hash_keys(&*engine.view(), Revision(0), &Progress::default());
    if import.end.is_some() && hash(own)? != hash(base)? {
        return Err(ArchiveError::Local("the keys differ from those of the base; create this secondary again".into()));
    }
    Ok(import)
}

fn to_followed(raw: &RawEntry) -> Result<FollowedEntry, ArchiveError> {
    let payload = match raw.kind {
        KIND_BATCH => Some(Payload::Batch(raw.payload.clone())),
        _ => match entry::decode(raw.clone())?.payload {
            CommittedPayload::Membership(membership) => Some(Payload::Members(members_of(&membership))),
            CommittedPayload::Blank | CommittedPayload::Commands(_) => None,
        },
    };
    Ok(FollowedEntry { term: raw.log_id.term, payload })
}

impl Source for ArchiveSource<'_> {
    async fn next(&mut self, row: &Replication, until_unix_ms: u64) -> Result<Next, ArchiveError> {
        if row.seeding().is_some() {
            return Ok(Next::Gap("an import is under way".to_owned()));
        }
        if self.reader.as_ref().is_none_or(|(epoch, _)| *epoch != row.epoch_number()) {
            let archive = self.replicator.archive_of(&row.primary().cloned().unwrap_or_default())?;
            self.reader = Some((row.epoch_number(), LogTail::new(archive)));
            (self.next_epoch, self.checked_at, self.replacement) = (None, None, None);
            (self.signals, self.end_due_at) = (SignalReader::default(), None);
        }
        let is_check_due = self.checked_at.is_none_or(|at| rt::elapsed_since(at) >= CHECK_INTERVAL);
        if is_check_due || row.successor().is_some() {
            self.check_epochs(row).await?;
        }
        let wait = Next::Wait(FollowProgress::default());
        let last_index = match self.next_epoch.clone() {
            None if row.successor().is_some() => return Ok(wait),
            None => u64::MAX,
            Some(next) if row.leads_to(&next, row.index()) => {
                let is_due = next.unix_ms < until_unix_ms || is_future(next.unix_ms);
                return Ok(if is_due { Next::Change(Change::Enter(next)) } else { wait });
            }
            Some(next) if row.leads_to(&next, next.previous_index.max(row.index())) => next.previous_index,
            Some(next) => return Ok(Next::Change(Change::Supersede(next))),
        };
        let Some((_, tail)) = &mut self.reader else { return Ok(wait) };
        // New segments show the primary's time as well.
        let is_current = until_unix_ms == u64::MAX && tail.has_grown_within(CHECK_INTERVAL);
        if is_check_due && !is_current && self.end_due_at.is_none_or(|at| at <= rt::now()) {
            // First, so that the listing that follows has all that the record names.
            let (progress, known) = (row.progress(), tail.end());
            tail.find_end(row.index(), progress.map_or(0, |progress| progress.complete_unix_ms)).await?;
            let is_new = (tail.end().index, tail.end().unix_ms) != (known.index, known.unix_ms);
            let age = Duration::from_millis(rt::wall_unix_ms().saturating_sub(tail.end().unix_ms));
            self.end_due_at = (self.is_paced && is_new).then(|| rt::now() + tail.end_interval().saturating_sub(age));
        }
        if is_check_due {
            self.checked_at = Some(rt::now());
        }
        match Self::next_entries(tail, row, (last_index, until_unix_ms)).await? {
            Next::Wait(progress) => {
                let explain = |by: &ClusterReplacement| match by.is_recovery() {
                    true => format!("the primary was recovered as {by}, which this secondary follows after its delay"),
                    false => format!("the primary was replaced by {by}; create this secondary again"),
                };
                let problem = self.replacement.as_ref().map(explain).unwrap_or_default();
                Ok(Next::Wait(FollowProgress { problem, ..progress }))
            }
            next => Ok(next),
        }
    }

    async fn seed(&mut self, until_unix_ms: u64) -> Result<bool, ReplicationError> {
        let row = self.replicator.member().replication();
        let archive = self.replicator.archive_of(&row.primary().cloned().unwrap_or_default())?.with_retries();
        let first_index = row.seeding().map_or(row.index().saturating_add(1), |seeding| seeding.base_index);
        if archive.list_bases().await?.iter().all(|(index, _)| *index < first_index) {
            return Ok(false);
        }
        let catalog = archive.catalog().await?;
        let mut bases = catalog.bases_stored_before(until_unix_ms);
        bases.retain(|base| base.info.index >= first_index);
        let Some(revision) = bases.first().map(|base| base.info.revision) else {
            return Err(ReplicationError::rejected("none after the gap is whole, and older than the delay"));
        };
        tracing::warn!(event = "replication", revision, doc = "docs/runbooks/secondary.md#lag", "base import started");
        let (workspace, progress) = (self.replicator.deps.scratch.new_workspace(), Progress::default());
        let importing = async {
            let restored = archive.restore_towards(&catalog, (bases, Stop::Index(0)), &workspace, &progress).await?;
            let imported = self.import(Arc::clone(&restored.engine), &row).await;
            workspace.clear(Some(restored)).await?;
            imported
        };
        workspace.remove_after(importing).await?;
        let is_done = self.replicator.member().replication().index() != row.index();
        if is_done {
            tracing::info!(event = "replication", revision, "base imported");
        }
        Ok(is_done)
    }
}
