//! Verifies all files of a running member, so that damage is found and repaired before the data is needed.
//!
//! After each start, because disks are damaged while a machine is down; then after each complete scrub, or once a day.
//!
//! ```text
//!   page cache           compared with the disk, because a cached copy hides damage until the next reboot
//!   small files, log     written again from memory (wal/verify.rs); corrupt entries are fetched, or purged
//!   state                checksums of all files; repair/state/mod.rs repairs what this finds
//! ```
//!
//! Every two seconds a quick check finds files that are missing, cut short or unreadable. What cannot be repaired is
//! reported to `status`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, sometimes};
use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_store::storage::{EngineError, Store, is_no_space};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::health::Health;
use crate::member::Member;
use crate::repair::Scrubber;

/// Delay after a start, when members catch up and clients reconnect.
const FIRST_DELAY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// However frequent scrubs are, a pass is followed by a pause this many times as long.
const IDLE_FACTOR: u32 = 10;
/// Delay after a pass that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const QUICK_INTERVAL: Duration = Duration::from_secs(2);
/// Between steps through the log, which take about a tenth of this.
const LOG_STEP_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct FileCheck {
    member: Arc<Member>,
    health: Arc<Health>,
    scrubber: Arc<Scrubber>,
    /// Restores the small files of `node/data_dir/`.
    verify_node_files: Arc<dyn Fn() -> io::Result<()> + Send + Sync>,
    /// Both tasks write the small files, through the same temporary names.
    small_files_lock: Arc<Mutex<()>>,
    /// Why the last pass failed.
    pass_error: Arc<Mutex<Option<String>>>,
}

/// What a pass reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// What the start has not read: the state, and the log entries that it covers.
    AfterStart,
    Everything,
}

impl FileCheck {
    pub fn new(
        member: Arc<Member>,
        health: Arc<Health>,
        scrubber: Arc<Scrubber>,
        verify_node_files: Arc<dyn Fn() -> io::Result<()> + Send + Sync>,
    ) -> Self {
        let (small_files_lock, pass_error) = Default::default();
        Self { member, health, scrubber, verify_node_files, small_files_lock, pass_error }
    }

    /// Runs as long as the node.
    pub async fn run(self) {
        let mut scope = Scope::AfterStart;
        rt::sleep(FIRST_DELAY).await;
        loop {
            let started = rt::now();
            let verified = self.verify(scope).await;
            *self.pass_error.lock() = verified.as_ref().err().and_then(unreported);
            match verified {
                Ok(()) => {
                    tracing::info!(took_ms = rt::elapsed_since(started).as_millis(), "state verified");
                    let now_s = i64::try_from(rt::wall_unix_ms() / 1000).unwrap_or(0);
                    self.member.state_metrics().verified_at.set(now_s);
                    rt::sleep((rt::elapsed_since(started) * IDLE_FACTOR).min(INTERVAL / 2)).await;
                    let _daily = rt::timeout(
                        INTERVAL.saturating_sub(rt::elapsed_since(started)),
                        Box::pin(self.scrubber.wait_for_scrub()),
                    )
                    .await;
                    scope = Scope::Everything;
                }
                // Recorded by the engine, which starts the repair. The next pass verifies the result.
                Err(EngineError::Corrupt { .. }) => {
                    sometimes!(DamageFoundByCheck);
                    let _still_damaged =
                        rt::timeout(INTERVAL, Box::pin(self.health.wait_for_end(Condition::StateCorrupt))).await;
                }
                Err(error) => {
                    let doc = "docs/runbooks/bad-disk.md#file-check-failed";
                    tracing::warn!(%error, doc, "state verification failed, retrying");
                    rt::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Runs as long as the node. Writes are acknowledged into open files also after these were removed or cut, and the
    /// next start would fail, so this cannot wait for the next pass.
    pub async fn run_quick_checks(self) {
        let error_lines = rt::LogLimit::new(RETRY_INTERVAL);
        rt::every(QUICK_INTERVAL, async move || {
            if self.member.halt().is_stopping() {
                return;
            }
            let check = self.clone();
            let checked = rt::spawn_blocking(move || check.check_quickly()).await;
            let error = checked.unwrap_or_else(|error| Err(error.into())).err();
            if let Some(error) = error.as_ref().filter(|error| !matches!(error, EngineError::Corrupt { .. }))
                && error_lines.admit(rt::now()).is_some()
            {
                let doc = "docs/runbooks/bad-disk.md#file-check-failed";
                tracing::error!(event = "damage", %error, doc, "file check failed");
            }
            self.health.set_file_error(error.as_ref().and_then(unreported).or_else(|| self.pass_error.lock().clone()));
        })
        .await;
    }

    /// Restores missing files of the log. The engine records damage of the state, which starts the repair.
    fn check_quickly(&self) -> Result<(), EngineError> {
        let (log, store) = (self.member.replica().log(), self.member.store());
        let restored = match log.has_files() {
            true => Ok(()),
            false => log.verify_files().map_err(io::Error::other).and_then(|()| self.verify_small_files()),
        };
        let state = store.engine().check_files();
        for dir in
            [self.member.data_dir(), self.member.wal_dir(), &self.member.data_dir().join("state"), &store.engine_dir()]
        {
            self.member.disk().check_readable(dir)?;
        }
        restored?;
        state
    }

    /// The state is verified even if another file could not be repaired.
    async fn verify(&self, scope: Scope) -> Result<(), EngineError> {
        if scope == Scope::AfterStart {
            let (state, log) = futures::join!(self.verify_state(scope), self.verify_deferred_entries());
            return state.and(log.map_err(EngineError::from));
        }
        let check = self.clone();
        let small_files = rt::spawn_blocking(move || check.verify_small_files()).await?;
        let log = self.verify_log().await;
        self.verify_state(scope).await?;
        Ok(small_files.and(log)?)
    }

    fn verify_small_files(&self) -> io::Result<()> {
        let (disk, _one_at_a_time) = (self.member.disk().as_ref(), self.small_files_lock.lock());
        revalidate_cache(disk, self.member.data_dir())?;
        revalidate_cache(disk, &self.member.data_dir().join("state"))?;
        let (state, is_table) = (self.member.store().engine_dir(), |name: &String| name.ends_with(".sst"));
        for name in disk.list(&state).unwrap_or_default().into_iter().filter(|name| !is_table(name)) {
            disk.revalidate_cache(&state.join(name))?;
        }
        (self.verify_node_files)()?;
        self.member.bootstrap_record().verify()?;
        self.member.store().verify_pointer().map_err(io::Error::other)
    }

    /// At normal priority, because appends wait for the locks that this takes.
    async fn verify_log(&self) -> io::Result<()> {
        let check = self.clone();
        let verify_files = move || {
            revalidate_cache(check.member.disk().as_ref(), check.member.wal_dir())?;
            check.member.replica().log().verify_files().map_err(io::Error::other)
        };
        rt::spawn_blocking(verify_files).await??;
        self.verify_entries(self.member.replica().log().last_synced().map_or(0, |last| last.index + 1)).await
    }

    /// Waits for the replay, which needs the disk first.
    async fn verify_deferred_entries(&self) -> io::Result<()> {
        self.health.yield_to_replay().await;
        self.verify_entries(self.member.replica().log().unverified_end()).await
    }

    /// Verifies the entries before the index `end`, and starts one repair for all that it finds, even after an error.
    async fn verify_entries(&self, end: u64) -> io::Result<()> {
        let result = self.find_corrupt_entries(end).await;
        self.member.replica().repair_corrupt_entries();
        result
    }

    async fn find_corrupt_entries(&self, end: u64) -> io::Result<()> {
        let mut next = Some(0);
        while let Some(from) = next.filter(|from| *from < end) {
            let log = Arc::clone(self.member.replica().log());
            next = rt::spawn_blocking(move || log.verify_entries(from)).await?.map_err(io::Error::other)?;
            rt::sleep(LOG_STEP_INTERVAL).await;
        }
        Ok(())
    }

    /// On a thread that only gets the disk time that nothing else needs.
    async fn verify_state(&self, scope: Scope) -> Result<(), EngineError> {
        let (done, result) = oneshot::channel();
        let (store, disk): (Arc<Store>, _) = (Arc::clone(self.member.store()), Arc::clone(self.member.disk()));
        let work = async move {
            rt::lower_thread_priority(rt::ThreadPriority::IdleDisk);
            let verified = rt::block_in_place(|| {
                let dir = store.engine_dir();
                store.engine().verify()?;
                match scope {
                    Scope::Everything => Ok(rewrite_tables_from_cache(disk.as_ref(), &dir)?),
                    Scope::AfterStart => Ok(()),
                }
            });
            // Fails if the node has stopped.
            let _no_receiver = done.send(verified.await);
        };
        self.member.halt().supervise_worker("state-check", work)?;
        result.await.unwrap_or_else(|_| Err(io::Error::other("state check panicked").into()))
    }
}

/// Damage and a full disk are reported as states of the member.
fn unreported(error: &EngineError) -> Option<String> {
    (!matches!(error, EngineError::Corrupt { .. }) && !is_no_space(error)).then(|| error.to_string())
}

/// For all files directly in `dir`. The verification that follows reports a directory that is missing.
fn revalidate_cache(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.list(dir).unwrap_or_default().iter().try_for_each(|name| disk.revalidate_cache(&dir.join(name)))
}

/// Call it when the cached content is verified. That may be the last whole copy, so it is not dropped.
fn rewrite_tables_from_cache(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for name in disk.list(dir).unwrap_or_default().iter().filter(|name| name.ends_with(".sst")) {
        let path = dir.join(name);
        match disk.rewrite_from_cache(&path) {
            Ok(false) => {}
            Ok(true) => {
                let doc = "docs/runbooks/corruption.md#state";
                tracing::warn!(path = %path.display(), doc, "state file rewritten from the page cache");
            }
            // A compaction has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
