//! A state that applies one command at a time, at a given time.

use std::sync::Arc;

use holdfast_base::types::LogId;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Batch, Command, Outcome};

use crate::state::{CommittedEntry, CommittedPayload, StateMachine, command};
use crate::storage::{Engine, empty_engine};

pub struct Member {
    pub engine: Arc<dyn Engine>,
    pub unix_ms: u64,
    pub is_awaited: bool,
    index: u64,
}

impl Member {
    pub fn new() -> Self {
        Self { engine: empty_engine(), unix_ms: 1_000_000_000, is_awaited: true, index: 0 }
    }

    pub fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        self.index += 1;
        let payload = CommittedPayload::Commands(Batch { leader_unix_ms: self.unix_ms, commands, parts: Vec::new() });
        let entries = [CommittedEntry { log_id: LogId { term: 1, index: self.index }, payload }];
        let applied = StateMachine::default().apply_first(&*self.engine.view(), &entries, &|_| self.is_awaited);
        let mut effects = applied.unwrap();
        self.engine.write(effects.batch).unwrap();
        crate::state::check_records(&*self.engine.view()).expect("a restore would accept the records");
        effects.outcomes.remove(0)
    }

    pub fn apply(&mut self, command: Command) -> Outcome {
        self.apply_all(vec![command]).remove(0)
    }

    /// `None` if the command was not rejected.
    pub fn rejection(&mut self, command: Command) -> Option<Reason> {
        match self.apply(command).result {
            Some(Answer::Rejection(rejection)) => Some(rejection.reason()),
            _ => None,
        }
    }

    pub fn revision(&self) -> i64 {
        crate::mvcc::revision(&*self.engine.view()).unwrap().0
    }
}

pub fn put(key: &str, value_bytes: usize) -> Command {
    let (key, value) = (key.to_owned().into(), vec![b'v'; value_bytes].into());
    command::put(PutRequest { key, value, prev_kv: true, ..PutRequest::default() })
}
