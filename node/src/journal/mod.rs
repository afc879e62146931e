//! The event journal: what has happened to the cluster, with time and cause.
//!
//! ```text
//!   log line with the field `event` (cli/logging.rs) --record--> memory: the newest EVENTS_MAX --> events.log
//!   events of other members (monitor/)               --merge---^           halts and panics also --> crashes.log
//! ```
//!
//! The journal is not replicated through Raft, because it matters most when there is no quorum. Recording never blocks.
//!
//! Events have random ids, so journals can be merged in any order. The order of events is only as good as the members'
//! clocks, and an event can be lost if its member is destroyed within two seconds.

mod crash_report;
mod file;
mod monitor;
mod settings;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use holdfast_proto::peer::{JournalCursor, NewEventsResponse};
use holdfast_proto::v1::{Event, EventField};
use parking_lot::Mutex;

pub use monitor::{Call, LoadSampler, Monitor};
pub use settings::record_changed_settings;

use holdfast_base::env::{Disk, Output, Priority};
use holdfast_base::rt;

const EVENTS_MAX: usize = 5000;
/// Of one event's field values together.
const FIELDS_BYTES_MAX: usize = 2048;
/// In one message to another member.
const PAGE_EVENTS_MAX: usize = 500;
/// Reports of one run. Panics in requests do not end the process.
const CRASH_REPORTS_MAX: usize = 10;
/// The kind of halts and panics.
const CRASH: &str = "crash";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Journal {
    member: Arc<str>,
    /// Distinguishes the cursors of this run.
    run: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// In the order of arrival.
    events: VecDeque<Event>,
    ids: BTreeSet<u64>,
    /// The position of the first event.
    dropped: u64,
    /// `None` until the data directory is locked.
    files: Option<Files>,
}

#[derive(Debug)]
struct Files {
    events: Output,
    /// Lines in `events`.
    lines: usize,
    crashes: Output,
    crash_reports: usize,
}

impl State {
    /// Returns whether the event is new.
    fn insert(&mut self, event: Event) -> bool {
        if !self.ids.insert(event.id) {
            return false;
        }
        if self.events.len() == EVENTS_MAX {
            self.ids.remove(&self.events.pop_front().map_or(0, |oldest| oldest.id));
            self.dropped += 1;
        }
        self.events.push_back(event);
        true
    }

    fn insert_and_write(&mut self, event: Event) {
        let line = file::encode(&event);
        if let (true, Some(files)) = (self.insert(event), &mut self.files) {
            files.events.push(&line, Priority::Normal);
            files.lines += 1;
        }
    }
}

impl Journal {
    /// In memory only, until [`Journal::open`].
    pub fn new(member: &str) -> Self {
        Self { member: member.into(), run: rt::random_u64(), state: Arc::default() }
    }

    /// Loads the events of earlier runs, and writes all later ones. The caller has locked the directory. Blocks.
    pub fn open(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        let (earlier, lines) = file::load(disk, data_dir)?;
        let (events, crashes) = (file::open(disk, data_dir)?, crash_report::open(disk, data_dir)?);
        let mut state = self.state.lock();
        let of_this_run = std::mem::take(&mut *state).events;
        for event in earlier {
            state.insert(event);
        }
        state.files = Some(Files { events, lines, crashes, crash_reports: 0 });
        of_this_run.into_iter().for_each(|event| state.insert_and_write(event));
        Ok(())
    }

    /// Adds an event of this member.
    pub fn record(&self, kind: &str, level: &str, message: &str, fields: Vec<EventField>) {
        let [member, kind, level, message] = [&*self.member, kind, level, message].map(str::to_owned);
        let mut event =
            Event { id: rt::random_u64(), unix_ms: rt::wall_unix_ms(), member, kind, level, message, fields };
        let state = &mut *self.state.lock();
        let reported =
            state.files.as_mut().filter(|files| event.kind == CRASH && files.crash_reports < CRASH_REPORTS_MAX);
        if let Some(files) = reported {
            files.crashes.push(&crash_report::encode(&event, &state.events), Priority::High);
            files.crash_reports += 1;
        }
        truncate_fields(&mut event.fields);
        state.insert_and_write(event);
    }

    /// Adds the events that are not known yet. A full journal skips old ones, which it may have dropped before.
    pub fn merge(&self, events: Vec<Event>) {
        let mut state = self.state.lock();
        let oldest = state.events.front().filter(|_| state.events.len() == EVENTS_MAX).map_or(0, |first| first.unix_ms);
        let oldest = oldest.min(rt::wall_unix_ms());
        events.into_iter().filter(|event| event.unix_ms >= oldest).for_each(|event| state.insert_and_write(event));
    }

    /// The next events for another member.
    pub fn after(&self, cursor: JournalCursor) -> NewEventsResponse {
        let state = self.state.lock();
        let start = if cursor.run == self.run { cursor.position.max(state.dropped) } else { state.dropped };
        let events = state.events.iter().skip((start - state.dropped) as usize).take(PAGE_EVENTS_MAX);
        let events: Vec<Event> = events.cloned().collect();
        NewEventsResponse { next: Some(JournalCursor { run: self.run, position: start + events.len() as u64 }), events }
    }

    /// The newest `limit` events of the period, by time.
    pub fn between(&self, unix_ms: Range<u64>, limit: usize) -> Vec<Event> {
        let state = self.state.lock();
        let mut events: Vec<&Event> = state.events.iter().filter(|event| unix_ms.contains(&event.unix_ms)).collect();
        events.sort_by_key(|event| event.unix_ms);
        events[events.len().saturating_sub(limit)..].iter().copied().cloned().collect()
    }

    pub fn oldest_unix_ms(&self) -> u64 {
        self.state.lock().events.iter().map(|event| event.unix_ms).min().unwrap_or(0)
    }

    pub fn needs_rotation(&self) -> bool {
        self.state.lock().files.as_ref().is_some_and(|files| files.lines >= EVENTS_MAX)
    }

    /// Moves what is in memory to the second file, and empties the first. Blocks.
    pub fn rotate(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        let kept: Vec<Event> = self.state.lock().events.iter().cloned().collect();
        file::rotate(disk, data_dir, &kept)?;
        let saved: BTreeSet<u64> = kept.iter().map(|event| event.id).collect();
        let State { events, files: Some(files), .. } = &mut *self.state.lock() else { return Ok(()) };
        files.lines = 0;
        for late in events.iter().filter(|event| !saved.contains(&event.id)) {
            files.events.push(&file::encode(late), Priority::Normal);
            files.lines += 1;
        }
        Ok(())
    }
}

fn truncate_fields(fields: &mut [EventField]) {
    let share = FIELDS_BYTES_MAX / fields.len().max(1);
    let mut spare = FIELDS_BYTES_MAX - fields.iter().map(|field| field.value.len().min(share)).sum::<usize>();
    for EventField { value, .. } in fields.iter_mut().filter(|field| field.value.len() > share) {
        let end = (0..=value.len().min(share + spare)).rfind(|end| value.is_char_boundary(*end)).unwrap_or(0);
        spare -= end.saturating_sub(share);
        value.truncate(end);
    }
}

#[cfg(test)]
mod tests;
