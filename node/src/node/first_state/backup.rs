//! A snapshot or an archive as the source of a first state.
//!
//! A backup is older than its cluster's last state. So a restore also reads the newest state that the archive has: it
//! must not make a second primary, nor bring back deleted users and old passwords, unless the operator chooses that.

use std::sync::Arc;

use holdfast_base::codec::hex;
use holdfast_base::types::{FeatureLevel, Revision};
use holdfast_proto::log::migration_change::Users;
use holdfast_proto::peer::{BackupOrigin, RestoredUsers};
use holdfast_proto::v1::RestoreTarget;
use holdfast_store::state;
use holdfast_store::storage::Engine;

use super::{FirstStateError, FirstStateSummary, Loaded, NewRevisions, Role, blocking, create_engine, users};
use crate::archive::{Archive, ArchiveError, ArchiveStore, Progress, RelatedTimeline, Restored, Stop, Workspace};
use crate::etcd_snapshot::{ImportSummary, SnapshotReader, import};

pub struct Backup {
    content: Content,
    origin: BackupOrigin,
    /// May have a later state of the backup's cluster.
    store: Option<ArchiveStore>,
}

enum Content {
    Snapshot(Arc<SnapshotReader>),
    Archive(Archive, RestoreTarget),
}

/// A backup, and the operator's choices.
pub struct Restore {
    pub backup: Backup,
    pub revisions: NewRevisions,
    pub users: RestoredUsers,
    /// Accepts a backup that is not from a primary.
    pub is_new_primary: bool,
}

/// What a restore compares between the backup and the newest state.
struct StateFacts {
    users: Users,
    other_role: String,
}

impl Backup {
    /// `store` is the archive of the new cluster.
    pub fn snapshot(file: SnapshotReader, store: Option<ArchiveStore>) -> Result<Self, FirstStateError> {
        Ok(Self { origin: file.origin()?, content: Content::Snapshot(Arc::new(file)), store })
    }

    pub async fn archive(
        store: ArchiveStore,
        archive: Archive,
        target: RestoreTarget,
    ) -> Result<Self, FirstStateError> {
        let index = if Stop::from(target) == Stop::End { u64::MAX } else { 0 };
        let origin = BackupOrigin { index, ..archive.origin().await? };
        Ok(Self { content: Content::Archive(archive, target), origin, store: Some(store) })
    }

    pub fn origin(&self) -> &BackupOrigin {
        &self.origin
    }

    pub fn store(&self) -> Option<&ArchiveStore> {
        self.store.as_ref()
    }

    /// Of the backup's line of restores, the timeline that was written last.
    async fn newest_timeline(&self) -> Result<Option<RelatedTimeline>, ArchiveError> {
        let Some(store) = &self.store else { return Ok(None) };
        let mut related = Archive::related(store, &self.origin).await?;
        related.retain(|timeline| timeline.base_unix_ms.is_some());
        Ok(related.into_iter().max_by_key(RelatedTimeline::last_upload_unix_ms))
    }

    /// `None` if that timeline has nothing newer than the backup.
    async fn newest_state(
        &self,
        last: &RelatedTimeline,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Option<StateFacts>, ArchiveError> {
        let is_own = last.history_id == self.origin.history_id;
        if is_own && self.origin.index == u64::MAX {
            return Ok(None);
        }
        let catalog = last.archive.catalog().await?;
        if is_own && catalog.last_index() <= self.origin.index {
            return Ok(None);
        }
        let restored = last.archive.restore(&catalog, RestoreTarget::LATEST, workspace, progress).await?;
        let newest = StateFacts::read(&*restored.engine)?;
        workspace.clear(Some(restored)).await.map(|()| Some(newest))
    }

    async fn load(
        &self,
        level: FeatureLevel,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Loaded, FirstStateError> {
        let role = Role::Primary(None);
        match &self.content {
            Content::Snapshot(file) => {
                progress.begin("reading the snapshot", 0);
                let engine = create_engine(workspace).await?;
                let (source, target) = (Arc::clone(file), Arc::clone(&engine));
                let ImportSummary { revision, keys, leases } =
                    blocking(move || Ok(import(&source, &*target, level)?)).await?;
                let point = format!("revision {revision}, {keys} keys, {leases} leases");
                let summary = FirstStateSummary { point, revision: Revision(revision), ..Default::default() };
                Ok(Loaded { engine, fingerprint: hex(&file.digest()), role, summary })
            }
            Content::Archive(archive, target) => {
                progress.begin("listing the archive", 0);
                let restored = archive.restore(&archive.catalog().await?, *target, workspace, progress).await?;
                let fingerprint = format!("{}/{}/{}", archive.timeline(), restored.applied.index, restored.revision);
                Ok(Loaded::from_archive(restored, fingerprint, role))
            }
        }
    }
}

impl StateFacts {
    fn read(engine: &dyn Engine) -> Result<Self, ArchiveError> {
        let view = engine.view();
        Ok(Self { users: state::all_users(&*view)?, other_role: state::origin(&*view)?.other_role })
    }
}

impl Loaded {
    pub(super) fn from_archive(restored: Restored, fingerprint: String, role: Role) -> Self {
        let point = restored.point();
        let Restored { engine, revision, downloaded_bytes, problems, warnings, is_complete, .. } = restored;
        let is_incomplete = !is_complete;
        let summary = FirstStateSummary { point, revision, downloaded_bytes, problems, warnings, is_incomplete };
        Self { engine, fingerprint, role, summary }
    }
}

impl Restore {
    pub(super) async fn load(
        &self,
        level: FeatureLevel,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Loaded, FirstStateError> {
        self.check_role("was", &self.backup.origin.other_role)?;
        let newest = match self.backup.newest_timeline().await {
            Ok(Some(last)) => {
                // A lost primary has not learned of the promotion, so only its archive has it.
                if let Ok(Some(primary)) = last.archive.other_primary().await {
                    self.check_role("was last", &format!("a secondary of {primary}, or superseded by it"))?;
                }
                self.backup.newest_state(&last, workspace, progress).await
            }
            other => other.map(|_| None),
        };
        if let Ok(Some(newest)) = &newest {
            self.check_role("was last", &newest.other_role)?;
        }
        workspace.clear(None).await?;
        let mut loaded = self.backup.load(level, workspace, progress).await?;
        let restored = StateFacts::read(&*loaded.engine)?;
        self.check_role("was", &restored.other_role)?;
        loaded.fingerprint += &self.revisions.token_suffix();
        if self.users == RestoredUsers::OfBackup {
            return Ok(loaded);
        }
        if let Some(StateFacts { users: newest, .. }) = newest.map_err(FirstStateError::NewestUnreadable)?
            && let Some(differences) = users::differences(&restored.users, &newest)
        {
            if self.users == RestoredUsers::Unspecified {
                return Err(FirstStateError::UsersDiffer { differences });
            }
            loaded.fingerprint += &format!("+users{:08x}", users::checksum(&newest));
            loaded.role = Role::Primary(Some(newest));
        }
        Ok(loaded)
    }

    fn check_role(&self, when: &str, other_role: &str) -> Result<(), FirstStateError> {
        if other_role.is_empty() || self.is_new_primary {
            return Ok(());
        }
        Err(FirstStateError::NotFromPrimary { role: format!("{when} {}", other_role.escape_debug()) })
    }

    /// Records in the new cluster's state that it was restored at this revision.
    pub(super) fn record(&self, engine: &dyn Engine, revision: Revision) -> Result<(), FirstStateError> {
        if let Content::Archive(archive, _) = &self.backup.content {
            state::set_parent_timeline(engine, archive.timeline(), revision)?;
        }
        self.revisions.store(engine, revision)
    }
}
