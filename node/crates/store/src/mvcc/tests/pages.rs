//! Pages have the responses of plain ranges, at the cost of their own keys.

use holdfast_proto::etcdserverpb::RangeRequest;

use super::{CountingView, write};
use crate::mvcc::{Overlay, PageCounts, RangeCounts, range};
use crate::storage::empty_engine;

const KEYS: usize = 1000;
const PAGE: usize = 20;

fn key(number: usize) -> String {
    format!("pod/{number:04}")
}

#[test]
fn later_pages_do_not_count_the_rest_again() {
    let engine = empty_engine();
    let view = engine.view();
    let mut state = Overlay::new(&*view);
    let revision = (0..KEYS).map(|number| write(&mut state, &[(&key(number), Some("1"))])).max().unwrap().0;
    let members: [PageCounts; 3] = Default::default();
    let list = RangeRequest { range_end: "pod0".into(), limit: PAGE as i64, revision, ..Default::default() };
    for page in 0..=KEYS / PAGE {
        let request = RangeRequest { key: key(page * PAGE).into(), ..list.clone() };
        let (member, counted) = (&members[page % 3], CountingView::new(&state));
        assert_eq!(
            member.range(&counted, 0, &RangeCounts::default(), &request).unwrap(),
            range(&state, &request).unwrap()
        );
        assert!(page < 3 || counted.rows.get() < 8 * PAGE, "page {page}: {} rows", counted.rows.get());
        write(&mut state, &[(&key(page * 17), None)]);
        // Other lists must not take this one's count.
        for other in [
            RangeRequest { revision: 0, ..request.clone() },
            RangeRequest { range_end: key(700).into(), ..request.clone() },
            RangeRequest { min_mod_revision: 500, ..request.clone() },
        ] {
            assert_eq!(
                member.range(&state, 0, &RangeCounts::default(), &other).unwrap(),
                range(&state, &other).unwrap()
            );
        }
    }
}

#[test]
fn counts_of_a_replaced_state_are_not_used() {
    let (engine, counts) = (empty_engine(), PageCounts::default());
    let view = engine.view();
    for (state_id, keys) in [(0, &["a", "b"][..]), (1, &["a", "b", "c"])] {
        let mut state = Overlay::new(&*view);
        let revision = write(&mut state, &keys.iter().map(|key| (*key, Some("1"))).collect::<Vec<_>>()).0;
        let page = RangeRequest { key: "a".into(), range_end: "z".into(), limit: 1, revision, ..Default::default() };
        assert_eq!(counts.range(&state, state_id, &RangeCounts::default(), &page).unwrap().count, keys.len() as i64);
    }
}
