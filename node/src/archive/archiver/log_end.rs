//! Records how far the log is archived. Without that record, a restore would take a log whose last segments were
//! deleted for complete. An idle cluster adds the time, so that a restore can distinguish it from one whose uploads
//! have stopped. A cluster that cannot add it writes a probe, so that a restore does not take it for lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base::rt;

use super::Archiver;
use crate::archive::store::signals::QUIET_TIME;
use crate::archive::{ArchiveError, FOLLOWED_LOG_END_INTERVAL, LOG_END_INTERVAL};
use crate::member::Deadline;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// For a quiet log that no secondary follows, and for the log of a secondary.
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    let (mut probe, mut recorded_at) = (None, rt::now());
    loop {
        let requested = Box::pin(archiver.inner.life_requested.notified());
        let is_requested = rt::timeout(rt::periodic_pause(LOG_END_INTERVAL), requested).await.is_ok();
        // Each of separate stores gets the record, so that a restore from it shows what it lacks.
        let is_recorder = archiver.roles().uploads_log() || archiver.separate_stores().is_some();
        // To the nearest round of this loop.
        let is_due = rt::elapsed_since(recorded_at) + LOG_END_INTERVAL / 2 >= archiver.log_end_interval();
        if !(is_requested || is_recorder && is_due) {
            continue;
        }
        // The uploads of segments report errors of the store.
        match archiver.record_end_or_probe(&mut probe).await {
            Ok(true) => recorded_at = rt::now(),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "log end not archived"),
        }
    }
}

impl Archiver {
    /// Has this member write to the archive now, if its cluster has a quorum.
    pub fn show_life(&self) {
        self.inner.life_requested.notify_one();
    }

    /// Whether a secondary may be following this archive.
    pub fn set_followed(&self, is_followed: bool) {
        self.inner.is_followed.store(is_followed, Ordering::Relaxed);
    }

    fn log_end_interval(&self) -> Duration {
        // Only the leader polls for a request to show life.
        if !self.has_signals() || !self.member().replica().is_leader() {
            LOG_END_INTERVAL
        } else if self.is_secondary() {
            INTERVAL_MAX
        } else if !self.is_last_segment_older_than(QUIET_TIME) {
            LOG_END_INTERVAL
        } else if self.inner.is_followed.load(Ordering::Relaxed) {
            FOLLOWED_LOG_END_INTERVAL
        } else {
            INTERVAL_MAX
        }
    }

    /// Returns whether it has written an object. `probe` is the key of the last probe.
    async fn record_end_or_probe(&self, probe: &mut Option<String>) -> Result<bool, ArchiveError> {
        if self.record_idle_end().await? {
            return Ok(true);
        }
        let is_needed = !self.records_idle_time() && self.has_quorum().await;
        if is_needed {
            *probe = Some(self.archive()?.without_retries().put_sign_of_life(probe.take()).await?);
        }
        Ok(is_needed)
    }

    /// A time before which all committed entries are archived. `None` if some wait, or no quorum confirms it.
    async fn confirm_idle(&self) -> Option<u64> {
        if self.lag_ms() > 0 || !self.records_idle_time() {
            return None;
        }
        let now = self.member().peers().wall_clocks().cluster_unix_ms();
        (self.has_quorum().await && self.lag_ms() == 0).then_some(now)
    }

    fn records_idle_time(&self) -> bool {
        !self.member().is_below_minimum_level() && self.switched_off().is_none()
    }

    async fn has_quorum(&self) -> bool {
        self.reads().read_barrier(Deadline::after(BARRIER_TIMEOUT)).await.is_ok()
    }

    /// Before a stop. Adds the time if the last record may be old, and otherwise records only a new position.
    pub async fn record_log_end(&self) -> Result<(), ArchiveError> {
        let is_quiet = self.has_signals() && self.is_last_segment_older_than(QUIET_TIME);
        let unix_ms = if is_quiet { self.confirm_idle().await } else { None };
        self.record_log_end_at(unix_ms).await.map(drop)
    }

    /// With the time, if all is archived. Returns whether it has written a record.
    pub(super) async fn record_idle_end(&self) -> Result<bool, ArchiveError> {
        self.record_log_end_at(self.confirm_idle().await).await
    }

    async fn record_log_end_at(&self, unix_ms: Option<u64>) -> Result<bool, ArchiveError> {
        let (position, recorded) = {
            let knowledge = self.inner.knowledge.lock();
            (knowledge.link().map(|link| link.index), knowledge.recorded_end)
        };
        let is_new = |index: &u64| *index > recorded || unix_ms.is_some();
        let Some(index) = position.filter(|index| is_new(index) && !self.roles().is_vetoed()) else {
            return Ok(false);
        };
        self.archive()?.without_retries().put_log_end(index, unix_ms).await?;
        self.inner.knowledge.lock().recorded_end = index;
        Ok(true)
    }
}
