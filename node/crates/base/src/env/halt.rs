//! Fail-stop: ends a node that must not continue.
//!
//! ```text
//!   failed fsync, corrupt state, broken invariant --now()--------.
//!   a supervised task panics ------------------------------------+--> the reason is logged, the node ends
//!   a supervised task returns while the node is not stopping ----'    (exit code 70; a simulated node is dropped)
//!
//!   repaired data that is only read at startup --restart()--.
//!   the install of a snapshot has no space ------------------+--------> the reason is logged, the node starts again
//! ```
//!
//! Tasks that the node depends on are supervised, as it might seem healthy without them. Tasks for one request are not:
//! their caller detects a panic.

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::rt;

/// Delay after a supervised task has returned, so that another failure can report the real reason first.
const OTHER_REASON_WAIT: Duration = Duration::from_secs(1);

/// A switch that can be triggered once.
#[derive(Clone)]
pub struct Halt {
    inner: Arc<Inner>,
}

struct Inner {
    triggered: AtomicBool,
    /// Supervised tasks may return during a shutdown.
    stopping: AtomicBool,
    action: Box<dyn Fn(&str) + Send + Sync>,
    restart: Box<dyn Fn(&str) + Send + Sync>,
}

impl Halt {
    /// A node with this switch is not restarted, but halts with the reason.
    pub fn new(action: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let action = Arc::new(action);
        let same = Arc::clone(&action);
        Self::with_restart(move |reason| action(reason), move |reason| same(reason))
    }

    pub fn with_restart(
        action: impl Fn(&str) + Send + Sync + 'static,
        restart: impl Fn(&str) + Send + Sync + 'static,
    ) -> Self {
        let inner = Inner {
            triggered: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            action: Box::new(action),
            restart: Box::new(restart),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Only the first reason counts.
    pub fn trigger(&self, reason: &str) {
        if !self.inner.triggered.swap(true, Ordering::SeqCst) {
            super::sometimes!(NodeHalted);
            tracing::error!(event = "crash", reason, doc = "docs/runbooks/member-exits.md#halted", "node halted");
            (self.inner.action)(reason);
        }
    }

    /// Ends the node, which then starts again, unless it is stopping. `doc` is the section that explains the reason.
    pub fn restart(&self, reason: &str, doc: &str) {
        if !self.is_stopping() && !self.inner.triggered.swap(true, Ordering::SeqCst) {
            super::sometimes!(NodeRestartedItself);
            tracing::warn!(event = "member", reason, doc, "node restarting");
            (self.inner.restart)(reason);
        }
    }

    pub fn is_triggered(&self) -> bool {
        self.inner.triggered.load(Ordering::SeqCst)
    }

    /// Announces a shutdown, during which supervised tasks may return.
    pub fn announce_shutdown(&self) {
        self.inner.stopping.store(true, Ordering::SeqCst);
    }

    pub fn is_stopping(&self) -> bool {
        self.inner.stopping.load(Ordering::SeqCst)
    }

    /// A task that must run as long as the node: its panic or return halts the node.
    pub fn supervise(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let halt = self.clone();
        rt::spawn(async move {
            halt.halt_on_panic(name, task).await;
            if !halt.is_stopping() {
                rt::sleep(OTHER_REASON_WAIT).await;
            }
            if !halt.is_stopping() {
                halt.trigger(&format!("task ended: {name}"));
            }
        });
    }

    /// A task that may finish. Its panic halts the node.
    pub fn supervise_job(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> rt::JoinHandle<()> {
        let halt = self.clone();
        rt::spawn(async move { halt.halt_on_panic(name, task).await })
    }

    /// Like [`Halt::supervise_job`], on its own thread, for work that mostly blocks.
    pub fn supervise_worker(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let halt = self.clone();
        rt::spawn_thread(name, async move { halt.halt_on_panic(name, work).await })
    }

    /// A panic in `task` halts the node.
    pub async fn halt_on_panic<F: Future>(&self, name: &str, task: F) -> F::Output {
        match rt::catch_panic(task).await {
            Ok(output) => output,
            Err(panic) => {
                self.trigger(&format!("task panicked: {name}: {panic}"));
                panic.resume()
            }
        }
    }
}

impl fmt::Debug for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Halt").field("thrown", &self.is_triggered()).finish()
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::sync::oneshot;

    use super::*;

    fn halt() -> (Halt, oneshot::Receiver<String>) {
        let (sender, reason) = oneshot::channel();
        let halt_sender = Mutex::new(Some(sender));
        let action = move |reason: &str| halt_sender.lock().take().unwrap().send(reason.to_owned()).unwrap();
        (Halt::new(action), reason)
    }

    #[tokio::test]
    async fn task_panic_halts_the_node() {
        let (halt, reason) = halt();
        halt.supervise("expiry", async { panic!("no lease {}", 7) });
        let reason = reason.await.unwrap();
        assert!(reason.starts_with("task panicked: expiry: no lease 7"), "{reason}");
    }

    #[tokio::test]
    async fn returning_task_halts_the_node_unless_shutting_down() {
        let (halt, reason) = halt();
        halt.supervise("expiry", async {});
        assert_eq!(reason.await.unwrap(), "task ended: expiry");

        let (stopping, _) = self::halt();
        stopping.announce_shutdown();
        stopping.supervise("expiry", async {});
        stopping.supervise_job("publish", async {}).await.unwrap();
        let (failing, reason) = self::halt();
        failing.supervise("expiry", async {});
        failing.trigger("raft core stopped");
        assert_eq!(reason.await.unwrap(), "raft core stopped");
        assert!(!stopping.is_triggered());
    }

    #[test]
    fn thread_panic_halts_the_node() {
        let (halt, reason) = halt();
        halt.supervise_worker("flusher", async { panic!("no log") }).unwrap();
        assert!(reason.blocking_recv().unwrap().starts_with("task panicked: flusher: no log"));
    }
}
