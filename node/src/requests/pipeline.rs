//! Decides when a batch may start while earlier ones are still on their way. A batch is a log entry, a forwarded batch
//! of writes, or a request for a read index.
//!
//! A request that waits for the batch before it loses a round trip. But each batch costs processor time, so on a short
//! link a few large batches are faster than many small ones. Therefore batches start at even distances, and as many
//! are in flight as fit into one flight:
//!
//! | shortest flight | distance | in flight |
//! |---|---|---|
//! | 0.3 ms, on one machine | | 1 |
//! | 4 ms | 0.5 ms | 8 |
//! | 40 ms | 2.5 ms | 16 |
//!
//! The shortest recent flight measures the link. An average would include the waits of a busy member, which more
//! batches make longer. Times only affect when a batch starts, never its result.

use std::time::Duration;

use holdfast_base::rt::{Instant, RecentTimes};

/// The processor time that a batch costs its members, roughly. Batches do not overlap more closely.
const BATCH_COST: Duration = Duration::from_micros(500);
const IN_FLIGHT_MAX: u32 = 16;

#[derive(Debug)]
pub struct Pipeline {
    last_start: Instant,
    flights: RecentTimes<1>,
}

impl Pipeline {
    pub fn new(now: Instant) -> Self {
        Self { last_start: now, flights: RecentTimes::default() }
    }

    pub fn record_start(&mut self, now: Instant) {
        self.last_start = now;
    }

    /// Not for a failure, which may take no time at all.
    pub fn record_success(&mut self, started_at: Instant, now: Instant) {
        self.flights.record(now - started_at, now);
    }

    /// How long the next batch must wait. `None`: until one of those in flight has ended.
    pub fn pause(&self, in_flight: usize, now: Instant) -> Option<Duration> {
        if in_flight == 0 {
            return Some(Duration::ZERO);
        }
        let flight = self.flights.shortest()?;
        let distance = (flight / IN_FLIGHT_MAX).max(BATCH_COST);
        let fits = distance.saturating_mul(in_flight as u32 + 1) <= flight;
        fits.then(|| distance.saturating_sub(now - self.last_start))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use holdfast_base::rt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn depth(pipeline: &Pipeline, now: Instant) -> usize {
        (0..).take_while(|in_flight| pipeline.pause(*in_flight, now).is_some()).count()
    }

    #[test]
    fn batches_in_flight_follow_the_link() {
        let now = rt::now();
        assert_eq!(depth(&Pipeline::new(now), now), 1, "before the first flight");
        let after = |flight| {
            let mut pipeline = Pipeline::new(now);
            pipeline.record_success(now, now + flight);
            pipeline.record_start(now + flight);
            (depth(&pipeline, now + flight), pipeline.pause(1, now + flight))
        };
        assert_eq!([MS * 3 / 10, 4 * MS, 40 * MS].map(after), [(1, None), (8, Some(MS / 2)), (16, Some(MS * 5 / 2))]);
    }

    #[test]
    fn only_a_lasting_delay_adds_batches() {
        let mut now = rt::now();
        let mut pipeline = Pipeline::new(now);
        let mut run = |flights: &[Duration]| {
            for flight in flights {
                pipeline.record_success(now, now + *flight);
                now += *flight;
            }
            depth(&pipeline, now)
        };
        assert_eq!(run(&[MS / 4, 20 * MS, 20 * MS, 20 * MS].repeat(100)), 1, "a busy member");
        assert_eq!(run(&[20 * MS; 100]), 16);
        assert_eq!(run(&[MS / 4]), 1);
    }
}
