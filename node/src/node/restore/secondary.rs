//! `init --follow`: creates the data directory of the first member of a secondary, from its primary's archive.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::Replication;
use holdfast_proto::peer::init_response::Created;
use holdfast_proto::v1::ReplicatedCluster;
use holdfast_store::auth::AuthState;
use holdfast_store::state;
use holdfast_store::storage::{self, Store, View};

use super::from_archive::WORKSPACE;
use super::marker::BOOTSTRAP_LOG_ID;
use super::{NewCluster, NewDataDir, RestoreError};
use crate::archive::{Archive, ArchiveError, Catalog, Progress, Restored, Stop, Workspace};
use crate::node::io::Io;

pub struct SecondaryOptions {
    /// Of the archive.
    pub url: String,
    pub delay_ms: u64,
    pub name: String,
    pub data_dir: PathBuf,
    pub cluster: NewCluster,
}

/// After an error, no directory is left.
pub async fn create_secondary(
    io: &Io,
    archive: &Archive,
    plan: SecondaryOptions,
    progress: &Progress,
) -> Result<Created, RestoreError> {
    let mut dir = NewDataDir::create(&io.disk, &plan.data_dir)?;
    let (disk, engines) = (Arc::clone(&io.disk), Arc::clone(&io.engines));
    let workspace = Workspace { disk, engines, dir: plan.data_dir.join(WORKSPACE), reserved_bytes: 0 };
    let catalog = archive.catalog().await?;
    let Some(oldest) = catalog.bases.first() else {
        let advice = "the archive has no base yet; wait for it, or run `holdfastctl backup now` on the primary";
        return Err(RestoreError::NotFollowable(advice.to_owned()));
    };
    let (restored, mut warnings) = first_state(archive, &catalog, plan.delay_ms, &workspace, progress).await?;
    warnings.extend(restored.problems.iter().map(|problem| format!("archive damaged: {problem}")));
    let idle_until = if restored.applied.index >= catalog.recorded_end { catalog.recorded_unix_ms } else { 0 };
    let (io, timeline) = (io.clone(), archive.timeline().to_owned());
    let id = timeline.split_once('-').and_then(|(id, _)| u64::from_str_radix(id, 16).ok()).unwrap_or(0);
    let (name, archive_url) = (oldest.cluster_name().to_owned(), plan.url.clone());
    let source = ReplicatedCluster { id, name, client_urls: Vec::new(), archive_url, timeline };
    progress.begin("writing the state", 0);
    let finishing =
        rt::spawn_blocking(move || {
            let (point, engine) = (restored.point(), restored.engine);
            let mut row = first_row(&*engine.view(), source.clone())?;
            let following = row.following.get_or_insert_default();
            following.delay_ms = plan.delay_ms;
            let progress = following.progress.get_or_insert_default();
            progress.complete_unix_ms = progress.complete_unix_ms.max(idle_until);
            let primary = row.primary().filter(|primary| primary.timeline != source.timeline);
            warnings.extend(primary.map(|primary| {
                format!("{source} was a secondary at that time, so this cluster first follows {primary}")
            }));
            state::begin_secondary(&*engine, (BOOTSTRAP_LOG_ID, &plan.cluster.membership()), &row)?;
            engine.flush()?;
            drop(engine);
            Store::open(io.engines.clone(), io.disk.clone(), &plan.data_dir, FeatureLevel::SUPPORTED)?
                .install(&workspace.dir)?;
            plan.cluster.write_marker(&*io.disk, &plan.name, &plan.data_dir)?;
            dir.complete().map(|()| Created { cluster_id: plan.cluster.id().0, point, warnings })
        });
    finishing.await.map_err(ArchiveError::from)?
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

fn first_row(view: &dyn View, source: ReplicatedCluster) -> Result<Replication, RestoreError> {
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
    Err(RestoreError::NotFollowable(obstacle))
}
