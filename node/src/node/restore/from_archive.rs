//! `restore`: creates the data directories of a new cluster from an archive.
//!
//! The state is restored once, inside the first directory, and copied to the others. Hard links would share damage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::rt;
use holdfast_base::types::{ClusterId, FeatureLevel, Revision};
use holdfast_proto::v1::RestoreTarget;
use holdfast_store::state;
use holdfast_store::storage::Store;

use super::marker::BOOTSTRAP_LOG_ID;
use super::{NewCluster, NewDataDir, NewRevisions, RestoreError, reject_old_wal};
use crate::archive::{Archive, ArchiveError, Progress, Restored, Workspace};
use crate::node::io::Io;

/// Holds the state until it is installed.
pub(super) const WORKSPACE: &str = "restored.tmp";
const COPY_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Clone, Debug)]
pub struct ArchiveRestoreOptions {
    pub target: RestoreTarget,
    /// Name and data directory of the members to create.
    pub data_dirs: Vec<(String, PathBuf)>,
    /// The directory of the log, if it is known. Only checked.
    pub wal_dir: Option<PathBuf>,
    pub cluster: NewCluster,
    pub revisions: NewRevisions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveRestoreSummary {
    /// Revision and time in the old cluster, for people.
    pub point: String,
    pub restored_revision: Revision,
    pub cluster: ClusterId,
    pub downloaded_bytes: u64,
    /// Damage that the restore has met.
    pub problems: Vec<String>,
    /// How the state may differ from the old cluster's at the target.
    pub warnings: Vec<String>,
    /// False if writes before the target may be missing.
    pub is_complete: bool,
}

/// After an error, no directory is left.
pub async fn restore_archive(
    io: &Io,
    archive: &Archive,
    plan: &ArchiveRestoreOptions,
    progress: &Progress,
) -> Result<ArchiveRestoreSummary, RestoreError> {
    let mut dirs = Vec::new();
    for (name, path) in &plan.data_dirs {
        plan.cluster.check_member(name)?;
        dirs.push(NewDataDir::create(&io.disk, path)?);
    }
    reject_old_wal(io.disk.as_ref(), plan.wal_dir.as_deref())?;
    let Some((_, first)) = plan.data_dirs.first() else { return Err(RestoreError::NoMembers) };
    let (disk, engines) = (Arc::clone(&io.disk), Arc::clone(&io.engines));
    let workspace = Workspace { disk, engines, dir: first.join(WORKSPACE), reserved_bytes: 0 };
    progress.begin("listing the archive", 0);
    let restored = archive.restore(&archive.catalog().await?, plan.target, &workspace, progress).await?;
    let (io, plan, timeline, progress) = (io.clone(), plan.clone(), archive.timeline().to_owned(), progress.clone());
    let finishing = rt::spawn_blocking(move || {
        let summary = begin_cluster(&io, &plan, &timeline, restored, &progress)?;
        dirs.iter_mut().try_for_each(NewDataDir::complete).map(|()| summary)
    });
    finishing.await.map_err(ArchiveError::from)?
}

fn begin_cluster(
    io: &Io,
    plan: &ArchiveRestoreOptions,
    timeline: &str,
    restored: Restored,
    progress: &Progress,
) -> Result<ArchiveRestoreSummary, RestoreError> {
    progress.begin("writing the state", 0);
    let (point, Restored { engine, applied, revision, downloaded_bytes, problems, mut warnings, is_complete, .. }) =
        (restored.point(), restored);
    let source = format!("{timeline}/{}/{revision}{}", applied.index, plan.revisions.token_suffix());
    let cluster = plan.cluster.with_source(&source);
    let role = state::replication(&*engine.view())?;
    if let Some(primary) = role.primary().filter(|_| !role.is_primary()) {
        let warning = format!(
            "the archive is that of a secondary of {primary}, but the restored cluster is a primary of its own; for a \
             secondary, use `holdfastctl init --follow`"
        );
        // The last one has the reason if the restore is incomplete.
        warnings.insert(0, warning);
    }
    if role.is_migrating() {
        let warning = "the state is from before the cut-over of a migration, but the restored cluster accepts writes; \
                       do not start it while the source does too: see docs/runbooks/migration.md";
        warnings.insert(0, warning.to_owned());
    }
    state::begin_cluster(&*engine, (BOOTSTRAP_LOG_ID, &cluster.membership()))?;
    plan.revisions.store(&*engine, revision)?;
    state::set_parent_timeline(&*engine, timeline, revision)?;
    engine.flush()?;
    drop(engine);
    let source = plan.data_dirs[0].1.join(WORKSPACE);
    // The first one last, because installing moves the source.
    for (name, dir) in plan.data_dirs.iter().rev() {
        let state = dir.join(WORKSPACE);
        if state != source {
            progress.begin(&format!("copying the state for {name}"), 0);
            copy_dir(&*io.disk, &source, &state, progress)?;
        }
        Store::open(io.engines.clone(), io.disk.clone(), dir, FeatureLevel::SUPPORTED)?.install(&state)?;
        cluster.write_marker(&*io.disk, name, dir)?;
    }
    Ok(ArchiveRestoreSummary {
        point,
        restored_revision: revision,
        cluster: cluster.id(),
        downloaded_bytes,
        problems,
        warnings,
        is_complete,
    })
}

fn copy_dir(disk: &dyn Disk, from: &Path, to: &Path, progress: &Progress) -> Result<(), RestoreError> {
    let copy = || -> io::Result<()> {
        disk.create_dir_all(to)?;
        for name in disk.list(from)? {
            let source = disk.open(&from.join(&name), OpenMode::Read)?;
            let (copy, length) = (disk.open(&to.join(&name), OpenMode::CreateNew)?, source.len()?);
            for offset in (0..length).step_by(COPY_BYTES as usize) {
                let mut part = vec![0; (length - offset).min(COPY_BYTES) as usize];
                source.read_exact_at(&mut part, offset)?;
                copy.write_all_at(&part, offset)?;
                progress.advance(part.len() as u64).map_err(io::Error::other)?;
            }
            copy.sync()?;
        }
        disk.sync_dir(to)
    };
    copy().map_err(|source| RestoreError::Io { path: to.to_owned(), source })
}
