//! Runs a function on many threads, for state that only its own thread can reach, such as an allocator's pages.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

static WORK: Mutex<fn()> = Mutex::new(|| ());
static SENT_COUNT: AtomicU64 = AtomicU64::new(0);
static SENT: Notify = Notify::const_new();

thread_local! {
    /// [`SENT_COUNT`] at this thread's last check.
    static SEEN_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Has each thread of [`super::spawn_thread`] run `work` when its future is pending, and other threads when they call
/// [`run_broadcast`]. Does not wait for them. A thread that is late runs only the newest work.
pub fn broadcast(work: fn()) {
    *WORK.lock() = work;
    SENT_COUNT.fetch_add(1, Ordering::SeqCst);
    SENT.notify_waiters();
}

/// Runs the work of the last [`broadcast`], unless this thread has done so.
pub fn run_broadcast() {
    let count = SENT_COUNT.load(Ordering::SeqCst);
    if SEEN_COUNT.replace(count) != count {
        let work = *WORK.lock();
        work();
    }
}

/// For the only future of a thread.
pub(super) async fn with_broadcasts(main: impl Future<Output = ()>) {
    let listen = async {
        loop {
            let next = SENT.notified();
            run_broadcast();
            next.await;
        }
    };
    tokio::select! {
        biased;
        () = main => {}
        () = listen => {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rt;

    #[tokio::test]
    async fn waiting_thread_runs_each_broadcast_once() {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        static HAS_RUN: Notify = Notify::const_new();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let (end, ended) = tokio::sync::oneshot::channel();
        let main = async {
            let _closed = stopped.await;
            run_broadcast();
            end.send(()).unwrap();
        };
        rt::spawn_thread("listener", main).unwrap();
        for _ in 0..3 {
            broadcast(|| {
                if std::thread::current().name() == Some("listener") {
                    RUNS.fetch_add(1, Ordering::Relaxed);
                    HAS_RUN.notify_one();
                }
            });
            rt::timeout(Duration::from_secs(30), HAS_RUN.notified()).await.unwrap();
        }
        drop(stop);
        ended.await.unwrap();
        assert_eq!(RUNS.load(Ordering::Relaxed), 3);
    }
}
