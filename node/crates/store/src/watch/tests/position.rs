//! A stream that moves between two hubs delivers what it would have delivered on one.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::Limits;
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;

use super::fixture::{WatchFixture, create, progress_request, put};
use crate::storage::{Batch, Column, Scan, ScanStep};
use crate::watch::{CachedState, Step, StreamOptions, WatchStream};

fn open(fixture: &WatchFixture, requests: &[WatchCreateRequest]) -> WatchStream {
    let options = StreamOptions::new(&Limits::default(), Duration::from_secs(600));
    let mut stream = fixture.hub.open(options, Arc::new(|| ()));
    for request in requests {
        stream.handle(create(request.clone()), &fixture.engine, Duration::ZERO).unwrap();
    }
    stream
}

fn moved(stream: &WatchStream, to: &WatchFixture) -> WatchStream {
    let mut moved = open(to, &[]);
    moved.resume(&stream.position(), Duration::ZERO);
    moved
}

fn write(fixture: &WatchFixture, puts: usize) {
    (0..puts).for_each(|_| _ = fixture.write(&[put("a", "value")]));
}

/// Watch ID and revision of each event, until the stream is idle or fails.
fn events(stream: &mut WatchStream, fixture: &WatchFixture) -> Vec<(i64, i64)> {
    let mut events = Vec::new();
    loop {
        match stream.next(&fixture.engine, Duration::ZERO) {
            Ok(Step::Responses(responses)) => events.extend(responses.iter().flat_map(|response| {
                response.events.iter().map(|event| (response.watch_id, event.kv.as_ref().unwrap().mod_revision))
            })),
            Ok(Step::Reading) => {}
            Ok(Step::Idle { .. }) | Err(_) => return events,
        }
    }
}

fn key_a() -> WatchCreateRequest {
    WatchCreateRequest { key: "a".into(), ..Default::default() }
}

#[test]
fn stream_continues_on_a_hub_that_is_ahead_or_behind() {
    let [slow, fast] = [(); 2].map(|()| WatchFixture::new(Limits::default()));
    let mut stream = open(&slow, &[key_a()]);
    write(&slow, 1);
    assert_eq!(events(&mut stream, &slow), [(0, 2)]);
    write(&slow, 1);
    write(&fast, 4);
    let mut stream = moved(&stream, &fast);
    assert_eq!(events(&mut stream, &fast), [(0, 3), (0, 4), (0, 5)], "3 was still queued");
    let mut stream = moved(&stream, &slow);
    write(&slow, 3);
    assert_eq!(events(&mut stream, &slow), [(0, 6)]);
}

#[test]
fn options_and_pending_progress_request_move_too() {
    let fixture = WatchFixture::new(Limits::default());
    let request = WatchCreateRequest {
        key: "a".into(),
        range_end: "\0".into(),
        start_revision: 9,
        progress_notify: true,
        filters: vec![FilterType::Nodelete as i32],
        prev_kv: true,
        watch_id: 7,
        fragment: true,
    };
    let mut stream = open(&fixture, &[key_a(), request.clone()]);
    stream.handle(progress_request(), &fixture.engine, Duration::ZERO).unwrap();
    let position = moved(&stream, &fixture).position();
    assert_eq!(position.watchers[1].request, Some(request));
    assert_eq!((position.next_watch_id, position.is_progress_requested), (1, true));
}

#[test]
fn failed_read_loses_no_event() {
    let [damaged, whole] = [(); 2].map(|()| WatchFixture::new(Limits::default()));
    let mut stream = open(&damaged, &[key_a(), WatchCreateRequest { prev_kv: true, ..key_a() }]);
    write(&damaged, 2);
    write(&whole, 2);
    let mut garbage = Batch::default();
    let mut overwrite = |key: &[u8], _: &[u8]| {
        garbage.put(Column::History, key.to_vec(), "garbage");
        ScanStep::Next
    };
    let all = Scan { from: b"", to: None, backwards: false };
    damaged.engine.view().seek_scan(Column::History, all, &mut overwrite).unwrap();
    damaged.engine.write(garbage).unwrap();
    assert_eq!(events(&mut stream, &damaged), [(0, 2), (0, 3)], "only the previous value needs the state");
    assert_eq!(events(&mut moved(&stream, &whole), &whole), [(1, 2), (1, 3)]);
}

/// An unsynced watcher would read all history, and a compaction could cancel it.
#[test]
fn watcher_that_needs_the_disk_stays_synced_and_is_served_first() {
    let fixture = WatchFixture::new(Limits::default());
    let mut stream = open(&fixture, &[key_a(), WatchCreateRequest { prev_kv: true, ..key_a() }]);
    write(&fixture, 3);
    let step = stream.next(&CachedState(&fixture.engine), Duration::ZERO).unwrap();
    assert!(matches!(&step, Step::Responses(responses) if responses.len() == 1), "{step:?}");
    assert!(stream.needs_disk() && !stream.has_unsynced());
    assert_eq!(fixture.hub.counts().pending_events, 3);
    write(&fixture, 1);
    assert_eq!(events(&mut stream, &fixture), [(1, 2), (1, 3), (1, 4), (1, 5), (0, 5)]);
    assert!(!stream.needs_disk());
}
