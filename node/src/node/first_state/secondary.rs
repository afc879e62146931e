//! `init --follow`: the archive of a primary as the source of a secondary's first state.

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::Replication;
use holdfast_proto::v1::ReplicatedCluster;
use holdfast_store::auth::AuthState;
use holdfast_store::state;
use holdfast_store::storage::{self, View};

use super::{FirstStateError, Loaded, Role};
use crate::archive::{Archive, ArchiveError, Catalog, Progress, Restored, Stop, Workspace};

#[derive(Clone)]
pub struct Primary {
    pub archive: Archive,
    /// Of the archive.
    pub url: String,
    pub delay_ms: u64,
}

impl Primary {
    pub(super) async fn load(&self, workspace: &Workspace, progress: &Progress) -> Result<Loaded, FirstStateError> {
        let archive = &self.archive;
        if let Some(by) = archive.find_replacement().await? {
            return Err(FirstStateError::NotFollowable(format!("the cluster was replaced by {by}; follow that one")));
        }
        // An idle primary then records the end of its log, so the secondary does not begin with a minute of lag.
        let _repeated_with_the_first_report = archive.without_retries().signal().await;
        let catalog = archive.catalog().await?;
        let Some(oldest) = catalog.bases.first() else {
            let advice = "the archive has no base yet; wait for it, or run `holdfastctl backup now` on the primary";
            return Err(FirstStateError::NotFollowable(advice.to_owned()));
        };
        let (mut restored, mut warnings) = first_state(archive, &catalog, self.delay_ms, workspace, progress).await?;
        let source = ReplicatedCluster {
            id: archive.ids().0,
            name: oldest.cluster_name().to_owned(),
            client_urls: Vec::new(),
            archive_url: self.url.clone(),
            timeline: archive.timeline().to_owned(),
        };
        let mut row = first_row(&*restored.engine.view(), source.clone())?;
        let following = row.following.get_or_insert_default();
        following.delay_ms = self.delay_ms;
        let idle_until = if restored.applied.index >= catalog.recorded_end { catalog.recorded_unix_ms } else { 0 };
        let followed = following.progress.get_or_insert_default();
        followed.complete_unix_ms = followed.complete_unix_ms.max(idle_until);
        if let Some(primary) = row.primary().filter(|primary| primary.timeline != source.timeline) {
            warnings.push(format!("{source} was a secondary at that time, so this cluster first follows {primary}"));
        }
        restored.warnings = warnings;
        Ok(Loaded::from_archive(restored, String::new(), Role::Secondary(Box::new(row))))
    }
}

/// The state as of the delay. If that would let in clients that the primary keeps out, the newest one.
async fn first_state(
    archive: &Archive,
    catalog: &Catalog,
    delay_ms: u64,
    workspace: &Workspace,
    progress: &Progress,
) -> Result<(Restored, Vec<String>), ArchiveError> {
    let restore = async |until: u64| {
        let (mut bases, mut warnings) = (catalog.bases_stored_before(until), Vec::new());
        if bases.is_empty() {
            warnings
                .push("the archive has no base that is older than the delay, so the delay builds up first".to_owned());
            bases.extend(catalog.bases.first());
        }
        let stop = if until == u64::MAX { Stop::End } else { Stop::UnixMs(until) };
        let restored = archive.restore_towards(catalog, (bases, stop), workspace, progress).await?;
        let has_auth = AuthState::load(&*restored.engine.view())?.is_enabled;
        Ok::<_, ArchiveError>((restored, warnings, has_auth))
    };
    let until = crate::replication::due_before(delay_ms, rt::wall_unix_ms());
    let (delayed, warnings, has_auth) = restore(until).await?;
    if has_auth || delay_ms == 0 {
        return Ok((delayed, warnings));
    }
    workspace.clear(Some(delayed)).await?;
    let (newest, _, has_auth) = restore(u64::MAX).await?;
    if has_auth {
        return Ok((newest, vec!["authentication is younger than the delay, so the delay builds up first".to_owned()]));
    }
    workspace.clear(Some(newest)).await?;
    restore(until).await.map(|(delayed, warnings, _)| (delayed, warnings))
}

fn first_row(view: &dyn View, source: ReplicatedCluster) -> Result<Replication, FirstStateError> {
    let (row, level) = (state::follower_of(view, source.clone())?, storage::feature_level(view)?);
    let obstacle = if let Some(primary) = row.superseded_by().and_then(|by| by.primary.as_ref()) {
        format!("{source} is superseded; follow {primary} at {}", primary.archive_url)
    } else if row.is_importing() {
        format!("{source} is a secondary that imports a base; follow its primary")
    } else if level < FeatureLevel::REPLICATION {
        format!("{source} has feature level {level}; upgrade it, and run `holdfastctl upgrade finish` there")
    } else {
        return Ok(row);
    };
    Err(FirstStateError::NotFollowable(obstacle))
}
