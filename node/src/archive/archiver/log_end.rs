//! Records how far the log is archived. Without that record, a restore would take a log whose last segments were
//! deleted for complete. An idle cluster adds the time, so that a restore can distinguish it from one whose uploads
//! have stopped. A cluster that cannot add it writes a probe, so that a restore does not take it for lost.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;

use super::Archiver;
use crate::archive::{ArchiveError, LOG_END_INTERVAL};
use crate::member::Deadline;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    let mut probe = None;
    rt::every(LOG_END_INTERVAL, async move || {
        // Each of separate stores gets the record, so that a restore from it shows what it lacks.
        if !archiver.roles().uploads_log() && archiver.separate_stores().is_none() {
            return;
        }
        // The uploads of segments report errors of the store.
        if let Err(error) = archiver.record_log_end_at(archiver.confirm_idle().await).await {
            tracing::debug!(%error, "log end not archived");
        }
        if !archiver.records_idle_time() && archiver.has_quorum().await {
            let written = async { archiver.archive()?.without_retries().put_sign_of_life(probe.take()).await };
            probe = written.await.inspect_err(|error| tracing::debug!(%error, "sign of life not archived")).ok();
        }
    })
    .await;
}

impl Archiver {
    /// A time before which all committed entries are archived. `None` if some wait, or no quorum confirms it.
    async fn confirm_idle(&self) -> Option<u64> {
        if self.lag_ms() > 0 || !self.records_idle_time() {
            return None;
        }
        let now = self.member().peers().wall_clocks().cluster_unix_ms();
        (self.has_quorum().await && self.lag_ms() == 0).then_some(now)
    }

    fn records_idle_time(&self) -> bool {
        let has_level = self.member().feature_level().is_ok_and(|level| level >= FeatureLevel::LOG_END_TIME);
        has_level && self.switched_off().is_none()
    }

    async fn has_quorum(&self) -> bool {
        self.reads().read_barrier(Deadline::after(BARRIER_TIMEOUT)).await.is_ok()
    }

    /// Does nothing if this member has recorded the position already.
    pub async fn record_log_end(&self) -> Result<(), ArchiveError> {
        self.record_log_end_at(None).await
    }

    async fn record_log_end_at(&self, unix_ms: Option<u64>) -> Result<(), ArchiveError> {
        let (position, recorded) = {
            let knowledge = self.inner.knowledge.lock();
            (knowledge.link().map(|link| link.index), knowledge.recorded_end)
        };
        let is_new = |index: &u64| *index > recorded || unix_ms.is_some();
        let Some(index) = position.filter(|index| is_new(index) && !self.roles().is_vetoed()) else {
            return Ok(());
        };
        self.archive()?.without_retries().put_log_end(index, unix_ms).await?;
        self.inner.knowledge.lock().recorded_end = index;
        Ok(())
    }
}
