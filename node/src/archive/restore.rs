//! Restores a state into a directory: the newest whole base before the target, then the log.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::types::{ByteSize, LogId, Revision};
use holdfast_proto::utc_text;
use holdfast_proto::v1::{ArchivedBase, RestoreTarget};
use holdfast_store::storage::{Engine, EngineError, EngineFactory};
use holdfast_store::{mvcc, state};

use super::error::split_damage;
use super::log_reader::LogReader;
use super::replay::{Stop, collect_garbage, replay};
use super::segment::unix_ms_of;
use super::{Archive, ArchiveError, Base, Catalog, LOG_END_INTERVAL, Progress};

/// A time up to this long after the archive's end is restored as if it were covered: a cluster that is lost or stopped
/// has recorded its end that long ago, unless its log was quiet.
const UNRECORDED_MS_MAX: u64 = LOG_END_INTERVAL.as_millis() as u64 + 2000;
/// Concurrent entries may enter the log in another order than they were dated.
const REORDERED_MS_MAX: u64 = 10_000;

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
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let workspace = self.clone();
        rt::spawn_blocking(move || work(&workspace)).await?
    }

    pub fn check_space(&self, bytes: u64) -> Result<(), ArchiveError> {
        let (free, needed) = (self.disk.free_bytes(&self.dir)?, bytes.saturating_add(self.reserved_bytes));
        if free >= needed {
            return Ok(());
        }
        Err(ArchiveError::NoSpace { dir: self.dir.clone(), free: ByteSize(free), needed: ByteSize(needed) })
    }

    /// Awaits the work, and removes the directory.
    pub async fn remove_after<T>(&self, work: impl Future<Output = T>) -> T {
        let result = work.await;
        if let Err(error) = self.clear(None).await {
            tracing::warn!(dir = %self.dir.display(), %error, "scratch removal failed");
        }
        result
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
    /// How the state may differ from the cluster's at the target.
    pub warnings: Vec<String>,
    /// False if writes before the target may be missing. The last warning has the reason.
    pub is_complete: bool,
}

impl Restored {
    /// Revision and time, for people.
    pub fn point(&self) -> String {
        format!("revision {}, written {}", self.revision, utc_text(self.leader_unix_ms))
    }
}

/// Finds a clock that went back, in the times of replayed entries.
struct LogTimes {
    newest_unix_ms: u64,
    step_back_ms: u64,
}

impl LogTimes {
    fn add(&mut self, unix_ms: u64) {
        self.newest_unix_ms = self.newest_unix_ms.max(unix_ms);
        self.step_back_ms = self.step_back_ms.max(self.newest_unix_ms - unix_ms);
    }

    fn warning(&self) -> Option<String> {
        let seconds = Some(self.step_back_ms).filter(|ms| *ms > REORDERED_MS_MAX)? / 1000;
        Some(format!(
            "the leader's clock went back by {seconds} s or more, so the state may have writes from after the target; \
             check it, or restore to a revision"
        ))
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

impl Catalog {
    pub fn has_base_before(&self, target: RestoreTarget) -> bool {
        self.bases.iter().any(|base| is_before(base, target.into()))
    }
}

impl Archive {
    /// A time after the archive's end, and `latest`, give the last state that the archive can prove. Any other target
    /// is reached exactly, or the error names the last provable point. The caller clears the workspace, also after an
    /// error.
    pub async fn restore(
        &self,
        catalog: &Catalog,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        // Such a base may have changes of users from after the revision, so it is the last resort.
        let is_at_target = |base: &&Base| Stop::from(target) == Stop::Revision(Revision(base.info.revision));
        let at_target: Vec<&Base> = catalog.bases.iter().filter(is_at_target).collect();
        let Some(revision) = at_target.first().map(|base| base.info.revision) else {
            return self.restore_keys(catalog, target, workspace, progress).await;
        };
        let earlier = catalog.bases_with_log().iter().rev().filter(|base| base.info.revision < revision).collect();
        match self.restore_from(catalog, earlier, target, workspace, progress).await {
            Err(ArchiveError::NotCovered { .. }) => {}
            exact => return exact,
        }
        let mut restored = self.restore_from(catalog, at_target, target, workspace, progress).await?;
        restored.warnings.push(format!(
            "users, roles and leases are those of {}, which may be after revision {revision}: the archive has no log \
             that leads to it",
            utc_text(restored.base.created_unix_ms)
        ));
        Ok(restored)
    }

    /// Like [`Archive::restore`], from the newest base that has no later keys. Users, roles and leases may be later.
    pub async fn restore_keys(
        &self,
        catalog: &Catalog,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let bases = catalog.bases.iter().rev().filter(|base| is_before(base, target.into())).collect();
        self.restore_from(catalog, bases, target, workspace, progress).await
    }

    /// For a secondary, whose source has the rest: the first of the bases that is whole, and as much of the log up to
    /// `stop` as the archive has. The state has no garbage.
    pub async fn restore_towards(
        &self,
        catalog: &Catalog,
        (bases, stop): (Vec<&Base>, Stop),
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let mut restored =
            self.restore_first_base(catalog, bases, RestoreTarget::default(), workspace, progress).await?;
        self.replay_log(catalog, &mut restored, stop, workspace, progress).await?;
        let engine = Arc::clone(&restored.engine);
        workspace.run(move |_| collect_garbage(&*engine)).await.map(|()| restored)
    }

    /// Replays the log on the first of the bases that is whole.
    async fn restore_from(
        &self,
        catalog: &Catalog,
        bases: Vec<&Base>,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let stop = Stop::from(target);
        let mut restored = self.restore_first_base(catalog, bases, target, workspace, progress).await?;
        let replayed = self.replay_log(catalog, &mut restored, stop, workspace, progress).await;
        let is_at_end = restored.applied.index >= catalog.last_index() && catalog.missing_log().is_none();
        let (point, revision) = (restored.point(), restored.revision);
        let not_covered = |detail| ArchiveError::NotCovered { target, detail };
        let is_seeding = state::replication(&*restored.engine.view()).is_ok_and(|row| row.is_importing());
        let error = match (replayed, stop) {
            (Err(error), _) => error,
            _ if is_seeding => {
                not_covered("the cluster was importing a base or a snapshot then; use its source".into())
            }
            (Ok(true), Stop::Revision(wanted)) if wanted != revision => {
                not_covered(format!("the cluster has skipped it, and continued at revision {revision}"))
            }
            (Ok(true), _) => return Ok(restored),
            (Ok(false), Stop::End) => {
                let warning = catalog.missing_log().unwrap_or("the archive has later writes, after a gap or damage");
                restored.warnings.extend((!is_at_end).then(|| warning.to_owned()));
                return Ok(Restored { is_complete: is_at_end, ..restored });
            }
            // The last time of a listed range, which may be followed by a gap.
            (Ok(false), Stop::UnixMs(unix_ms)) if unix_ms <= restored.leader_unix_ms + 1 => return Ok(restored),
            (Ok(false), Stop::UnixMs(unix_ms)) if is_at_end => {
                let end = catalog.recorded_unix_ms.max(restored.leader_unix_ms);
                let warning = format!("the archive ends at {}; later writes, if any, are missing", utc_text(end));
                restored.warnings.extend((unix_ms > end).then_some(warning));
                return Ok(Restored { is_complete: unix_ms.saturating_sub(end) <= UNRECORDED_MS_MAX, ..restored });
            }
            (Ok(false), _) if is_at_end => not_covered(format!("it ends at {point}; use --to 'revision {revision}'")),
            (Ok(false), _) => {
                let cause = restored.problems.last().map(String::as_str).or(catalog.missing_log());
                let cause = cause.unwrap_or("the log after it is missing or has expired");
                not_covered(format!(
                    "the last provable point before it is {point} ({cause}); use --to 'revision {revision}'"
                ))
            }
        };
        workspace.clear(Some(restored)).await.and(Err(error))
    }

    pub(super) async fn restore_first_base(
        &self,
        catalog: &Catalog,
        candidates: Vec<&Base>,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let mut problems: Vec<String> = catalog.unreadable.iter().map(|(_, problem)| problem.clone()).collect();
        for base in candidates {
            match split_damage(self.restore_base(base, workspace, progress).await)? {
                Ok(restored) => return Ok(Restored { problems, ..restored }),
                Err(problem) => problems.push(problem),
            }
        }
        let detail = match (problems.last(), catalog.bases.first()) {
            (Some(problem), _) => format!("no whole base is older ({problem})"),
            (None, Some(oldest)) => {
                let first = RestoreTarget::time_ms(oldest.leader_unix_ms() + 1);
                format!("it begins at revision {}, or {first}", oldest.info.revision)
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
            warnings: Vec::new(),
            is_complete: true,
        })
    }

    /// Returns whether it has reached the stop.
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
        let mut has_stopped = stop.is_reached(restored.revision);
        let mut times = LogTimes { newest_unix_ms: state::leader_unix_ms(&*restored.engine.view())?, step_back_ms: 0 };
        while !has_stopped && let Some((entry, segment)) = reader.next().await? {
            let (engine, after, expected) = (Arc::clone(&restored.engine), restored.applied.index, segment.revision);
            let base_unix_ms = restored.leader_unix_ms;
            if let Stop::UnixMs(target) = stop {
                let dates = segment.entries_after(after).iter().filter_map(unix_ms_of);
                dates.take_while(|unix_ms| *unix_ms < target).for_each(|unix_ms| times.add(unix_ms));
            }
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
        restored.warnings.extend(times.warning());
        Ok(has_stopped)
    }
}
