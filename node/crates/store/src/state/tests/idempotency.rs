//! Writes with idempotency keys.

use holdfast_base::rt::TestRng;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{AlarmRequest, AlarmType, LeaseRevokeRequest, RangeRequest, RequestOp, TxnRequest};
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Caller, Command, Idempotency, Outcome, Replay};

use super::member::{Member, put};
use super::random_commands::RandomRequests as _;
use super::rows;
use crate::state::{RecordUsage, command, is_repetition, record_usage, records_percent, rejection_by_alarm};
use crate::storage::Column;

const TTL_S: u32 = 900;

fn in_session(command: Command, session: &str, number: u64, unanswered: u64) -> Command {
    let key = Idempotency { key: session.to_owned().into(), number, unanswered, ttl_s: TTL_S, ..Default::default() };
    Command { idempotency: Some(key), ..command }
}

fn keyed(command: Command, key: &str) -> Command {
    in_session(command, key, 0, 0)
}

fn of_user(command: Command, user: &str) -> Command {
    Command { caller: Some(Caller { user: user.to_owned(), ..Caller::default() }), ..command }
}

/// Entries without commands, one each second.
fn pass(member: &mut Member, seconds: u32) {
    for _ in 0..seconds {
        member.unix_ms += 1000;
        member.apply_all(Vec::new());
    }
}

fn read_all() -> Command {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    command::txn(TxnRequest { success: vec![RequestOp { request: Some(Op::RequestRange(all)) }], ..Default::default() })
}

#[test]
fn repetition_gets_the_first_outcome_and_changes_nothing() {
    let mut member = Member::new();
    member.apply(put("k", 3));
    let first = member.apply(keyed(put("k", 5), "a"));
    member.apply(put("k", 7));
    let again = member.apply(keyed(put("k", 5), "a"));
    assert_eq!((first.replay(), again.replay(), member.revision()), (Replay::First, Replay::Whole, 4));
    assert_eq!(again.result, first.result);
    let both = member.apply_all(vec![keyed(put("k", 1), "b"), keyed(put("k", 1), "b")]);
    assert_eq!((both[1].replay(), member.revision()), (Replay::Whole, 5), "in one entry");
}

#[test]
fn key_belongs_to_one_request_of_one_user() {
    let mut member = Member::new();
    member.apply(of_user(keyed(put("k", 1), "a"), "ann"));
    let mut other = of_user(keyed(put("k", 2), "a"), "ann");
    other.idempotency.as_mut().unwrap().request_digest = "other".into();
    assert_eq!(member.rejection(other.clone()), Some(Reason::KeyReused));
    assert_eq!(member.apply(of_user(other, "bob")).replay(), Replay::First);
    assert_eq!(member.apply(of_user(in_session(put("k", 1), "a", 1, 1), "ann")).replay(), Replay::First);
}

#[test]
fn repetition_is_answered_despite_an_alarm() {
    let mut member = Member::new();
    member.apply(keyed(put("k", 1), "a"));
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    member.apply(command::alarm(AlarmRequest { action, alarm, member_id: 1 }));
    assert!(rejection_by_alarm(&*member.engine.view(), &keyed(put("k", 1), "b")).unwrap().is_some());
    let is_repeated = |key| is_repetition(&*member.engine.view(), &keyed(put("k", 1), key)).unwrap();
    assert_eq!(["a", "b"].map(is_repeated), [true, false]);
    assert_eq!(member.apply(keyed(put("k", 1), "a")).replay(), Replay::Whole);
}

#[test]
fn range_over_many_keys_is_not_stored() {
    let mut member = Member::new();
    for (keys, expected) in [(3, Replay::Whole), (4, Replay::Header)] {
        member.apply_all((0..keys).map(|key| put(&key.to_string(), 0)).collect());
        let outcomes = member.apply_all(vec![keyed(read_all(), &keys.to_string()); 2]);
        assert_eq!(outcomes[1].replay(), expected);
    }
}

#[test]
fn rejection_is_not_stored() {
    let mut member = Member::new();
    let revoke = keyed(command::lease_revoke(LeaseRevokeRequest { id: 7 }), "a");
    assert_eq!(member.rejection(revoke), Some(Reason::LeaseNotFound));
    assert_eq!(rows(&*member.engine.view(), Column::Idempotency), []);
}

#[test]
fn forgotten_number_is_never_executed() {
    let mut member = Member::new();
    let write = |number, unanswered| in_session(put("k", 0), "s", number, unanswered);
    assert_eq!(member.rejection(write(2, 2)), Some(Reason::OutcomeNoLongerKnown), "only 1 creates a session");
    member.apply_all(vec![write(1, 1), write(3, 1)]);
    let two_records = record_usage(&*member.engine.view()).unwrap().session_bytes;
    member.apply(write(4, 4));
    assert!(record_usage(&*member.engine.view()).unwrap().session_bytes < two_records);
    for late in [1, 2, 3] {
        assert_eq!(member.rejection(write(late, 1)), Some(Reason::OutcomeNoLongerKnown), "{late}");
    }
    assert_eq!(member.apply(write(4, 1)).replay(), Replay::Whole);
    member.apply(write(1 << 60, 1 << 60));
    pass(&mut member, TTL_S);
    assert_eq!(member.rejection(write(1 << 60, 1 << 60)), Some(Reason::OutcomeNoLongerKnown));
    assert_eq!(member.revision(), 5);
}

#[test]
fn records_live_their_time_whatever_the_clock_does_and_leave_no_rows() {
    let mut member = Member::new();
    member.apply_all((0..50).map(|key| of_user(keyed(put("k", 0), &key.to_string()), "ann")).collect());
    member.apply_all((1..50).map(|number| in_session(put("k", 0), "s", number, 1)).collect());
    // The jump ahead counts 60 s, the jump back nothing.
    for unix_ms in [u64::MAX / 2, 5] {
        member.unix_ms = unix_ms;
        member.apply_all(Vec::new());
    }
    pass(&mut member, TTL_S - 61);
    assert_eq!(member.apply(of_user(keyed(put("k", 0), "0"), "ann")).replay(), Replay::Whole);
    member.apply(in_session(put("k", 0), "s", 50, 1));
    pass(&mut member, TTL_S - 1);
    assert_eq!(record_usage(&*member.engine.view()).unwrap().free_text_bytes, 0);
    assert_eq!(member.apply(in_session(put("k", 0), "s", 1, 1)).replay(), Replay::Whole, "its last write renewed it");
    pass(&mut member, 1);
    assert_eq!(member.rejection(in_session(put("k", 0), "s", 1, 1)), Some(Reason::OutcomeNoLongerKnown), "in part");
    pass(&mut member, 10);
    assert_eq!(rows(&*member.engine.view(), Column::Idempotency), []);
}

#[test]
fn full_store_rejects_new_keys_and_evicts_nothing() {
    let mut member = Member::new();
    member.apply(put("k", 10_000));
    let mut fill = |user: &str| {
        let write = |key: u32| of_user(keyed(put("k", 10_000), &key.to_string()), user);
        let (count, reason) = (0..).find_map(|key| Some((key, member.rejection(write(key))?))).unwrap();
        assert!(count == 0 || member.apply(write(0)).replay() == Replay::Whole);
        (count, reason)
    };
    let counts = ["ann", "bob", "eve"].map(&mut fill);
    assert_eq!(counts, [13, 13, 0].map(|count| (count, Reason::RecordsFull)), "a user takes half");
    assert_eq!(member.rejection(in_session(put("k", 1), "s", 1, 1)), None, "sessions have their own space");
    pass(&mut member, TTL_S + 10);
    assert_eq!(record_usage(&*member.engine.view()).unwrap(), RecordUsage::default());
}

#[test]
fn large_responses_leave_space_for_other_writes() {
    for (user, kept_whole) in [("", 20), ("ann", 10)] {
        let mut member = Member::new();
        member.apply_all(vec![
            command::raise_feature_level(FeatureLevel::SHORT_RECORDS),
            put("k", 10_000),
            put("s", 9),
        ]);
        let large = |key: u32| of_user(keyed(put("k", 10_000), &key.to_string()), user);
        assert!((0..100).all(|key| member.rejection(large(key)).is_none()));
        assert_eq!((0..100).filter(|key| member.apply(large(*key)).replay() == Replay::Whole).count(), kept_whole);
        let small = member.apply_all(vec![of_user(keyed(put("s", 9), "small"), user); 2]);
        assert_eq!(small[1].replay(), Replay::Whole);
        assert!((75..100).contains(&records_percent(&*member.engine.view()).unwrap()));
    }
}

#[test]
fn large_outcome_is_repeated_without_its_reads() {
    let mut member = Member::new();
    member.apply(put("k", 70_000));
    let Some(Answer::Put(first)) = member.apply(keyed(put("k", 1), "a")).result else { panic!("no put") };
    let Outcome { result: Some(Answer::Put(again)), replay } = member.apply(keyed(put("k", 1), "a")) else { panic!() };
    assert!(first.prev_kv.is_some() && again.prev_kv.is_none());
    assert_eq!((again.header, replay), (first.header, Replay::Header.into()));
}

/// Sizes around the limit, where members that read differently would decide differently.
#[test]
fn members_store_the_same_whether_or_not_a_caller_waits() {
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..300 {
        let (mut rng, mut members) = (TestRng::new(seed), [Member::new(), Member::new()]);
        members[1].is_awaited = false;
        let large = put("a", 65_400 + rng.below(150) as usize);
        let random = (0..8).map(|key| keyed(rng.command(8, 1), &key.to_string()));
        let commands: Vec<_> = [large, keyed(read_all(), "all")].into_iter().chain(random).collect();
        let [awaited, other] = members.each_mut().map(|member| {
            member.apply_all(commands.clone());
            Column::ALL.map(|column| rows(&*member.engine.view(), column))
        });
        assert!(awaited == other, "seed {seed}");
        kinds.insert(members[0].apply(keyed(read_all(), "all")).replay());
    }
    assert_eq!(kinds, [Replay::Whole, Replay::Header].into());
}

#[test]
fn large_response_leaves_its_neighbours_theirs() {
    let mut member = Member::new();
    member.apply_all(vec![put("large/1", 600_000), put("large/2", 600_000), put("small", 100)]);
    let small = RangeRequest { key: "small".into(), ..RangeRequest::default() };
    let success = vec![RequestOp { request: Some(Op::RequestRange(small)) }];
    let small = command::txn(TxnRequest { success, ..Default::default() });
    let outcomes = member.apply_all(vec![read_all(), read_all(), small]);
    let results: Vec<_> = outcomes.into_iter().filter_map(|outcome| outcome.result).collect();
    assert!(matches!(results[..], [Answer::DeferredTxn(_), Answer::DeferredTxn(_), Answer::Txn(_)]));
}

#[test]
fn write_is_not_executed_again_after_authentication_was_switched() {
    for (before, after) in [("", "ann"), ("ann", "")] {
        let mut member = Member::new();
        member.apply(command::raise_feature_level(FeatureLevel::UNIQUE_SESSIONS));
        let write = |session, user| of_user(in_session(put("k", 0), session, 1, 1), user);
        member.apply_all(vec![write("other", "bob"), write("s", before)]);
        assert_eq!(member.rejection(write("s", after)), Some(Reason::OutcomeNoLongerKnown), "from {before:?}");
        assert_eq!(member.apply(write("s", before)).replay(), Replay::Whole);
        assert_eq!(member.rejection(write("new", after)), None);
    }
}
