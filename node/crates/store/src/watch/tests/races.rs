//! Tests races between commit, publish and catching up, with streams on threads beside a continuous writer. Slow views,
//! wakeups and publishes widen the race windows.
#![allow(clippy::disallowed_methods, reason = "real threads are the point")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use holdfast_base::types::{Limits, Revision};
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};

use super::fixture::{WatchFixture, create, progress_request, put};
use super::hooked_engine::HookedEngine;
use crate::watch::{Step, StreamOptions, WatchStream};

const ROUNDS: usize = 200;
const REVISIONS: i64 = 150;
const STREAMS: usize = 2;
const IDLE_WATCHERS: usize = 300;
/// An event that takes longer counts as lost.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The next revision of each watcher. Every revision has an event.
type Next = BTreeMap<i64, i64>;

#[test]
fn concurrent_stream_receives_every_event_once() {
    for round in 0..ROUNDS {
        let fixture = WatchFixture::new(Limits { watcher_events_max: 1 + round % 20, ..Limits::default() });
        let crowd = idle_watchers(&fixture);
        thread::scope(|scope| {
            for _ in 0..STREAMS {
                scope.spawn(|| run_watcher(&fixture));
            }
            scope.spawn(|| write(&fixture, 1 + round % 7));
        });
        assert_eq!(fixture.hub.counts().watchers, crowd.watchers());
    }
}

/// Watchers without events that make publishing slow.
fn idle_watchers(fixture: &WatchFixture) -> WatchStream {
    let options = StreamOptions::new(&Limits::default(), Duration::from_secs(600));
    let mut stream = fixture.hub.open(options, Arc::new(|| ()));
    for number in 0..IDLE_WATCHERS {
        // Groups are ordered by creation: first that of the streams' watchers.
        let range_end = if number == 0 { "" } else { "b" }.into();
        let request = WatchCreateRequest { key: "a".into(), range_end, start_revision: i64::MAX, ..Default::default() };
        stream.handle(create(request), &fixture.engine, Duration::ZERO).unwrap();
    }
    stream
}

fn spin(time: Duration) {
    let started = Instant::now();
    while started.elapsed() < time {
        std::hint::spin_loop();
    }
}

fn write(fixture: &WatchFixture, batch: usize) {
    let mut committed = Vec::new();
    for number in 1..=REVISIONS {
        committed.extend(fixture.commit(&[put("a", number.to_string())]));
        if committed.len() == batch || number == REVISIONS {
            fixture.hub.publish(&std::mem::take(&mut committed));
        }
    }
}

fn run_watcher(fixture: &WatchFixture) {
    let this = thread::current();
    let wake = Arc::new(move || {
        this.unpark();
        spin(Duration::from_micros(20));
    });
    let mut stream = fixture.hub.open(StreamOptions::new(&Limits::default(), Duration::from_secs(600)), wake);
    let after_view = Box::new(|| spin(Duration::from_micros(30)));
    let slow = HookedEngine { engine: fixture.engine.clone(), before_view: Box::new(|| ()), after_view };
    let mut next = Next::new();
    for iteration in 0.. {
        // Some start now, some in the middle of history.
        if iteration % 10 == 0 && next.len() < 20 {
            let newest = fixture.hub.published().0;
            add(&mut stream, fixture, if iteration % 20 == 0 { 0 } else { 1 + newest / 2 }, &mut next);
        }
        if iteration % 2 == 0 {
            stream.handle(progress_request(), &fixture.engine, Duration::ZERO).unwrap();
        }
        match stream.next(&slow, Duration::ZERO).unwrap() {
            Step::Responses(responses) => responses.iter().for_each(|response| receive(response, &mut next)),
            Step::Reading => {}
            Step::Idle { .. } if next.values().all(|next| *next > REVISIONS + 1) => return,
            // Harmless without sleeping too.
            Step::Idle { .. } if iteration % 3 == 0 && fixture.hub.published() < Revision(REVISIONS / 2) => {}
            Step::Idle { .. } => {
                let parked = Instant::now();
                thread::park_timeout(TIMEOUT);
                assert!(parked.elapsed() < TIMEOUT, "the stream was not woken: {next:?}");
            }
        }
    }
}

fn add(stream: &mut WatchStream, fixture: &WatchFixture, start_revision: i64, next: &mut Next) {
    let request = WatchCreateRequest { key: "a".into(), start_revision, ..WatchCreateRequest::default() };
    let created = stream.handle(create(request), &fixture.engine, Duration::ZERO).unwrap().unwrap();
    let now = created.header.unwrap().revision;
    next.insert(created.watch_id, if start_revision == 0 { now + 1 } else { start_revision.max(2) });
}

fn receive(response: &WatchResponse, next: &mut Next) {
    let through = response.header.as_ref().unwrap().revision;
    if response.watch_id == -1 {
        assert!(next.values().all(|next| *next > through), "progress {through} overtook an event: {next:?}");
        return;
    }
    let next = next.get_mut(&response.watch_id).unwrap();
    for event in &response.events {
        assert_eq!(event.kv.as_ref().unwrap().mod_revision, *next, "watch {}", response.watch_id);
        *next += 1;
    }
    assert_eq!(*next, through + 1, "the header is a bookmark");
}
