//! Compares reads at older revisions with a simple model.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::write;
use crate::mvcc::read::past::{PastScanLimits, scan_keys_at_with};
use crate::mvcc::{Overlay, RevisionBounds};
use crate::storage::{EngineError, View, empty_engine};

const SEEDS: u64 = 300;
const REVISIONS: usize = 60;
const KEYS: usize = 12;

/// Keys with the revision of their last write.
type State = BTreeMap<String, i64>;

#[test]
fn reads_at_older_revisions_match_the_history() {
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let engine = empty_engine();
        let mut states = BTreeMap::new();
        let mut state = State::new();
        // Half of history is on disk, half in an overlay.
        for _ in 0..REVISIONS / 2 {
            let view = engine.view();
            let mut overlay = Overlay::new(&*view);
            change(&mut rng, &mut overlay, &mut state, &mut states);
            let batch = overlay.into_batch();
            drop(view);
            engine.write(batch).unwrap();
        }
        let view = engine.view();
        let mut overlay = Overlay::new(&*view);
        for _ in 0..REVISIONS / 2 {
            change(&mut rng, &mut overlay, &mut state, &mut states);
        }
        let newest = RevisionBounds::load(&overlay).unwrap().revision;
        for _ in 0..60 {
            let at = Revision(rng.random_range(1..newest.0));
            let was = states.range(..=at.0).next_back().map(|(_, state)| state.clone()).unwrap_or_default();
            compare(&mut rng, &overlay, at, &was, seed);
        }
    }
}

fn key(number: usize) -> String {
    // Includes keys that are prefixes of others, and zero bytes.
    ["a", "a\0", "a\0b", "aa", "ab", "b", "b\0", "b\u{1}", "ba", "c", "ca", "d"][number % KEYS].to_owned()
}

fn change(rng: &mut StdRng, overlay: &mut Overlay<'_>, state: &mut State, states: &mut BTreeMap<i64, State>) {
    let keys: Vec<String> =
        (0..rng.random_range(1..4)).map(|_| key(rng.random_range(0..KEYS).min(rng.random_range(0..KEYS)))).collect();
    let changes: Vec<(&str, Option<&str>)> =
        keys.iter().map(|key| (key.as_str(), rng.random_bool(0.7).then_some("v"))).collect();
    let revision = write(overlay, &changes);
    for (key, value) in changes {
        match value {
            Some(_) => state.insert(key.to_owned(), revision.0),
            None => state.remove(key),
        };
    }
    states.insert(revision.0, state.clone());
}

fn compare(rng: &mut StdRng, view: &dyn View, at: Revision, was: &State, seed: u64) {
    let start = Bytes::from(key(rng.random_range(0..KEYS)));
    let end = match rng.random_range(0..4) {
        0 => RangeEnd::Single,
        1 => RangeEnd::Before(Bytes::from(key(rng.random_range(0..KEYS)))),
        _ => RangeEnd::Unbounded,
    };
    let keys = KeyRange { start, end };
    if keys.is_empty() {
        return;
    }
    let thresholds = PastScanLimits {
        rows_before_seek: rng.random_range(1..6),
        keys_before_check: rng.random_range(0..6),
        reverted_events_max: rng.random_range(0..100),
        reverted_bytes_max: usize::MAX,
    };
    let enough = rng.random_range(1..15);
    let mut shown = Vec::new();
    scan_keys_at_with::<EngineError>(
        thresholds,
        view,
        &keys,
        crate::mvcc::EventRevision::start_of(at.next()),
        &mut |key, meta| {
            shown.push((String::from_utf8(key.to_vec()).unwrap(), meta.mod_rev.main.0));
            Ok(if shown.len() == enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        },
    )
    .unwrap();
    let expected: Vec<(String, i64)> = (was.iter())
        .filter(|(key, _)| keys.contains(key.as_bytes()))
        .take(enough)
        .map(|(key, revision)| (key.clone(), *revision))
        .collect();
    assert_eq!(shown, expected, "seed {seed}: {keys:?} at {at}, {thresholds:?}");
}
