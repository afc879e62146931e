//! Random commands must have the same results on the store and on the model, whatever the progress of GC.

use std::sync::Arc;

use holdfast_base::rt::TestRng;
use holdfast_base::types::{LeaseId, LogId, Revision};
use holdfast_proto::log;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::outcome::Result as Answer;

use super::model::{Model, ModelEvent};
use super::random_commands::RandomRequests as _;
use super::rows;
use crate::lease;
use crate::mvcc::{self, Event, EventKind, EventRevision, HashPass, HashStep, ReadError, RevisionBounds};
use crate::state::{CommittedEntry, CommittedPayload, Effects, ReadTxnError, StateMachine, read_deferred};
use crate::storage::{Column, Engine, empty_engine};

const SEEDS: u64 = 600;
const COMMANDS: u64 = 60;
const TERM: u64 = 3;

struct Pair {
    seed: u64,
    rng: TestRng,
    /// With GC.
    engine: Arc<dyn Engine>,
    /// Without GC.
    engine_without_gc: Arc<dyn Engine>,
    model: Model,
    index: u64,
    deferred: Vec<(log::DeferredTxn, Answer)>,
}

#[test]
fn state_matches_the_model() {
    let mut deferred = 0;
    for seed in 0..SEEDS {
        let mut pair = Pair {
            seed,
            rng: TestRng::new(seed),
            engine: empty_engine(),
            engine_without_gc: empty_engine(),
            model: Model::new(),
            index: 0,
            deferred: Vec::new(),
        };
        for _ in 0..COMMANDS {
            pair.command();
            pair.read();
            pair.read_deferred_again();
            if pair.rng.one_in(5) {
                pair.run_some_gc();
            }
        }
        pair.run_all_gc();
        pair.compare_disk();
        deferred += pair.deferred.len();
    }
    assert!(deferred > 100, "only {deferred} transactions had deferred ranges");
}

impl Pair {
    fn command(&mut self) {
        let command = self.rng.command(self.model.revision, TERM);
        let shown = format!("seed {} command {}: {command:?}", self.seed, self.index);
        let before = self.model.events.len();
        let expected = self.model.apply(&command, TERM);

        self.index += 1;
        let batch = log::Batch { leader_unix_ms: self.index, commands: vec![command], parts: Vec::new() };
        let log_id = LogId { term: TERM, index: self.index };
        let entry = [CommittedEntry { log_id, payload: CommittedPayload::Commands(batch) }];
        let effects = StateMachine::default().apply(&*self.engine.view(), &entry).unwrap();
        let same = StateMachine::default().apply(&*self.engine_without_gc.view(), &entry).unwrap();
        assert_eq!(effects, same, "{shown}\nGC made a difference");
        let unawaited = StateMachine::default().apply_first(&*self.engine.view(), &entry, &|_| false).unwrap();
        let outcome = &unawaited.outcomes[0][0];
        assert!(outcome.result.is_none() || *outcome == effects.outcomes[0][0], "{shown}\nincomplete: {outcome:?}");
        assert_eq!(Effects { outcomes: effects.outcomes.clone(), ..unawaited }, effects, "{shown}\nnobody waited");

        self.engine.write(effects.batch).unwrap();
        self.engine_without_gc.write(same.batch).unwrap();
        let answer = super::completed(&*self.engine.view(), &effects.outcomes[0][0]).result.unwrap();
        if let Some(Answer::DeferredTxn(txn)) = &effects.outcomes[0][0].result {
            self.deferred.push((txn.clone(), answer.clone()));
        }
        match (answer, expected) {
            (Answer::Rejection(rejected), expected) => {
                assert_eq!(expected.map_err(|reason| reason as i32), Err(rejected.reason), "{shown}\n{rejected:?}");
            }
            (answer, expected) => assert_eq!(Ok(answer), expected, "{shown}"),
        }
        let published: Vec<&Event> = effects.events.iter().flat_map(|made| &made.events).collect();
        self.compare_events(&published, &self.model.events[before..], &shown);
        assert_eq!(effects.revision.0, self.model.revision, "{shown}");
    }

    /// Later writes and GC must not change what a range of an earlier transaction returns.
    fn read_deferred_again(&self) {
        for (txn, expected) in &self.deferred {
            assert_eq!(
                &Answer::Txn(read_deferred(&*self.engine_without_gc.view(), Default::default(), txn).unwrap()),
                expected
            );
            match read_deferred(&*self.engine.view(), Default::default(), txn) {
                Err(ReadTxnError::Read(ReadError::Compacted { .. })) => {}
                read => assert_eq!(&Answer::Txn(read.unwrap()), expected, "seed {}: {txn:?}", self.seed),
            }
        }
    }

    fn compare_events(&self, events: &[&Event], expected: &[ModelEvent], shown: &str) {
        assert_eq!(events.len(), expected.len(), "{shown}");
        for (event, expected) in events.iter().zip(expected) {
            assert_eq!(event.to_key_value(), expected.kv, "{shown}");
            assert_eq!((event.rev.main.0, event.rev.sub), (expected.kv.mod_revision, expected.sub), "{shown}");
            assert_eq!(event.kind == EventKind::Put, expected.kv.version > 0, "{shown}");
            assert_eq!(event.prev, self.replaced_by(expected), "{shown}");
        }
    }

    fn replaced_by(&self, event: &ModelEvent) -> Option<EventRevision> {
        let position = |event: &ModelEvent| EventRevision { main: Revision(event.kv.mod_revision), sub: event.sub };
        let earlier = self.model.events.iter().take_while(|earlier| position(earlier) < position(event));
        let previous = earlier.filter(|earlier| earlier.kv.key == event.kv.key).last();
        previous.filter(|previous| previous.kv.version > 0).map(position)
    }

    fn read(&mut self) {
        for _ in 0..4 {
            let request = self.rng.get(self.model.revision);
            let answer = mvcc::range(&*self.engine.view(), &request);
            let expected = self.model.range(&request, self.model.revision);
            let shown = format!("seed {} after command {}: {request:?}", self.seed, self.index);
            match answer {
                Ok(answer) => assert_eq!(Ok(answer), expected, "{shown}"),
                Err(error) => assert_eq!(Some(reason_of(&error)), expected.err(), "{shown}\n{error}"),
            }
        }
        self.read_history();
        self.compare_hashes();
        for id in 0..4 {
            let live = self.model.live(b"\0", b"\0", i64::MAX);
            let expected: Vec<_> = live.into_iter().filter(|kv| kv.lease == id && id != 0).map(|kv| kv.key).collect();
            assert_eq!(
                lease::attached_keys(&*self.engine.view(), LeaseId(id)).unwrap(),
                expected,
                "seed {}",
                self.seed
            );
        }
    }

    fn read_history(&mut self) {
        let shown = format!("seed {} after command {}", self.seed, self.index);
        let (oldest, newest) = (self.model.oldest().max(1), self.model.revision);
        let from = oldest + self.rng.below((newest - oldest + 2) as u64) as i64;
        let limit_bytes = self.rng.below(900) as usize;
        let view = self.engine.view();
        let chunk = mvcc::history(&*view, Revision(from), Revision(newest), limit_bytes).unwrap();
        assert!(chunk.next.0 > from || from > newest, "{shown}: no progress");
        let in_chunk = |event: &&ModelEvent| (from..chunk.next.0).contains(&event.kv.mod_revision);
        let expected: Vec<ModelEvent> = self.model.events.iter().filter(in_chunk).cloned().collect();
        self.compare_events(&chunk.events.iter().collect::<Vec<_>>(), &expected, &shown);
        self.read_history_of_a_key(from, limit_bytes, &shown);

        let bounds = RevisionBounds::load(&*view).unwrap();
        for event in &chunk.events {
            let prev_kv = mvcc::prev_kv(&*view, &bounds, event).unwrap();
            let same = mvcc::prev_kv(&*self.engine_without_gc.view(), &bounds, event).unwrap();
            assert_eq!(prev_kv, same, "{shown}: GC made a difference to {event:?}");
            // If a revision changes a key twice, both events have the previous value from before it.
            let is_known = event.prev.is_some() && event.rev.main.0 > self.model.oldest();
            let before = is_known.then(|| self.model.live(&event.key, b"", event.rev.main.0 - 1).pop()).flatten();
            assert_eq!(prev_kv, before, "{shown}: before {event:?}");
        }
    }

    /// In chunks.
    fn read_history_of_a_key(&self, from: i64, limit_bytes: usize, shown: &str) {
        let Some(key) = self.model.events.last().map(|event| event.kv.key.clone()) else { return };
        let (view, newest) = (self.engine.view(), Revision(self.model.revision));
        let (mut next, mut events) = (Revision(from), Vec::new());
        while next <= newest {
            let chunk = mvcc::history_of_key(&*view, &key, &|_| true, next, newest, limit_bytes).unwrap();
            assert!(chunk.next > next, "{shown}: no progress");
            next = chunk.next;
            events.extend(chunk.events);
        }
        let of_key = |event: &&ModelEvent| event.kv.key == key && event.kv.mod_revision >= from;
        let expected: Vec<ModelEvent> = self.model.events.iter().filter(of_key).cloned().collect();
        self.compare_events(&events.iter().collect::<Vec<_>>(), &expected, shown);
    }

    /// One in steps, the other at once.
    fn compare_hashes(&mut self) {
        let (oldest, newest) = (self.model.oldest(), self.model.revision);
        let at = Revision(oldest + self.rng.below((newest - oldest + 1) as u64) as i64);
        let (view, view_without_gc) = (self.engine.view(), self.engine_without_gc.view());
        let mut pass = HashPass::begin(&*view, at).unwrap();
        let hash = loop {
            if let HashStep::Done(hash) = pass.step(&*view, 1 + self.rng.below(5) as usize).unwrap() {
                break hash;
            }
        };
        assert_eq!(
            mvcc::hash_kv(&*view_without_gc, at).unwrap(),
            hash,
            "seed {} after command {}",
            self.seed,
            self.index
        );
    }

    fn run_some_gc(&mut self) {
        for _ in 0..self.rng.below(4) {
            let step = mvcc::gc_step(&*self.engine.view(), 1 + self.rng.below(4) as usize).unwrap();
            self.engine.write(step.batch).unwrap();
        }
    }

    fn run_all_gc(&mut self) {
        loop {
            let step = mvcc::gc_step(&*self.engine.view(), 3).unwrap();
            self.engine.write(step.batch).unwrap();
            if step.done {
                break;
            }
        }
        assert_eq!(mvcc::gc_revision(&*self.engine.view()).unwrap().0, self.model.oldest());
    }

    /// GC must leave exactly what compaction keeps.
    fn compare_disk(&self) {
        let view = self.engine.view();
        let on_disk: Vec<_> =
            rows(&*view, Column::History).into_iter().map(|(rev, _)| EventRevision::decode(&rev).unwrap()).collect();
        let expected = self.model.visible();
        let expected: Vec<_> = expected
            .iter()
            .map(|event| EventRevision { main: Revision(event.kv.mod_revision), sub: event.sub })
            .collect();
        assert_eq!(on_disk, expected, "seed {}, compacted {}", self.seed, self.model.oldest());
        assert_eq!(rows(&*view, Column::Versions).len(), expected.len(), "seed {}", self.seed);
    }
}

fn reason_of(error: &ReadError) -> log::rejection::Reason {
    match error {
        ReadError::Compacted { .. } => log::rejection::Reason::Compacted,
        ReadError::FutureRevision { .. } => log::rejection::Reason::FutureRevision,
        other => panic!("{other}"),
    }
}

/// The random commands must not be mostly rejected.
#[test]
fn random_commands_cover_every_outcome() {
    let mut seen = std::collections::BTreeMap::<String, usize>::new();
    for seed in 0..50 {
        let (mut rng, mut model) = (TestRng::new(seed), Model::new());
        for _ in 0..COMMANDS {
            let command = rng.command(model.revision, TERM);
            let kind = match command.request.as_ref().unwrap() {
                Request::Txn(_) => "txn",
                Request::Put(_) => "put",
                _ => "other",
            };
            let answer = model.apply(&command, TERM).map_or_else(|reason| format!("{reason:?}"), |_| "done".into());
            *seen.entry(format!("{kind} {answer}")).or_default() += 1;
        }
    }
    for wanted in ["put done", "txn done", "put KeyNotFound", "txn LeaseNotFound", "txn Compacted", "put NoSpace"] {
        assert!(seen.get(wanted).is_some_and(|times| *times >= 5), "{wanted}: {seen:?}");
    }
    assert!(seen["txn done"] > 300 && seen["put done"] > 400, "{seen:?}");
}
