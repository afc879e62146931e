//! Grouping entries into calls of apply must not change rows or responses.

use holdfast_base::rt::TestRng;
use holdfast_base::types::{LeaseId, LogId, deletion_weight};
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use holdfast_proto::log;
use parking_lot::FairMutex;

use super::random_commands::RandomRequests as _;
use super::rows;
use crate::lease;
use crate::state::{CommittedEntry, CommittedPayload, KeyCounts, RevisionEvents, StateMachine, command};
use crate::storage::{Column, empty_engine};

#[test]
fn grouped_entries_give_the_same_rows() {
    let mut revisions = 0;
    for seed in 0..200 {
        let mut rng = TestRng::new(seed);
        let entries: Vec<CommittedEntry> = (1..=30).map(|index| entry(&mut rng, index)).collect();
        let one_by_one = outcome_of(&entries, || 1);
        let grouped = outcome_of(&entries, || 1 + rng.below(7) as usize);
        let all_at_once = outcome_of(&entries, || entries.len());
        assert!(one_by_one == grouped, "seed {seed}");
        assert!(one_by_one == all_at_once, "seed {seed}");
        revisions += one_by_one.0.published.len();
    }
    assert!(revisions > 200 * 15, "an alarm may stop a seed, but not most of them: {revisions} revisions");
}

#[test]
fn entry_that_changes_many_rows_ends_its_group() {
    let of = |index, commands| CommittedEntry {
        log_id: LogId { term: 1, index },
        payload: CommittedPayload::Commands(log::Batch { commands, ..log::Batch::default() }),
    };
    let put = |number: u32| command::put(PutRequest { key: format!("k{number}").into(), ..PutRequest::default() });
    let delete = command::delete_range(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false });
    let (engine, machine) = (empty_engine(), StateMachine::default());
    let filled = machine.apply(&*engine.view(), &[of(1, (0..100).map(put).collect())]).unwrap();
    engine.write(filled.batch).unwrap();
    let entries = [of(2, vec![put(0)]), of(3, vec![delete]), of(4, vec![put(0)])];
    let effects = machine.apply_first(&*engine.view(), &entries, &|_| false).unwrap();
    assert_eq!(effects.entry_count(), 2);
    engine.write(effects.batch).unwrap();
    assert_eq!(crate::state::applied(&*engine.view()).unwrap(), Some(entries[1].log_id));
}

/// Counting begins at a random entry, as after a start.
#[test]
fn key_counts_follow_the_state() {
    let mut leased_keys = 0;
    for seed in 0..200 {
        let (mut rng, engine) = (TestRng::new(seed), empty_engine());
        let (counts, counted_at) = (KeyCounts::default(), 1 + rng.below(20));
        let total_counted_at = counted_at + rng.below(5);
        for index in 1..=30 {
            let mut effects = StateMachine::default().apply(&*engine.view(), &[entry(&mut rng, index)]).unwrap();
            engine.write(std::mem::take(&mut effects.batch)).unwrap();
            counts.record(&effects);
            if index == counted_at {
                assert_eq!((counts.total(), counts.lease_weight(LeaseId(1))), (None, None));
                counts.count_leases(0, &*engine, &FairMutex::default()).unwrap();
            }
            if index == total_counted_at {
                while counts.ranges().split_next(&*engine.view()).unwrap() == crate::mvcc::Split::Done {}
            }
            let view = engine.view();
            for id in (0..10).map(LeaseId).filter(|_| index >= counted_at) {
                let keys = lease::attached_keys(&*view, id).unwrap();
                let weight = keys.iter().map(|key| deletion_weight(key) as u64).sum();
                assert_eq!(counts.lease_weight(id), Some(weight), "seed {seed}");
                let total = (index >= total_counted_at).then(|| rows(&*view, Column::Current).len() as u64);
                assert_eq!(counts.total(), total, "seed {seed}");
                let weight = rows(&*view, Column::Current).iter().map(|(key, _)| deletion_weight(key) as u64).sum();
                assert_eq!(counts.total_weight(), total.and(Some(weight)), "seed {seed}");
                leased_keys += keys.len();
            }
        }
    }
    assert!(leased_keys > 200, "{leased_keys}");
}

#[derive(Default, PartialEq)]
struct ApplyResult {
    outcomes: Vec<Vec<log::Outcome>>,
    published: Vec<RevisionEvents>,
}

type Rows = Vec<Vec<(bytes::Bytes, bytes::Bytes)>>;

fn outcome_of(entries: &[CommittedEntry], mut group: impl FnMut() -> usize) -> (ApplyResult, Rows) {
    let engine = empty_engine();
    let mut result = ApplyResult::default();
    let mut rest = entries;
    while !rest.is_empty() {
        let now = &rest[..group().min(rest.len())];
        let effects = StateMachine::default().apply_first(&*engine.view(), now, &|_| true).unwrap();
        rest = &rest[effects.entry_count()..];
        result.outcomes.extend(effects.outcomes);
        result.published.extend(effects.events);
        engine.write(effects.batch).unwrap();
    }
    let view = engine.view();
    (result, Column::ALL.map(|column| rows(&*view, column)).to_vec())
}

fn entry(rng: &mut TestRng, index: u64) -> CommittedEntry {
    let log_id = LogId { term: 2 + index / 10, index };
    let payload = match rng.below(10) {
        0 => CommittedPayload::Blank,
        1 => CommittedPayload::Membership(Default::default()),
        _ => {
            let commands = (0..rng.below(6)).map(|_| rng.command(index as i64 * 2, log_id.term)).collect();
            CommittedPayload::Commands(log::Batch { leader_unix_ms: rng.below(1000), commands, parts: Vec::new() })
        }
    };
    CommittedEntry { log_id, payload }
}
