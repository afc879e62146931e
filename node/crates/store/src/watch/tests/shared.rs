//! Many unsynced streams must read about as many history rows as one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::types::Limits;
use holdfast_proto::etcdserverpb::WatchCreateRequest;

use super::fixture::{WatchFixture, create, put};
use crate::storage::{Column, Engine, EngineError, Scan, ScanStep, View};
use crate::watch::{StateSource, Step, StreamOptions, WatchStream};

const EVENTS: usize = 4000;
const STREAMS: usize = 50;

/// Counts history rows read.
struct Counting {
    engine: Arc<dyn Engine>,
    history_rows: AtomicUsize,
}

impl StateSource for Counting {
    fn view(&self) -> Box<dyn View + '_> {
        Box::new(CountingView { view: self.engine.view(), rows: &self.history_rows })
    }
}

struct CountingView<'e> {
    view: Box<dyn View + 'e>,
    rows: &'e AtomicUsize,
}

impl CountingView<'_> {
    fn count(&self, column: Column) {
        self.rows.fetch_add(usize::from(column == Column::History), Ordering::Relaxed);
    }
}

impl View for CountingView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.count(column);
        self.view.get(column, key)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.view.seek_scan(column, scan, &mut |key, value| {
            self.count(column);
            visit(key, value)
        })
    }
}

struct Client {
    stream: WatchStream,
    received: usize,
    idle: bool,
}

struct StreamGroup {
    fixture: WatchFixture,
    state: Counting,
    clients: Vec<Client>,
}

impl StreamGroup {
    /// `range` returns each client's key and range end.
    fn new(range: impl Fn(usize) -> [String; 2]) -> Self {
        let fixture = WatchFixture::new(Limits::default());
        for number in 0..EVENTS {
            fixture.write(&[put(format!("key/{:03}", number % 200), vec![b'v'; 100])]);
        }
        let options = StreamOptions {
            chunk_bytes_max: 16 * 1024,
            ..StreamOptions::new(&Limits::default(), Duration::from_secs(600))
        };
        let open = |number| {
            let mut stream = fixture.hub.open(options.clone(), Arc::new(|| ()));
            let [key, range_end] = range(number).map(Bytes::from);
            let request = WatchCreateRequest { key, range_end, start_revision: 2, ..WatchCreateRequest::default() };
            stream.handle(create(request), &fixture.engine, Duration::ZERO).unwrap();
            Client { stream, received: 0, idle: false }
        };
        let clients = (0..STREAMS).map(open).collect();
        let state = Counting { engine: fixture.engine.clone(), history_rows: AtomicUsize::new(0) };
        Self { fixture, state, clients }
    }

    fn step(&mut self, at: usize) {
        let client = &mut self.clients[at];
        match client.stream.next(&self.state, Duration::ZERO).unwrap() {
            Step::Responses(responses) => {
                client.received += responses.iter().map(|response| response.events.len()).sum::<usize>();
            }
            Step::Reading => {}
            Step::Idle { .. } => client.idle = true,
        }
    }

    /// In turns, until all are synced.
    fn drain(&mut self, clients: std::ops::Range<usize>) {
        while clients.clone().any(|at| !self.clients[at].idle) {
            clients.clone().for_each(|at| self.step(at));
        }
    }

    fn rows(&self) -> usize {
        self.state.history_rows.load(Ordering::Relaxed)
    }
}

fn everything(_: usize) -> [String; 2] {
    ["key/".to_owned(), "key0".to_owned()]
}

#[test]
fn unsynced_streams_share_one_read_of_history() {
    let mut crowd = StreamGroup::new(everything);
    crowd.drain(0..STREAMS);
    assert!(crowd.clients.iter().all(|client| client.received == EVENTS));
    assert!(crowd.rows() < EVENTS * 2, "{} rows for {EVENTS} events", crowd.rows());
}

#[test]
fn slow_client_does_not_delay_others() {
    let mut crowd = StreamGroup::new(everything);
    crowd.step(0);
    crowd.drain(1..STREAMS);
    assert!(crowd.clients[0].received < EVENTS);
    assert!(crowd.clients[1..].iter().all(|client| client.received == EVENTS));
    crowd.drain(0..1);
    assert_eq!(crowd.clients[0].received, EVENTS);
    assert!(crowd.rows() < EVENTS * 3, "{} rows for {EVENTS} events", crowd.rows());
}

#[test]
fn single_key_watcher_reads_only_its_events() {
    let mut crowd = StreamGroup::new(|number| [format!("key/{number:03}"), String::new()]);
    crowd.drain(0..STREAMS);
    let each = EVENTS / 200;
    assert!(crowd.clients.iter().all(|client| client.received == each));
    assert!(crowd.rows() <= STREAMS * each, "{} rows", crowd.rows());
}

#[test]
fn shared_history_is_dropped_once_all_streams_are_synced() {
    let mut crowd = StreamGroup::new(everything);
    crowd.step(0);
    let shared = Arc::downgrade(&crowd.fixture.hub.shared_history());
    assert!(shared.upgrade().is_some());
    crowd.drain(0..STREAMS);
    assert!(shared.upgrade().is_none());
}
