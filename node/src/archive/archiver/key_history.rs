//! Reads versions of a key that the cluster has compacted.
//!
//! A log has requests, and what a transaction or the expiry of a lease has changed depends on the state. So one call
//! restores a base and replays the log on it. The client goes back base by base, as far as it needs to:
//!
//! ```text
//!   base 1                 base 2                       `before`
//!     |--------- log ---------|------------ log -----------|
//!                       [ history in base 2 | replayed versions )      this call
//!                       ^ `next_before_revision`
//! ```

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use holdfast_base::types::Revision;
use holdfast_proto::v1::{ArchivedHistory, KeyVersion, ReadArchivedHistoryRequest, RestoreTarget};
use holdfast_store::inspect::{self, revision_of};
use holdfast_store::mvcc::versions::{self, Order};
use holdfast_store::mvcc::{self, EventRevision};
use holdfast_store::state;
use holdfast_store::storage::Engine;
use prost::Message as _;

use super::Archiver;
use crate::archive::log_reader::LogReader;
use crate::archive::replay::{collect_garbage, replay_with};
use crate::archive::{Archive, ArchiveError, Catalog, Progress, Restored, Stop, Workspace};

/// Of the versions in one response. Each further response replays the base again.
const RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// The newest versions of a key in a state that is being replayed.
struct Search {
    request: ReadArchivedHistoryRequest,
    found: NewestVersions,
    /// The first event that was not checked yet.
    next: EventRevision,
}

impl Search {
    /// Adds the events since the last call. Returns the revision of the state.
    fn collect(&mut self, engine: &dyn Engine) -> Result<Revision, ArchiveError> {
        let view = engine.view();
        let revision = mvcc::revision(&*view)?;
        let end = EventRevision::start_of(revision.next().min(Revision(self.request.before_revision)));
        let events = std::mem::replace(&mut self.next, end)..end;
        versions::scan_key(&*view, &self.request.key, events, Order::OldestFirst, &mut |_, row| {
            self.found.push(versions::read(&*view, row.meta.mod_rev)?, self.request.limit);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(revision)
    }
}

/// Oldest first, in whole revisions.
#[derive(Default)]
struct NewestVersions {
    versions: VecDeque<KeyVersion>,
    bytes: usize,
    /// An earlier version did not fit.
    more: bool,
}

impl NewestVersions {
    /// A `limit` of 0 is none. The newest revision always stays.
    fn push(&mut self, version: KeyVersion, limit: u32) {
        let newest = revision_of(&version);
        self.bytes += version.encoded_len();
        self.versions.push_back(version);
        while (self.bytes > RESPONSE_BYTES || (limit > 0 && self.versions.len() > limit as usize))
            && let Some(oldest) = self.oldest_revision().filter(|oldest| *oldest < newest)
        {
            while let Some(dropped) = self.versions.pop_front_if(|version| revision_of(version) == oldest) {
                self.bytes -= dropped.encoded_len();
            }
            self.more = true;
        }
    }

    fn oldest_revision(&self) -> Option<Revision> {
        self.versions.front().map(revision_of)
    }
}

impl Archiver {
    pub async fn read_history(
        &self,
        request: ReadArchivedHistoryRequest,
        progress: &Progress,
    ) -> Result<ArchivedHistory, ArchiveError> {
        let last = Revision(request.before_revision.saturating_sub(1));
        if last <= Revision::FIRST {
            return Ok(ArchivedHistory::default());
        }
        progress.begin("listing the archive", 0);
        // The compaction may be a moment ago. If the upload fails, a warning shows what is missing.
        let _not_yet = self.flush().await;
        let (archive, workspace) = (self.archive()?.passing_unreadable(), self.new_workspace());
        let catalog = archive.catalog().await?;
        // A later base may have earlier history too, so the oldest one is the last resort.
        let earlier = catalog.bases.partition_point(|base| base.info.revision <= last.0);
        let bases = catalog.bases.iter().take(earlier.max(1)).rev().collect();
        let reading = async {
            let target = RestoreTarget::revision(last.0);
            let restored = archive.restore_first_base(&catalog, bases, target, &workspace, progress).await?;
            let found = search(&archive, &catalog, &restored, request, &workspace, progress).await;
            workspace.clear(Some(restored)).await.and(found)
        };
        workspace.remove_after(reading).await
    }
}

async fn search(
    archive: &Archive,
    catalog: &Catalog,
    restored: &Restored,
    request: ReadArchivedHistoryRequest,
    workspace: &Workspace,
    progress: &Progress,
) -> Result<ArchivedHistory, ArchiveError> {
    let (last, engine) = (Revision(request.before_revision - 1), Arc::clone(&restored.engine));
    let in_base = workspace.run(move |_| {
        let oldest = inspect::oldest_event(&*engine.view(), &request.key)?;
        let mut search = Search { request, found: NewestVersions::default(), next: oldest };
        Ok((search.collect(&*engine)?, search, oldest.main))
    });
    let (mut revision, mut search, oldest) = in_base.await?;
    progress.begin("replaying the log", 0);
    let mut reader = LogReader::new(archive, catalog, restored.applied);
    while revision < last
        && let Some((entry, segment)) = reader.next().await?
    {
        let engine = Arc::clone(&restored.engine);
        let replaying = workspace.run(move |workspace| {
            workspace.check_space(0)?;
            let entries = segment.entries_after(state::applied(&*engine.view())?.unwrap_or_default().index);
            // GC must not delete versions before they are collected.
            replay_with(&*engine, entries, Stop::Revision(last), |engine, effects| Ok(engine.write(effects.batch)?))?;
            let revision = search.collect(&*engine)?;
            collect_garbage(&*engine).map(|()| (revision, search))
        });
        (revision, search) = replaying.await?;
        progress.advance(entry.object.bytes)?;
    }
    let gap =
        (revision < last).then(|| format!("the archive lacks the log from revision {} to {last}", revision.next()));
    let is_oldest_base = catalog.bases.first().is_some_and(|base| base.info.key == restored.base.key);
    let next = match search.found.oldest_revision().filter(|_| search.found.more) {
        Some(revision) => revision,
        None if is_oldest_base || oldest <= Revision::FIRST => Revision(0),
        None => oldest,
    };
    Ok(ArchivedHistory {
        versions: search.found.versions.into_iter().rev().collect(),
        next_before_revision: next.0,
        warnings: gap.into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use holdfast_proto::mvccpb::KeyValue;

    use super::*;

    /// The revisions that stay, and whether some were dropped.
    fn newest(revisions: impl IntoIterator<Item = i64>, value_bytes: usize, limit: u32) -> (Vec<i64>, bool) {
        let mut found = NewestVersions::default();
        for mod_revision in revisions {
            let kv = KeyValue { mod_revision, value: vec![0; value_bytes].into(), ..KeyValue::default() };
            found.push(KeyVersion { kv: Some(kv), ..KeyVersion::default() }, limit);
        }
        (found.versions.iter().map(|version| revision_of(version).0).collect(), found.more)
    }

    #[test]
    fn one_replay_returns_all_small_versions() {
        assert_eq!(newest(1..50_000, 100, 0), ((1..50_000).collect(), false));
    }

    #[test]
    fn oldest_revisions_are_dropped_as_a_whole() {
        assert_eq!(newest([1, 2, 2, 3, 4], 1, 3), (vec![3, 4], true));
        assert_eq!(newest([1, 2, 2], RESPONSE_BYTES, 0), (vec![2, 2], true));
    }
}
