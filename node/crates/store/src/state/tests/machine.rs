//! Not testable with scripts: entries without commands, and commands that stop the node.

use std::time::Duration;

use holdfast_base::types::{FeatureLevel, LeaseId, LogId, Revision};
use holdfast_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest};
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::{log, peer};

use super::member::{self, Member};
use super::rows;
use crate::lease::{self, Checkpoint};
use crate::mvcc::ReadError;
use crate::mvcc::tests::CountingView;
use crate::state::{self, ApplyError, CommittedEntry, CommittedPayload, ReadTxnError, StateMachine, command};
use crate::storage::{Column, Engine, empty_engine, feature_level};

fn entry(term: u64, index: u64, payload: CommittedPayload) -> CommittedEntry {
    CommittedEntry { log_id: LogId { term, index }, payload }
}

fn put(key: &'static str) -> log::Command {
    command::put(PutRequest { key: key.into(), value: "v".into(), ..Default::default() })
}

fn commands(leader_unix_ms: u64, commands: Vec<log::Command>) -> CommittedPayload {
    CommittedPayload::Commands(log::Batch { leader_unix_ms, commands, parts: Vec::new() })
}

#[test]
fn applied_position_advances_and_leader_time_never_decreases() {
    let engine = empty_engine();
    let member = peer::MemberInfo { id: 3, name: "c".into(), ..Default::default() };
    let membership = peer::Membership { members: vec![member], ..Default::default() };
    let entries = [
        entry(1, 0, CommittedPayload::Membership(membership.clone())),
        entry(1, 1, commands(50, vec![put("a"), put("b")])),
        entry(2, 2, CommittedPayload::Blank),
        entry(2, 3, commands(40, vec![put("a")])),
    ];
    assert_eq!(state::applied(&*engine.view()).unwrap(), None);
    let effects = StateMachine::default().apply(&*engine.view(), &entries).unwrap();
    assert_eq!(effects.outcomes.iter().map(Vec::len).collect::<Vec<_>>(), [0, 2, 0, 1]);
    assert_eq!(effects.events.iter().map(|made| made.revision.0).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!(effects.revision, Revision(4));
    assert_eq!(effects.membership, Some((LogId { term: 1, index: 0 }, membership.clone())));
    engine.write(effects.batch).unwrap();

    let view = engine.view();
    assert_eq!(state::applied(&*view).unwrap(), Some(LogId { term: 2, index: 3 }));
    assert_eq!(state::membership(&*view).unwrap(), Some((LogId { term: 1, index: 0 }, membership)));
    assert_eq!(state::leader_unix_ms(&*view).unwrap(), 50);
}

#[test]
fn entry_out_of_order_is_an_error() {
    let engine = empty_engine();
    let first = StateMachine::default().apply(&*engine.view(), &[entry(2, 7, CommittedPayload::Blank)]).unwrap();
    engine.write(first.batch).unwrap();
    for (term, index) in [(2, 7), (2, 6), (2, 9), (1, 8)] {
        let rejected = StateMachine::default().apply(&*engine.view(), &[entry(term, index, CommittedPayload::Blank)]);
        assert!(matches!(rejected, Err(ApplyError::OutOfOrder { .. })), "<{term},{index}> after <2,7>");
    }
    assert!(StateMachine::default().apply(&*engine.view(), &[entry(3, 8, CommittedPayload::Blank)]).is_ok());
}

#[test]
fn unknown_command_is_an_error() {
    let engine = empty_engine();
    let unknown_operation = TxnRequest { success: vec![RequestOp::default()], ..Default::default() };
    for unknown in [log::Command::default(), command::txn(unknown_operation)] {
        let entries = [entry(1, 1, commands(0, vec![put("a"), unknown]))];
        let error = StateMachine::default().apply(&*engine.view(), &entries).unwrap_err();
        assert!(matches!(error, ApplyError::UnknownCommand { log_id: LogId { term: 1, index: 1 } }), "{error}");
    }
    assert!(rows(&*engine.view(), Column::History).is_empty(), "nothing was written");
}

/// Applies entry `index`: a put, a raise to `level` and another put.
fn raise(engine: &dyn Engine, supported: u32, index: u64, level: u32) -> Result<Answer, ApplyError> {
    let raise = command::raise_feature_level(FeatureLevel(level));
    let entries = [entry(1, index, commands(0, vec![put("a"), raise, put("b")]))];
    let machine = StateMachine { supported: FeatureLevel(supported), is_witness: false };
    let effects = machine.apply(&*engine.view(), &entries)?;
    engine.write(effects.batch).unwrap();
    Ok(effects.outcomes[0][1].result.clone().unwrap())
}

#[test]
fn feature_level_is_raised_when_every_member_supports_it() {
    let engine = empty_engine();
    let member = |id, name: &str, feature_level| peer::MemberInfo {
        id,
        name: name.to_owned(),
        feature_level,
        ..Default::default()
    };
    let members = |levels: [u32; 3]| {
        let members = vec![member(10, "n1", levels[0]), member(11, "n2", levels[1]), member(12, "n3", levels[2])];
        // A learner counts too.
        let configs = vec![peer::VoterSet { member_ids: vec![10, 11] }];
        CommittedPayload::Membership(peer::Membership { configs, members })
    };
    let set_members = |index, levels| {
        let entries = [entry(1, index, members(levels))];
        // The engine waits for views that are still open.
        let batch = StateMachine::default().apply(&*engine.view(), &entries).unwrap().batch;
        engine.write(batch).unwrap();
    };
    let level = || feature_level(&*engine.view()).unwrap().0;

    set_members(0, [3, 2, 0]);
    let Answer::Rejection(rejection) = raise(&*engine, 3, 1, 3).unwrap() else { panic!("n2 and n3 lack it") };
    let lacking = "level 3: n2 (b) supports 2, n3 (c) has not started; upgrade and start them, or remove them";
    assert_eq!((rejection.detail.as_str(), level()), (lacking, 1));

    set_members(2, [3, 3, 3]);
    let raised = |level_before, level| Answer::RaiseFeatureLevel(log::FeatureLevelRaised { level_before, level });
    assert_eq!(raise(&*engine, 3, 3, 3).unwrap(), raised(1, 3));
    assert_eq!((raise(&*engine, 3, 4, 2).unwrap(), level()), (raised(3, 3), 3), "it never sinks");

    // A member that published the level, and returned to an earlier version.
    set_members(5, [4, 4, 4]);
    let stopped = raise(&*engine, 3, 6, 4).unwrap_err().to_string();
    let version = env!("CARGO_PKG_VERSION");
    let needed = format!("feature level 4 needed, this version supports 3; run Holdfast {version} or newer");
    assert_eq!(stopped, format!("log entry <1,6>: {needed}"));
    assert_eq!(state::applied(&*engine.view()).unwrap(), Some(LogId { term: 1, index: 5 }), "it wrote nothing");
}

#[test]
fn checkpoint_of_a_lease_ends_with_its_reset_or_a_restore() {
    let (engine, left) = (empty_engine(), Some(Duration::from_millis(1500)));
    let grant = |id| command::lease_grant(LeaseGrantRequest { id, ttl: 60 }, Duration::ZERO);
    let checkpoint = |id, remaining| command::lease_checkpoint(&[Checkpoint { id: LeaseId(id), remaining }]);
    let batch =
        vec![grant(1), grant(2), checkpoint(1, left), checkpoint(2, left), checkpoint(2, None), checkpoint(3, left)];
    let effects = StateMachine::default().apply(&*engine.view(), &[entry(1, 1, commands(0, batch))]).unwrap();
    engine.write(effects.batch).unwrap();
    let stored =
        || Vec::from_iter(lease::stored_leases(&*engine.view()).unwrap().iter().map(|it| (it.ttl_s, it.remaining)));
    assert_eq!(stored(), [(60, left), (60, None)]);
    state::begin_cluster(&*engine, &state::NewPrimary::default()).unwrap();
    assert_eq!(stored(), [(60, None), (60, None)]);
}

#[test]
fn put_reads_current_once_and_never_history() {
    let engine = empty_engine();
    let view = engine.view();
    let counting = CountingView::new(&*view);
    let batch: Vec<_> = (0..100).map(|_| put("a")).chain([put("b")]).collect();
    StateMachine::default().apply(&counting, &[entry(1, 1, commands(0, batch))]).unwrap();
    assert_eq!(counting.gets_of(Column::Current), 2, "the other 99 are answered by the overlay");
    assert_eq!((counting.gets_of(Column::History), counting.gets_of(Column::Versions)), (0, 0));
}

#[test]
fn response_data_is_read_only_for_waiting_callers() {
    let engine = empty_engine();
    let keys: Vec<_> = ["a", "b", "c"].map(put).into();
    let first = StateMachine::default().apply(&*engine.view(), &[entry(1, 1, commands(0, keys))]).unwrap();
    engine.write(first.batch).unwrap();
    let txn = super::parse::txn_of("txn then get a..z; put a 2 prev; del b prev");
    let entries = [entry(1, 2, commands(0, vec![command::txn(txn)]))];
    for (is_awaited, values_read) in [(true, 5), (false, 0)] {
        let view = engine.view();
        let counting = CountingView::new(&*view);
        StateMachine::default().apply_first(&counting, &entries, &|_| is_awaited).unwrap();
        assert_eq!(counting.gets_of(Column::History), values_read, "awaited: {is_awaited}");
    }
}

/// A small request could otherwise fill the memory.
#[test]
fn ranges_of_a_transaction_share_a_limit() {
    let engine = empty_engine();
    let value = vec![b'v'; 300 * 1024];
    let large = command::put(PutRequest { key: "a".into(), value: value.into(), ..Default::default() });
    let first = StateMachine::default().apply(&*engine.view(), &[entry(1, 1, commands(0, vec![large]))]).unwrap();
    engine.write(first.batch).unwrap();
    let view = engine.view();
    let reading = |ranges: usize| super::parse::txn_of(&format!("txn then {}", vec!["get a"; ranges].join("; ")));
    assert_eq!(state::read_txn(&*view, Default::default(), &reading(4)).unwrap().responses.len(), 4);
    assert!(matches!(state::read_txn(&*view, Default::default(), &reading(5)), Err(ReadTxnError::TooLarge)));

    let writing = |ranges: usize| {
        let mut txn = reading(ranges);
        txn.success.extend(super::parse::txn_of("txn then put b 1").success);
        command::txn(txn)
    };
    let batch = vec![writing(5), writing(4), writing(4)];
    let applied = StateMachine::default().apply(&*view, &[entry(1, 2, commands(0, batch))]).unwrap();
    drop(view);
    engine.write(applied.batch).unwrap();
    let is_answered = |outcome| state::read_deferred(&*engine.view(), Default::default(), deferred(outcome)).is_ok();
    assert_eq!(applied.outcomes[0].iter().map(is_answered).collect::<Vec<_>>(), [false, true, true]);
    assert_eq!(applied.events.len(), 3, "all are executed, as on the other members");
}

fn deferred(outcome: &log::Outcome) -> &log::DeferredTxn {
    let Some(Answer::DeferredTxn(txn)) = &outcome.result else { panic!("not deferred: {outcome:?}") };
    txn
}

#[test]
fn range_at_an_old_revision_is_deferred_even_if_it_was_empty() {
    let mut member = Member::new();
    member.apply(put("a"));
    let outcome = member.apply(command::txn(super::parse::txn_of("txn then put b 1; get a rev=1; get a..z rev=1")));
    assert_eq!(deferred(&outcome).ranges.len(), 1);
}

#[test]
fn deferred_range_sees_only_the_writes_before_it() {
    let mut member = Member::new();
    // More than `mvcc/read/past.rs` reads from Versions.
    member.apply_all((0..400).map(|number| member::put(&format!("k{number:03}"), 1)).collect());
    let txn = "txn then get k000; get k..l; del k001; get k..l; { then del k399; get k..l }; put k400 1; get k..l";
    let outcome = member.apply(command::txn(super::parse::txn_of(txn)));
    let (txn, revision) = (deferred(&outcome), member.revision());
    assert_eq!(txn.ranges.len(), 4);
    member.apply(command::txn(super::parse::txn_of("txn then del k..l")));
    let read = |member: &Member| state::read_deferred(&*member.engine.view(), Default::default(), txn);
    let shown = super::show::txn(&read(&member).unwrap(), "");
    let counts: Vec<_> = shown.lines().filter_map(|line| Some(line.split_once("count ")?.1)).collect();
    assert_eq!(counts, ["1", "400", "399", "398", "399"]);

    assert!(matches!(read(&Member::new()), Err(ReadTxnError::Read(ReadError::FutureRevision { .. }))));
    member.apply(command::compact(CompactionRequest { revision, physical: false }));
    assert_eq!(super::show::txn(&read(&member).unwrap(), ""), shown);
    let step = crate::mvcc::gc_step(&*member.engine.view(), 1).unwrap();
    member.engine.write(step.batch).unwrap();
    assert!(matches!(read(&member), Err(ReadTxnError::Read(ReadError::Compacted { .. }))));
}

#[test]
fn only_read_only_transactions_bypass_the_log() {
    let engine = empty_engine();
    let view = engine.view();
    let writing = super::parse::txn_of("txn then put a 1");
    assert!(matches!(state::read_txn(&*view, Default::default(), &writing), Err(ReadTxnError::NotReadOnly)));
    let reading = super::parse::txn_of("txn if version(a)=0 then { then get a }");
    let answer = state::read_txn(&*view, Default::default(), &reading).unwrap();
    assert_eq!(super::show::txn(&answer, ""), "rev 1, succeeded\n  txn: no rev, succeeded\n    get: rev 1, count 0\n");
    let future = super::parse::txn_of("txn then get a rev=5");
    assert!(matches!(state::read_txn(&*view, Default::default(), &future), Err(ReadTxnError::Read(_))));
}
