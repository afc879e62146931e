//! The retry budget: it limits the load that retries and hedges add when the cluster is in trouble.
//!
//! Each retry and each hedge takes one token, and ten requests earn one. A client starts with a reserve, of which
//! hedges may use only a little. So for a client that sends at least 100 requests in each second:
//!
//! ```text
//! retries + hedges <= requests / 10 + 200
//! ```
//!
//! For a slower one, time refills the reserve as if it had that rate. Otherwise it could not outlast an election.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::{Priority, rt};

/// Credit is counted in requests.
const TOKEN: u32 = 10;
/// Enough for 100 callers to fail twice in one failover: on the old leader, and on a member without a leader.
const RESERVE: u32 = 200 * TOKEN;
/// The part of the reserve that hedges may use, so that a new client can hedge. One hedge is enough to show a silent
/// endpoint, and the other requests then move as retries.
const HEDGE_RESERVE: u32 = 10 * TOKEN;
/// Limits the burst of retries after a long time without failures: one for each request that is in flight by default.
const CREDIT_MAX: u32 = RESERVE + 4096 * TOKEN;
/// This time without a request refills the reserve as much as a request does.
const REQUEST_TIME: Duration = Duration::from_millis(10);
/// Requests that are sent together count for up to this much of the time after them.
const BURST_TIME: Duration = Duration::from_secs(1);
/// Further requests fail at once: they would not get a token in time.
const WAITERS_MAX: usize = 4096;

pub(crate) struct RetryBudget {
    balance: Mutex<Balance>,
    token_earned: Notify,
    waiters: Semaphore,
    /// Held by the request that has waited longest.
    first_waiter: tokio::sync::Mutex<()>,
}

struct Balance {
    credit: u32,
    /// Earlier time is counted, by itself or by requests. At most [`BURST_TIME`] ahead.
    counted_until: rt::Instant,
}

impl Balance {
    fn count_time(&mut self, now: rt::Instant) {
        let uncounted = now.saturating_duration_since(self.counted_until).as_nanos() / REQUEST_TIME.as_nanos();
        let requests = u32::try_from(uncounted).unwrap_or(u32::MAX);
        self.credit += requests.min(RESERVE.saturating_sub(self.credit));
        self.counted_until += REQUEST_TIME * requests;
    }

    /// Returns whether the request has earned the only token.
    fn count_request(&mut self, now: rt::Instant) -> bool {
        self.count_time(now);
        self.counted_until = (self.counted_until + REQUEST_TIME).min(now + BURST_TIME);
        self.credit += u32::from(self.credit < CREDIT_MAX);
        self.credit == TOKEN
    }

    /// Takes a token if `kept` credit is left afterwards. Fails with the time at which there will be a token.
    fn take(&mut self, kept: u32, now: rt::Instant) -> Result<(), rt::Instant> {
        self.count_time(now);
        if self.credit < kept + TOKEN {
            return Err(self.counted_until + REQUEST_TIME * TOKEN.saturating_sub(self.credit));
        }
        self.credit -= TOKEN;
        Ok(())
    }
}

impl RetryBudget {
    pub(crate) fn new() -> Self {
        Self {
            balance: Mutex::new(Balance { credit: RESERVE, counted_until: rt::Instant::now() }),
            token_earned: Notify::new(),
            waiters: Semaphore::new(WAITERS_MAX),
            first_waiter: tokio::sync::Mutex::default(),
        }
    }

    /// For a client whose callers may all be in flight at its first failover.
    pub(crate) fn fill(&self) {
        self.balance.lock().credit = CREDIT_MAX;
    }

    pub(crate) fn record_request(&self) {
        if self.balance.lock().count_request(rt::Instant::now()) {
            self.token_earned.notify_waiters();
        }
    }

    /// Takes a token for a hedge, if there is one beyond what retries may need.
    pub(crate) fn try_take_for_hedge(&self) -> bool {
        self.balance.lock().take(RESERVE - HEDGE_RESERVE, rt::Instant::now()).is_ok()
    }

    /// Takes a token for a retry, or waits for one. False if there is none by `deadline`.
    pub(crate) async fn take_for_retry(&self, priority: Priority, deadline: rt::Instant) -> bool {
        // P0 does not queue behind the other priorities.
        if priority == Priority::P0 {
            return rt::timeout_at(deadline, self.wait_for_token()).await.is_ok();
        }
        let Ok(_waiting) = self.waiters.try_acquire() else { return false };
        let in_order = async {
            let _first = self.first_waiter.lock().await;
            self.wait_for_token().await;
        };
        rt::timeout_at(deadline, in_order).await.is_ok()
    }

    async fn wait_for_token(&self) {
        loop {
            let earned = self.token_earned.notified();
            let Err(refilled_at) = self.balance.lock().take(0, rt::Instant::now()) else { return };
            let _earned_or_refilled = rt::timeout_at(refilled_at, earned).await;
        }
    }
}

#[cfg(any(test, madsim))]
impl crate::Client {
    /// Plants a bug for tests: tokens never run out.
    pub fn ignore_retry_budget(&self) {
        self.core.budget.balance.lock().credit = u32::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In 100 s, each of which begins with a burst of requests.
    fn retries(requests_per_s: u32) -> usize {
        let start = rt::Instant::now();
        let mut balance = Balance { credit: 0, counted_until: start };
        let of_second = |second| {
            let now = start + Duration::from_secs(second);
            (0..requests_per_s).for_each(|_| _ = balance.count_request(now));
            std::iter::from_fn(|| balance.take(0, now + Duration::from_secs(1)).ok()).count()
        };
        (0..100).map(of_second).sum()
    }

    #[test]
    fn time_only_makes_up_for_missing_requests() {
        assert_eq!([0, 50, 100, 1000].map(retries), [1000, 1000, 1000, 10_000]);
    }
}
