//! Tests random nested transactions against a simple model.

use holdfast_base::rt::TestRng;
use holdfast_proto::etcdserverpb::LeaseRevokeRequest;
use prost::Message;

use super::*;
use crate::state::tests::random_commands::RandomRequests as _;

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

fn keys(name: &str, end: &str) -> KeyRange {
    KeyRange::from_wire(key(name), key(end))
}

#[test]
fn put_requires_access_to_prev_kv_and_lease_keys() {
    let put = PutRequest { key: key("a"), lease: 7, prev_kv: true, ..PutRequest::default() };
    let needs = required_access(KeyRequest::Put(&put));
    assert_eq!(
        needs,
        [
            RequiredAccess::Write(keys("a", "")),
            RequiredAccess::WriteKeysOf(LeaseId(7)),
            RequiredAccess::Read(keys("a", ""))
        ],
        "CVE-2026-33413: a previous value is read, and a lease deletes its keys"
    );
}

#[test]
fn lease_revoke_requires_write_access_to_its_keys() {
    let needs = required_access_of_command(&Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }), None);
    assert_eq!(needs, [RequiredAccess::User, RequiredAccess::WriteKeysOf(LeaseId(7))]);
}

/// A guard that fails is rejected with the name of the lock's holder.
#[test]
fn guard_requires_read_access_to_its_queue() {
    let put = Request::Put(PutRequest { key: key("a"), ..PutRequest::default() });
    let with = |held| required_access_of_command(&put, Some(&Guard { held: Some(held), token: 5 }));
    let own = RequiredAccess::Write(keys("a", ""));
    let queue = RequiredAccess::Read(keys("jobs/", "jobs0"));
    assert_eq!(with(Held::Name(key("jobs"))), [own.clone(), queue.clone()]);
    assert_eq!(with(Held::Key(key("jobs/7a"))), [own.clone(), queue]);
    assert_eq!(with(Held::Key(key("leader"))), [own, RequiredAccess::Read(keys("leader", ""))]);
}

fn model(txn: &TxnRequest) -> Vec<String> {
    let mut found = Vec::new();
    let mut waiting = vec![txn.clone()];
    while let Some(txn) = waiting.pop() {
        for compare in txn.compare {
            found.push(format!("{:?}", RequiredAccess::Read(KeyRange::from_wire(compare.key, compare.range_end))));
        }
        for op in [txn.success, txn.failure].concat() {
            match op.request.unwrap() {
                Op::RequestRange(r) => {
                    found.push(format!("{:?}", RequiredAccess::Read(KeyRange::from_wire(r.key, r.range_end))));
                }
                Op::RequestPut(p) => {
                    let own = KeyRange::from_wire(p.key, Bytes::new());
                    found.push(format!("{:?}", RequiredAccess::Write(own.clone())));
                    found.extend((p.lease > 0).then(|| format!("{:?}", RequiredAccess::WriteKeysOf(LeaseId(p.lease)))));
                    found.extend(p.prev_kv.then(|| format!("{:?}", RequiredAccess::Read(own))));
                }
                Op::RequestDeleteRange(d) => {
                    let own = KeyRange::from_wire(d.key, d.range_end);
                    found.push(format!("{:?}", RequiredAccess::Write(own.clone())));
                    found.extend(d.prev_kv.then(|| format!("{:?}", RequiredAccess::Read(own))));
                }
                Op::RequestTxn(nested) => waiting.push(nested),
            }
        }
    }
    found.sort();
    found
}

/// CVE-2026-33343: nested transactions need the same permission checks.
#[test]
fn nested_transactions_require_access_for_every_operation() {
    for seed in 0..2000 {
        let txn = TestRng::new(seed).txn(5, 4);
        let mut seen: Vec<String> = required_access(KeyRequest::Txn(&txn))
            .iter()
            .filter(|need| **need != RequiredAccess::User)
            .map(|need| format!("{need:?}"))
            .collect();
        seen.sort();
        assert_eq!(seen, model(&txn), "seed {seed}, {} bytes", txn.encoded_len());
    }
}

#[test]
fn empty_transaction_requires_a_user() {
    assert_eq!(required_access(KeyRequest::Txn(&TxnRequest::default())), [RequiredAccess::User]);
}
