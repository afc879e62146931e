//! Records a history while it happens.
//!
//! A client records an invocation before sending the request, and the end after receiving the response. Positions are
//! assigned under one lock, so the recorded order is never stricter than the actual one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Completion, Operation, Process};
use crate::report::Timeline;

/// Times are the clients', since the start of the run.
#[derive(Clone, Debug)]
pub struct History<A> {
    pub operations: Vec<Operation<A>>,
    pub times: Vec<(Duration, Option<Duration>)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    pub ok: usize,
    pub failed: usize,
    pub unknown: usize,
}

impl OperationCounts {
    pub fn of(completions: impl IntoIterator<Item = Completion>) -> Self {
        let mut tally = Self::default();
        for completion in completions {
            match completion {
                Completion::Ok => tally.ok += 1,
                Completion::Failed => tally.failed += 1,
                Completion::Unknown => tally.unknown += 1,
            }
        }
        tally
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { ok: self.ok + other.ok, failed: self.failed + other.failed, unknown: self.unknown + other.unknown }
    }
}

impl fmt::Display for OperationCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ok, {} failed, {} with unknown outcome", self.ok, self.failed, self.unknown)
    }
}

struct Record<A> {
    history: History<A>,
    next_position: usize,
}

/// Clones share the record.
pub struct Recorder<A> {
    /// Of the workload.
    name: &'static str,
    timeline: Timeline,
    record: Arc<Mutex<Record<A>>>,
}

impl<A> Clone for Recorder<A> {
    fn clone(&self) -> Self {
        Self { name: self.name, timeline: self.timeline.clone(), record: Arc::clone(&self.record) }
    }
}

impl<A: Clone + fmt::Display> Recorder<A> {
    pub fn new(name: &'static str, timeline: &Timeline) -> Self {
        let history = History { operations: Vec::new(), times: Vec::new() };
        Self { name, timeline: timeline.clone(), record: Arc::new(Mutex::new(Record { history, next_position: 0 })) }
    }

    /// Call before sending the request. The outcome stays unknown until the operation is ended.
    pub fn begin(&self, process: Process, action: A) -> PendingOperation<A> {
        let now = self.timeline.record(&self.client(process), format!("{action} ..."));
        let mut record = self.record.lock();
        let (index, called) = (record.history.operations.len(), record.next_position);
        record.next_position += 1;
        let completion = Completion::Unknown;
        record.history.operations.push(Operation {
            process,
            action,
            completion,
            called,
            returned: None,
            line: index + 1,
        });
        record.history.times.push((now, None));
        PendingOperation { recorder: self.clone(), index, process }
    }

    fn client(&self, process: Process) -> String {
        format!("{} {}", self.name, process.0)
    }

    pub fn history(&self) -> History<A> {
        self.record.lock().history.clone()
    }

    pub fn operation_counts(&self) -> OperationCounts {
        OperationCounts::of(self.record.lock().history.operations.iter().map(|operation| operation.completion))
    }
}

#[must_use = "an operation that is never ended is of unknown outcome"]
pub struct PendingOperation<A> {
    recorder: Recorder<A>,
    index: usize,
    process: Process,
}

impl<A: Clone + fmt::Display> PendingOperation<A> {
    pub fn ok(self, action: A) {
        let message = format!("{action} ok");
        self.end(Completion::Ok, Some(action), message);
    }

    /// Certainly not executed.
    pub fn failed(self, why: &str) {
        self.end_without_answer(Completion::Failed, &format!("failed: {why}"));
    }

    pub fn unknown(self, why: &str) {
        self.end_without_answer(Completion::Unknown, &format!("unknown: {why}"));
    }

    fn end_without_answer(self, completion: Completion, how: &str) {
        let action = self.recorder.record.lock().history.operations[self.index].action.to_string();
        self.end(completion, None, format!("{action} {how}"));
    }

    fn end(self, completion: Completion, action: Option<A>, message: String) {
        let now = self.recorder.timeline.record(&self.recorder.client(self.process), message);
        let mut record = self.recorder.record.lock();
        let position = record.next_position;
        record.next_position += 1;
        record.history.times[self.index].1 = Some(now);
        let operation = &mut record.history.operations[self.index];
        (operation.completion, operation.returned) = (completion, Some(position));
        if let Some(action) = action {
            operation.action = action;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_operations_overlap_in_history() {
        let recorder = Recorder::new("test", &Timeline::begin());
        let one = recorder.begin(Process(1), "put");
        let two = recorder.begin(Process(2), "get");
        two.ok("get 5");
        one.failed("rejected");
        recorder.begin(Process(2), "put").unknown("no answer");
        let open = recorder.begin(Process(1), "get");
        let history = recorder.history();
        drop(open);
        let seen: Vec<_> =
            history.operations.iter().map(|one| (one.action, one.completion, one.called, one.returned)).collect();
        let (failed, ok, unknown) = (Completion::Failed, Completion::Ok, Completion::Unknown);
        assert_eq!(
            seen,
            [
                ("put", failed, 0, Some(3)),
                ("get 5", ok, 1, Some(2)),
                ("put", unknown, 4, Some(5)),
                ("get", unknown, 6, None)
            ]
        );
        assert_eq!(recorder.operation_counts(), OperationCounts { ok: 1, failed: 1, unknown: 2 });
    }
}
