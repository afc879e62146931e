//! Background requests that are repeated until they succeed, each with a backoff of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::retry::Backoff;
use crate::rt::Instant;

/// Least delay after a rejection. A permission, a switch or an alarm must change before the request can succeed.
const REJECTED_DELAY_MIN: Duration = Duration::from_secs(1);
/// The backoff is added to that delay.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// When a request is sent next.
#[derive(Debug)]
pub(crate) struct Schedule {
    due: Instant,
    /// `None` until the first rejection.
    backoff: Option<Backoff>,
}

impl Schedule {
    pub(crate) fn new(due: Instant) -> Self {
        Self { due, backoff: None }
    }

    pub(crate) fn was_rejected(&self) -> bool {
        self.backoff.is_some()
    }

    /// Due again after the requests that are due already, so that one which keeps failing does not starve them.
    pub(crate) fn after_failure(self, now: Instant) -> Self {
        Self { due: now, ..self }
    }

    pub(crate) fn after_rejection(self, now: Instant) -> Self {
        let mut backoff = self.backoff.unwrap_or_else(|| Backoff::new(BACKOFF_MAX));
        Self { due: now + REJECTED_DELAY_MIN + backoff.step(), backoff: Some(backoff) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RetryQueue<R> {
    waiting: BTreeMap<R, Schedule>,
}

impl<R: Ord + Clone> RetryQueue<R> {
    /// A request that is waiting already keeps its schedule.
    pub(crate) fn push(&mut self, request: R, schedule: Schedule) {
        self.waiting.entry(request).or_insert(schedule);
    }

    /// The request that has been due for the longest time.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<(R, Schedule)> {
        let due = self.waiting.iter().filter(|(_, schedule)| schedule.due <= now);
        let request = due.min_by_key(|(_, schedule)| schedule.due)?.0.clone();
        self.waiting.remove_entry(&request)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_request_backs_off_and_is_not_starved_by_a_failing_one() {
        let (start, mut queue, mut rejections) = (Instant::now(), RetryQueue::default(), 0);
        for request in ["failing", "rejected"] {
            queue.push(request, Schedule::new(start));
        }
        for now in (1..=3600).map(|seconds| start + Duration::from_secs(seconds)) {
            let (request, schedule) = queue.pop_due(now).expect("the failing one is always due");
            if request == "failing" {
                queue.push(request, schedule.after_failure(now));
            } else {
                assert_eq!(schedule.was_rejected(), rejections > 0);
                rejections += 1;
                queue.push(request, schedule.after_rejection(now));
            }
        }
        assert!((120..400).contains(&rejections), "{rejections} in an hour; the mean backoff is 15 s");
    }
}
