//! The runtime: tasks, time and randomness, real or simulated.
//!
//! ```text
//!                     real                              simulated (cfg(madsim))
//!   spawn, sleep      tokio                             madsim's executor
//!   Instant, wall     the machine's clocks              one skewable clock for each node
//!   blocking          tokio's blocking threads          inline, after a delay that simulates the disk
//!   client work       a bounded pool (client_pool/)     inline, after a delay
//!   worker            a thread of its own               a task
//!   randomness        the thread's generator            madsim's seeded generator
//! ```
//!
//! Clippy bans the underlying calls elsewhere. Channels between tasks are `tokio::sync::{mpsc, oneshot, Notify}`, which
//! use no randomness. `tokio::sync::watch` does, so [`watch`] replaces it.
//!
//! Loops repeat their work with [`every`], and retry it with [`Backoff`]. Connections are in `net/` of the server.

use std::time::Duration;

mod client_pool;
mod injected;
pub mod log_limit;
mod panics;
mod queue_delay;
mod recent_times;
mod reload;
mod schedule;
mod test_rng;
mod thread_clock;
mod token_bucket;
mod trace;

#[cfg(not(madsim))]
mod broadcast;
#[cfg(not(madsim))]
mod isolated;
#[cfg(not(madsim))]
mod real;
#[cfg(not(madsim))]
use real as backend;

#[cfg(madsim)]
mod sim;
#[cfg(madsim)]
mod sim_watch;
#[cfg(madsim)]
use sim as backend;

/// Faults in a node's environment.
#[cfg(madsim)]
pub mod nemesis {
    pub use super::sim::{
        bump_wall, set_clock_rate, set_disk_latency, set_disk_stalled, set_response_bytes_max, set_row_read_time,
        set_stalled_thread,
    };
}

pub use backend::{
    Elapsed, HAS_THREADS, Instant, JoinHandle, Rt, Sleep, Timeout, block_in_place, lower_thread_priority, sleep,
    sleep_blocking, spawn, spawn_blocking, spawn_thread, timeout, wall_unix_ms, yield_now,
};
#[cfg(not(madsim))]
pub use broadcast::{broadcast, run_broadcast};
pub use client_pool::{
    LOOKUP_THREADS, NotRun, ReadAttempt, ReadInfo, ReadPlace, ReadStopped, ResponseKind, conversions, essential_reads,
    long_conversions, lookups, passwords, reads, response_memory,
};
pub use injected::{
    InjectedFault, inject_fault, injected_fault, take_ended_fault, wait_for_injected_disk, wait_for_injected_scan,
};
#[cfg(not(madsim))]
pub use isolated::IsolatedRuntime;
pub use log_limit::{KeyedLogLimit, LogLimit};
pub use panics::{Panicked, catch_panic, catch_unwind, log_panics};
pub use queue_delay::{CoDel, Wait};
pub use recent_times::RecentTimes;
pub use reload::{ReloadRequests, request_reload};
pub use schedule::{Backoff, every, periodic_pause};
pub use test_rng::TestRng;
pub use thread_clock::ThreadClock;
pub use token_bucket::TokenBucket;
pub use trace::{Trace, Tracer};

use openraft_rt::{AsyncRuntime, Instant as _};

/// Holds the newest value, and notifies of changes.
pub mod watch {
    use openraft_rt::{AsyncRuntime, Watch};

    use super::Rt;

    pub use openraft_rt::{WatchReceiver, WatchSender};

    pub type Sender<T> = <<Rt as AsyncRuntime>::Watch as Watch>::Sender<T>;
    pub type Receiver<T> = <<Rt as AsyncRuntime>::Watch as Watch>::Receiver<T>;

    pub fn channel<T: Send + Sync>(first: T) -> (Sender<T>, Receiver<T>) {
        <Rt as AsyncRuntime>::Watch::channel(first)
    }
}

/// Of threads whose work is not urgent. Each includes the one before.
///
/// All keep their nice value, because they share locks with the async threads, also inside RocksDB. With a higher
/// one, a busy machine would hold up a lock's owner, and so the heartbeats, for an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ThreadPriority {
    /// It preempts no thread. Since Linux 6.12, normal threads that wake up preempt it.
    Low,
    /// It never runs on the first core.
    Background,
    /// It gets only the disk time that nothing else needs.
    IdleDisk,
}

/// This node's monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Time since `start` on this node's monotonic clock.
pub fn elapsed_since(start: Instant) -> Duration {
    now() - start
}

/// Lets other tasks run for as long as they add to a queue, so that a batch gets all requests that have arrived. Costs
/// a single client one poll of the network.
pub async fn yield_while_growing(queue_len: impl Fn() -> usize) {
    const YIELDS_MAX: usize = 8;
    for _ in 0..YIELDS_MAX {
        let before = queue_len();
        yield_now().await;
        if queue_len() == before {
            return;
        }
    }
}

/// Seeded in a simulation.
pub fn rng() -> impl rand::Rng {
    Rt::thread_rng()
}

/// A random 64-bit number.
pub fn random_u64() -> u64 {
    rand::Rng::next_u64(&mut rng())
}
