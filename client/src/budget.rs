//! The retry budget: it limits the load that retries and hedges add when the cluster is in trouble.
//!
//! Each retry and each hedge takes one token. Ten requests earn one. A reserve that refills with time lets a client
//! with few requests outlast an election; only retries may use it. So in any run of a client:
//!
//! ```text
//! retries + hedges <= requests / 10 + RESERVE_TOKENS + elapsed / RESERVE_REFILL_INTERVAL
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::{Priority, rt};

const REQUESTS_PER_TOKEN: usize = 10;
/// Limits the burst of retries after a long time without failures: one for each request that is in flight by default.
const EARNED_TOKENS_MAX: usize = 4096;
/// Enough for 50 callers to fail twice in one failover: on the old leader, and on a member without a leader.
const RESERVE_TOKENS: u32 = 100;
const RESERVE_REFILL_INTERVAL: Duration = Duration::from_millis(100);
/// Further requests fail at once: they would not get a token in time.
const WAITERS_MAX: usize = 4096;

pub(crate) struct RetryBudget {
    /// Requests whose share is not spent yet.
    credit: AtomicUsize,
    /// When the reserve will be full again.
    reserve_full_at: Mutex<rt::Instant>,
    token_earned: Notify,
    waiters: Semaphore,
    /// Held by the request that has waited longest.
    first_waiter: tokio::sync::Mutex<()>,
}

impl RetryBudget {
    pub(crate) fn new() -> Self {
        Self {
            credit: AtomicUsize::new(0),
            reserve_full_at: Mutex::new(rt::Instant::now()),
            token_earned: Notify::new(),
            waiters: Semaphore::new(WAITERS_MAX),
            first_waiter: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn record_request(&self) {
        let add = |credit| (credit < EARNED_TOKENS_MAX * REQUESTS_PER_TOKEN).then_some(credit + 1);
        if self.credit.fetch_update(Ordering::AcqRel, Ordering::Acquire, add) == Ok(REQUESTS_PER_TOKEN - 1) {
            self.token_earned.notify_waiters();
        }
    }

    /// Takes a token for a hedge, unless a retry waits for one.
    pub(crate) fn try_take_for_hedge(&self) -> bool {
        self.waiters.available_permits() == WAITERS_MAX && self.take_earned()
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
            if self.take_earned() {
                return;
            }
            let Err(refilled_at) = self.take_reserve() else { return };
            let _earned_or_refilled = rt::timeout_at(refilled_at, earned).await;
        }
    }

    fn take_earned(&self) -> bool {
        let spend = |credit: usize| credit.checked_sub(REQUESTS_PER_TOKEN);
        self.credit.fetch_update(Ordering::AcqRel, Ordering::Acquire, spend).is_ok()
    }

    /// Fails with the time of the next token.
    fn take_reserve(&self) -> Result<(), rt::Instant> {
        let now = rt::Instant::now();
        let mut full_at = self.reserve_full_at.lock();
        let missing = full_at.saturating_duration_since(now) + RESERVE_REFILL_INTERVAL;
        let excess = missing.saturating_sub(RESERVE_REFILL_INTERVAL * RESERVE_TOKENS);
        if !excess.is_zero() {
            return Err(now + excess);
        }
        *full_at = now + missing;
        Ok(())
    }
}

#[cfg(any(test, madsim))]
impl crate::Client {
    /// Plants a bug for tests: tokens never run out.
    pub fn ignore_retry_budget(&self) {
        self.core.budget.credit.store(usize::MAX / 2, Ordering::Release);
    }
}
