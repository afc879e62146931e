//! Keeps the tasks of clients from delaying those of Raft.
//!
//! tokio runs ready tasks in the order of their wakeups, and meanwhile seldom polls the network. A heartbeat passes
//! several tasks on each member. Behind hundreds of busy connections, it could take longer than an election timeout.
//!
//! So a client's task that has waited or run long must take one of a few turns, and so must all others while no turn is
//! free. With its turn, a task yields once. tokio then runs the member's own tasks first, and polls the network.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::rt;

/// A longer wait for a thread shows congestion. Above the kernel's time slices, and far below an election timeout.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// A few tasks with longer polls hardly wait, but tokio runs 61 of those between two polls of the network.
const POLL_MAX: Duration = Duration::from_millis(1);
/// Polls of tasks that share the cost of one poll of the network.
const TURNS_PER_THREAD: usize = 4;

/// Starts the tasks of one listener. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RunQueue {
    turns: Option<Arc<Semaphore>>,
}

impl RunQueue {
    /// Its tasks run like the member's own.
    pub fn for_peers() -> Self {
        Self { turns: None }
    }

    pub fn for_clients() -> Self {
        Self::with_turns(tokio::runtime::Handle::current().metrics().num_workers() * TURNS_PER_THREAD)
    }

    fn with_turns(turns: usize) -> Self {
        Self { turns: Some(Arc::new(Semaphore::new(turns))) }
    }

    pub fn spawn(&self, task: BoxFuture<'static, ()>) {
        match &self.turns {
            Some(turns) => rt::spawn(run_in_turns(task, Arc::clone(turns), rt::now())),
            None => rt::spawn(task),
        };
    }
}

/// Must be a whole task, because it keeps its first waker.
async fn run_in_turns(mut task: BoxFuture<'static, ()>, turns: Arc<Semaphore>, spawned_at: rt::Instant) {
    let outer = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let wakeup = Arc::new(Wakeup { at: Mutex::new(Some(spawned_at)), outer });
    let waker = Waker::from(Arc::clone(&wakeup));
    let mut has_run_long = false;
    loop {
        let woken_at = *wakeup.at.lock();
        if let Some(woken_at) = woken_at {
            let is_congested = turns.available_permits() == 0 || rt::elapsed_since(woken_at) > WAIT_MAX;
            let _turn = if is_congested || has_run_long { wait_for_turn(&turns).await } else { None };
            *wakeup.at.lock() = None;
            let start = rt::now();
            if task.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            has_run_long = rt::elapsed_since(start) > POLL_MAX;
        }
        futures::pending!();
    }
}

async fn wait_for_turn(turns: &Semaphore) -> Option<SemaphorePermit<'_>> {
    let turn = turns.acquire().await.ok();
    rt::yield_now().await;
    turn
}

struct Wakeup {
    /// The first since the last poll began.
    at: Mutex<Option<rt::Instant>>,
    outer: Waker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        let mut at = self.at.lock();
        // A second wakeup would end the yield early.
        if at.is_none() {
            *at = Some(rt::now());
            drop(at);
            self.outer.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::mpsc;

    use super::*;

    const BUSY_TASKS: usize = 100;

    fn spin(time: Duration) {
        let start = rt::now();
        while rt::elapsed_since(start) < time {}
    }

    /// Returns the polls of busy tasks while ten other tasks run one after the other.
    async fn polls_during_ten_hops(queue: RunQueue) -> usize {
        let (polls, (ran, mut have_run)) = (Arc::new(AtomicUsize::new(0)), mpsc::channel(BUSY_TASKS));
        for _ in 0..BUSY_TASKS {
            let (polls, ran, mut own_polls) = (Arc::clone(&polls), ran.clone(), 0);
            queue.spawn(Box::pin(std::future::poll_fn(move |context| {
                spin(WAIT_MAX * 2 / BUSY_TASKS as u32);
                polls.fetch_add(1, Ordering::Relaxed);
                own_polls += 1;
                if own_polls == 3 {
                    ran.try_send(()).unwrap();
                }
                context.waker().wake_by_ref();
                if ran.is_closed() { Poll::Ready(()) } else { Poll::Pending }
            })));
        }
        let hops = rt::spawn(async move {
            for _ in 0..BUSY_TASKS {
                rt::timeout(Duration::from_secs(60), have_run.recv()).await.expect("no task starves");
            }
            let before = polls.load(Ordering::Relaxed);
            for _ in 0..10 {
                rt::spawn(async {}).await.unwrap();
            }
            polls.load(Ordering::Relaxed) - before
        });
        hops.await.unwrap()
    }

    #[tokio::test]
    async fn own_tasks_overtake_busy_clients() {
        let polls = polls_during_ten_hops(RunQueue::with_turns(4)).await;
        assert!(polls <= 20, "{polls} polls");
        assert!(polls_during_ten_hops(RunQueue::for_peers()).await >= 10 * BUSY_TASKS);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn neither_wakeups_nor_turns_are_lost() {
        let queue = RunQueue::with_turns(1);
        let turns = queue.turns.clone().unwrap();
        let congestion = turns.acquire().await.unwrap();
        queue.spawn(Box::pin(async { panic!("in its turn") }));
        let (sender, mut received) = mpsc::channel(1);
        for sender in std::iter::repeat_n(sender, BUSY_TASKS) {
            queue.spawn(Box::pin(async move {
                for _ in 0..100 {
                    sender.send(()).await.unwrap();
                }
            }));
        }
        rt::timeout(WAIT_MAX, received.recv()).await.expect_err("no task has a turn");
        drop(congestion);
        for _ in 0..100 * BUSY_TASKS {
            assert_eq!(rt::timeout(Duration::from_secs(60), received.recv()).await, Ok(Some(())));
        }
    }

    #[tokio::test]
    async fn timers_fire_between_long_polls() {
        let (polls, timer) = (Arc::new(AtomicUsize::new(0)), rt::sleep(POLL_MAX));
        let counted = Arc::clone(&polls);
        RunQueue::for_clients().spawn(Box::pin(std::future::poll_fn(move |context| {
            spin(2 * POLL_MAX);
            counted.fetch_add(1, Ordering::Relaxed);
            context.waker().wake_by_ref();
            Poll::Pending
        })));
        timer.await;
        assert!(polls.load(Ordering::Relaxed) < 10, "{polls:?} polls");
    }
}
