//! openraft's async runtime: [`holdfast_base::rt`] with supervision of panics.
//!
//! openraft detects a failure of its core, but not a panic in its other tasks, for example one that replicates to a
//! follower. So a panic in any of them halts the node. Tasks inherit their node's [`Halt`] from the task that started
//! them.

use std::future::Future;
use std::io;
use std::time::Duration;

use holdfast_base::env::Halt;
use holdfast_base::rt::Rt;
use openraft_rt::{AsyncRuntime, OptionalSend};

tokio::task_local! {
    static HALT: Halt;
}

/// Runs `future`. A panic in any task that openraft starts from it halts the node.
pub async fn supervised<F: Future>(halt: Halt, future: F) -> F::Output {
    HALT.scope(halt, future).await
}

#[derive(Debug)]
pub struct RaftRuntime(Rt);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <Rt as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Rt as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Rt as AsyncRuntime>::Sleep;
    type Instant = <Rt as AsyncRuntime>::Instant;
    type TimeoutError = <Rt as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Rt as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Rt as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Rt as AsyncRuntime>::Mpsc;
    type Watch = <Rt as AsyncRuntime>::Watch;
    type Oneshot = <Rt as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Rt as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match HALT.try_with(Halt::clone) {
            Ok(halt) => Rt::spawn(supervised(halt.clone(), async move { halt.halt_on_panic("raft", future).await })),
            // Started by an outside call, such as a leader's append stream, which gets the error.
            Err(_) => Rt::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Rt::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Rt::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Rt::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Rt::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Rt::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Rt::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Rt::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Rt::spawn_blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn panic_in_a_nested_task_halts_the_node() {
        let (sender, mut reasons) = mpsc::unbounded_channel();
        let halt = Halt::new(move |reason| sender.send(reason.to_owned()).unwrap());
        let inner = async { RaftRuntime::spawn(async { panic!("lost") }).await };
        let outer = supervised(halt, async { RaftRuntime::spawn(inner).await }).await;
        outer.unwrap().unwrap_err();
        assert!(reasons.recv().await.unwrap().starts_with("task panicked: raft: lost"));
    }
}
