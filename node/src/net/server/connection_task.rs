//! Runs a connection and its calls in one task.
//!
//! hyper starts a task for each call. A short call and its connection then wake each other across threads, and
//! responses that are ready together leave in separate writes. Here they take turns on one thread.
//!
//! When [`TIME_SLICE`] or tokio's budget is used up, the running call and all that are ready move to tasks of their
//! own. So a costly call delays its connection for one poll only, and a busy connection can use all cores.
//!
//! A call that has moved comes back after a short poll and a pause. Otherwise every watch stream would leave sooner or
//! later, and each event would then need a write for each stream.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::rt;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::net::limits::run_queue::RunQueue;

/// Enough for about ten gets.
const TIME_SLICE: Duration = Duration::from_micros(300);
/// A moved call that has waited this long is not busy.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Calls that arrive at once. Further ones start in tasks of their own.
const NEW_CALLS_MAX: usize = 32;

type Call = BoxFuture<'static, ()>;

/// Passes the calls of a connection to its [`ConnectionTask`].
#[derive(Clone, Debug)]
pub struct CallExecutor {
    new_calls: mpsc::Sender<Call>,
    queue: RunQueue,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        match self.new_calls.try_reserve() {
            Ok(slot) => slot.send(Box::pin(call)),
            Err(_full) => self.queue.spawn(run_apart(Box::pin(call), self.new_calls.downgrade())),
        }
    }
}

pub struct ConnectionTask {
    new_calls: mpsc::Receiver<Call>,
    /// For the calls that come back.
    home: mpsc::WeakSender<Call>,
    time_slice: Duration,
    queue: RunQueue,
}

impl ConnectionTask {
    /// `queue` starts the calls that move to tasks of their own.
    pub fn new(queue: RunQueue) -> (Self, CallExecutor) {
        let (sender, new_calls) = mpsc::channel(NEW_CALLS_MAX);
        let task = Self { new_calls, home: sender.downgrade(), time_slice: TIME_SLICE, queue: queue.clone() };
        (task, CallExecutor { new_calls: sender, queue })
    }

    /// Ends when the connection and its calls have ended, and the executor is dropped.
    pub async fn run(mut self, connection: BoxFuture<'static, ()>) {
        let slice_end = Mutex::new(rt::now());
        let is_slice_over = || rt::now() >= *slice_end.lock() || !tokio::task::coop::has_budget_remaining();
        let move_out = |call| self.queue.spawn(run_apart(call, self.home.clone()));
        let mut running = FuturesUnordered::from_iter([connection.left_future()]);
        let mut poll_round = |context: &mut Context<'_>| {
            let is_closed = loop {
                match self.new_calls.poll_recv(context) {
                    Poll::Ready(Some(call)) => running.push(run_call(call, &is_slice_over, &move_out).right_future()),
                    none => break none.is_ready(),
                }
            };
            while running.poll_next_unpin(context) == Poll::Ready(Some(())) {}
            if is_closed && running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        };
        let wakeups = Arc::new(Wakeups::default());
        let waker = Waker::from(Arc::clone(&wakeups));
        poll_fn(|context| {
            wakeups.task.register(context.waker());
            *slice_end.lock() = rt::now() + self.time_slice;
            loop {
                wakeups.begin_round();
                let result = poll_round(&mut Context::from_waker(&waker));
                if result.is_ready() || wakeups.try_become_idle() {
                    return result;
                }
                if is_slice_over() {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        })
        .await;
    }
}

/// Ends when the call has ended or moved. As in a task of its own, a panic ends only the call, and the hook logs it.
fn run_call(call: Call, must_move: impl Fn() -> bool, move_out: impl Fn(Call)) -> impl Future<Output = ()> {
    let mut call = Some(call);
    let mut poll = move |context: &mut Context<'_>| {
        let mut running = call.take().expect("it is not polled after its end");
        if !must_move() && running.poll_unpin(context).is_ready() {
            return Poll::Ready(());
        }
        if must_move() {
            move_out(running);
            return Poll::Ready(());
        }
        call = Some(running);
        Poll::Pending
    };
    poll_fn(move |context| rt::catch_unwind(|| poll(context)).unwrap_or(Poll::Ready(())))
}

/// Runs a call in a task of its own, until it ends or goes back to its connection.
fn run_apart(call: Call, home: mpsc::WeakSender<Call>) -> Call {
    let (mut call, mut short_poll_end) = (Some(call), None);
    Box::pin(poll_fn(move |context| {
        let (mut running, start) = (call.take().expect("it is not polled after its end"), rt::now());
        if short_poll_end.is_some_and(|end| start - end >= PAUSE_MIN)
            && let Some(slot) = home.upgrade().and_then(|home| home.try_reserve_owned().ok())
        {
            slot.send(running);
            return Poll::Ready(());
        }
        if running.poll_unpin(context).is_ready() {
            return Poll::Ready(());
        }
        (call, short_poll_end) = (Some(running), Some(rt::now()).filter(|end| *end - start < TIME_SLICE));
        Poll::Pending
    }))
}

/// Passes wakeups on only while the task is idle. For a running task, tokio would wake another thread.
#[derive(Default)]
struct Wakeups {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wakeups {
    const IDLE: u8 = 0;
    const POLLING: u8 = 1;
    const WOKEN: u8 = 2;

    fn begin_round(&self) {
        // Not a store, because the round must see what came before the last wakeup.
        self.state.swap(Self::POLLING, Ordering::AcqRel);
    }

    /// Fails after a wakeup during the round.
    fn try_become_idle(&self) -> bool {
        self.state.compare_exchange(Self::POLLING, Self::IDLE, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        if self.state.swap(Self::WOKEN, Ordering::AcqRel) == Self::IDLE {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Returns what the connection returns, after its task has ended.
    async fn serve<F>(time_slice: Duration, connection: impl FnOnce(CallExecutor) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (task, calls) = ConnectionTask::new(RunQueue::for_clients());
        let (connection, result) = connection(calls).remote_handle();
        let task = rt::spawn(ConnectionTask { time_slice, ..task }.run(connection.boxed()));
        rt::timeout(LONG, task).await.expect("the task ends").unwrap();
        result.await
    }

    /// Makes `count` calls at once. Returns how many of them ran in this task.
    async fn count_local(calls: CallExecutor, count: usize) -> usize {
        let (started, ids): (Vec<_>, Vec<_>) = (0..count).map(|_| async { tokio::task::id() }.remote_handle()).unzip();
        started.into_iter().for_each(|call| calls.execute(call));
        futures::future::join_all(ids).await.into_iter().filter(|id| *id == tokio::task::id()).count()
    }

    #[tokio::test]
    async fn calls_share_the_task_within_its_limits() {
        assert_eq!(serve(LONG, |calls| count_local(calls, 5)).await, 5);
        assert_eq!(serve(LONG, |calls| count_local(calls, 500)).await, NEW_CALLS_MAX);
        assert_eq!(serve(Duration::ZERO, |calls| count_local(calls, 5)).await, 0);
    }

    /// Whether a call is in another task after `work` and a wait.
    async fn moves_after(time_slice: Duration, work: impl Future<Output = ()> + Send + 'static) -> bool {
        let (call, id) = work.then(|()| rt::yield_now()).map(|()| tokio::task::id()).remote_handle();
        let connection = |calls: CallExecutor| async move {
            calls.execute(call);
            id.await != tokio::task::id()
        };
        serve(time_slice, connection).await
    }

    #[tokio::test]
    async fn costly_call_continues_in_its_own_task() {
        assert!(!moves_after(LONG, async {}).await);
        let slice = Duration::from_millis(50);
        assert!(moves_after(slice, rt::sleep_blocking(slice)).await);
    }

    /// In paused time, no poll is long.
    #[tokio::test(start_paused = true)]
    async fn busy_call_moves_and_comes_back_after_a_pause() {
        let spending = || futures::stream::iter(0..1000).for_each(|_| tokio::task::coop::consume_budget());
        assert!(moves_after(LONG, spending()).await);
        assert!(!moves_after(LONG, spending().then(|()| rt::sleep(PAUSE_MIN))).await);
    }

    #[tokio::test]
    async fn panic_ends_only_its_call() {
        let connection = |calls: CallExecutor| {
            calls.execute(async { panic!("a broken call") });
            count_local(calls, 1)
        };
        assert_eq!(serve(LONG, connection).await, 1);
    }

    #[tokio::test]
    async fn call_outlives_its_connection() {
        let (call, finished) = rt::sleep(Duration::from_millis(5)).remote_handle();
        serve(LONG, |calls| async move { calls.execute(call) }).await;
        finished.await;
    }

    #[tokio::test]
    async fn busy_connection_lets_other_tasks_run() {
        let connection = |_| async {
            let other = rt::spawn(async {});
            poll_fn(|context| {
                context.waker().wake_by_ref();
                if other.is_finished() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        };
        serve(TIME_SLICE, connection).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wakeup_from_another_thread_is_lost() {
        let (requests, received) = std::sync::mpsc::sync_channel::<oneshot::Sender<()>>(1);
        let answering = rt::spawn_blocking(move || received.iter().for_each(|answer| answer.send(()).unwrap()));
        let connection = |calls: CallExecutor| async move {
            for _ in 0..5000 {
                let (answer, answered) = oneshot::channel();
                let (call, finished) = answered.remote_handle();
                calls.execute(call);
                requests.send(answer).unwrap();
                finished.await.unwrap();
            }
        };
        tokio::join!(serve(TIME_SLICE, connection), answering).1.unwrap();
    }
}
