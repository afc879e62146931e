//! The simulated runtime: madsim, with a clock per node that a nemesis can skew.
//!
//! madsim's global clock determines each node's: `local = l0 + (global - g0) * rate`. All time comes from here, so
//! elections and leases are skewed too.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::io;
use std::ops::ControlFlow;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};

use madsim::task::NodeId;
use madsim::time::TimeHandle;
use openraft_rt::{AsyncRuntime, OptionalSend};

use super::sim_watch::SimWatch;

pub use madsim::task::JoinHandle;
pub use madsim::time::Sleep;

const TRUE_RATE_PPM: u64 = 1_000_000;
/// Clock reads per simulated second, over all nodes. Normal runs need some ten thousand; a livelock exceeds any limit.
const CLOCK_READS_PER_SECOND_MAX: u64 = 3_000_000;
/// How often blocked work checks whether its disk or thread is still stalled.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Conditions that differ between nodes.
#[derive(Clone, Copy, Debug)]
struct NodeConditions {
    /// When the rate last changed, by the global clock.
    since_global_ns: u64,
    /// The same moment on the node's clock.
    since_local_ns: u64,
    /// Local nanoseconds per million global ones.
    rate_ppm: u64,
    /// Total offset of the wall clock.
    wall_offset_ms: i64,
    /// The longest duration of blocking work.
    disk_latency_max: Duration,
    /// Blocking work does not start.
    is_disk_stalled: bool,
    /// The name of a thread that does not run.
    stalled_thread: Option<&'static str>,
    /// What each row costs a read of a client. `None`: reads take no time, and have no queues.
    row_read_time: Option<Duration>,
    /// For each kind of unsent responses.
    response_bytes_max: usize,
}

impl Default for NodeConditions {
    fn default() -> Self {
        Self {
            since_global_ns: 0,
            since_local_ns: 0,
            rate_ppm: TRUE_RATE_PPM,
            wall_offset_ms: 0,
            disk_latency_max: Duration::from_micros(1500),
            is_disk_stalled: false,
            stalled_thread: None,
            row_read_time: None,
            response_bytes_max: usize::MAX,
        }
    }
}

impl NodeConditions {
    fn local_ns(&self, global_ns: u64) -> u64 {
        let passed = u128::from(global_ns - self.since_global_ns) * u128::from(self.rate_ppm);
        self.since_local_ns + u64::try_from(passed / u128::from(TRUE_RATE_PPM)).unwrap_or(u64::MAX)
    }
}

// One thread runs one simulation.
thread_local! {
    static NODE_CONDITIONS: RefCell<BTreeMap<NodeId, NodeConditions>> = const { RefCell::new(BTreeMap::new()) };
    /// The current second, and the number of clock reads in it.
    static CLOCK_READS: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

fn global_ns() -> u64 {
    ns_of(&TimeHandle::current())
}

fn ns_of(time: &TimeHandle) -> u64 {
    u64::try_from(time.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

fn conditions_of(node: NodeId) -> NodeConditions {
    NODE_CONDITIONS.with(|all| all.borrow().get(&node).copied().unwrap_or_default())
}

fn current_conditions() -> NodeConditions {
    conditions_of(madsim::plugin::node())
}

fn update_conditions(node: NodeId, change: impl FnOnce(&mut NodeConditions)) {
    let mut surroundings = conditions_of(node);
    change(&mut surroundings);
    NODE_CONDITIONS.with(|all| all.borrow_mut().insert(node, surroundings));
}

/// Sets the speed of `node`'s monotonic clock, in parts per million.
pub fn set_clock_rate(node: NodeId, ppm: u64) {
    let global_ns = global_ns();
    update_conditions(node, |s| {
        s.since_local_ns = s.local_ns(global_ns);
        s.since_global_ns = global_ns;
        s.rate_ppm = ppm;
    });
}

/// Steps `node`'s wall clock, not its monotonic one.
pub fn bump_wall(node: NodeId, ms: i64) {
    update_conditions(node, |s| s.wall_offset_ms += ms);
}

/// Sets the maximum duration of blocking work on `node`, mainly disk access.
pub fn set_disk_latency(node: NodeId, longest: Duration) {
    update_conditions(node, |s| s.disk_latency_max = longest);
}

/// Makes the reads of clients on `node` take this long for each row. Once for each node.
pub fn set_row_read_time(node: NodeId, time: Duration) {
    update_conditions(node, |s| s.row_read_time = Some(time));
}

pub(super) fn row_read_time() -> Option<Duration> {
    current_conditions().row_read_time
}

/// Limits the memory for each kind of unsent responses on `node`. Call it before [`set_row_read_time`].
pub fn set_response_bytes_max(node: NodeId, bytes: usize) {
    update_conditions(node, |s| s.response_bytes_max = bytes);
}

pub(super) fn response_bytes_max() -> usize {
    current_conditions().response_bytes_max
}

/// Stops or resumes blocking work on `node`, mainly disk access.
pub fn set_disk_stalled(node: NodeId, hangs: bool) {
    update_conditions(node, |s| s.is_disk_stalled = hangs);
}

/// Stops the thread with this name on `node`, or resumes it with `None`. All other work goes on.
pub fn set_stalled_thread(node: NodeId, name: Option<&'static str>) {
    update_conditions(node, |s| s.stalled_thread = name);
}

pub fn wall_unix_ms() -> u64 {
    // As in `Instant::now`.
    let Some(time) = TimeHandle::try_current() else { return 0 };
    let now = time.now_time().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    u64::try_from(ms.saturating_add(current_conditions().wall_offset_ms)).unwrap_or(0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(u64);

pub(super) fn since_origin() -> Duration {
    Duration::from_nanos(super::now().0)
}

fn as_ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(as_ns(duration)))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(as_ns(duration)))
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;
    fn sub(self, other: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(other.0))
    }
}

impl openraft_rt::Instant for Instant {
    fn now() -> Self {
        // Called by destructors after the simulation too, where a panic would abort the process.
        let Some(time) = TimeHandle::try_current() else { return Self(0) };
        let global_ns = ns_of(&time);
        check_livelock(global_ns / 1_000_000_000);
        Self(current_conditions().local_ns(global_ns))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration.as_nanos().try_into().ok()?).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration.as_nanos().try_into().ok()?).map(Self)
    }
}

/// Ends livelocks, which would otherwise run forever.
fn check_livelock(second: u64) {
    CLOCK_READS.with(|clock_reads| {
        let (of, count) = clock_reads.get();
        let count = if of == second { count + 1 } else { 1 };
        clock_reads.set((second, count));
        assert!(
            count < CLOCK_READS_PER_SECOND_MAX,
            "livelock: time does not advance, {count} clock reads in second {second}"
        );
    });
}

/// By this node's own clock.
pub fn sleep(duration: Duration) -> Sleep {
    let global_ns = duration.as_nanos() * u128::from(TRUE_RATE_PPM) / u128::from(current_conditions().rate_ppm.max(1));
    madsim::time::sleep(Duration::from_nanos(u64::try_from(global_ns).unwrap_or(u64::MAX)))
}

#[derive(Debug)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadline has elapsed")
    }
}

impl std::error::Error for Elapsed {}

pub struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        match Pin::new(&mut self.sleep).poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(Elapsed)),
            Poll::Pending => Poll::Pending,
        }
    }
}

pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout { future: Box::pin(future), sleep: sleep(duration) }
}

pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    madsim::task::spawn(future)
}

/// Lets all other ready tasks run.
pub async fn yield_now() {
    madsim::task::yield_now().await;
}

/// Runs blocking work inline, after a simulated disk delay. A crash during the delay prevents it.
pub async fn spawn_blocking<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    simulate_disk_latency().await;
    Ok(work())
}

/// Threads are simulated by tasks, which must not wait for one another without `await`.
pub const HAS_THREADS: bool = false;

/// See [`HAS_THREADS`].
pub fn spawn_thread<F>(name: &str, work: F) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let (name, mut work) = (name.to_owned(), Box::pin(work));
    let mut run_until_stalled = move |context: &mut Context<'_>| match current_conditions().stalled_thread {
        Some(stalled) if stalled == name => Poll::Ready(ControlFlow::Continue(())),
        _ => work.as_mut().poll(context).map(ControlFlow::Break),
    };
    spawn(async move {
        while std::future::poll_fn(&mut run_until_stalled).await.is_continue() {
            sleep(STALL_POLL_INTERVAL).await;
        }
    });
    Ok(())
}

/// Simulated threads have no priorities. All share the simulator's own thread.
pub fn lower_thread_priority(_priority: super::ThreadPriority) {}

/// For blocking work inside [`spawn_thread`].
pub async fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    simulate_disk_latency().await;
    work()
}

/// Sleeps inside [`spawn_thread`].
pub async fn sleep_blocking(duration: Duration) {
    sleep(duration).await;
}

/// Simulates the delay of the disk.
async fn simulate_disk_latency() {
    use madsim::rand::Rng;
    let longest_us = u64::try_from(current_conditions().disk_latency_max.as_micros()).unwrap_or(u64::MAX);
    let pause_us = madsim::rand::thread_rng().gen_range(longest_us / 5..=longest_us);
    sleep(Duration::from_micros(pause_us)).await;
    while current_conditions().is_disk_stalled {
        sleep(STALL_POLL_INTERVAL).await;
    }
}

/// madsim's seeded generator (rand 0.8) for openraft (rand 0.10).
pub struct SimRng;

impl rand_core::TryRng for SimRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        use madsim::rand::RngCore;
        Ok(madsim::rand::thread_rng().next_u32())
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        use madsim::rand::RngCore;
        Ok(madsim::rand::thread_rng().next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        use madsim::rand::RngCore;
        madsim::rand::thread_rng().fill_bytes(bytes);
        Ok(())
    }
}

#[derive(Debug)]
pub struct Rt;

impl AsyncRuntime for Rt {
    type JoinError = madsim::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SimRng;
    // First in, first out, without randomness.
    type Mpsc = openraft_rt_tokio::TokioMpsc;
    type Oneshot = openraft_rt_tokio::TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = openraft_rt_tokio::TokioMutex<T>;
    type Watch = SimWatch;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        sleep(deadline - super::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Instant, future: F) -> Self::Timeout<R, F> {
        timeout(deadline - super::now(), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> SimRng {
        SimRng
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        // The simulator drives all tasks.
        futures::executor::block_on(future)
    }

    // The default spawns a thread, which madsim rejects.
    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(work)
    }
}
