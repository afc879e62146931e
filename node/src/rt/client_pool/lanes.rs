//! Decides which waiting work runs next.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{ReadAttempt, ReadInfo};
use crate::rt;

const LANES: usize = 5;
/// For work that cannot be stopped.
pub const STEPS: usize = 0;
/// For reads of unknown length.
pub const SHORT: usize = 1;
/// For reads of any length.
pub const WHOLE: usize = LANES - 1;

/// Rows that a read may touch in each lane.
pub const ROWS_MAX: [u64; LANES] = [u64::MAX, 1 << 10, 1 << 14, 1 << 18, u64::MAX];
/// What a step counts for the share of its lane.
pub const STEP_ROWS: u64 = 1 << 12;

/// Running reads of any length, because each builds a response of any size.
const WHOLE_RUNNING_MAX: usize = 4;
/// Waiting reads, and as many steps: many reads must not end watches that need their history.
pub const WAITING_MAX: usize = 10_000;
/// Kinds of reads whose lane is remembered.
const KNOWN_KINDS_MAX: usize = 1024;

pub struct Job {
    pub lane: usize,
    pub read: Option<ReadInfo>,
    pub caller: Arc<Caller>,
    /// Returns false if it was stopped.
    pub attempt: Box<dyn FnMut(&ReadAttempt<'_>) -> bool + Send>,
}

#[derive(Debug, Default)]
pub struct Caller {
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
pub struct Lanes {
    lanes: [Lane; LANES],
    whole_running: usize,
    /// The lane of each kind of read that was too long for a short one.
    known: HashMap<u64, usize>,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Job>,
    /// Rows touched, weighted. The lane with the least is next.
    used: u64,
}

impl Lanes {
    pub fn waiting(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting.len()).sum()
    }

    /// Returns false if too much such work is waiting.
    pub fn push(&mut self, job: Job) -> bool {
        let lanes = if job.lane == STEPS { &mut self.lanes[..SHORT] } else { &mut self.lanes[SHORT..] };
        let is_full = |lanes: &[Lane]| lanes.iter().map(|lane| lane.waiting.len()).sum::<usize>() >= WAITING_MAX;
        if is_full(lanes) {
            lanes.iter_mut().for_each(|lane| lane.waiting.retain(Job::is_wanted));
            if is_full(lanes) {
                return false;
            }
        }
        self.enqueue(job);
        true
    }

    /// The lane for reads of this kind, or the job's own.
    fn known_lane(&self, job: &Job) -> usize {
        let known = job.read.and_then(|read| self.known.get(&read.kind?).copied());
        known.unwrap_or(job.lane).max(job.lane)
    }

    fn enqueue(&mut self, mut job: Job) {
        job.lane = self.known_lane(&job);
        let most_used = self.lanes.iter().map(|lane| lane.used).max().unwrap_or(0);
        let lane = &mut self.lanes[job.lane];
        if lane.waiting.is_empty() {
            // An idle lane saves up no share.
            lane.used = most_used;
        }
        lane.waiting.push_back(job);
    }

    /// For an idle thread, or for one that pauses a read of the lane `paused`.
    pub fn take(&mut self, paused: Option<usize>, is_memory_full: bool) -> Option<Job> {
        loop {
            let lane = self.next_lane(paused, is_memory_full)?;
            let job = self.lanes[lane].waiting.pop_front()?;
            if self.known_lane(&job) > lane {
                // Another read of its kind was too long while it waited.
                self.enqueue(job);
            } else if job.is_wanted() {
                job.caller.is_served.store(true, Ordering::Relaxed);
                self.whole_running += usize::from(lane == WHOLE);
                return Some(job);
            }
        }
    }

    fn next_lane(&self, paused: Option<usize>, is_memory_full: bool) -> Option<usize> {
        let can_run = |&lane: &usize| {
            !self.lanes[lane].waiting.is_empty()
                && (lane <= SHORT || !is_memory_full)
                && (lane != WHOLE || self.whole_running < WHOLE_RUNNING_MAX)
                && paused.is_none_or(|paused| self.lanes[lane].used <= self.lanes[paused].used)
        };
        (0..paused.unwrap_or(LANES)).filter(can_run).min_by_key(|&lane| self.lanes[lane].used)
    }

    /// Each lane gets half the share of the one before.
    pub fn charge(&mut self, lane: usize, rows: u64) {
        self.lanes[lane].used += rows << lane.saturating_sub(SHORT);
    }

    /// After an attempt of `job` that touched `rows`.
    pub fn finish(&mut self, mut job: Job, rows: u64, is_done: bool) {
        self.whole_running -= usize::from(job.lane == WHOLE);
        if let Some(kind) = job.read.and_then(|read| read.kind) {
            self.remember(kind, rows, is_done);
        }
        if !is_done && job.is_wanted() {
            job.caller.is_served.store(false, Ordering::Relaxed);
            job.lane = (job.lane + 1).min(WHOLE);
            self.enqueue(job);
        }
    }

    fn remember(&mut self, kind: u64, rows: u64, is_done: bool) {
        let lane = (SHORT..WHOLE).find(|&lane| rows <= ROWS_MAX[lane]).unwrap_or(WHOLE);
        let known = self.known.get(&kind).copied().unwrap_or(SHORT);
        // A stopped read shows only that its kind is no shorter.
        if lane == known || (lane < known && !is_done) {
            return;
        }
        if lane == SHORT {
            self.known.remove(&kind);
            return;
        }
        if self.known.len() >= KNOWN_KINDS_MAX {
            self.known.clear();
        }
        self.known.insert(kind, lane);
    }
}
