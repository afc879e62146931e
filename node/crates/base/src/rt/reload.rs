//! Makes the tasks that read certificates or write logs open their files again. The program does that on SIGHUP.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

static REQUEST_COUNT: AtomicU64 = AtomicU64::new(0);
static REQUESTED: Notify = Notify::const_new();

/// Wakes all [`ReloadRequests`] of this process.
pub fn request_reload() {
    REQUEST_COUNT.fetch_add(1, Ordering::AcqRel);
    REQUESTED.notify_waiters();
}

/// The requests that one task has yet to handle.
pub struct ReloadRequests {
    handled_count: u64,
}

impl ReloadRequests {
    pub fn from_now() -> Self {
        Self { handled_count: REQUEST_COUNT.load(Ordering::Acquire) }
    }

    /// Resolves once for all requests since it last did. Loses none if it is canceled.
    pub async fn next(&mut self) {
        loop {
            let requested = REQUESTED.notified();
            let count = REQUEST_COUNT.load(Ordering::Acquire);
            if std::mem::replace(&mut self.handled_count, count) != count {
                return;
            }
            requested.await;
        }
    }
}
