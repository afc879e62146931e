//! Watches: some clients change a few keys, others watch them, and resume their watch on another node when it ends.
//!
//! The reference is a watch from the first revision, read when all members are equal. It is checked too: it must
//! contain every acknowledged write at its revision, and no failed one.

mod watcher;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::{Client, Workload, WorkloadContext};
use crate::checker::watch::{self, ExpectedEvents, Filter, Message, PrevKvOption, Session};
use crate::history::{Completion, OperationCounts};
use crate::report::{Count, Violation};

const NAME: &str = "watch";
const VIOLATIONS_SHOWN: usize = 10;

pub struct Watch {
    record: Arc<Mutex<Record>>,
}

#[derive(Clone, Debug)]
struct Written {
    key: String,
    /// `None` for a deletion.
    value: Option<u64>,
    revision: Option<i64>,
    completion: Completion,
}

#[derive(Default)]
struct Record {
    written: Vec<Written>,
    sessions: Vec<Session>,
    /// From the first revision, one for each member.
    last: Vec<Session>,
    errors: Vec<String>,
}

impl Watch {
    pub fn new() -> Self {
        Self { record: Arc::default() }
    }
}

impl Workload for Watch {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let task = |number: u64| {
            let (client, record) = (Client::new(context, number), Arc::clone(&self.record));
            // As many watchers as writers.
            if number.is_multiple_of(2) {
                Box::pin(writer::run(client, record)) as BoxFuture<'static, ()>
            } else {
                Box::pin(watcher::run(client, record))
            }
        };
        (0..context.clients.max(1) * 2).map(task).collect()
    }

    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let (client, record) = (Client::new(context, context.clients * 2), Arc::clone(&self.record));
        Box::pin(watcher::watch_full_history(client, record))
    }

    fn check(&self) -> Vec<Violation> {
        let record = self.record.lock();
        let mut violations: Vec<Violation> = record.errors.iter().map(|what| Violation::of(NAME, what)).collect();
        let Some(longest) = longest(&record.last) else { return violations };
        let expected_events = expected_events(longest);
        violations.extend(
            find_mismatches(&expected_events, &record.written).into_iter().map(|what| Violation::of(NAME, what)),
        );
        let sessions: Vec<Session> = record.last.iter().chain(&record.sessions).cloned().collect();
        let found = watch::check(&expected_events, &sessions);
        violations.extend(found.iter().map(|violation| Violation::of(NAME, violation)));
        violations.truncate(VIOLATIONS_SHOWN);
        violations
    }

    fn operation_counts(&self) -> OperationCounts {
        OperationCounts::of(self.record.lock().written.iter().map(|written| written.completion))
    }

    fn counts(&self) -> Vec<Count> {
        let record = self.record.lock();
        let events = |session: &Session| -> usize {
            let of = |message: &Message| if let Message::Events(events) = message { events.len() } else { 0 };
            session.messages.iter().map(of).sum()
        };
        let all: usize = record.sessions.iter().map(events).sum();
        vec![Count::of("watches", record.sessions.len()), Count::of("events", all)]
    }
}

/// The session with the highest revision. A write with unknown outcome may be applied after the first members were
/// read, so members read later may have more events.
fn longest(sessions: &[Session]) -> Option<&Session> {
    sessions.iter().max_by_key(|session| session.seen_up_to())
}

fn expected_events(session: &Session) -> ExpectedEvents {
    let mut expected_events = ExpectedEvents::default();
    for message in &session.messages {
        if let Message::Events(events) = message {
            for event in events {
                expected_events.add(event.revision, &event.key, event.state.map(|state| state.value));
            }
        }
    }
    expected_events
}

/// Contradictions between the final watch and the writers' records.
fn find_mismatches(expected_events: &ExpectedEvents, written: &[Written]) -> Vec<String> {
    let mut doubts = Vec::new();
    let mut completions: BTreeMap<u64, Completion> = BTreeMap::new();
    for Written { key, value, revision, completion } in written {
        if let Some(value) = value {
            completions.insert(*value, *completion);
        }
        if let Some(revision) = revision
            && expected_events.at(*revision, key) != Some(*value)
        {
            let there = expected_events.at(*revision, key);
            doubts.push(format!(
                "watch incomplete: {key} became {value:?} at {revision}, a watch from the beginning \
                 has {there:?}"
            ));
        }
    }
    for (revision, key, value) in expected_events.each() {
        if let Some(value) = value
            && completions.get(&value).is_none_or(|completion| *completion == Completion::Failed)
        {
            doubts.push(format!("unknown event: {key} = {value} at {revision}, never written or failed"));
        }
    }
    doubts
}

fn session(name: String, prefix: &str, filter: Filter, before: PrevKvOption, from: i64) -> Session {
    Session { name, prefix: prefix.to_owned(), filter, prev_kv: before, start_revision: from, messages: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected_events() -> ExpectedEvents {
        let mut expected_events = ExpectedEvents::default();
        expected_events.add(2, "a", Some(1));
        expected_events.add(3, "a", None);
        expected_events
    }

    fn written(value: Option<u64>, revision: Option<i64>, completion: Completion) -> Written {
        Written { key: "a".to_owned(), value, revision, completion }
    }

    #[test]
    fn full_watch_is_checked_against_acknowledged_writes() {
        let (ok, failed, unknown) = (Completion::Ok, Completion::Failed, Completion::Unknown);
        let all = [written(Some(1), Some(2), ok), written(None, Some(3), ok), written(Some(9), None, failed)];
        assert_eq!(find_mismatches(&expected_events(), &all).len(), 0);
        assert_eq!(find_mismatches(&expected_events(), &[written(Some(1), None, unknown)]).len(), 0);
        assert_eq!(find_mismatches(&expected_events(), &[]).len(), 1, "no writer wrote it");
        assert_eq!(find_mismatches(&expected_events(), &[written(Some(1), None, failed)]).len(), 1, "it failed");
        let missing = [written(Some(1), Some(2), ok), written(Some(4), Some(4), ok)];
        assert_eq!(find_mismatches(&expected_events(), &missing).len(), 1, "an acknowledged write is not there");
        let other = [written(Some(1), Some(2), ok), written(Some(4), Some(3), ok)];
        assert_eq!(find_mismatches(&expected_events(), &other).len(), 1, "another thing happened there");
    }
}
