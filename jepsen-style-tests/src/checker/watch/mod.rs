//! The nine guarantees of a watch, from etcd's robustness tests: events are *ordered* and *unique*, those of one
//! revision arrive *together*, none is missing (*reliable*), a resumed watch misses nothing (*resumable*), a progress
//! notification means that all events before it were sent (*bookmarkable*), and previous value, create revision and
//! *filter* are right.
//!
//! Versions, create revisions and previous values are computed from the actual changes, the [`ExpectedEvents`], which
//! must contain the whole history of the watched keys.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    pub value: u64,
    pub version: i64,
    pub created: i64,
    pub modified: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenEvent {
    pub key: String,
    pub revision: i64,
    /// `None` for a deletion.
    pub state: Option<KeyState>,
    pub before: Option<KeyState>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Events(Vec<SeenEvent>),
    /// Everything up to this revision has been sent.
    Progress(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filter {
    All,
    NoPuts,
    NoDeletes,
}

/// Whether previous values (`prev_kv`) were requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrevKvOption {
    Requested,
    NotRequested,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub name: String,
    pub prefix: String,
    pub filter: Filter,
    pub prev_kv: PrevKvOption,
    /// Start revision.
    pub start_revision: i64,
    pub messages: Vec<Message>,
}

impl Session {
    /// Up to here the watch should be complete.
    pub fn seen_up_to(&self) -> i64 {
        let of = |message: &Message| match message {
            Message::Events(events) => events.iter().map(|event| event.revision).max(),
            Message::Progress(revision) => Some(*revision),
        };
        self.messages.iter().filter_map(of).max().unwrap_or(0).max(self.start_revision - 1)
    }

    fn wants(&self, key: &str, state: Option<KeyState>) -> bool {
        let kind = match self.filter {
            Filter::All => true,
            Filter::NoPuts => state.is_none(),
            Filter::NoDeletes => state.is_some(),
        };
        kind && key.starts_with(&self.prefix)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub session: String,
    pub property: Property,
    pub revision: i64,
    pub key: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    Ordered,
    Unique,
    Atomic,
    /// An event before the last received one is missing.
    Reliable,
    /// Before the start revision.
    Resumable,
    /// An event came after a progress notification that covers it.
    Bookmarkable,
    CorrectPrevKv,
    /// Version or create revision.
    CorrectCreateRevision,
    CorrectFilter,
    /// No such change, or another value.
    MatchesHistory,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, property, revision, key } = self;
        write!(out, "{session}: not {property:?}: {key} at revision {revision}")
    }
}

/// The expected event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpectedEvent {
    state: Option<KeyState>,
    before: Option<KeyState>,
}

/// All actual changes, from the beginning.
#[derive(Clone, Debug, Default)]
pub struct ExpectedEvents {
    changes: BTreeMap<i64, BTreeMap<String, ExpectedEvent>>,
    now: BTreeMap<String, KeyState>,
}

impl ExpectedEvents {
    /// In order of revisions. `None` for a deletion.
    pub fn add(&mut self, revision: i64, key: &str, value: Option<u64>) {
        let before = self.now.get(key).copied();
        let state = value.map(|value| {
            let (version, created) = before.map_or((1, revision), |before| (before.version + 1, before.created));
            KeyState { value, version, created, modified: revision }
        });
        match state {
            Some(state) => drop(self.now.insert(key.to_owned(), state)),
            None => drop(self.now.remove(key)),
        }
        self.changes.entry(revision).or_default().insert(key.to_owned(), ExpectedEvent { state, before });
    }

    pub fn len(&self) -> usize {
        self.changes.values().map(BTreeMap::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// `None` if the key did not change there, `Some(None)` for a deletion.
    pub fn at(&self, revision: i64, key: &str) -> Option<Option<u64>> {
        Some(self.changes.get(&revision)?.get(key)?.state.map(|state| state.value))
    }

    pub fn each(&self) -> impl Iterator<Item = (i64, &str, Option<u64>)> {
        self.changes.iter().flat_map(|(revision, keys)| {
            keys.iter().map(|(key, shown)| (*revision, key.as_str(), shown.state.map(|state| state.value)))
        })
    }

    /// Events expected between two revisions, both included.
    fn due<'a>(&'a self, session: &'a Session, from: i64, to: i64) -> impl Iterator<Item = (i64, &'a str)> {
        let range = self.changes.range(from..).take_while(move |(revision, _)| **revision <= to);
        range.flat_map(move |(revision, keys)| {
            let wanted = keys.iter().filter(move |(key, shown)| session.wants(key, shown.state));
            wanted.map(move |(key, _)| (*revision, key.as_str()))
        })
    }
}

#[must_use]
pub fn check(expected_events: &ExpectedEvents, sessions: &[Session]) -> Vec<Violation> {
    sessions.iter().flat_map(|session| SessionChecker::of(expected_events, session).check()).collect()
}

struct SessionChecker<'a> {
    expected_events: &'a ExpectedEvents,
    session: &'a Session,
    violations: Vec<Violation>,
    /// Number of the message, by revision and key.
    sent: BTreeMap<(i64, String), usize>,
    newest: i64,
    /// Highest progress notification.
    progress_revision: i64,
}

impl<'a> SessionChecker<'a> {
    fn of(expected_events: &'a ExpectedEvents, session: &'a Session) -> Self {
        Self {
            expected_events,
            session,
            violations: Vec::new(),
            sent: BTreeMap::new(),
            newest: 0,
            progress_revision: session.start_revision - 1,
        }
    }

    fn found(&mut self, property: Property, revision: i64, key: &str) {
        let session = self.session.name.clone();
        self.violations.push(Violation { session, property, revision, key: key.to_owned() });
    }

    fn check(mut self) -> Vec<Violation> {
        for (number, message) in self.session.messages.iter().enumerate() {
            match message {
                Message::Events(events) => {
                    let newest_before = self.newest;
                    for event in events {
                        if event.revision == newest_before {
                            self.found(Property::Atomic, event.revision, &event.key);
                        }
                        self.event(number, event);
                    }
                }
                Message::Progress(revision) => self.progress(*revision),
            }
        }
        // Complete up to its last event; progress notifications were checked on arrival.
        self.missing(Property::Reliable, self.newest);
        self.violations
    }

    fn event(&mut self, number: usize, event: &SeenEvent) {
        let SeenEvent { key, revision, state, before } = event;
        if *revision < self.newest {
            self.found(Property::Ordered, *revision, key);
        }
        self.newest = self.newest.max(*revision);
        if self.sent.insert((*revision, key.clone()), number).is_some() {
            self.found(Property::Unique, *revision, key);
        }
        if *revision < self.session.start_revision {
            self.found(Property::Resumable, *revision, key);
        } else if *revision <= self.progress_revision {
            self.found(Property::Bookmarkable, *revision, key);
        }
        if !self.session.wants(key, *state) {
            self.found(Property::CorrectFilter, *revision, key);
        }
        let Some(shown) = self.expected_events.changes.get(revision).and_then(|keys| keys.get(key)).copied() else {
            return self.found(Property::MatchesHistory, *revision, key);
        };
        match (shown.state, *state) {
            (None, None) => {}
            (Some(right), Some(reported)) if right.value == reported.value => {
                if right != reported {
                    self.found(Property::CorrectCreateRevision, *revision, key);
                }
            }
            _ => self.found(Property::MatchesHistory, *revision, key),
        }
        let right_before = if self.session.prev_kv == PrevKvOption::Requested { shown.before } else { None };
        if *before != right_before {
            self.found(Property::CorrectPrevKv, *revision, key);
        }
    }

    fn progress(&mut self, revision: i64) {
        self.missing(Property::Bookmarkable, revision);
        self.progress_revision = self.progress_revision.max(revision);
    }

    fn missing(&mut self, property: Property, up_to: i64) {
        let due = self.expected_events.due(self.session, self.session.start_revision, up_to);
        let missing: Vec<(i64, String)> =
            due.map(|(revision, key)| (revision, key.to_owned())).filter(|due| !self.sent.contains_key(due)).collect();
        for (revision, key) in missing {
            // Reported once, if already missing at a progress notification.
            let is_known = self.violations.iter().any(|known| {
                known.revision == revision && known.key == key && known.property == Property::Bookmarkable
            });
            if !is_known {
                self.found(property, revision, &key);
            }
        }
    }
}

#[cfg(test)]
mod tests;
