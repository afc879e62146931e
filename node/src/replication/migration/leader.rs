//! The leader's work in one generation of a migration. Each task repeats by itself, so that the failure of one does not
//! stop the others. All are dropped when the generation or the leadership ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use holdfast_base::rt;
use holdfast_proto::log::Migration;
use holdfast_proto::log::migration_change::{Change, Step};
use holdfast_proto::v1::{MigrationPhase as Phase, MigrationProgress};
use parking_lot::Mutex;

use super::events::Misses;
use super::mirror::LeaseCache;
use super::source::Source;
use super::{CALL_TIMEOUT, DOC, MigrationError, Migrator, fence};
use crate::archive::{Progress, Workspace};
use crate::member::Deadline;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For polls whose cost grows with the number of leases or users.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(3);
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Forwarded requests wait while the watch is closed.
const RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// For tasks that may read all of the source in each attempt.
const SLOW_RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// A failure is reported if it lasts this long, which an election does not.
const PROBLEM_DELAY: Duration = Duration::from_secs(5);
/// Each report is an entry in the log.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// If only the lag has changed.
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// After an abort or a failure, a fence of a deposed leader may arrive for this long.
const LATE_FENCE_MS_MAX: u64 = 30_000;

/// In the order in which their problems matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Written,
    Fences,
    Copy,
    Events,
    Revision,
    Alarms,
    Users,
    Leases,
    Compaction,
    Comparison,
    Cutover,
    End,
}

pub(super) struct Leader<'a> {
    pub migrator: &'a Migrator,
    /// At the start of the generation.
    pub row: Migration,
    pub source: Arc<Source>,
    /// For the snapshot.
    pub workspace: Workspace,
    pub copy_progress: Progress,
    /// In any attempt.
    pub downloaded_bytes_max: AtomicU64,
    /// The next report.
    pub progress: Mutex<MigrationProgress>,
    pub misses: Mutex<Misses>,
    pub lease_cache: LeaseCache,
    /// The last error of each task, and since when it fails.
    failures: Mutex<BTreeMap<Task, (String, rt::Instant)>>,
}

impl Migrator {
    /// Returns when this member has no work as the leader of a migration.
    pub async fn lead(&self) {
        let (member, term) = (self.member(), self.member().replica().term());
        let is_leader = || member.replica().is_leader() && member.replica().term() == term;
        let mut is_inherited = true;
        loop {
            let replication = member.replication();
            if !(replication.is_primary() && replication.migration.as_ref().is_some_and(Migration::has_login)) {
                *self.source.lock() = None;
                return;
            }
            if !is_leader() || self.deps.reads.read_barrier(Deadline::after(CALL_TIMEOUT)).await.is_err() {
                return;
            }
            let (row, workspace) = (self.row(), self.deps.scratch.new_workspace());
            let (generation, login_generation) = (row.generation, row.login_generation);
            let has_changed = || {
                let now = member.replication();
                let generations = now.migration.as_ref().map(|it| (it.generation, it.login_generation));
                !now.is_primary() || generations != Some((generation, login_generation))
            };
            let until_end = async {
                while is_leader() && rt::timeout(LEADERSHIP_CHECK_INTERVAL, self.wait_until(has_changed)).await.is_err()
                {
                }
            };
            let work = async {
                tokio::select! {
                    biased;
                    () = until_end => {}
                    () = self.work(row, workspace.clone(), is_inherited) => {}
                }
            };
            Box::pin(work).await;
            let _disk_hangs = rt::timeout(CALL_TIMEOUT, workspace.remove_after(async {})).await;
            if !has_changed() {
                return;
            }
            is_inherited = false;
        }
    }

    async fn work(&self, row: Migration, workspace: Workspace, is_inherited: bool) {
        // An idle leader whose disk hangs is replaced only once it proposes something, such as a report.
        let no_answer = |_elapsed| Err(MigrationError::Rejected("no answer from the leader's disk".to_owned()));
        let source = match rt::timeout(CALL_TIMEOUT, self.source()).await.unwrap_or_else(no_answer) {
            Ok(source) => source,
            // Such as a certificate that has expired.
            Err(error) => {
                let progress =
                    MigrationProgress { problem: error.to_string(), ..row.progress.clone().unwrap_or_default() };
                let is_cutting_over = row.phase() == Phase::CuttingOver;
                let change = if is_cutting_over { Change::Undo(progress.problem) } else { Change::Report(progress) };
                let _repeated_later = self.propose(row.generation, change).await;
                return rt::sleep(LAG_REPORT_INTERVAL).await;
            }
        };
        let (copy_progress, downloaded_bytes_max, misses, lease_cache, failures) = Default::default();
        let progress = Mutex::new(row.progress.clone().unwrap_or_default());
        let leader = Leader {
            migrator: self,
            row,
            source,
            workspace,
            copy_progress,
            downloaded_bytes_max,
            progress,
            misses,
            lease_cache,
            failures,
        };
        select_all(leader.tasks(is_inherited)).await;
    }
}

impl Leader<'_> {
    /// None of them ends.
    fn tasks(&self, is_inherited: bool) -> Vec<BoxFuture<'_, ()>> {
        let phase = self.row.phase();
        let mut tasks = vec![self.report().boxed()];
        // Not during an attempt, which checks the fences itself.
        if self.row.fence_id != 0 && phase != Phase::CuttingOver {
            tasks.push(self.repeat(Task::Fences, POLL_INTERVAL, || self.check_fences()));
        }
        tasks.extend(match phase {
            Phase::Copying => vec![self.repeat(Task::Copy, POLL_INTERVAL, || self.copy())],
            Phase::Following => vec![
                self.repeat(Task::Events, Duration::ZERO, || {
                    self.follow_until(std::future::pending()).map(|it| it.map(drop))
                }),
                self.repeat(Task::Revision, POLL_INTERVAL, || self.measure_lag()),
                self.repeat(Task::Alarms, SLOW_POLL_INTERVAL, || self.check_alarms()),
                self.repeat(Task::Users, SLOW_POLL_INTERVAL, || self.mirror_users()),
                self.repeat(Task::Leases, SLOW_POLL_INTERVAL, || self.mirror_leases()),
                self.repeat(Task::Compaction, SLOW_POLL_INTERVAL, || self.mirror_compaction()),
                self.repeat(Task::Comparison, POLL_INTERVAL, || self.compare_once()),
            ],
            Phase::CuttingOver => vec![self.cut_over(is_inherited).boxed()],
            Phase::Moved => vec![
                self.repeat(Task::Comparison, POLL_INTERVAL, || self.compare_once()),
                self.watch_old_source().boxed(),
            ],
            Phase::Aborted | Phase::Failed => vec![self.repeat(Task::End, POLL_INTERVAL, || self.forget_login())],
            Phase::None | Phase::Finished => Vec::new(),
        });
        tasks
    }

    pub fn repeat<'s, F: Future<Output = Result<(), MigrationError>> + Send>(
        &'s self,
        task: Task,
        interval: Duration,
        job: impl Fn() -> F + Send + 's,
    ) -> BoxFuture<'s, ()> {
        let is_slow = matches!(task, Task::Copy | Task::Users | Task::Comparison);
        let mut backoff = if is_slow { SLOW_RETRY_BACKOFF } else { RETRY_BACKOFF };
        Box::pin(async move {
            loop {
                let result = job().await;
                if !self.failures.lock().contains_key(&task) {
                    backoff.reset();
                }
                match result {
                    Ok(()) => {
                        self.record_success(task);
                        rt::sleep(rt::periodic_pause(interval)).await;
                    }
                    Err(error) => {
                        self.record_failure(task, error).await;
                        backoff.wait().await;
                    }
                }
            }
        })
    }

    pub async fn propose(&self, change: Change) -> Result<(), MigrationError> {
        self.migrator.propose(self.row.generation, change).await
    }

    pub fn record_success(&self, task: Task) {
        self.failures.lock().remove(&task);
    }

    async fn record_failure(&self, task: Task, error: MigrationError) {
        let text = error.to_string();
        tracing::debug!(?task, %error, "migration task failed");
        self.failures.lock().entry(task).or_insert((String::new(), rt::now())).0 = text;
        let _repeated_later = match error {
            _ if !(self.row.phase() == Phase::Copying || self.row.phase().is_following()) => Ok(()),
            MigrationError::Differs(reason) => self.migrator.fail(self.row.generation, reason).await,
            MigrationError::Gap(reason) => {
                tracing::warn!(event = "migration", reason, doc = DOC, "copying the source again");
                self.propose(Change::CopyAgain(reason)).await
            }
            _ => Ok(()),
        };
    }

    async fn report(&self) {
        let (is_copying, mut reported_at) = (self.row.phase() == Phase::Copying, None);
        loop {
            rt::sleep(rt::periodic_pause(REPORT_INTERVAL)).await;
            let has_lasted = |(_, since): &&(String, rt::Instant)| rt::elapsed_since(*since) >= PROBLEM_DELAY;
            let problem = self.failures.lock().values().find(has_lasted).map(|(text, _)| text.clone());
            let copy = is_copying.then(|| self.copy_progress.now());
            let progress =
                MigrationProgress { problem: problem.unwrap_or_default(), copy, ..self.progress.lock().clone() };
            let known = self.migrator.row().progress.unwrap_or_default();
            if known.problem.is_empty() && !progress.problem.is_empty() {
                tracing::error!(event = "migration", problem = progress.problem, doc = DOC, "migration has a problem");
            }
            let without_lag =
                |it: &MigrationProgress| MigrationProgress { complete_unix_ms: 0, source_revision: 0, ..it.clone() };
            let is_due = reported_at.is_none_or(|at| rt::elapsed_since(at) >= LAG_REPORT_INTERVAL);
            if if is_due { progress != known } else { without_lag(&progress) != without_lag(&known) } {
                reported_at = Some(rt::now());
                let _repeated_later = self.propose(Change::Report(progress)).await;
            }
        }
    }

    async fn measure_lag(&self) -> Result<(), MigrationError> {
        let complete_unix_ms = self.migrator.now_unix_ms();
        let revision = self.source.revision(Deadline::after(POLL_INTERVAL * 3)).await?;
        self.progress.lock().source_revision = revision;
        self.record_success(Task::Revision);
        // If that takes longer, the lag grows. The task for events reports the reason.
        if self.migrator.wait_for_revision(revision, Deadline::after(CALL_TIMEOUT)).await.is_ok() {
            self.progress.lock().complete_unix_ms = complete_unix_ms;
            self.record_success(Task::Events);
        }
        Ok(())
    }

    /// With an alarm, the source rejects the writes that are passed to it.
    async fn check_alarms(&self) -> Result<(), MigrationError> {
        fence::check_obstacles(&self.source, &self.row, Deadline::after(CALL_TIMEOUT)).await
    }

    /// Lifts the fences of attempts that were undone. After the cut-over, fails if the last one is gone.
    async fn check_fences(&self) -> Result<(), MigrationError> {
        let has_moved = self.row.phase() == Phase::Moved;
        match fence::lift_undone(&self.source, &self.row, Deadline::after(CALL_TIMEOUT)).await {
            // The operator is to stop it.
            Err(MigrationError::Unreachable(_)) if has_moved => Ok(()),
            Ok(fences) if has_moved && !fences.contains(&self.row.fence_id) => {
                Err(MigrationError::Rejected("the source has lost its fence, and accepts writes".to_owned()))
            }
            result => result.map(drop),
        }
    }

    /// Once it is not needed to lift a fence.
    async fn forget_login(&self) -> Result<(), MigrationError> {
        if self.row.fence_id != 0 {
            if self.migrator.now_unix_ms().saturating_sub(self.row.phase_unix_ms) < LATE_FENCE_MS_MAX {
                return Ok(());
            }
            self.check_fences().await?;
        }
        self.propose(Change::Finish(Step {})).await
    }
}
