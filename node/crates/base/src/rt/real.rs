//! The real runtime: tokio.

// Implements the replacements for banned calls.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::future::Future;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{InjectedFault, ThreadPriority};

pub use openraft_rt_tokio::{TokioInstant as Instant, TokioRuntime as Rt};
pub use tokio::task::JoinHandle;
pub use tokio::time::error::Elapsed;
pub use tokio::time::{Sleep, Timeout};

/// Whether [`spawn_thread`] starts threads that may block.
pub const HAS_THREADS: bool = true;

/// The monotonic clock, from a moment that is the same for the whole node.
pub(super) fn since_origin() -> Duration {
    static ORIGIN: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    ORIGIN.elapsed()
}

pub fn sleep(duration: Duration) -> Sleep {
    tokio::time::sleep(duration)
}

pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    tokio::time::timeout(duration, future)
}

pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(future)
}

/// Runs all other ready tasks, and polls the network.
pub async fn yield_now() {
    tokio::task::yield_now().await;
}

/// Runs the node's own blocking work outside the async threads. Fails only if it panicked.
///
/// Only for work whose amount does not depend on clients: log, apply and snapshots need these threads. Clients' work
/// runs in a pool, see [`super::reads`].
pub async fn spawn_blocking<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        // The runtime is being dropped, and this task with it.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        done => done.map_err(|error| io::Error::other(format!("blocking task failed: {error}"))),
    }
}

/// Runs a mostly blocking loop on its own thread. It may await channels and spawn tasks, but not await timers.
pub fn spawn_thread<F>(name: &str, work: F) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let runtime = tokio::runtime::Handle::try_current().ok();
    let run = move || {
        let _entered = runtime.as_ref().map(tokio::runtime::Handle::enter);
        futures::executor::block_on(super::broadcast::with_broadcasts(work));
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(|_detached| ())
}

/// Lets other threads go first. Of its effects, a further call undoes only the choice of cores. For work inside
/// [`spawn_thread`].
#[cfg(target_os = "linux")]
pub fn lower_thread_priority(priority: ThreadPriority) {
    become_preemptible();
    choose_cores(priority);
    if priority >= ThreadPriority::IdleDisk {
        use_idle_disk_time();
    }
}

#[cfg(not(target_os = "linux"))]
pub fn lower_thread_priority(_priority: ThreadPriority) {}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no call for it")]
fn use_idle_disk_time() {
    const WHO_THREAD: libc::c_int = 1;
    const CLASS_IDLE: libc::c_int = 3 << 13;
    // SAFETY: the call takes numbers only, and 0 means the calling thread. A failure changes nothing.
    let _failed = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_THREAD, 0, CLASS_IDLE) };
}

/// This thread preempts no other. Since Linux 6.12, the others also preempt it, because their time slice is shorter.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no call for it")]
fn become_preemptible() {
    const SLICE_NS: u64 = 20_000_000;
    // SAFETY: `sched_attr` has only numbers, and outlives the call. A failure changes nothing.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        attributes.size = size_of_val(&attributes) as u32;
        attributes.sched_policy = libc::SCHED_BATCH as u32;
        attributes.sched_nice = libc::getpriority(libc::PRIO_PROCESS, 0);
        attributes.sched_runtime = SLICE_NS;
        let _failed = libc::syscall(libc::SYS_sched_setattr, 0, &raw mut attributes, 0);
    }
}

/// Keeps a background thread off one core. All members on a machine choose the same, so that it stays free.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no call for it")]
fn choose_cores(priority: ThreadPriority) {
    const BYTES: usize = size_of::<libc::cpu_set_t>();
    // SAFETY: zeros are the empty set, which outlives the calls, and all numbers of cores are within its size.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        // Those of the main thread, because the thread that started this one may have left a core already.
        let _stays_empty = libc::sched_getaffinity(libc::getpid(), BYTES, &raw mut cores);
        if priority >= ThreadPriority::Background
            && let Some(first) = (0..BYTES * 8).find(|core| libc::CPU_ISSET(*core, &cores))
        {
            libc::CPU_CLR(first, &mut cores);
        }
        let _fails_without_a_core = libc::sched_setaffinity(0, BYTES, &raw const cores);
    }
}

/// For blocking work inside [`spawn_thread`].
pub async fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Sleeps inside [`spawn_thread`].
pub async fn sleep_blocking(duration: Duration) {
    std::thread::sleep(duration);
}

/// May jump: only for timestamps and display.
pub fn wall_unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let behind = match super::injected_fault() {
        Some(InjectedFault::ClockBehind(offset)) => offset,
        _ => Duration::ZERO,
    };
    u64::try_from(since_epoch.saturating_sub(behind).as_millis()).unwrap_or(u64::MAX)
}
