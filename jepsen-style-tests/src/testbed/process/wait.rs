//! Waits for a condition of another process, or for a signal.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

/// For anything that should take a second or two; the machine may be busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `query` until it returns `Ok`.
///
/// # Panics
/// After `limit`, with `what` and the last error.
pub async fn until<T, F, Fut>(limit: Duration, what: &str, mut query: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let begun = Instant::now();
    let mut reason = "never checked".to_owned();
    while begun.elapsed() < limit {
        // A paused process accepts connections without responding.
        match tokio::time::timeout(limit.saturating_sub(begun.elapsed()), query()).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(why)) => reason = why,
            Err(_) => reason = format!("check timed out; before: {reason}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    panic!("timeout: no {what} after {limit:?}: {reason}")
}

/// Runs `work` on a new runtime. After SIGINT or SIGTERM, drops it, which kills its processes, and returns `None`.
///
/// # Panics
/// If the runtime does not start.
pub fn block_on_until_signal<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut terminate = signal(SignalKind::terminate()).expect("a handler for SIGTERM");
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => None,
            _ = terminate.recv() => None,
            done = work => Some(done),
        }
    })
}
