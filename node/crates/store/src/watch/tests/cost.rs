//! Measures the cost of publishing. Run with `cargo test --release -p holdfast-store watch::tests::cost -- --ignored
//! --nocapture`.
#![allow(clippy::disallowed_methods, reason = "it measures real time")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base::types::Limits;
use holdfast_proto::etcdserverpb::WatchCreateRequest;

use super::fixture::{WatchFixture, create, put};
use crate::mvcc::RevisionEvents;
use crate::watch::{StreamOptions, WatchStream};

/// `range` returns the key and range end of each watcher.
fn open(
    fixture: &WatchFixture,
    streams: usize,
    watchers: usize,
    range: impl Fn(usize) -> [String; 2],
) -> Vec<WatchStream> {
    let options = StreamOptions::new(&Limits::default(), Duration::from_secs(600));
    (0..streams)
        .map(|stream| {
            let mut opened = fixture.hub.open(options.clone(), Arc::new(|| ()));
            for watcher in 0..watchers {
                let [key, range_end] = range(stream * watchers + watcher).map(Bytes::from);
                let request = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
                opened.handle(create(request), &fixture.engine, Duration::ZERO).unwrap();
            }
            opened
        })
        .collect()
}

fn measure(what: &str, fixture: &WatchFixture, publishes: u32, key: impl Fn(u32) -> String) {
    let committed: Vec<RevisionEvents> =
        (0..publishes).filter_map(|number| fixture.commit(&[put(key(number), "v")])).collect();
    let started = Instant::now();
    for revision_events in &committed {
        fixture.hub.publish(std::slice::from_ref(revision_events));
    }
    let each = started.elapsed() / publishes;
    println!("{what}: {each:?} for each publish of one event; {:?}", fixture.hub.counts());
}

#[test]
#[ignore = "a measurement"]
fn publish_cost_with_100_000_key_watchers() {
    let fixture = WatchFixture::new(Limits::default());
    let streams = open(&fixture, 1000, 100, |number| [format!("key/{number:06}"), String::new()]);
    measure("100,000 single keys, none of them written", &fixture, 20_000, |number| format!("other/{number}"));
    measure("100,000 single keys, one of them written", &fixture, 20_000, |number| {
        format!("key/{:06}", number % 100_000)
    });
    drop(streams);
}

#[test]
#[ignore = "a measurement"]
fn publish_cost_with_1000_range_watchers() {
    let fixture = WatchFixture::new(Limits::default());
    let range = |number: usize| [format!("dir/{number:04}/"), format!("dir/{number:04}0")];
    let streams = open(&fixture, 1000, 1, range);
    measure("1,000 ranges side by side, none of them written", &fixture, 20_000, |number| format!("other/{number}"));
    measure("1,000 ranges side by side, one of them written", &fixture, 20_000, |number| {
        format!("dir/{:04}/a", number % 1000)
    });
    drop(streams);

    let streams = open(&fixture, 1000, 1, |_| ["dir/".to_owned(), "dir0".to_owned()]);
    measure("1,000 streams watching one range, which is written", &fixture, 1000, |_| "dir/a".to_owned());
    drop(streams);
}
