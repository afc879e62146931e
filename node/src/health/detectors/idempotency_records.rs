//! Detects that the records of idempotency keys are filling up, before writes with a key fail.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_store::state::{self, RECORDS_PERCENT_SHORT};

use crate::health::{Health, Problem, Remedy};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A level ends this far below its beginning, because records expire and are added all the time.
const MARGIN_PERCENT: u64 = 5;
const NEARLY_FULL_PERCENT: u64 = RECORDS_PERCENT_SHORT - MARGIN_PERCENT;
/// At the limit, each record that expires makes space for another.
const FULL_PERCENT: u64 = 99;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordsLevel {
    #[default]
    Enough,
    NearlyFull,
    Full,
}

impl RecordsLevel {
    fn of(percent: u64) -> Self {
        match percent {
            FULL_PERCENT.. => Self::Full,
            NEARLY_FULL_PERCENT.. => Self::NearlyFull,
            _ => Self::Enough,
        }
    }

    fn next(self, percent: u64) -> Self {
        self.clamp(Self::of(percent), Self::of(percent + MARGIN_PERCENT))
    }
}

/// Runs as long as the node. It may read the disk, so it is not part of the loop of the other detectors.
pub async fn run(health: Arc<Health>) {
    rt::every(POLL_INTERVAL, async move || {
        // A member whose records have space reads nothing.
        let met_percent = health.member.applier().steps.take_records_percent();
        if RecordsLevel::of(met_percent).max(*health.records_level.lock()) == RecordsLevel::Enough {
            return;
        }
        let engine = health.member.store().engine();
        // The scrub reports damage.
        let Ok(Ok(percent)) = rt::spawn_blocking(move || state::records_percent(&*engine.view())).await else { return };
        let mut level = health.records_level.lock();
        if level.next(percent) == *level {
            return;
        }
        *level = level.next(percent);
        let doc = "docs/operate/overload.md#idempotency-keys";
        match *level {
            RecordsLevel::Enough => tracing::info!(event = "alarm", percent, "idempotency records have space"),
            RecordsLevel::NearlyFull => {
                tracing::warn!(event = "alarm", percent, doc, "idempotency records nearly full");
            }
            RecordsLevel::Full => tracing::error!(event = "alarm", percent, doc, "idempotency records full"),
        }
    })
    .await;
}

impl Health {
    pub(in crate::health) fn records_problem(&self) -> Option<Problem> {
        let state = match *self.records_level.lock() {
            RecordsLevel::Enough => return None,
            RecordsLevel::NearlyFull => format!(
                "nearly full: from {RECORDS_PERCENT_SHORT} % on, a repeated write gets no large response, and at 100 % \
                 writes with a key fail"
            ),
            RecordsLevel::Full => "full: writes with a key fail".to_owned(),
        };
        let text = format!("idempotency records {state}; let clients use a shorter TTL");
        Some(Problem::new(text, Remedy::IDEMPOTENCY_RECORDS))
    }
}

#[cfg(test)]
mod tests {
    use super::RecordsLevel::{Enough, Full, NearlyFull};

    #[test]
    fn level_does_not_flap_at_its_threshold() {
        let mut level = Enough;
        let levels = [69, 70, 66, 100, 95, 93, 64].map(|percent| {
            level = level.next(percent);
            level
        });
        assert_eq!(levels, [Enough, NearlyFull, NearlyFull, Full, Full, NearlyFull, Enough]);
    }
}
