//! Puts with `add` or `ttl`.

use holdfast_base::types::{FeatureLevel, LeaseId};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::mvccpb::KeyValue;

use super::member::Member;
use crate::state::command;
use crate::{lease, mvcc};

fn member() -> Member {
    let mut member = Member::new();
    member.apply(command::raise_feature_level(FeatureLevel::EXTENDED_PUTS));
    member
}

fn plain(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn add(key: &'static str, amount: i64) -> PutRequest {
    PutRequest { add: Some(amount), ..plain(key, "") }
}

fn expiring(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { lease, ttl: 60, ..plain(key, "1") }
}

fn txn(puts: impl IntoIterator<Item = PutRequest>) -> holdfast_proto::log::Command {
    let success = puts.into_iter().map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).collect();
    command::txn(TxnRequest { success, ..TxnRequest::default() })
}

/// The read verifies the checksum.
fn get(member: &Member, key: &'static str) -> Option<KeyValue> {
    mvcc::range(&*member.engine.view(), &RangeRequest { key: key.into(), ..RangeRequest::default() }).unwrap().kvs.pop()
}

fn leases(member: &Member) -> Vec<i64> {
    lease::leases(&*member.engine.view()).unwrap().into_iter().map(|(LeaseId(id), _)| id).collect()
}

#[test]
fn addition_stores_and_returns_the_sum() {
    let mut member = member();
    member.apply(command::put(plain("typed", " +40\r\n")));
    for (key, amount, sum) in [("new", 5, 5), ("new", -7, -2), ("new", 0, -2), ("typed", 2, 42)] {
        let Some(Answer::Put(response)) = member.apply(command::put(add(key, amount))).result else { panic!() };
        assert_eq!((response.sum, get(&member, key).unwrap().value), (Some(sum), sum.to_string().into()));
    }
}

#[test]
fn other_value_and_overflow_reject_the_whole_transaction() {
    let cases = [
        ("", 1, Reason::NotACounter),
        ("1.5", 1, Reason::NotACounter),
        ("9223372036854775808", -1, Reason::NotACounter),
        ("9223372036854775807", 1, Reason::CounterOverflow),
        ("-2", i64::MIN, Reason::CounterOverflow),
    ];
    for (value, amount, reason) in cases {
        let mut member = member();
        member.apply(command::put(plain("n", value)));
        assert_eq!(member.rejection(txn([expiring("other", 7), add("n", amount)])), Some(reason), "{value:?}");
        assert_eq!((get(&member, "other"), leases(&member)), (None, vec![]));
    }
}

#[test]
fn addition_keeps_the_lease_of_its_key() {
    let mut member = member();
    member.apply_all(vec![command::put(expiring("n", 7)), command::put(add("n", 1))]);
    assert_eq!((get(&member, "n").unwrap().lease, leases(&member)), (7, vec![7]));
}

#[test]
fn lease_of_a_put_ends_when_its_last_key_is_put_again() {
    let mut member = member();
    member.apply_all(vec![command::put(expiring("a", 1)), txn([expiring("a", 2), expiring("b", 3)])]);
    assert_eq!(leases(&member), [2, 3]);
    member.apply(txn([plain("a", ""), PutRequest { lease: 2, ..plain("c", "") }]));
    assert_eq!(leases(&member), [2, 3], "another key has joined it");
    member.apply(command::put(plain("c", "")));
    member.apply(command::delete_range(DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() }));
    assert_eq!(leases(&member), [3], "a deleted key can be restored with its lease");
}

#[test]
fn granted_lease_outlasts_its_last_key() {
    let mut member = member();
    member.apply(command::lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }, std::time::Duration::ZERO));
    member.apply_all(vec![command::put(PutRequest { lease: 7, ..plain("a", "") }), command::put(plain("a", ""))]);
    assert_eq!(leases(&member), [7]);
    assert_eq!(member.rejection(command::put(expiring("a", 7))), Some(Reason::LeaseExists));
}
