//! Decides which waiting work runs next.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{ReadAttempt, ReadInfo};
use crate::rt;

const QUEUES: usize = 5;
/// For work that cannot be stopped.
pub const STEPS: usize = 0;
/// For reads of unknown length.
pub const SHORT: usize = 1;
/// For reads of any length.
pub const WHOLE: usize = QUEUES - 1;

/// Rows that a read may touch in each queue.
pub const ROWS_MAX: [u64; QUEUES] = [u64::MAX, 1 << 10, 1 << 14, 1 << 18, u64::MAX];
/// What a step counts for the share of its queue.
pub const STEP_ROWS: u64 = 1 << 12;

/// Running reads of any length, because each builds a response of any size.
const WHOLE_RUNNING_MAX: usize = 4;
/// Waiting reads, and as many steps: many reads must not end watches that need their history.
pub const WAITING_MAX: usize = 10_000;
/// Kinds of reads whose queue is remembered.
const KNOWN_KINDS_MAX: usize = 1024;

pub struct Job {
    pub queue: usize,
    pub read: Option<ReadInfo>,
    pub caller: Arc<JobCaller>,
    /// Returns false if it was stopped.
    pub attempt: Box<dyn FnMut(&ReadAttempt<'_>) -> bool + Send>,
}

#[derive(Debug, Default)]
pub struct JobCaller {
    pub is_gone: AtomicBool,
    /// Whether its work has started, and not been stopped.
    pub is_served: AtomicBool,
}

impl Job {
    fn is_wanted(&self) -> bool {
        !self.caller.is_gone.load(Ordering::Relaxed) && self.read.is_none_or(|read| rt::now() < read.start_by)
    }
}

#[derive(Default)]
pub struct Scheduler {
    queues: [Queue; QUEUES],
    whole_running: usize,
    /// The queue of each kind of read that was too long for a short one.
    known: HashMap<u64, usize>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Job>,
    /// Rows touched, weighted. The queue with the least is next.
    used: u64,
}

impl Scheduler {
    pub fn waiting(&self) -> usize {
        self.queues.iter().map(|queue| queue.waiting.len()).sum()
    }

    /// Returns false if too much such work is waiting.
    pub fn push(&mut self, job: Job) -> bool {
        let queues = if job.queue == STEPS { &mut self.queues[..SHORT] } else { &mut self.queues[SHORT..] };
        let is_full = |queues: &[Queue]| queues.iter().map(|queue| queue.waiting.len()).sum::<usize>() >= WAITING_MAX;
        if is_full(queues) {
            queues.iter_mut().for_each(|queue| queue.waiting.retain(Job::is_wanted));
            if is_full(queues) {
                return false;
            }
        }
        self.enqueue(job);
        true
    }

    /// The queue for reads of this kind, or the job's own.
    fn known_queue(&self, job: &Job) -> usize {
        let known = job.read.and_then(|read| self.known.get(&read.kind?).copied());
        known.unwrap_or(job.queue).max(job.queue)
    }

    fn enqueue(&mut self, mut job: Job) {
        job.queue = self.known_queue(&job);
        let most_used = self.queues.iter().map(|queue| queue.used).max().unwrap_or(0);
        let queue = &mut self.queues[job.queue];
        if queue.waiting.is_empty() {
            // An idle queue saves up no share.
            queue.used = most_used;
        }
        queue.waiting.push_back(job);
    }

    /// For an idle thread, or for one that pauses a read of the queue `paused`.
    pub fn take(&mut self, paused: Option<usize>, is_memory_full: bool) -> Option<Job> {
        loop {
            let queue = self.next_queue(paused, is_memory_full)?;
            let job = self.queues[queue].waiting.pop_front()?;
            if self.known_queue(&job) > queue {
                // Another read of its kind was too long while it waited.
                self.enqueue(job);
            } else if job.is_wanted() {
                job.caller.is_served.store(true, Ordering::Relaxed);
                self.whole_running += usize::from(queue == WHOLE);
                return Some(job);
            }
        }
    }

    fn next_queue(&self, paused: Option<usize>, is_memory_full: bool) -> Option<usize> {
        let can_run = |&queue: &usize| {
            !self.queues[queue].waiting.is_empty()
                && (queue <= SHORT || !is_memory_full)
                && (queue != WHOLE || self.whole_running < WHOLE_RUNNING_MAX)
                && paused.is_none_or(|paused| self.queues[queue].used <= self.queues[paused].used)
        };
        (0..paused.unwrap_or(QUEUES)).filter(can_run).min_by_key(|&queue| self.queues[queue].used)
    }

    /// Each queue gets half the share of the one before.
    pub fn charge(&mut self, queue: usize, rows: u64) {
        self.queues[queue].used += rows << queue.saturating_sub(SHORT);
    }

    /// After an attempt of `job` that touched `rows`.
    pub fn finish(&mut self, mut job: Job, rows: u64, is_done: bool) {
        self.whole_running -= usize::from(job.queue == WHOLE);
        if let Some(kind) = job.read.and_then(|read| read.kind) {
            self.remember(kind, rows, is_done);
        }
        if !is_done && job.is_wanted() {
            job.caller.is_served.store(false, Ordering::Relaxed);
            job.queue = (job.queue + 1).min(WHOLE);
            self.enqueue(job);
        }
    }

    fn remember(&mut self, kind: u64, rows: u64, is_done: bool) {
        let queue = (SHORT..WHOLE).find(|&queue| rows <= ROWS_MAX[queue]).unwrap_or(WHOLE);
        let known = self.known.get(&kind).copied().unwrap_or(SHORT);
        // A stopped read shows only that its kind is no shorter.
        if queue == known || (queue < known && !is_done) {
            return;
        }
        if queue == SHORT {
            self.known.remove(&kind);
            return;
        }
        if self.known.len() >= KNOWN_KINDS_MAX {
            self.known.clear();
        }
        self.known.insert(kind, queue);
    }
}
