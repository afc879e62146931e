//! Records how far the log is archived. Without that record, a restore would take a log whose last segments were
//! deleted for complete.

use std::time::Duration;

use super::Archiver;
use crate::archive::ArchiveError;
use crate::rt;

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    loop {
        rt::sleep(INTERVAL).await;
        // The uploads of segments report errors of the store.
        if archiver.roles().uploads_log()
            && let Err(error) = archiver.record_log_end().await
        {
            tracing::debug!(%error, "log end not archived");
        }
    }
}

impl Archiver {
    /// Does nothing if this member has recorded the position already.
    pub async fn record_log_end(&self) -> Result<(), ArchiveError> {
        let (position, recorded) = {
            let knowledge = self.inner.knowledge.lock();
            (knowledge.link().map(|link| link.index), knowledge.recorded_end)
        };
        let Some(index) = position.filter(|index| *index > recorded && !self.roles().is_vetoed()) else {
            return Ok(());
        };
        self.archive()?.without_retries().put_log_end(index).await?;
        self.inner.knowledge.lock().recorded_end = index;
        Ok(())
    }
}
