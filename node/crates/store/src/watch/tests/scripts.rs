//! Runs the scenarios in `node/crates/store/tests/scripts/watch`. `UPDATE_GOLDEN=1` overwrites them with the current
//! output: review the diff.
//!
//! Lines that start with `> ` are commands, followed by their output. `#` starts a comment.
//!
//! ```text
//! limits NAME=N ..             a new node with other limits; only as the first line of a scenario
//! put KEY VALUE | delete KEY | delete-range KEY END | txn CHANGE; CHANGE ..        committed and published
//! commit CHANGE; CHANGE ..     committed, not yet published
//! publish                      publishes all committed revisions
//! install                      installs the committed revisions as a snapshot, without their events
//! compact REVISION
//! NAME watch KEY [END] [start=N] [id=N] [prev_kv] [fragment] [progress_notify] [noput] [nodelete]
//! NAME cancel ID | NAME progress | NAME drop
//! NAME receive                 runs steps until the stream is idle
//! NAME step                    runs one step of the stream
//! wait DURATION                20s, 10m
//! counts
//! ```

#![allow(clippy::disallowed_methods, reason = "the scenarios are files")]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::types::{KeyRange, Limits, Revision};
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_proto::mvccpb;

use super::fixture::{Change, WatchFixture, cancel, create, progress_request, put};
use crate::mvcc::RevisionEvents;
use crate::watch::{Step, StreamOptions, WatchStream};

/// etcd's default.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

struct Client {
    stream: WatchStream,
    woken: Arc<AtomicBool>,
}

struct Scenario {
    fixture: WatchFixture,
    options: StreamOptions,
    clients: BTreeMap<String, Client>,
    unpublished: Vec<RevisionEvents>,
    now: Duration,
    shown: String,
}

#[test]
fn scenarios() {
    let root = std::env::var("HOLDFAST_SCRIPTS")
        .unwrap_or_else(|_| concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts").to_owned());
    let mut paths: Vec<PathBuf> = std::fs::read_dir(PathBuf::from(root).join("watch"))
        .expect("the scenarios are in node/crates/store/tests/scripts/watch")
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    paths.sort();
    assert!(paths.len() >= 12, "{paths:?}");
    for path in paths {
        let script = std::fs::read_to_string(&path).unwrap();
        let output = run_scenario(&script);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(&path, output).unwrap();
        } else {
            assert_eq!(script, output, "{} (UPDATE_GOLDEN=1 rewrites it)", path.display());
        }
    }
}

fn run_scenario(script: &str) -> String {
    let mut scenario = Scenario::new(Limits::default());
    let mut output = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(output, "{line}").unwrap();
            scenario.run(command);
            output.push_str(&std::mem::take(&mut scenario.shown));
        } else if line.is_empty() || line.starts_with('#') {
            writeln!(output, "{line}").unwrap();
        }
    }
    output
}

impl Scenario {
    fn new(limits: Limits) -> Self {
        Self {
            options: StreamOptions::new(&limits, PROGRESS_INTERVAL),
            fixture: WatchFixture::new(limits),
            clients: BTreeMap::new(),
            unpublished: Vec::new(),
            now: Duration::ZERO,
            shown: String::new(),
        }
    }

    fn show(&mut self, line: impl AsRef<str>) {
        writeln!(self.shown, "{}", line.as_ref()).unwrap();
    }

    fn run(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            ["limits", ..] => *self = Scenario::new(limits(&words[1..])),
            ["put" | "delete" | "delete-range" | "txn", ..] => self.write(command.trim_start_matches("txn ")),
            ["commit", ..] => {
                let committed = self.fixture.commit(&changes(command.trim_start_matches("commit ")));
                self.unpublished.extend(committed);
                self.show(format!("revision {}, not published", self.fixture.revision_bounds().revision));
            }
            ["publish"] => self.fixture.hub.publish(&std::mem::take(&mut self.unpublished)),
            ["install"] => {
                self.unpublished.clear();
                self.fixture.hub.reset(self.fixture.revision_bounds().revision);
            }
            ["compact", revision] => self.fixture.compact(Revision(revision.parse().unwrap())),
            ["wait", time] => self.now += duration(time),
            ["counts"] => {
                let counts = self.fixture.hub.counts();
                self.show(format!(
                    "streams {}, watchers {}, slow {}, pending events {}",
                    counts.streams, counts.watchers, counts.slow_watchers, counts.pending_events
                ));
            }
            [name, "watch", ..] => self.request(name, create(watch(&words[2..]))),
            [name, "cancel", id] => self.request(name, cancel(id.parse().unwrap())),
            [name, "progress"] => self.request(name, progress_request()),
            [name, "drop"] => drop(self.clients.remove(name)),
            [name, "receive"] => while self.step(name) {},
            [name, "step"] => drop(self.step(name)),
            _ => panic!("no such command: {command}"),
        }
        self.show_woken();
    }

    fn write(&mut self, text: &str) {
        assert!(self.unpublished.is_empty(), "publish first");
        let line = match self.fixture.write(&changes(text)) {
            Some(revision) => format!("revision {revision}"),
            None => "nothing changed".to_owned(),
        };
        self.show(line);
    }

    fn client(&mut self, name: &str) -> &mut Client {
        let (fixture, options) = (&self.fixture, &self.options);
        self.clients.entry(name.to_owned()).or_insert_with(|| {
            let woken = Arc::new(AtomicBool::new(false));
            let flag = woken.clone();
            let wake = Arc::new(move || flag.store(true, Ordering::Relaxed));
            Client { stream: fixture.hub.open(options.clone(), wake), woken }
        })
    }

    fn request(&mut self, name: &str, request: WatchRequest) {
        let (engine, now) = (self.fixture.engine.clone(), self.now);
        let reply = self.client(name).stream.handle(request, &engine, now).unwrap();
        self.show(reply.map_or("no reply".to_owned(), |reply| shown(&reply)));
    }

    /// Returns false once the stream is idle.
    fn step(&mut self, name: &str) -> bool {
        let (engine, now) = (self.fixture.engine.clone(), self.now);
        let client = self.client(name);
        client.woken.store(false, Ordering::Relaxed);
        match client.stream.next(&engine, now).unwrap() {
            Step::Responses(responses) => {
                for response in responses {
                    self.show(shown(&response));
                }
                true
            }
            Step::Reading => {
                self.show("reading");
                true
            }
            Step::Idle { wake_at } => {
                let until = wake_at.map_or(String::new(), |at| format!(" until {at:?}"));
                self.show(format!("idle{until}"));
                false
            }
        }
    }

    fn show_woken(&mut self) {
        let woken: Vec<String> = self
            .clients
            .iter()
            .filter(|(_, client)| client.woken.swap(false, Ordering::Relaxed))
            .map(|(name, _)| format!("({name} is woken)"))
            .collect();
        woken.iter().for_each(|line| self.show(line));
    }
}

fn limits(words: &[&str]) -> Limits {
    let mut limits = Limits::default();
    for word in words {
        let (name, value) = word.split_once('=').unwrap();
        let value = value.parse().unwrap();
        match name {
            "watcher_events_max" => limits.watcher_events_max = value,
            "watcher_bytes_max" => limits.watcher_bytes_max = value,
            "watch_queues_bytes_max" => limits.memory = MemoryBudget::default().with_share(Share::WatchQueues, value),
            "request_bytes_max" => limits.request_bytes_max = value,
            "stream_watchers_max" => limits.stream_watchers_max = value,
            _ => panic!("no such limit: {name}"),
        }
    }
    limits
}

fn changes(text: &str) -> Vec<Change> {
    let change = |words: Vec<&str>| match words[..] {
        // `x*1000` means a value of 1000 times `x`.
        ["put", key, value] => match value.split_once('*') {
            Some((text, times)) => put(key.to_owned(), text.repeat(times.parse().unwrap())),
            None => put(key.to_owned(), value.to_owned()),
        },
        ["delete", key] => Change::Delete { range: KeyRange::from_wire(bytes(key), Bytes::new()) },
        ["delete-range", key, end] => Change::Delete { range: KeyRange::from_wire(bytes(key), bytes(end)) },
        _ => panic!("no such change: {words:?}"),
    };
    text.split(';').map(|part| change(part.split_whitespace().collect())).collect()
}

/// `\0` is a zero byte, `''` an empty text.
fn bytes(text: &str) -> Bytes {
    match text {
        "''" => Bytes::new(),
        "\\0" => Bytes::from_static(b"\0"),
        _ => Bytes::from(text.to_owned()),
    }
}

fn watch(words: &[&str]) -> WatchCreateRequest {
    let mut request = WatchCreateRequest { key: bytes(words[0]), ..WatchCreateRequest::default() };
    for word in &words[1..] {
        match word.split_once('=') {
            Some(("start", revision)) => request.start_revision = revision.parse().unwrap(),
            Some(("id", id)) => request.watch_id = id.parse().unwrap(),
            _ => match *word {
                "prev_kv" => request.prev_kv = true,
                "fragment" => request.fragment = true,
                "progress_notify" => request.progress_notify = true,
                "noput" => request.filters.push(FilterType::Noput as i32),
                "nodelete" => request.filters.push(FilterType::Nodelete as i32),
                end => request.range_end = bytes(end),
            },
        }
    }
    request
}

fn duration(text: &str) -> Duration {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap());
    let milliseconds = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        _ => panic!("no such unit: {text}"),
    };
    Duration::from_millis(milliseconds * number.parse::<u64>().unwrap())
}

fn shown(response: &WatchResponse) -> String {
    let id = match response.watch_id {
        -1 => "the stream".to_owned(),
        id => format!("watch {id}"),
    };
    let mut line = String::new();
    if response.created {
        line += "created, ";
    }
    if response.canceled {
        line += "canceled, ";
    }
    if !response.created && !response.canceled && response.events.is_empty() {
        line += "progress of ";
    }
    write!(line, "{id}, revision {}", response.header.as_ref().unwrap().revision).unwrap();
    if response.compact_revision != 0 {
        write!(line, ", compact revision {}", response.compact_revision).unwrap();
    }
    if !response.cancel_reason.is_empty() {
        write!(line, ": {}", response.cancel_reason).unwrap();
    }
    if response.fragment {
        line += ", more follows";
    }
    for event in &response.events {
        write!(line, "\n  {}", shown_event(event)).unwrap();
    }
    line
}

fn shown_event(event: &mvccpb::Event) -> String {
    let kv = event.kv.as_ref().unwrap();
    let mut line = match event.r#type() {
        mvccpb::event::EventType::Put => format!("put {}", shown_version(kv)),
        mvccpb::event::EventType::Delete => {
            let bare = mvccpb::KeyValue { key: kv.key.clone(), mod_revision: kv.mod_revision, ..Default::default() };
            assert_eq!(*kv, bare, "a deletion carries its key and revision only");
            format!("delete {} mod {}", kv.key.escape_ascii(), kv.mod_revision)
        }
    };
    if let Some(prev) = &event.prev_kv {
        write!(line, " (was {})", shown_version(prev)).unwrap();
    }
    line
}

fn shown_version(kv: &mvccpb::KeyValue) -> String {
    let value = match kv.value.len() {
        0..=20 => kv.value.escape_ascii().to_string(),
        length => format!("<{length} bytes>"),
    };
    let key = kv.key.escape_ascii();
    format!("{key}={value} create {} mod {} version {}", kv.create_revision, kv.mod_revision, kv.version)
}
