//! The newest state of a backup's cluster, as the archive has it.
//!
//! A backup is older than its cluster's last state. A restore must not make a second primary, nor bring back deleted
//! users and old passwords, unless the operator chooses that.

use holdfast_proto::log::migration_change::Users;
use holdfast_proto::peer::BackupOrigin;
use holdfast_proto::v1::RestoreTarget;
use holdfast_store::state;
use holdfast_store::storage::Engine;

use super::{FirstStateError, users, workspace_in};
use crate::archive::{Archive, ArchiveError, ArchiveStore, Progress, RelatedTimeline, Workspace};
use crate::node::io::Io;
use crate::node::settings::Settings;

/// What a restore compares between the backup and the newest state.
pub(super) struct StateFacts {
    pub users: Users,
    pub other_role: String,
}

impl StateFacts {
    pub fn read(engine: &dyn Engine) -> Result<Self, ArchiveError> {
        let view = engine.view();
        Ok(Self { users: state::all_users(&*view)?, other_role: state::origin(&*view)?.other_role })
    }
}

pub(super) enum Newest {
    /// There is no archive, or it has nothing of the backup's cluster.
    Unknown,
    Unreadable(ArchiveError),
    /// The archive has nothing newer.
    Backup,
    Later(StateFacts),
}

impl Newest {
    /// Fails if the cluster was last not a primary, unless `is_new_primary` is set.
    pub async fn read(
        store: &ArchiveStore,
        origin: &BackupOrigin,
        is_new_primary: bool,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Self, FirstStateError> {
        let last = match newest_timeline(store, origin).await {
            Ok(Some(last)) => last,
            Ok(None) => return Ok(Self::Unknown),
            Err(error) => return Ok(Self::Unreadable(error)),
        };
        // A lost primary has not learned of the promotion, so only its archive has it.
        if let Ok(Some(primary)) = last.archive.other_primary().await {
            check_role(is_new_primary, "was last", &format!("a secondary of {primary}, or superseded by it"))?;
        }
        let newest = Self::of_timeline(&last, origin, workspace, progress).await.unwrap_or_else(Self::Unreadable);
        workspace.clear(None).await?;
        if let Self::Later(facts) = &newest {
            check_role(is_new_primary, "was last", &facts.other_role)?;
        }
        Ok(newest)
    }

    async fn of_timeline(
        last: &RelatedTimeline,
        origin: &BackupOrigin,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Self, ArchiveError> {
        let is_own = last.history_id == origin.history_id;
        if is_own && origin.index == u64::MAX {
            return Ok(Self::Backup);
        }
        let catalog = last.archive.catalog().await?;
        if is_own && catalog.last_index() <= origin.index {
            return Ok(Self::Backup);
        }
        let restored = last.archive.restore_listed(catalog, RestoreTarget::LATEST, workspace, progress).await?;
        let facts = StateFacts::read(&*restored.engine)?;
        workspace.clear(Some(restored)).await.map(|()| Self::Later(facts))
    }

    /// The newest users and how they differ from `restored`, if they are known to.
    pub fn other_users(self, restored: &Users) -> Result<Option<(Users, String)>, FirstStateError> {
        match self {
            Self::Unknown | Self::Backup => Ok(None),
            Self::Unreadable(error) => Err(FirstStateError::NewestUnreadable(error)),
            Self::Later(StateFacts { users, .. }) => Ok(users::differences(restored, &users).map(|text| (users, text))),
        }
    }
}

/// Of the backup's line of restores, the timeline that was written last.
async fn newest_timeline(store: &ArchiveStore, origin: &BackupOrigin) -> Result<Option<RelatedTimeline>, ArchiveError> {
    let mut related = Archive::related(store, origin).await?;
    related.retain(|timeline| timeline.base_unix_ms.is_some());
    Ok(related.into_iter().max_by_key(RelatedTimeline::last_upload_unix_ms))
}

pub(super) fn check_role(is_new_primary: bool, when: &str, other_role: &str) -> Result<(), FirstStateError> {
    if other_role.is_empty() || is_new_primary {
        return Ok(());
    }
    Err(FirstStateError::NotFromPrimary { role: format!("{when} {}", other_role.escape_debug()) })
}

/// What a restore that knew no archive leaves to the member's first start.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeferredChecks {
    /// Those of the backup; absent if the operator has chosen them.
    #[prost(message, optional, tag = "1")]
    pub(super) users: Option<Users>,
    #[prost(bool, tag = "2")]
    pub(super) is_new_primary: bool,
}

impl DeferredChecks {
    pub async fn run(&self, origin: &BackupOrigin, settings: &Settings, io: &Io) -> Result<(), FirstStateError> {
        let Some(archive) = settings.archive.as_ref().filter(|_| self.users.is_some() || !self.is_new_primary) else {
            return Ok(());
        };
        let workspace = workspace_in(&settings.data_dir, io);
        // An earlier start may have been killed here.
        workspace.clear(None).await?;
        let store = io.open_archive(&archive.location);
        let newest = Newest::read(&store, origin, self.is_new_primary, &workspace, &Progress::default()).await?;
        let Some(restored) = &self.users else { return Ok(()) };
        newest
            .other_users(restored)?
            .map_or(Ok(()), |(_, differences)| Err(FirstStateError::UsersDiffer { differences }))
    }
}
