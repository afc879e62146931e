//! Output of `gameday`.

use std::time::Duration;

use crate::commands::members::canary::Observation;
use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, lines};

const PHASES: [&str; 3] = ["before", "during", "after"];

pub(super) struct GamedayReport {
    pub(super) fault: String,
    pub(super) lasted: Duration,
    /// How the steady state was violated.
    pub(super) abort: Option<String>,
    /// From the end of the fault until all members were healthy.
    pub(super) recovery: Option<Duration>,
    pub(super) phases: [Observation; 3],
}

impl Simple for GamedayReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let result = match &self.abort {
            None => "PASSED: the steady state held".to_owned(),
            Some(reason) => format!("ABORTED: {reason}"),
        };
        let recovery =
            self.recovery.map_or_else(|| "not seen".to_owned(), |time| format!("all members healthy after {time:.1?}"));
        let phases = PHASES.iter().zip(&self.phases).map(|(name, seen)| format!("{:10} {seen}", format!("{name}:")));
        let head = [result, format!("fault:     {}; it lasted {:.1?}", self.fault, self.lasted)];
        lines(head.into_iter().chain(phases).chain([format!("recovery:  {recovery}")]))
    }
}

impl Tabular for GamedayReport {}

impl ToJson for GamedayReport {
    fn json(&self) -> Json {
        let ms = |time: Duration| Json::Uint(time.as_millis() as u64);
        let report = Object::default()
            .always("passed", self.abort.is_none())
            .always("abort_reason", self.abort.as_ref().map_or(Json::Null, Json::from))
            .always("fault", &self.fault)
            .always("lasted_ms", ms(self.lasted))
            .always("recovery_ms", self.recovery.map_or(Json::Null, ms));
        let with_phase = |report: Object, (name, seen): (&'static str, &Observation)| {
            let counts =
                Object::default().always("requests", seen.requests as u64).always("failed", seen.failed as u64);
            report.always(
                name,
                counts.always("p90_us", seen.p90.as_micros() as u64).always("longest_gap_ms", ms(seen.longest_gap)),
            )
        };
        PHASES.into_iter().zip(&self.phases).fold(report, with_phase).into()
    }
}
