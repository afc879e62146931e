//! Finds out through their timelines whether clusters have a quorum.

use std::sync::OnceLock;
use std::time::Duration;

use futures::future::try_join_all;
use holdfast_base::rt;
use holdfast_base::types::ClusterId;

use super::RelatedTimeline;
use crate::archive::{ArchiveError, LOG_END_INTERVAL};

/// A cluster that is alive uploads within this time of a signal.
pub const OBSERVATION_TIME: Duration = LOG_END_INTERVAL.saturating_add(Duration::from_secs(3));
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A timeline without an upload for this long is not observed. Far more than clocks differ.
const SILENCE_MS_MIN: u64 = 15 * 60 * 1000;

#[derive(Default)]
pub struct Liveness {
    pub timelines: Vec<RelatedTimeline>,
    /// When a sign of life was requested from their clusters.
    signaled_at: OnceLock<rt::Instant>,
}

impl Liveness {
    pub fn of(timelines: Vec<RelatedTimeline>) -> Self {
        Self { timelines, signaled_at: OnceLock::new() }
    }

    /// A cluster that has uploaded since the timelines were read. Only the first call waits for that.
    ///
    /// Compares listings, because the clocks of this machine and of the store may differ.
    pub async fn uploading_cluster(&self) -> Result<Option<ClusterId>, ArchiveError> {
        let is_recent = |unix_ms: u64| rt::wall_unix_ms().saturating_sub(unix_ms) < SILENCE_MS_MIN;
        let observed: Vec<_> = self.timelines.iter().filter(|timeline| timeline.replaced_by.is_none()).collect();
        let may_be_alive = observed.iter().any(|timeline| timeline.last_upload_unix_ms().is_none_or(is_recent));
        let signaled_at = match self.signaled_at.get() {
            Some(at) => *at,
            None => {
                try_join_all(observed.iter().filter(|_| may_be_alive).map(|timeline| timeline.archive.signal()))
                    .await?;
                *self.signaled_at.get_or_init(rt::now)
            }
        };
        loop {
            let is_last = !may_be_alive || rt::elapsed_since(signaled_at) >= OBSERVATION_TIME;
            let signs = try_join_all(observed.iter().map(|timeline| timeline.archive.last_sign_of_life())).await?;
            let changed = observed.iter().zip(signs).find(|(found, sign)| found.last_sign_of_life != *sign);
            if let Some((timeline, _)) = changed {
                return Ok(Some(ClusterId(timeline.cluster_id)));
            }
            if is_last {
                return Ok(None);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
}
