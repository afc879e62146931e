//! Keeps the tasks of clients from delaying those of Raft.
//!
//! tokio runs ready tasks in the order of their wakeups, and meanwhile seldom polls the network. A heartbeat passes
//! several tasks on each member. Behind hundreds of busy connections, it could take longer than an election timeout.
//!
//! So a client's task that has waited or run long must take one of a few turns, and so must all others while no turn is
//! free. With its turn, a task yields once. tokio then runs the member's own tasks first, and polls the network.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_base::rt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A longer wait for a thread shows congestion. Above the kernel's time slices, and far below an election timeout.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// A few tasks with longer polls hardly wait, but tokio runs 61 of those between two polls of the network.
const POLL_MAX: Duration = Duration::from_millis(1);
/// Polls of tasks that share the cost of one poll of the network.
const TURNS_PER_THREAD: usize = 4;

/// Starts the tasks of a listener, or of one of its connections. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RunQueue {
    turns: Arc<Semaphore>,
    is_for_clients: Arc<AtomicBool>,
}

impl RunQueue {
    /// Its tasks run like the member's own.
    pub fn for_peers() -> Self {
        Self { is_for_clients: Arc::default(), ..Self::for_clients() }
    }

    pub fn for_clients() -> Self {
        Self::with_turns(tokio::runtime::Handle::current().metrics().num_workers() * TURNS_PER_THREAD)
    }

    fn with_turns(turns: usize) -> Self {
        Self { turns: Arc::new(Semaphore::new(turns)), is_for_clients: Arc::new(true.into()) }
    }

    /// Shares the turns of this queue, but not the effect of [`Self::set_for_clients`].
    pub fn for_connection(&self) -> Self {
        Self { turns: Arc::clone(&self.turns), is_for_clients: Arc::new(self.is_for_clients().into()) }
    }

    pub fn is_for_clients(&self) -> bool {
        self.is_for_clients.load(Ordering::Relaxed)
    }

    /// Makes later tasks take turns.
    pub fn set_for_clients(&self) {
        self.is_for_clients.store(true, Ordering::Relaxed);
    }

    pub fn spawn(&self, task: BoxFuture<'static, ()>) {
        if self.is_for_clients() {
            rt::spawn(run_in_turns(task, Arc::clone(&self.turns), rt::now()));
        } else {
            rt::spawn(task);
        }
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
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::mpsc;
    use tonic::body::Body;
    use tower::ServiceExt as _;

    use super::*;
    use crate::net::{self, Dialer};

    const BUSY_TASKS: usize = 100;

    fn spin(time: Duration) {
        let start = rt::now();
        while rt::elapsed_since(start) < time {}
    }

    /// Returns the polls of busy tasks while ten other tasks run one after the other.
    async fn polls_during_ten_hops(spawn: impl Fn(BoxFuture<'static, ()>)) -> usize {
        let (polls, (ran, mut have_run)) = (Arc::new(AtomicUsize::new(0)), mpsc::channel(BUSY_TASKS));
        for _ in 0..BUSY_TASKS {
            let (polls, ran, mut own_polls) = (Arc::clone(&polls), ran.clone(), 0);
            spawn(Box::pin(std::future::poll_fn(move |context| {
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

    /// Serves a port. The result runs each task as a call with `header`, all on one connection.
    async fn spawn_as_call(is_peer_port: bool, header: &'static str) -> impl Fn(BoxFuture<'static, ()>) {
        let tasks = Arc::new(Mutex::new(Vec::<BoxFuture<'static, ()>>::new()));
        let uncalled = Arc::clone(&tasks);
        let handler =
            net::Handler::new(move |_| uncalled.lock().pop().unwrap().map(|()| Ok(http::Response::default())).boxed());
        let bound = net::bind(([127, 0, 0, 1], 0).into(), None).await.unwrap();
        let channel = net::connect(&format!("http://{}", bound.local_addr().unwrap()), &Dialer::default()).unwrap();
        let options = net::ServerOptions { is_peer_port, streams_max: None, ..crate::net::server::tests::options(10) };
        rt::spawn(net::serve(bound, handler, options, std::future::pending()));
        move |task| {
            tasks.lock().push(task);
            rt::spawn(
                channel.clone().oneshot(http::Request::post("/").header(header, "").body(Body::empty()).unwrap()),
            );
        }
    }

    #[tokio::test]
    async fn own_tasks_overtake_busy_clients_on_both_ports() {
        for (is_peer_port, header) in [(false, "other"), (true, net::PROXIED_CALL)] {
            let polls = polls_during_ten_hops(spawn_as_call(is_peer_port, header).await).await;
            assert!(polls <= 20, "{header}: {polls} polls");
        }
    }

    #[tokio::test]
    async fn calls_of_peers_take_no_turns() {
        assert!(polls_during_ten_hops(spawn_as_call(true, "other").await).await >= 10 * BUSY_TASKS);
        let listener = RunQueue::for_peers();
        listener.for_connection().set_for_clients();
        assert!(!listener.for_connection().is_for_clients());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn neither_wakeups_nor_turns_are_lost() {
        let queue = RunQueue::with_turns(1);
        let turns = Arc::clone(&queue.turns);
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
