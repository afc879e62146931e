//! Decides which waiting work runs next.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{NotRun, ReadAttempt, ReadInfo, ReadPlace, SHORT_ROWS_MAX};
use crate::rt::{self, CoDel, Instant, Wait};
use crate::types::{Priority, RequestClass};

const QUEUES: usize = 5;
/// For work that cannot be stopped.
pub const STEPS: usize = 0;
/// For reads of unknown length.
pub const SHORT: usize = 1;
/// For reads of any length.
pub const WHOLE: usize = QUEUES - 1;

/// Rows that a read may touch in each queue.
pub const ROWS_MAX: [u64; QUEUES] = [u64::MAX, SHORT_ROWS_MAX, 1 << 14, 1 << 18, u64::MAX];

/// Running reads of any length, because each builds a response of any size.
const WHOLE_RUNNING_MAX: usize = 4;
/// For steps, for short reads, and for all longer ones: scans must not keep out short reads, nor end watches.
pub const WAITING_MAX: usize = 10_000;
/// How often a full queue is searched for jobs that are no longer wanted. An async thread does that.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// Kinds of reads whose queue is remembered.
const KNOWN_KINDS_MAX: usize = 1024;
/// The wait that overload is reduced to, in the short queue and in the longer ones.
const SHORT_WAIT_TARGET: Duration = Duration::from_millis(250);
const LONG_WAIT_TARGET: Duration = Duration::from_secs(2);
/// How often the queue of a running long read is checked for reads that have waited too long.
const SHED_INTERVAL: Duration = Duration::from_millis(2);
/// One check rejects this part of a queue. Clients that are rejected together come back together, which delays P0.
const SHED_DIVISOR: usize = 256;
/// A shorter queue is not checked: its reads may all start at once.
const SHED_WAITING_MIN: usize = WHOLE_RUNNING_MAX + 1;
/// Reads of P0 that wait ahead of the others in a queue. Further ones wait like those.
const URGENT_WAITING_MAX: usize = 64;
/// After this many of them, one of the others runs.
const URGENT_IN_A_ROW_MAX: usize = 4;

/// Queues that share threads. A thread cannot raise its priority again, so long reads have threads of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Foreground,
    Background,
}

impl Group {
    pub fn of(queue: usize) -> Self {
        if queue <= SHORT { Self::Foreground } else { Self::Background }
    }

    pub fn queues(self) -> Range<usize> {
        match self {
            Self::Foreground => STEPS..SHORT + 1,
            Self::Background => SHORT + 1..QUEUES,
        }
    }
}

pub struct Job {
    pub queue: usize,
    pub read: Option<ReadInfo>,
    pub caller: Arc<JobCaller>,
    pub queued_at: Instant,
    /// The reads behind it were rejected in its favour.
    pub is_spared: bool,
    /// Returns false if it was stopped.
    pub attempt: Box<dyn FnMut(&ReadAttempt<'_>) -> bool + Send>,
}

#[derive(Debug, Default)]
pub struct JobCaller {
    pub is_gone: AtomicBool,
    /// Whether its work has started, and not been stopped.
    pub is_served: AtomicBool,
    /// Whether its read has left the short queue.
    is_long: AtomicBool,
}

impl JobCaller {
    pub fn priority(&self, read: Option<ReadInfo>) -> Priority {
        match read.map(|read| read.class) {
            Some(RequestClass::Essential) => Priority::P0,
            Some(RequestClass::Data(priority)) if !self.is_long.load(Ordering::Relaxed) => priority,
            Some(RequestClass::Data(_) | RequestClass::Continuation | RequestClass::Completion) | None => Priority::P2,
        }
    }
}

impl Job {
    fn priority(&self) -> Priority {
        self.caller.priority(self.read)
    }

    /// `None` if it may wait until its deadline.
    fn bounded_wait(&self) -> Option<Wait> {
        let read = self.read.filter(|read| matches!(read.class, RequestClass::Data(_)) && !self.is_spared)?;
        Some(Wait { since: self.queued_at, deadline: read.start_by })
    }

    fn is_wanted(&self) -> bool {
        !self.caller.is_gone.load(Ordering::Relaxed) && self.read.is_none_or(|read| rt::now() < read.start_by)
    }
}

pub struct Scheduler {
    queues: [Queue; QUEUES],
    whole_running: usize,
    /// The queue of each kind of read that was too long for a short one.
    known: HashMap<u64, usize>,
    /// Jobs that are finished, rejected or no longer wanted.
    ended: Vec<Job>,
}

struct Queue {
    waiting: VecDeque<Job>,
    /// The first jobs, which have passed the others.
    urgent: usize,
    urgent_in_a_row: usize,
    /// Each [`ReadPlace`] holds a clone.
    places: Arc<()>,
    delay: CoDel,
    shed_at: Instant,
    sweep_at: Instant,
    /// Rows touched, weighted. The queue with the least is next.
    used: u64,
}

fn wait_target(queue: usize) -> Duration {
    if queue <= SHORT { SHORT_WAIT_TARGET } else { LONG_WAIT_TARGET }
}

impl Default for Scheduler {
    fn default() -> Self {
        let queues = std::array::from_fn(|queue| {
            let (delay, now) = (CoDel::new(wait_target(queue)), rt::now());
            let (waiting, places) = Default::default();
            Queue { waiting, urgent: 0, urgent_in_a_row: 0, places, delay, shed_at: now, sweep_at: now, used: 0 }
        });
        Self { queues, whole_running: 0, known: HashMap::new(), ended: Vec::new() }
    }
}

impl Queue {
    /// The next job, and whether it may start.
    fn pop(&mut self) -> Option<(Job, bool)> {
        let is_others_turn = self.urgent_in_a_row >= URGENT_IN_A_ROW_MAX && self.waiting.len() > self.urgent;
        let is_urgent = self.urgent > 0 && !is_others_turn;
        let (job, now) = (self.waiting.remove(if is_urgent { 0 } else { self.urgent })?, rt::now());
        self.urgent -= usize::from(is_urgent);
        self.urgent_in_a_row = if is_urgent { self.urgent_in_a_row + 1 } else { 0 };
        let is_wanted = job.is_wanted();
        let may_start = match job.bounded_wait().filter(|_| !is_urgent) {
            Some(wait) if is_wanted => self.delay.starts(wait, now),
            Some(_) => {
                self.delay.record_late(now);
                false
            }
            None => is_wanted,
        };
        Some((job, may_start))
    }

    /// Rejects some reads that have waited too long, but not the next. That one keeps the thread from running idle.
    fn shed(&mut self, ended: &mut Vec<Job>) {
        let is_shedding = self.waiting.get(self.urgent).is_some_and(|next| next.is_spared);
        let is_short = self.waiting.len() < self.urgent + SHED_WAITING_MIN;
        if (is_short && !is_shedding) || rt::now() < self.shed_at {
            return;
        }
        let now = rt::now();
        self.shed_at = now + SHED_INTERVAL;
        let next = self.urgent;
        while self.waiting.get(next).is_some_and(|job| !job.is_wanted()) {
            if self.waiting[next].bounded_wait().is_some_and(|wait| wait.deadline <= now) {
                self.delay.record_late(now);
            }
            ended.extend(self.waiting.remove(next));
        }
        let mut from = next + 1;
        for _ in 0..self.waiting.len().div_ceil(SHED_DIVISOR) {
            let oldest = (from..self.waiting.len()).find_map(|at| Some((at, self.waiting[at].bounded_wait()?)));
            let Some((at, _)) = oldest.filter(|(_, wait)| !self.delay.keeps(*wait, now)) else { return };
            from = at;
            ended.extend(self.waiting.remove(at));
            self.waiting[next].is_spared = true;
        }
    }

    fn remove_unwanted(&mut self, ended: &mut Vec<Job>) {
        if rt::now() < self.sweep_at {
            return;
        }
        let urgent = std::mem::take(&mut self.urgent);
        for (position, job) in std::mem::take(&mut self.waiting).into_iter().enumerate() {
            if job.is_wanted() {
                self.urgent += usize::from(position < urgent);
                self.waiting.push_back(job);
            } else {
                ended.push(job);
            }
        }
        self.sweep_at = rt::now() + SWEEP_INTERVAL;
    }
}

impl Scheduler {
    /// Call it after each change, and drop the jobs without the pool's lock: one may own a million keys. The drop
    /// answers the caller of a rejected job.
    pub fn take_ended(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.ended)
    }

    pub fn waiting(&self, group: Group) -> usize {
        self.queues[group.queues()].iter().map(|queue| queue.waiting.len()).sum()
    }

    /// Whether clients request more long reads than the threads can run.
    pub fn is_congested(&self) -> bool {
        let now = rt::now();
        self.queues[Group::Background.queues()].iter().any(|queue| queue.delay.is_overloaded(now))
    }

    /// As after seconds in which a late read started every `interval`.
    #[cfg(all(test, not(madsim)))]
    pub fn overload(&mut self, queue: usize, interval: Duration) {
        let (now, waited) = (rt::now(), wait_target(queue).mul_f64(1.2));
        for start in (0..1000).map(|number| now + interval * number) {
            let wait = Wait { since: start - waited, deadline: start + Duration::from_secs(60) };
            self.queues[queue].delay.starts(wait, start);
        }
    }

    /// As if all jobs of the queue had waited this much longer.
    #[cfg(all(test, not(madsim)))]
    pub fn age(&mut self, queue: usize, time: Duration) {
        self.queues[queue].waiting.iter_mut().for_each(|job| job.queued_at -= time);
    }

    /// Returns false if too much such work is waiting.
    fn has_space(&mut self, queue: usize) -> bool {
        let queues = &mut self.queues[if queue <= SHORT { queue..queue + 1 } else { Group::Background.queues() }];
        let is_full = |queues: &[Queue]| queues.iter().map(|queue| queue.waiting.len()).sum::<usize>() >= WAITING_MAX;
        if is_full(queues) {
            queues.iter_mut().for_each(|queue| queue.remove_unwanted(&mut self.ended));
        }
        !is_full(queues)
    }

    /// `None` unless the read's queue is overloaded.
    pub fn reserve(&mut self, read: ReadInfo) -> Result<Option<ReadPlace>, NotRun> {
        let (number, now) = (self.queue_of(Some(read), SHORT), rt::now());
        let priority = if number > SHORT { Priority::P2 } else { read.class.priority() };
        let queue = &mut self.queues[number];
        if priority == Priority::P0 || !matches!(read.class, RequestClass::Data(_)) || !queue.delay.is_overloaded(now) {
            return Ok(None);
        }
        // Places alone reject nothing. Otherwise a slow read index would keep the queue empty, and overloaded.
        let ahead =
            if queue.waiting.is_empty() { 0 } else { queue.waiting.len() + Arc::strong_count(&queue.places) - 1 };
        if !queue.delay.admits(Wait { since: now, deadline: read.start_by }, ahead) {
            return Err(NotRun::Busy(priority));
        }
        Ok(Some(ReadPlace { _counted: Arc::clone(&queue.places) }))
    }

    /// The queue for reads of this kind and class, at least `first`.
    fn queue_of(&self, read: Option<ReadInfo>, first: usize) -> usize {
        let known = read.and_then(|read| self.known.get(&read.kind?).copied());
        let is_background = read.is_some_and(|read| read.class == RequestClass::Data(Priority::P2));
        known.unwrap_or(first).max(first).max(if is_background { SHORT + 1 } else { STEPS })
    }

    /// Returns false if the job is rejected.
    pub fn push(&mut self, mut job: Job) -> bool {
        job.queue = self.queue_of(job.read, job.queue);
        (job.queued_at, job.is_spared) = (rt::now(), false);
        job.caller.is_long.store(job.queue > SHORT, Ordering::Relaxed);
        let must_yield = self.queues[SHORT].delay.is_overloaded(job.queued_at)
            || job.read.is_some_and(|read| read.is_member_overloaded);
        let most_used = self.queues[Group::of(job.queue).queues()].iter().map(|queue| queue.used).max().unwrap_or(0);
        let has_space = self.has_space(job.queue);
        let queue = &mut self.queues[job.queue];
        if queue.waiting.is_empty() {
            // An idle queue saves up no share.
            queue.used = most_used;
        }
        if job.priority() == Priority::P0 && queue.urgent < URGENT_WAITING_MAX {
            queue.waiting.insert(queue.urgent, job);
            queue.urgent += 1;
            return true;
        }
        let is_admitted = match job.bounded_wait() {
            _ if !has_space => false,
            Some(wait) if job.queue > SHORT && must_yield && !wait.has_far_deadline() => queue.waiting.is_empty(),
            Some(wait) => queue.delay.admits(wait, queue.waiting.len()),
            None => true,
        };
        if is_admitted {
            queue.waiting.push_back(job);
        } else {
            self.ended.push(job);
        }
        is_admitted
    }

    /// For an idle thread of the group, or for one that pauses a read of the queue `paused`.
    pub fn take(&mut self, group: Group, paused: Option<usize>, is_memory_full: bool) -> Option<Job> {
        loop {
            let queue = self.next_queue(group, paused, is_memory_full)?;
            let (job, may_start) = self.queues[queue].pop()?;
            if may_start && self.queue_of(job.read, job.queue) > queue {
                // Another read of its kind was too long while it waited.
                self.push(job);
            } else if may_start {
                job.caller.is_served.store(true, Ordering::Relaxed);
                self.whole_running += usize::from(queue == WHOLE);
                return Some(job);
            } else {
                self.ended.push(job);
            }
        }
    }

    fn next_queue(&self, group: Group, paused: Option<usize>, is_memory_full: bool) -> Option<usize> {
        let can_run = |&queue: &usize| {
            !self.queues[queue].waiting.is_empty()
                && (queue <= SHORT || !is_memory_full)
                && (queue != WHOLE || self.whole_running < WHOLE_RUNNING_MAX)
                && paused.is_none_or(|paused| queue < paused && self.queues[queue].used <= self.queues[paused].used)
        };
        group.queues().filter(can_run).min_by_key(|&queue| self.queues[queue].used)
    }

    /// Each queue gets half the share of the one before.
    pub fn charge(&mut self, queue: usize, rows: u64) {
        self.queues[queue].used += rows << queue.saturating_sub(SHORT);
    }

    /// At a pause of a read that has touched `rows` more. Rejects the reads that have waited too long for it.
    pub fn record_pause(&mut self, queue: usize, rows: u64) {
        self.charge(queue, rows);
        if queue > SHORT {
            self.queues[queue..].iter_mut().for_each(|queue| queue.shed(&mut self.ended));
        }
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
            self.push(job);
        } else {
            self.ended.push(job);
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
