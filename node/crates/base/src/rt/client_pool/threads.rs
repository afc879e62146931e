//! The pool of a real node.

// Implements a replacement for a banned call.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::scheduler::{Group, Job, ROWS_MAX, SHORT, STEPS, Scheduler};
use super::submit::submit;
use super::{LOOKUP_THREADS, NotRun, ReadAttempt, ReadInfo, ReadPlace, ResponseKind};
use crate::memory::{MemoryBudget, MemoryShare, Share};
use crate::rt::{self, ThreadClock, ThreadPriority};
use crate::types::Priority;

/// What a step counts for the share of its queue.
const STEP_ROWS: u64 = 1 << 12;

const PASSWORD_THREADS: usize = 2;
/// Each needs several times the size of its message in memory.
const LONG_CONVERSION_THREADS_MAX: usize = 4;

static READS: LazyLock<ClientPool> = LazyLock::new(pool_of_reads);
static ESSENTIAL_READS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("reads-p0", 1));
static LOOKUPS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("lookups", LOOKUP_THREADS));
static PASSWORDS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("passwords", PASSWORD_THREADS));
static CONVERSIONS: LazyLock<ClientPool> = LazyLock::new(|| ClientPool::new("conversions", threads_max()));
static LONG_CONVERSIONS: LazyLock<ClientPool> =
    LazyLock::new(|| ClientPool::new("json-long", threads_max().min(LONG_CONVERSION_THREADS_MAX)));

fn threads_max() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1))
}

pub(super) fn pool_of_reads() -> ClientPool {
    let memory = response_memory(ResponseKind::LongRead);
    ClientPool::with_memory("reads", threads_max(), Some(ThreadPriority::Background), memory)
}

/// For reads of many rows.
pub fn reads() -> &'static ClientPool {
    &READS
}

/// For the reads of locks and elections. A thread of [`reads`] may wait long for a processor, as it is always busy.
pub fn essential_reads() -> &'static ClientPool {
    &ESSENTIAL_READS
}

/// For reads of single keys that are not cached.
pub fn lookups() -> &'static ClientPool {
    &LOOKUPS
}

/// For password hashes, which take 50 ms each.
pub fn passwords() -> &'static ClientPool {
    &PASSWORDS
}

/// For encoding and decoding large messages.
pub fn conversions() -> &'static ClientPool {
    &CONVERSIONS
}

/// For the JSON of long reads. It may take seconds, and other conversions must not wait for it.
pub fn long_conversions() -> &'static ClientPool {
    &LONG_CONVERSIONS
}

pub fn response_memory(kind: ResponseKind) -> Arc<MemoryShare> {
    Arc::clone(MemoryBudget::of_process().share(match kind {
        ResponseKind::LongRead => Share::LongReads,
        ResponseKind::ShortRead => Share::ShortReads,
        ResponseKind::Write => Share::WriteResponses,
    }))
}

pub struct ClientPool {
    shared: Arc<Shared>,
}

struct Shared {
    name: &'static str,
    /// For each [`Group`].
    threads_max: usize,
    /// Of long reads that start under overload. Others have [`ThreadPriority::Low`]. `None`: all have the normal one.
    background_priority: Option<ThreadPriority>,
    state: Mutex<State>,
    /// By [`Group`]. Notified when a thread may find work.
    changed: [Condvar; 2],
    /// While it is full, only short reads start.
    memory: Arc<MemoryShare>,
}

#[derive(Default)]
struct State {
    queues: Scheduler,
    /// By [`Group`].
    threads: [Threads; 2],
    is_closed: bool,
}

#[derive(Default)]
struct Threads {
    started: usize,
    /// One item for each thread that runs a job.
    busy: Vec<Option<ThreadClock>>,
    /// Whether one was notified or started, and has not looked for work yet.
    is_waking: bool,
}

impl Threads {
    fn set_idle(&mut self, thread: Option<ThreadClock>) {
        if let Some(position) = self.busy.iter().position(|busy| *busy == thread) {
            self.busy.swap_remove(position);
        }
    }
}

impl ClientPool {
    /// Starts threads when they are needed.
    pub(super) fn new(name: &'static str, threads_max: usize) -> Self {
        Self::with_memory(name, threads_max, None, MemoryShare::new(usize::MAX))
    }

    pub(super) fn with_memory(
        name: &'static str,
        threads_max: usize,
        background_priority: Option<ThreadPriority>,
        memory: Arc<MemoryShare>,
    ) -> Self {
        let shared = Arc::new_cyclic(|shared: &Weak<Shared>| {
            let shared = Weak::clone(shared);
            memory.set_on_free(move || {
                if let Some(shared) = shared.upgrade() {
                    // Locked, so that no thread misses it between its check and its wait.
                    let _state = shared.state.lock();
                    shared.changed[Group::Background as usize].notify_all();
                }
            });
            let (state, changed) = Default::default();
            Shared { name, threads_max, background_priority, state, changed, memory }
        });
        Self { shared }
    }

    /// Whether at least half of the threads are free. A slow disk soon occupies them all.
    pub fn has_idle_threads(&self) -> bool {
        self.shared.state.lock().threads[Group::Foreground as usize].busy.len() <= self.shared.threads_max / 2
    }

    /// The clocks of the threads that run a job.
    pub fn busy_threads(&self) -> Vec<ThreadClock> {
        self.shared.state.lock().threads.iter().flat_map(|group| &group.busy).flatten().copied().collect()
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
        submit(self.shared.name, SHORT, Some(info), read, |job| self.shared.push(job)).await
    }

    /// Runs a step of longer work, unless the caller is dropped before. It delays other work for as long as it takes.
    /// Work that does not run may be dropped on an async thread, so it must own nothing that blocks then, such as an
    /// engine.
    pub async fn run_step<T, F>(&self, step: F) -> Result<T, NotRun>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // The caller owns the step, so that its data is freed with the caller, and not only when its turn comes.
        let step = Arc::new(Mutex::new(Some(step)));
        let queued = Arc::downgrade(&step);
        let work = move |_attempt: &ReadAttempt<'_>| {
            let step = queued.upgrade()?.lock().take()?;
            Some(step())
        };
        let result = submit(self.shared.name, STEPS, None, work, |job| self.shared.push(job)).await?;
        result.ok_or(NotRun::Busy(Priority::P2))
    }

    #[cfg(test)]
    pub(super) fn memory(&self) -> &Arc<MemoryShare> {
        &self.shared.memory
    }

    /// Whether a slower sending of responses costs no throughput: the threads are overloaded, and memory is not short.
    pub fn may_send_slowly(&self) -> bool {
        // An async thread must not wait for one of low priority at each piece.
        self.shared.memory.used_bytes() < self.shared.memory.bytes_max() / 2
            && self.shared.state.try_lock().is_some_and(|state| state.queues.is_congested())
    }

    #[cfg(test)]
    pub(super) fn is_unlocked_within(&self, timeout: std::time::Duration) -> bool {
        self.shared.state.try_lock_for(timeout).is_some()
    }

    #[cfg(test)]
    pub(super) fn overload(&self, queue: usize) {
        self.shared.state.lock().queues.overload(queue, std::time::Duration::from_millis(100));
    }

    #[cfg(test)]
    pub(super) fn end_overload(&self) {
        self.shared.state.lock().queues = Scheduler::default();
    }
}

impl Drop for ClientPool {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        for changed in &self.shared.changed {
            changed.notify_all();
        }
    }
}

impl Shared {
    /// Changes the state, and then drops the jobs that have ended.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let _ended = state.queues.take_ended();
        drop(state);
        result
    }

    /// Returns false if the job is rejected.
    fn push(self: &Arc<Self>, job: Job) -> Result<bool, NotRun> {
        self.update(|state| {
            if !state.queues.push(job) {
                return Ok(false);
            }
            self.wake(state, Group::Foreground).map_err(NotRun::Failed)?;
            self.wake_background(state);
            Ok(true)
        })
    }

    /// Wakes or starts a thread if the group has work. Fails only if it has no thread at all.
    ///
    /// One thread wakes at a time, and wakes the next before it runs a job. So a job that hangs holds up no other, and
    /// on busy processors many jobs share one context switch.
    fn wake(self: &Arc<Self>, state: &mut State, group: Group) -> io::Result<()> {
        let (waiting, threads) = (state.queues.waiting(group), &mut state.threads[group as usize]);
        if waiting == 0 || threads.is_waking {
            return Ok(());
        }
        threads.is_waking = self.changed[group as usize].notify_one();
        if !threads.is_waking && threads.started < self.threads_max {
            let (shared, suffix) = (Arc::clone(self), if group == Group::Background { "-long" } else { "" });
            match std::thread::Builder::new().name([self.name, suffix].concat()).spawn(move || shared.run_thread(group))
            {
                Ok(_detached) => (threads.started, threads.is_waking) = (threads.started + 1, true),
                Err(error) if threads.started == 0 => return Err(error),
                // The other threads do the work.
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Without a thread, long reads are rejected at their deadline, and the next read tries again to start one.
    fn wake_background(self: &Arc<Self>, state: &mut State) {
        let _no_thread = self.wake(state, Group::Background);
    }

    fn run_thread(self: Arc<Self>, group: Group) {
        let mut priority = None;
        let (clock, mut state) = (ThreadClock::current(), self.state.lock());
        state.threads[group as usize].is_waking = false;
        loop {
            let next = state.queues.take(group, None, self.memory.is_full());
            if group == Group::Foreground {
                // The last read, or one that waited, may have moved to a longer queue.
                self.wake_background(&mut state);
            }
            let ended = state.queues.take_ended();
            match next {
                Some(job) => {
                    state.threads[group as usize].busy.push(clock);
                    // It fails only for a group without threads.
                    let _cannot_fail = self.wake(&mut state, group);
                    let wanted = self.priority_of(group, &state);
                    MutexGuard::unlocked(&mut state, || {
                        drop(ended);
                        if let Some(wanted) = wanted.filter(|wanted| priority.replace(*wanted) != Some(*wanted)) {
                            rt::lower_thread_priority(wanted);
                        }
                        self.run(job);
                    });
                    state.threads[group as usize].set_idle(clock);
                }
                None if !ended.is_empty() => MutexGuard::unlocked(&mut state, || drop(ended)),
                None if state.is_closed => return,
                None => {
                    self.changed[group as usize].wait(&mut state);
                    state.threads[group as usize].is_waking = false;
                }
            }
        }
    }

    /// A free core protects P0 from an overload. At other times it would only make the long reads of members that
    /// share a machine wait for each other.
    fn priority_of(&self, group: Group, state: &State) -> Option<ThreadPriority> {
        let lowest = self.background_priority.filter(|_| group == Group::Background)?;
        Some(if state.queues.is_congested() { lowest } else { ThreadPriority::Low })
    }

    fn run(&self, mut job: Job) {
        let (queue, caller) = (job.queue, Arc::clone(&job.caller));
        let pause = |rows| {
            self.update(|state| state.queues.record_pause(queue, rows));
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
        self.update(|state| {
            state.queues.charge(queue, charged);
            state.queues.finish(job, rows, is_done);
        });
    }

    fn take_shorter(&self, queue: usize) -> Option<Job> {
        self.update(|state| state.queues.take(Group::of(queue), Some(queue), self.memory.is_full()))
    }
}
