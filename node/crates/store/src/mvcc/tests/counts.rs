//! Counts by segments equal those of a plain scan, and cost far less.

use std::sync::Arc;

use holdfast_base::types::{KeyRange, Revision};
use holdfast_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{CountingView, write};
use crate::mvcc::{
    AsOf, EventRevision, KeyTotal, Overlay, PageCounts, RangeChunks, RangeCounts, RevisionBounds, RevisionEvents,
    Split, history, list_keys, range, range_at,
};
use crate::storage::{Engine, View, empty_engine};

fn events_after(view: &dyn View, revision: Revision) -> Vec<RevisionEvents> {
    let newest = RevisionBounds::load(view).unwrap().revision;
    let events = history(view, revision.next(), newest, usize::MAX).unwrap().events;
    let revisions = events.chunk_by(|a, b| a.rev.main == b.rev.main);
    revisions.map(|events| RevisionEvents { revision: events[0].rev.main, events: events.to_vec() }).collect()
}

fn split_all(counts: &RangeCounts, view: &dyn View) {
    while counts.split_next(view).unwrap() == Split::Done {}
}

/// Some keys share a prefix that is too long for the start of a segment.
fn any_key(rng: &mut StdRng) -> String {
    let key = format!("{:02}", rng.random_range(0..60));
    if key.ends_with('7') { format!("{key}long{}", rng.random_range(0..6)) } else { key }
}

/// Mostly puts or mostly deletions, so that segments grow and shrink.
fn change(rng: &mut StdRng, state: &mut Overlay<'_>, put_chance: f64) {
    let count = if rng.random_bool(0.1) { 30 } else { 3 };
    let keys: Vec<_> = (0..count).map(|_| any_key(rng)).collect();
    write(state, &keys.iter().map(|key| (&key[..], rng.random_bool(put_chance).then_some("1"))).collect::<Vec<_>>());
}

fn check_random_range(rng: &mut StdRng, counts: &RangeCounts, view: &dyn View) {
    let bounds = RevisionBounds::load(view).unwrap();
    let oldest = if rng.random_bool(0.5) { bounds.oldest().0 } else { bounds.oldest().0.max(bounds.revision.0 - 3) };
    let request = RangeRequest {
        key: any_key(rng).into(),
        range_end: if rng.random_bool(0.5) { "\0".into() } else { any_key(rng).into() },
        revision: rng.random_range(oldest..=bounds.revision.0),
        limit: rng.random_range(1..4),
        count_only: rng.random_bool(0.3),
        ..RangeRequest::default()
    };
    let expected = range(view, &request).unwrap();
    let all = range(view, &RangeRequest { limit: 0, count_only: false, ..request.clone() }).unwrap();
    assert_eq!(expected.count, all.kvs.len() as i64, "{request:?}");
    assert_eq!(PageCounts::default().range(view, 0, counts, &request).unwrap(), expected, "{request:?}");
    assert_eq!(RangeChunks::new(request.clone()).next(view, counts).unwrap().count, expected.count, "{request:?}");
    if request.revision < bounds.revision.0 {
        let inside = AsOf::Before(EventRevision { main: Revision(request.revision + 1), sub: rng.random_range(0..4) });
        let read = |counts| range_at(view, inside, &request, counts).unwrap();
        assert_eq!(read(counts), read(&RangeCounts::default()), "{request:?} at {inside:?}");
    }
}

/// Each round has a view before and one after some writes. The counts may be ahead of either, or behind.
#[test]
fn counts_match_a_scan_at_any_revision_and_any_moment_of_apply() {
    for seed in 0..150 {
        let (mut rng, engine, counts) = (StdRng::seed_from_u64(seed), empty_engine(), RangeCounts::default());
        let start = rng.random_range(0..8);
        let first_split = start + rng.random_range(0..3);
        for round in 0..40 {
            let before = engine.view();
            let mut after = Overlay::new(&*before);
            (0..rng.random_range(1..4)).for_each(|_| change(&mut rng, &mut after, [0.9, 0.1][round / 12 % 2]));
            let mut bounds = RevisionBounds::load(&after).unwrap();
            let events = events_after(&after, RevisionBounds::load(&*before).unwrap().revision);
            if rng.random_bool(0.1) {
                bounds.compacted = Some(Revision(rng.random_range(bounds.oldest().0..=bounds.revision.0)));
                bounds.store(&mut after);
            }
            for is_recorded in [false, true] {
                if is_recorded && round >= start {
                    counts.record(&events, bounds.revision);
                }
                for view in [&*before, &after] {
                    if round >= first_split && rng.random_bool(0.6) {
                        counts.split_next(view).unwrap();
                    }
                    (0..3).for_each(|_| check_random_range(&mut rng, &counts, view));
                }
            }
            let keys = list_keys(&after, &KeyRange::between("".into(), None)).unwrap().len() as i64;
            assert!(counts.total().is_none_or(|total| total == KeyTotal { keys, weight: keys }), "seed {seed}");
            let batch = after.into_batch();
            drop(before);
            engine.write(batch).unwrap();
        }
        split_all(&counts, &*engine.view());
        assert!(counts.total().is_some(), "seed {seed}");
    }
}

#[test]
fn count_reads_few_rows_also_at_old_revisions_and_after_deletions() {
    let (engine, counts) = (empty_engine(), Arc::new(RangeCounts::default()));
    let view = Engine::view(&*engine);
    let mut state = Overlay::new(&*view);
    split_all(&counts, &state);
    let mut newest = Revision::FIRST;
    let mut apply = |state: &mut Overlay<'_>, number: usize, value| {
        let before = std::mem::replace(&mut newest, write(state, &[(&format!("{number:03}"), value)]));
        if counts.record(&events_after(state, before), newest) {
            split_all(&counts, state);
        }
        newest
    };
    let full = (0..1000).map(|number| apply(&mut state, number * 7 % 1000, Some("1"))).max().unwrap();
    let rows_for = |state: &Overlay<'_>, at, expected| {
        let counted = CountingView::new(state);
        assert_eq!(counts.count(&counted, &KeyRange::between("100".into(), Some("901".into())), at).unwrap(), expected);
        counted.rows.get()
    };
    assert!(rows_for(&state, AsOf::Newest, 801) < 10);
    (300..303).for_each(|number| _ = apply(&mut state, number, None));
    assert!(rows_for(&state, AsOf::Revision(full), 801) < 10, "from the log");
    (303..350).for_each(|number| _ = apply(&mut state, number, None));
    assert!(rows_for(&state, AsOf::Revision(full), 801) < 60, "from History");
    let page = RangeRequest { key: "100".into(), range_end: "901".into(), limit: 1, ..RangeRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestRange(page)) }];
    let page = TxnRequest { success, ..TxnRequest::default() };
    let counted = CountingView::new(&state);
    crate::state::read_txn(&counted, Arc::clone(&counts), &page).unwrap();
    assert!(counted.rows.get() < 20, "in a transaction");
    (350..1000).chain(0..300).for_each(|number| _ = apply(&mut state, number, None));
    assert_eq!((counts.total(), counts.segment_count()), (Some(KeyTotal::default()), 1));
}
