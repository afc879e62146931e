//! A snapshot, an archive or the data of a member as the source of a first state.

use std::sync::Arc;

use holdfast_base::codec::hex;
use holdfast_base::types::{FeatureLevel, Revision};
use holdfast_proto::peer::{BackupOrigin, RestoredUsers};
use holdfast_proto::utc_text;
use holdfast_proto::v1::RestoreTarget;
use holdfast_store::state;
use holdfast_store::storage::Engine;

use super::newest::{DeferredChecks, Newest, StateFacts, check_role};
use super::{
    FirstStateError, FirstStateSummary, Loaded, MemberData, NewRevisions, Role, blocking, create_engine, users,
};
use crate::archive::{Archive, ArchiveStore, Progress, Restored, Stop, Workspace};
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
    Member(MemberData),
}

/// A backup, and the operator's choices.
pub struct Restore {
    pub backup: Backup,
    pub revisions: NewRevisions,
    pub users: RestoredUsers,
    /// Accepts a backup that is not from a primary.
    pub is_new_primary: bool,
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

    /// Blocks.
    pub fn member(data: MemberData) -> Result<Self, FirstStateError> {
        let origin = state::origin(&*data.engine.view())?;
        Ok(Self { content: Content::Member(data), origin, store: None })
    }

    /// For a cluster that knows its newest role and users itself, so that they need not be restored too.
    pub fn without_comparison(self) -> Self {
        Self { store: None, ..self }
    }

    pub fn origin(&self) -> &BackupOrigin {
        &self.origin
    }

    pub fn store(&self) -> Option<&ArchiveStore> {
        self.store.as_ref()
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
                let restored = archive.list_and_restore(*target, workspace, progress).await?;
                let fingerprint = format!("{}/{}/{}", archive.timeline(), restored.applied.index, restored.revision);
                Ok(Loaded::from_archive(restored, fingerprint, role))
            }
            Content::Member(data) => {
                progress.begin("applying the tail of the log", 0);
                let (engine, end) = data.copy(workspace).await?;
                progress.begin("verifying the state", 0);
                let copy = Arc::clone(&engine);
                blocking(move || Ok(copy.verify()?)).await?;
                let summary = FirstStateSummary {
                    point: format!("revision {}, written {}", end.revision, utc_text(end.unix_ms)),
                    revision: end.revision,
                    committed_revision: Some(end.committed_revision),
                    warnings: end.stop.iter().map(ToString::to_string).collect(),
                    ..Default::default()
                };
                Ok(Loaded { engine, fingerprint: end.last.to_string(), role, summary })
            }
        }
    }
}

impl Loaded {
    pub(super) fn from_archive(restored: Restored, fingerprint: String, role: Role) -> Self {
        let point = restored.point();
        let Restored { engine, revision, downloaded_bytes, problems, warnings, is_complete, .. } = restored;
        let is_incomplete = !is_complete;
        let committed_revision = None;
        let summary = FirstStateSummary {
            point,
            revision,
            committed_revision,
            downloaded_bytes,
            problems,
            warnings,
            is_incomplete,
        };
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
        let Backup { origin, store, .. } = &self.backup;
        check_role(self.is_new_primary, "was", &origin.other_role)?;
        let newest = match store {
            Some(store) => Newest::read(store, origin, self.is_new_primary, workspace, progress).await?,
            None => Newest::Unknown,
        };
        if self.users == RestoredUsers::Newest && matches!(newest, Newest::Unknown) {
            return Err(FirstStateError::NewestUnknown);
        }
        let mut loaded = self.backup.load(level, workspace, progress).await?;
        let restored = StateFacts::read(&*loaded.engine)?;
        check_role(self.is_new_primary, "was", &restored.other_role)?;
        loaded.fingerprint += &self.revisions.token_suffix();
        if self.users != RestoredUsers::OfBackup
            && let Some((newest, differences)) = newest.other_users(&restored.users)?
        {
            if self.users == RestoredUsers::Unspecified {
                return Err(FirstStateError::UsersDiffer { differences });
            }
            loaded.fingerprint += &format!("+users{:08x}", users::checksum(&newest));
            loaded.role = Role::Primary(Some(newest));
        }
        Ok(loaded)
    }

    /// `None` if this restore has had an archive for its checks.
    pub(super) fn deferred_checks(&self, engine: &dyn Engine) -> Result<Option<DeferredChecks>, FirstStateError> {
        if self.backup.store.is_some() {
            return Ok(None);
        }
        let users = (self.users != RestoredUsers::OfBackup).then_some(StateFacts::read(engine)?.users);
        Ok(Some(DeferredChecks { users, is_new_primary: self.is_new_primary }))
    }

    /// Records in the new cluster's state that it was restored at this revision.
    pub(super) fn record(&self, engine: &dyn Engine, revision: Revision) -> Result<(), FirstStateError> {
        if let Content::Archive(archive, _) = &self.backup.content {
            state::set_parent_timeline(engine, archive.timeline(), revision)?;
        }
        self.revisions.store(engine, revision)
    }
}
