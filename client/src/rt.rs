//! The async runtime: spawning, time and randomness.
//!
//! All other modules use `crate::rt::…`, so that Holdfast's simulator can replace clock and scheduler here.

use std::future::Future;

#[cfg(madsim)]
pub use madsim::time::{Instant, sleep, sleep_until, timeout};
#[cfg(madsim)]
use madsim::{rand::random, task};
#[cfg(not(madsim))]
pub(crate) use tokio::time::timeout_at;
#[cfg(not(madsim))]
pub use tokio::time::{Instant, sleep, sleep_until, timeout};
#[cfg(not(madsim))]
use {rand::random, tokio::task};

#[cfg(madsim)]
pub(crate) async fn timeout_at<F: Future>(
    deadline: Instant,
    future: F,
) -> Result<F::Output, madsim::time::error::Elapsed> {
    timeout(time_until(deadline), future).await
}

/// The time left until `deadline`; zero if it has passed.
pub fn time_until(deadline: Instant) -> std::time::Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// A background task that is aborted when its handle is dropped.
#[derive(Debug)]
pub struct Task(task::JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs `future` until it ends or the handle is dropped.
#[must_use]
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Task {
    Task(task::spawn(future))
}

/// Lets the other tasks that are ready run first.
pub(crate) async fn yield_now() {
    task::yield_now().await;
}

/// Runs `future` to completion; it must have its own time limit.
pub fn spawn_detached(future: impl Future<Output = ()> + Send + 'static) {
    drop(task::spawn(future));
}

/// Runs `future` to completion, even if the caller stops waiting. `None` if the runtime ended first.
pub(crate) async fn spawn_and_wait<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Option<T> {
    task::spawn(future).await.ok()
}

/// Runs `work` on a thread that may block, even if the caller stops waiting. `None` if the runtime ended first.
#[cfg(feature = "outbox")]
pub(crate) async fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

/// Like [`spawn_detached`], but does nothing without a runtime, as may happen in a destructor.
pub(crate) fn spawn_if_running(future: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        drop(runtime.spawn(future));
    }
}

/// A random number in `[0, 1)`, for jitter and for the first choice of an endpoint.
#[cfg(not(test))]
pub(crate) fn random_fraction() -> f64 {
    random()
}

/// A number that no other client chooses.
pub(crate) fn random_id() -> u128 {
    random()
}

#[cfg(test)]
pub(crate) use seeded::{random_fraction, set_seed};

/// In tests, one seed gives one run.
#[cfg(test)]
mod seeded {
    use std::cell::RefCell;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    thread_local! {
        static RANDOM: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
    }

    pub(crate) fn set_seed(seed: u64) {
        RANDOM.set(StdRng::seed_from_u64(seed));
    }

    pub(crate) fn random_fraction() -> f64 {
        RANDOM.with_borrow_mut(RngExt::random)
    }
}
