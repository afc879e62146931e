//! Restores a state into a directory: the newest whole base before the target, then the log.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_proto::utc_text;
use holdfast_proto::v1::{ArchivedBase, RestoreTarget};

use super::error::split_damage;
use super::log_reader::LogReader;
use super::replay::{Stop, replay};
use super::{Archive, ArchiveError, Base, Catalog, Progress};
use crate::env::Disk;
use crate::storage::{Engine, EngineError, EngineFactory};
use crate::types::{ByteSize, LogId, Revision};
use crate::{mvcc, rt, state};

/// The directory of a restored state.
#[derive(Clone, Debug)]
pub struct Workspace {
    pub disk: Arc<dyn Disk>,
    pub engines: Arc<dyn EngineFactory>,
    pub dir: PathBuf,
    /// Space that the restore leaves free, for a member on the same disk.
    pub reserved_bytes: u64,
}

impl Workspace {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let workspace = self.clone();
        rt::spawn_blocking(move || work(&workspace)).await?
    }

    pub(super) fn check_space(&self, bytes: u64) -> Result<(), ArchiveError> {
        let (free, needed) = (self.disk.free_bytes(&self.dir)?, bytes.saturating_add(self.reserved_bytes));
        if free >= needed {
            return Ok(());
        }
        Err(ArchiveError::NoSpace { dir: self.dir.clone(), free: ByteSize(free), needed: ByteSize(needed) })
    }

    /// Closes the state, which may block, and removes the directory.
    pub async fn clear(&self, restored: Option<Restored>) -> Result<(), ArchiveError> {
        self.run(move |workspace| {
            drop(restored);
            if workspace.disk.exists(&workspace.dir)? {
                workspace.disk.remove_dir_all(&workspace.dir)?;
            }
            Ok(())
        })
        .await
    }
}

/// A restored state. It is not flushed.
#[derive(Debug)]
pub struct Restored {
    pub engine: Arc<dyn Engine>,
    pub base: ArchivedBase,
    /// The last entry, which may be applied in part.
    pub applied: LogId,
    pub revision: Revision,
    /// The leader's time at the last commands.
    pub leader_unix_ms: u64,
    pub downloaded_bytes: u64,
    /// Damage that the restore has met.
    pub problems: Vec<String>,
    /// False if the archive has later entries that cannot be reached, for the target `latest`.
    pub is_complete: bool,
}

impl Restored {
    /// Revision and time, for people.
    pub fn point(&self) -> String {
        format!("revision {}, written {}", self.revision, utc_text(self.leader_unix_ms))
    }
}

fn is_before(base: &Base, stop: Stop) -> bool {
    match stop {
        Stop::End => true,
        Stop::Index(index) => base.info.index <= index,
        Stop::Revision(revision) => base.info.revision <= revision.0,
        Stop::UnixMs(unix_ms) => base.leader_unix_ms() < unix_ms,
    }
}

impl Archive {
    /// For the target `latest`, goes as far as the archive can prove. Any other target is reached exactly, or the error
    /// names the last provable point. The caller clears the workspace, also after an error.
    pub async fn restore(
        &self,
        catalog: &Catalog,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let stop = Stop::from(target);
        let mut restored = self.restore_newest_base(catalog, target, workspace, progress).await?;
        let replayed = self.replay_log(catalog, &mut restored, stop, workspace, progress).await;
        let is_at_end = restored.applied.index >= catalog.last_index();
        let error = match replayed {
            Ok(_) if stop == Stop::End => return Ok(Restored { is_complete: is_at_end, ..restored }),
            Ok(has_stopped) if has_stopped || stop == Stop::Revision(restored.revision) => return Ok(restored),
            Ok(_) if is_at_end => {
                let detail = format!("it ends at {}; use --to 'revision {}'", restored.point(), restored.revision);
                ArchiveError::NotCovered { target, detail }
            }
            Ok(_) => {
                let cause =
                    restored.problems.last().map_or("the log after it is missing or has expired", String::as_str);
                let (point, revision) = (restored.point(), restored.revision);
                let detail =
                    format!("the last provable point before it is {point} ({cause}); use --to 'revision {revision}'");
                ArchiveError::NotCovered { target, detail }
            }
            Err(error) => error,
        };
        workspace.clear(Some(restored)).await.and(Err(error))
    }

    async fn restore_newest_base(
        &self,
        catalog: &Catalog,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let mut problems: Vec<String> = catalog.unreadable.iter().map(|(_, problem)| problem.clone()).collect();
        let candidates: Vec<&Base> = catalog.bases.iter().rev().filter(|base| is_before(base, target.into())).collect();
        for base in candidates {
            match split_damage(self.restore_base(base, workspace, progress).await)? {
                Ok(restored) => return Ok(Restored { problems, ..restored }),
                Err(problem) => problems.push(problem),
            }
        }
        let detail = match (problems.last(), catalog.bases.first()) {
            (Some(problem), _) => format!("no whole base is older ({problem})"),
            (None, Some(oldest)) => {
                format!("it begins at revision {}, written {}", oldest.info.revision, utc_text(oldest.leader_unix_ms()))
            }
            (None, None) => "it has no base".to_owned(),
        };
        Err(ArchiveError::NotCovered { target, detail })
    }

    pub(super) async fn restore_base(
        &self,
        base: &Base,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        workspace.clear(None).await?;
        self.download_base(base, workspace, progress).await?;
        let engine = match workspace.run(|workspace| Ok(workspace.engines.open(&workspace.dir))).await? {
            Err(EngineError::Corrupt { detail }) => return Err(ArchiveError::damaged(&base.info.key, detail)),
            opened => opened?,
        };
        Ok(Restored {
            engine,
            base: base.info.clone(),
            applied: base.log_id(),
            revision: Revision(base.info.revision),
            leader_unix_ms: base.leader_unix_ms(),
            downloaded_bytes: base.chunks().map(|chunk| chunk.stored_bytes).sum(),
            problems: Vec::new(),
            is_complete: true,
        })
    }

    /// Returns whether it found an entry beyond the stop.
    pub(super) async fn replay_log(
        &self,
        catalog: &Catalog,
        restored: &mut Restored,
        stop: Stop,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<bool, ArchiveError> {
        // A target lies before the first base that is after it.
        let bound = catalog.bases.iter().find(|base| !is_before(base, stop)).map_or(u64::MAX, |base| base.info.index);
        let cover = catalog.cover(restored.applied.index, &Default::default());
        let total_bytes = cover.iter().filter(|entry| entry.first <= bound).map(|entry| entry.object.bytes).sum();
        progress.begin("replaying the log", total_bytes);
        let mut reader = LogReader::new(self, catalog, restored.applied);
        let mut has_stopped = false;
        while !has_stopped && let Some((entry, segment)) = reader.next().await? {
            let (engine, after, expected) = (Arc::clone(&restored.engine), restored.applied.index, segment.revision);
            let base_unix_ms = restored.leader_unix_ms;
            let applying = workspace.run(move |workspace| {
                workspace.check_space(0)?;
                let has_stopped = replay(&*engine, segment.entries_after(after), stop)?;
                let view = engine.view();
                let applied = state::applied(&*view)?.unwrap_or_default();
                Ok((has_stopped, applied, mvcc::revision(&*view)?, state::leader_unix_ms(&*view)?.max(base_unix_ms)))
            });
            let advice =
                format!("the last checked point is {}; use --to 'revision {}'", restored.point(), restored.revision);
            (has_stopped, restored.applied, restored.revision, restored.leader_unix_ms) = match applying.await {
                Err(ArchiveError::Local(detail)) => return Err(ArchiveError::Local(format!("{detail}; {advice}"))),
                applied => applied?,
            };
            if let Some(expected) = expected.filter(|expected| !has_stopped && *expected != restored.revision) {
                let detail =
                    format!("revision {} instead of {expected} at entry {}; {advice}", restored.revision, entry.last);
                return Err(ArchiveError::ReplayDiffers { detail });
            }
            restored.downloaded_bytes += entry.object.bytes;
            progress.advance(entry.object.bytes)?;
        }
        restored.problems.append(&mut reader.problems);
        Ok(has_stopped)
    }
}
