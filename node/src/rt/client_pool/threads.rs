//! The pool of a real node.

// Implements a replacement for a banned call.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use openraft_rt::Instant as _;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::scheduler::{Job, JobCaller, ROWS_MAX, SHORT, STEP_ROWS, STEPS, Scheduler};
use super::{NotRun, ReadAttempt, ReadInfo, ReadPlace};
use crate::rt::{self, Panicked, catch_unwind};
use crate::types::Priority;

/// Size of finished responses that are not sent yet. Beyond it, only short reads start.
pub(super) const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;

const PASSWORD_THREADS: usize = 2;

static READS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("reads", threads_max()));
static ESSENTIAL_READS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("reads-p0", 1));
static PASSWORDS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("passwords", PASSWORD_THREADS));
static CONVERSIONS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("conversions", threads_max()));

fn threads_max() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1))
}

/// For reads of many rows.
pub fn reads() -> &'static ClientPool {
    &READS
}

/// For the reads of locks and elections. A thread of [`reads`] may wait long for a processor, as it is always busy.
pub fn essential_reads() -> &'static ClientPool {
    &ESSENTIAL_READS
}

/// For password hashes, which take 50 ms each.
pub fn passwords() -> &'static ClientPool {
    &PASSWORDS
}

/// For encoding and decoding large messages.
pub fn conversions() -> &'static ClientPool {
    &CONVERSIONS
}

pub struct ClientPool {
    shared: Arc<Shared>,
}

struct Shared {
    name: &'static str,
    threads_max: usize,
    state: Mutex<State>,
    /// Notified when a thread may find work.
    changed: Condvar,
    held_bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    queues: Scheduler,
    threads: usize,
    busy_threads: usize,
    is_closed: bool,
}

/// Counts as memory of responses until it is dropped.
pub struct HeldBytes {
    shared: Arc<Shared>,
    bytes: usize,
}

impl ClientPool {
    /// Starts threads when they are needed.
    pub(super) fn new(name: &'static str, threads_max: usize) -> Self {
        let (state, changed, held_bytes) = (Mutex::default(), Condvar::new(), AtomicUsize::new(0));
        Self { shared: Arc::new(Shared { name, threads_max, state, changed, held_bytes }) }
    }

    /// Rejects a read before its caller prepares it, if the queue would. `None` unless the queue is overloaded.
    pub fn reserve(&self, info: ReadInfo) -> Result<Option<ReadPlace>, NotRun> {
        self.shared.state.lock().queues.reserve(info)
    }

    /// Runs a read, possibly several times until it is complete. It must count its rows.
    pub async fn read<T, F>(&self, info: ReadInfo, read: F) -> Result<T, NotRun>
    where
        F: Fn(&ReadAttempt<'_>) -> T + Send + 'static,
        T: Send + 'static,
    {
        self.run(SHORT, Some(info), read).await
    }

    /// Runs a step of longer work, unless the caller is dropped before. It delays other work for as long as it takes.
    pub async fn run_step<T, F>(&self, step: F) -> Result<T, NotRun>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let mut step = Some(step);
        let result = self.run(STEPS, None, move |_attempt| step.take().map(|step| step())).await?;
        result.ok_or(NotRun::Busy(Priority::P2))
    }

    async fn run<T, F>(&self, queue: usize, read: Option<ReadInfo>, mut work: F) -> Result<T, NotRun>
    where
        F: FnMut(&ReadAttempt<'_>) -> T + Send + 'static,
        T: Send + 'static,
    {
        let (sender, mut answer) = oneshot::channel();
        let mut sender = Some(sender);
        let run_attempt = move |attempt: &ReadAttempt<'_>| {
            let result = catch_unwind(|| work(attempt));
            if attempt.is_stopped() {
                return false;
            }
            if let Some(sender) = sender.take() {
                // The caller may be gone.
                let _unread = sender.send(result);
            }
            true
        };
        let caller = Arc::new(JobCaller::default());
        let gone = GoneOnDrop(Arc::clone(&caller));
        let busy = || NotRun::Busy(gone.0.priority(read));
        if !self.shared.push(Job { queue, read, caller, queued_at: rt::now(), attempt: Box::new(run_attempt) })? {
            return Err(busy());
        }
        let answered = match read {
            Some(info) => match rt::timeout(info.start_by.saturating_duration_since(rt::now()), &mut answer).await {
                Err(_elapsed) if !gone.0.is_served.load(Ordering::Relaxed) => return Err(busy()),
                Err(_elapsed) => answer.await,
                Ok(answered) => answered,
            },
            None => answer.await,
        };
        match answered {
            Ok(result) => result.map_err(|panicked: Panicked| {
                NotRun::Failed(io::Error::other(format!("{} thread panicked: {panicked}", self.shared.name)))
            }),
            // Rejected in the queue, or stopped after its deadline.
            Err(_dropped) => Err(busy()),
        }
    }

    /// Counts a response of this size until the result is dropped.
    pub fn hold(&self, bytes: usize) -> HeldBytes {
        self.shared.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        HeldBytes { shared: Arc::clone(&self.shared), bytes }
    }

    /// Whether the responses that are held take all memory that they may.
    pub fn is_memory_full(&self) -> bool {
        self.shared.is_memory_full()
    }
}

/// Marks a caller as gone.
struct GoneOnDrop(Arc<JobCaller>);

impl Drop for GoneOnDrop {
    fn drop(&mut self) {
        self.0.is_gone.store(true, Ordering::Relaxed);
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        let before = self.shared.held_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if before >= HELD_BYTES_MAX && before - self.bytes < HELD_BYTES_MAX {
            // Locked, so that no thread misses it between its check and its wait.
            let _state = self.shared.state.lock();
            self.shared.changed.notify_all();
        }
    }
}

impl Drop for ClientPool {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn is_memory_full(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) >= HELD_BYTES_MAX
    }

    /// Returns false if the job is rejected.
    fn push(self: &Arc<Self>, job: Job) -> Result<bool, NotRun> {
        let mut state = self.state.lock();
        if !state.queues.push(job) {
            return Ok(false);
        }
        if state.threads < self.threads_max && state.threads < state.busy_threads + state.queues.waiting() {
            let shared = Arc::clone(self);
            match std::thread::Builder::new().name(self.name.to_owned()).spawn(move || shared.run_thread()) {
                Ok(_detached) => state.threads += 1,
                Err(error) if state.threads == 0 => return Err(NotRun::Failed(error)),
                // The other threads do the work.
                Err(_) => {}
            }
        }
        self.changed.notify_one();
        Ok(true)
    }

    fn run_thread(&self) {
        let mut state = self.state.lock();
        loop {
            match state.queues.take(None, self.is_memory_full()) {
                Some(job) => {
                    state.busy_threads += 1;
                    MutexGuard::unlocked(&mut state, || self.run(job));
                    state.busy_threads -= 1;
                }
                None if state.is_closed => return,
                None => self.changed.wait(&mut state),
            }
        }
    }

    fn run(&self, mut job: Job) {
        let (queue, caller) = (job.queue, Arc::clone(&job.caller));
        let pause = |rows| {
            self.state.lock().queues.charge(queue, rows);
            while let Some(shorter) = self.take_shorter(queue) {
                self.run(shorter);
            }
            !caller.is_gone.load(Ordering::Relaxed)
        };
        let attempt = ReadAttempt::new(ROWS_MAX[queue], &pause);
        let is_done = (job.attempt)(&attempt);
        let (rows, charged) = match queue {
            STEPS => (0, STEP_ROWS),
            _ => (attempt.rows.get(), attempt.rows_since_pause()),
        };
        let mut state = self.state.lock();
        state.queues.charge(queue, charged);
        state.queues.finish(job, rows, is_done);
    }

    fn take_shorter(&self, queue: usize) -> Option<Job> {
        self.state.lock().queues.take(Some(queue), self.is_memory_full())
    }
}
