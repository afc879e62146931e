//! The cost of reads must depend on the result, not on the length of history.

use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::RangeRequest;

use super::{CountingView, fill};
use crate::mvcc;
use crate::storage::{View, empty_engine};

/// Rows touched and keys found at an older revision.
fn cost(view: &dyn View, key: &str, range_end: &str, revision: Revision) -> (usize, i64) {
    let counting = CountingView::new(view);
    let request = RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        revision: revision.0,
        keys_only: true,
        ..RangeRequest::default()
    };
    let answer = mvcc::range(&counting, &request).unwrap();
    (counting.rows.get() + counting.seeks.get() + counting.gets(), answer.count)
}

#[test]
fn one_key_with_many_versions_costs_one_seek_at_any_revision() {
    let engine = empty_engine();
    let newest = fill(&*engine, (0..5000).map(|_| ("key".to_owned(), Some("v"))));
    let view = engine.view();
    for back in [1, 100, 4000] {
        let (touched, count) = cost(&*view, "key", "", Revision(newest.0 - back));
        assert_eq!(count, 1);
        assert!(touched < 8, "{back} revisions back touched {touched}");
    }
}

#[test]
fn historical_range_cost_depends_on_keys_not_versions() {
    let engine = empty_engine();
    let newest = fill(&*engine, (0..20_000).map(|number| (format!("key/{:02}", number % 10), Some("v"))));
    let view = engine.view();
    for back in [1, 1000, 15_000] {
        let (touched, count) = cost(&*view, "key/", "key0", Revision(newest.0 - back));
        assert_eq!(count, 10);
        assert!(touched < 10 * 24, "{back} revisions back touched {touched}");
    }
}

#[test]
fn range_at_a_recent_revision_costs_as_much_as_at_the_newest() {
    let engine = empty_engine();
    let newest = fill(&*engine, (0..20_000).map(|number| (format!("key/{:04}", number % 2000), Some("v"))));
    let view = engine.view();
    let (now, _) = cost(&*view, "key/", "key0", newest);
    let (touched, count) = cost(&*view, "key/", "key0", Revision(newest.0 - 10));
    assert_eq!(count, 2000);
    // The first keys are always read from Versions, in case the range is small.
    assert!(touched < now + 256 * 12, "{touched}, and {now} now");
}

#[test]
fn single_key_history_reads_no_other_keys() {
    let engine = empty_engine();
    let changes = (0..5000).map(|number| (if number % 1000 == 0 { "rare" } else { "busy" }.to_owned(), Some("v")));
    let newest = fill(&*engine, changes);
    let view = engine.view();
    let counting = CountingView::new(&*view);
    let read = mvcc::history_of_key(&counting, b"rare", &|_| true, Revision(1), newest, usize::MAX).unwrap();
    assert_eq!((read.events.len(), read.next), (5, newest.next()));
    assert_eq!(counting.rows.get(), 5);
}

#[test]
fn values_of_a_range_are_read_in_the_order_of_their_revisions_and_in_batches_of_limited_size() {
    for (value_bytes, largest_batch) in [(10, 32), (60_000, 4)] {
        let engine = empty_engine();
        let values: Vec<_> = (0..100).map(|number| format!("{number:02}").repeat(value_bytes / 2)).collect();
        fill(&*engine, (0..100).map(|step| step * 37 % 100).map(|at| (format!("k{at:02}"), Some(&*values[at]))));
        let view = engine.view();
        let counting = CountingView::new(&*view);
        let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
        assert!(mvcc::range(&counting, &request).unwrap().kvs.iter().map(|kv| &kv.value).eq(&values));
        let batches = counting.batches.take();
        assert_eq!(batches.iter().map(Vec::len).max(), Some(largest_batch));
        assert!(batches.concat().is_sorted());
    }
}
