//! The queues of writes that wait for their turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::memory::{MemoryShare, Reservation, Share};
use holdfast_base::metrics::AdmissionMetrics;
use holdfast_base::rt::{self, CoDel, Instant, Wait};
use holdfast_base::types::{Limits, Priority, RequestClass};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::apply::BatchLimit;

/// The wait that overload is reduced to.
const WAIT_TARGET: Duration = Duration::from_millis(250);
const P0_RUNNING_MAX: usize = 512;
/// Beyond this, a write for which the client chose P0 has P1. So have writes of ranges beyond the adaptive limit.
const CHOSEN_P0_RUNNING_MAX: usize = 32;
/// A larger write has P1 at most, also the value of an election.
const P0_BYTES_MAX: usize = 64 * 1024;
/// For P0, and for P1 and P2 together. Twice what the log has in flight.
const RUNNING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// P2 gets this part of what P1 and P2 may take together, and has a queue of this part of the length.
const P2_DIVISOR: usize = 4;

/// Cheap to clone.
#[derive(Clone)]
pub struct WriteGate {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    waiting_max: usize,
    memory: Arc<MemoryShare>,
    running_max: usize,
    batch_limit: BatchLimit,
    metrics: AdmissionMetrics,
}

struct State {
    /// By priority.
    lanes: [Lane; 3],
    /// For P1 and P2 together.
    limit: usize,
    /// Each running write of ranges for which the client chose P0 holds a clone.
    chosen_p0: Arc<()>,
}

struct Lane {
    running: usize,
    running_bytes: usize,
    waiting: VecDeque<Waiter>,
    delay: CoDel,
}

struct Waiter {
    bytes: usize,
    _memory: Reservation,
    wait: Wait,
    /// Dropped to reject the write.
    start: oneshot::Sender<WritePermit>,
}

/// What is known of a write's cost before it is applied.
#[derive(Clone, Copy, Debug)]
pub struct WriteSize {
    pub bytes: usize,
    /// Whether it compares, reads or deletes a range of keys. Only matters with P0.
    pub has_ranges: bool,
}

/// The write counts as running until this is dropped.
pub struct WritePermit {
    gate: WriteGate,
    priority: Priority,
    bytes: usize,
    _chosen_p0: Option<Arc<()>>,
}

/// A write of this priority was rejected, or has waited until its deadline.
#[derive(Debug, PartialEq, Eq)]
pub struct NotAdmitted(pub Priority);

impl WriteGate {
    pub fn new(limits: &Limits, batch_limit: BatchLimit, metrics: AdmissionMetrics) -> Self {
        let shared = Shared {
            state: Mutex::new(State {
                lanes: std::array::from_fn(|_| Lane::new()),
                limit: 0,
                chosen_p0: Arc::default(),
            }),
            waiting_max: limits.proposals_waiting_max,
            memory: Arc::clone(limits.memory.share(Share::WaitingWrites)),
            running_max: limits.writes_running_max,
            batch_limit,
            metrics,
        };
        shared.update_limit(&mut shared.state.lock());
        Self { shared: Arc::new(shared) }
    }

    /// Whether writes of P1 are being rejected.
    pub fn is_overloaded(&self) -> bool {
        self.shared.state.lock().lane(Priority::P1).delay.is_overloaded(rt::now())
    }

    pub fn waiting(&self) -> usize {
        self.shared.state.lock().lanes.iter().map(|lane| lane.waiting.len()).sum()
    }

    /// Waits until a write of this size may be proposed. Cancel-safe.
    pub async fn admit(
        &self,
        class: RequestClass,
        size: WriteSize,
        deadline: Instant,
    ) -> Result<WritePermit, NotAdmitted> {
        let (wait, bytes) = (Wait { since: rt::now(), deadline }, size.bytes);
        let (priority, started) = {
            let mut state = self.shared.state.lock();
            if state.limited(|lane| lane.running) == 0 {
                // The limit may be that of a load long ago.
                self.shared.update_limit(&mut state);
            }
            let priority = state.priority_of(class, size);
            // With such a short timeout no queue forms, but each write would time out after it has used the log.
            let ahead = state.limited(|lane| lane.running) as u32;
            let is_hopeless = || self.shared.batch_limit.excessive_cost() * (ahead + 1) > wait.timeout();
            if priority != Priority::P0 && ahead > 0 && is_hopeless() {
                return Err(NotAdmitted(priority));
            }
            if state.lane(priority).waiting.is_empty() && state.can_start(priority) {
                state.lane_mut(priority).start(wait, wait.since, bytes);
                let is_chosen_p0 = priority == Priority::P0 && class != RequestClass::Essential;
                let _chosen_p0 = (is_chosen_p0 && size.has_ranges).then(|| Arc::clone(&state.chosen_p0));
                return Ok(WritePermit { gate: self.clone(), priority, bytes, _chosen_p0 });
            }
            (priority, self.enqueue(&mut state, priority, bytes, wait)?)
        };
        rt::timeout(wait.timeout(), started).await.ok().and_then(Result::ok).ok_or(NotAdmitted(priority))
    }

    fn enqueue(
        &self,
        state: &mut State,
        priority: Priority,
        bytes: usize,
        wait: Wait,
    ) -> Result<oneshot::Receiver<WritePermit>, NotAdmitted> {
        let is_p1_overloaded = state.lane(Priority::P1).delay.is_overloaded(wait.since);
        let lane = state.lane_mut(priority);
        lane.drop_abandoned(wait.since);
        let divisor = if priority == Priority::P2 { P2_DIVISOR } else { 1 };
        // Each priority leaves memory for the higher ones.
        let (memory, quarters) = (&self.shared.memory, [4, 3, 1][priority as usize]);
        let is_full = lane.waiting.len() >= self.shared.waiting_max / divisor
            || memory.used_bytes() + bytes > memory.bytes_max() / 4 * quarters;
        let is_admitted = match priority {
            Priority::P0 => true,
            Priority::P2 if is_p1_overloaded && !wait.has_far_deadline() => lane.waiting.is_empty(),
            Priority::P1 | Priority::P2 => lane.delay.admits(wait, lane.waiting.len()),
        };
        if is_full || !is_admitted {
            sometimes!(WriteRejectedEarly);
            return Err(NotAdmitted(priority));
        }
        let (start, started) = oneshot::channel();
        lane.waiting.push_back(Waiter { bytes, _memory: memory.reserve(bytes), wait, start });
        Ok(started)
    }
}

impl Shared {
    fn update_limit(&self, state: &mut State) {
        state.limit = self.batch_limit.commands_running().min(self.running_max);
        self.metrics.write_limit.set(state.limit as i64);
    }
}

impl WritePermit {
    pub fn priority(&self) -> Priority {
        self.priority
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        let (shared, now) = (&self.gate.shared, rt::now());
        let mut state = shared.state.lock();
        shared.update_limit(&mut state);
        let lane = state.lane_mut(self.priority);
        lane.running -= 1;
        lane.running_bytes -= self.bytes;
        let started = state.start_waiting(now);
        drop(state);
        for (priority, waiter) in started {
            // Without the lock, because the permit is dropped here if the caller has just left.
            let permit = WritePermit { gate: self.gate.clone(), priority, bytes: waiter.bytes, _chosen_p0: None };
            let _gone = waiter.start.send(permit);
        }
    }
}

impl State {
    fn lane(&self, priority: Priority) -> &Lane {
        &self.lanes[priority as usize]
    }

    fn lane_mut(&mut self, priority: Priority) -> &mut Lane {
        &mut self.lanes[priority as usize]
    }

    /// The sum for the priorities that the adaptive limit applies to.
    fn limited(&self, of: impl Fn(&Lane) -> usize) -> usize {
        of(self.lane(Priority::P1)) + of(self.lane(Priority::P2))
    }

    fn priority_of(&self, class: RequestClass, WriteSize { bytes, has_ranges }: WriteSize) -> Priority {
        // Costly writes with P0 would delay the administration that ends them.
        let is_too_costly = has_ranges && Arc::strong_count(&self.chosen_p0) > self.limit;
        let is_p0_taken = || self.lane(Priority::P0).running >= CHOSEN_P0_RUNNING_MAX || is_too_costly;
        match class {
            _ if mutant_active!(PriorityIgnored) => Priority::P1,
            _ if bytes > P0_BYTES_MAX => class.priority().max(Priority::P1),
            RequestClass::Data(Priority::P0) if is_p0_taken() => Priority::P1,
            class => class.priority(),
        }
    }

    fn can_start(&self, priority: Priority) -> bool {
        let (lane, limit) = (self.lane(priority), self.limit);
        let has_space =
            self.limited(|lane| lane.running) < limit && self.limited(|lane| lane.running_bytes) < RUNNING_BYTES_MAX;
        match priority {
            Priority::P0 => lane.running < P0_RUNNING_MAX && lane.running_bytes < RUNNING_BYTES_MAX,
            Priority::P1 => has_space,
            // One always runs, so that P2 does not starve.
            Priority::P2 if lane.running == 0 => true,
            Priority::P2 => {
                has_space && lane.running < limit / P2_DIVISOR && lane.running_bytes < RUNNING_BYTES_MAX / P2_DIVISOR
            }
        }
    }

    /// The writes that count as running now, and must get their permits.
    fn start_waiting(&mut self, now: Instant) -> Vec<(Priority, Waiter)> {
        let mut started = Vec::new();
        for priority in Priority::ALL {
            while self.can_start(priority) {
                let lane = self.lane_mut(priority);
                lane.drop_abandoned(now);
                let Some(waiter) = lane.waiting.pop_front() else { break };
                if priority == Priority::P0 || lane.delay.starts(waiter.wait, now) {
                    lane.count_running(waiter.bytes);
                    started.push((priority, waiter));
                }
            }
        }
        started
    }
}

impl Lane {
    fn new() -> Self {
        let delay = CoDel::new(WAIT_TARGET);
        Self { running: 0, running_bytes: 0, waiting: VecDeque::new(), delay }
    }

    /// For a write that has not waited.
    fn start(&mut self, wait: Wait, now: Instant, bytes: usize) {
        self.delay.starts(wait, now);
        self.count_running(bytes);
    }

    fn count_running(&mut self, bytes: usize) {
        self.running += 1;
        self.running_bytes += bytes;
    }

    fn drop_abandoned(&mut self, now: Instant) {
        while self.waiting.front().is_some_and(|waiter| waiter.start.is_closed()) {
            self.waiting.pop_front();
            self.delay.record_late(now);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures::FutureExt as _;
    use futures::future::BoxFuture;
    use holdfast_base::metrics::{Metrics, NodeLabels};

    use super::*;

    const P1: RequestClass = RequestClass::Data(Priority::P1);
    const P2: RequestClass = RequestClass::Data(Priority::P2);

    fn gate() -> WriteGate {
        let limits = Limits { writes_running_max: 8, proposals_waiting_max: 8, ..Limits::default() };
        WriteGate::new(&limits, BatchLimit::default(), Metrics::new(&NodeLabels::default()).state.admission)
    }

    fn admit(gate: &WriteGate, class: RequestClass, bytes: usize) -> BoxFuture<'_, Result<WritePermit, NotAdmitted>> {
        gate.admit(class, WriteSize { bytes, has_ranges: false }, rt::now() + Duration::from_secs(60)).boxed()
    }

    /// Permits, until a write must wait.
    fn fill(gate: &WriteGate, class: RequestClass, bytes: usize) -> Vec<WritePermit> {
        std::iter::from_fn(|| admit(gate, class, bytes).now_or_never()?.ok()).collect()
    }

    #[tokio::test]
    async fn each_priority_has_its_share_of_writes_and_bytes() {
        let gate = gate();
        let (background, ordinary) = (fill(&gate, P2, 1), fill(&gate, P1, 1));
        let chosen = fill(&gate, RequestClass::Data(Priority::P0), 1);
        let essential = fill(&gate, RequestClass::Essential, 1);
        let counts = [background, ordinary, chosen, essential].map(|permits| permits.len());
        assert_eq!(counts, [2, 6, CHOSEN_P0_RUNNING_MAX, P0_RUNNING_MAX - CHOSEN_P0_RUNNING_MAX]);
        assert_eq!([P2, P1].map(|class| fill(&gate, class, RUNNING_BYTES_MAX / 4).len()), [1, 4]);
        assert_eq!(fill(&gate, RequestClass::Essential, P0_BYTES_MAX + 1).len(), 8, "too large for P0");
    }

    #[tokio::test]
    async fn waiting_writes_leave_memory_for_higher_priorities() {
        let gate = gate();
        let (_running, bytes) = ([P2, P1].map(|class| fill(&gate, class, 1)), gate.shared.memory.bytes_max() / 4 - 10);
        let mut writes = [P2, P2, P1, P1, P1].map(|class| admit(&gate, class, bytes));
        assert_eq!(writes.each_mut().map(|write| write.now_or_never().is_none()), [true, false, true, true, false]);
    }

    #[tokio::test]
    async fn write_that_would_time_out_in_the_log_is_rejected() {
        let gate = gate();
        let _running = admit(&gate, P1, 1).await.unwrap();
        for is_admitted in [true, true, false] {
            gate.shared.batch_limit.record_apply(1, Duration::from_secs(40));
            assert_eq!(admit(&gate, P1, 1).await.is_ok(), is_admitted);
        }
        assert!(admit(&gate, RequestClass::Essential, 1).await.is_ok());
    }

    #[tokio::test]
    async fn costly_writes_get_few_places_of_p0() {
        let (batch_limit, metrics) = (BatchLimit::default(), Metrics::new(&NodeLabels::default()).state.admission);
        let gate = WriteGate::new(&Limits::default(), batch_limit.clone(), metrics);
        let with_p0 = |has_ranges| {
            let (size, deadline) = (WriteSize { bytes: 1, has_ranges }, rt::now() + Duration::from_secs(60));
            let admit = || gate.admit(RequestClass::Data(Priority::P0), size, deadline).now_or_never()?.ok();
            let permits: Vec<_> = std::iter::from_fn(admit).collect();
            permits.iter().filter(|permit| permit.priority() == Priority::P0).count()
        };
        assert_eq!(with_p0(true), batch_limit.commands_running());
        batch_limit.record_apply(1, Duration::from_millis(100));
        assert_eq!([true, false].map(with_p0), [3, CHOSEN_P0_RUNNING_MAX]);
    }

    #[tokio::test]
    async fn finished_write_starts_the_first_that_still_waits() {
        let gate = gate();
        let mut running = fill(&gate, P1, 1);
        let mut waiting: Vec<_> = (0..8).map(|_| admit(&gate, P1, 1)).collect();
        assert!(waiting.iter_mut().all(|write| write.now_or_never().is_none()));
        assert_eq!(admit(&gate, P1, 1).await.err(), Some(NotAdmitted(Priority::P1)));
        drop(waiting.remove(0));
        running.pop();
        assert!((&mut waiting[1]).now_or_never().is_none());
        assert!((&mut waiting[0]).now_or_never().is_some_and(|permit| permit.is_ok()));
        drop((waiting, running));
        assert_eq!(fill(&gate, P1, 1).len(), 8, "abandoned writes hold nothing");
        assert_eq!(gate.waiting(), 0);
    }
}
