//! Intended differences, each with its reason. The report counts their occurrences.

use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{Member, MemberUpdateResponse, TxnRequest, WatchResponse};
use tonic::Code;

use super::generate::DiffStep;
use super::request::{DiffAnswer, Reply, Request};
use super::ties::{same_but_for_ties, without_leases};
use super::{DiffOutcome, Difference};

pub struct KnownDifference {
    pub name: &'static str,
    pub reason: &'static str,
    pub is: fn(&Difference) -> bool,
}

const AUTH_REJECTIONS: [&str; 3] =
    ["etcdserver: invalid auth token", "etcdserver: user name is empty", "etcdserver: permission denied"];

/// Errors of a transaction that are found during apply.
const TXN_REJECTIONS: [&str; 4] = [
    "etcdserver: key not found",
    "etcdserver: requested lease not found",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
];

pub const KNOWN: [KnownDifference; 17] = [
    KnownDifference {
        name: "order of ties",
        reason: "etcd's sort is unstable, so the order of equal elements is undefined; Holdfast orders them by key",
        is: |difference| match (&difference.step, answers(difference)) {
            (DiffStep::Request(request), Some((DiffAnswer::Reply(one), DiffAnswer::Reply(other)))) => {
                same_but_for_ties(request, one, other)
            }
            _ => false,
        },
    },
    KnownDifference {
        name: "lease of a key without its value",
        reason: "etcd 3.7 omits the lease if only keys are requested, unless sorted by value; earlier versions and \
                 Holdfast return it",
        is: |difference| match (&difference.step, answers(difference)) {
            (DiffStep::Request(request), Some((DiffAnswer::Reply(etcd), DiffAnswer::Reply(holdfast)))) => {
                same_but_for_ties(request, &without_leases(request, etcd), &without_leases(request, holdfast))
            }
            _ => false,
        },
    },
    KnownDifference {
        name: "invalid sort order",
        reason: "etcd 3.5.1 ignores it; later versions and Holdfast reject it",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Range(range)) if !(0..=2).contains(&range.sort_order))
                && is_rejected_with(&difference.holdfast, "etcdserver: invalid sort option")
        },
    },
    KnownDifference {
        name: "member added twice within a second",
        reason: "etcd derives ids from URLs and the second, and returns `member ID already exist` if both are equal; \
                 Holdfast always returns `Peer URLs already exists`",
        is: |difference| {
            is_rejected_with(&difference.etcd, "etcdserver: member ID already exist")
                && is_rejected_with(&difference.holdfast, "etcdserver: Peer URLs already exists")
        },
    },
    KnownDifference {
        name: "learner with updated peer URLs",
        reason: "etcd shows it as a voter, which is wrong; Holdfast shows a learner",
        is: |difference| {
            matches!(answers(difference), Some((DiffAnswer::Reply(etcd), DiffAnswer::Reply(holdfast)))
                if matches!((&**etcd, &**holdfast), (Reply::MemberUpdate(etcd), Reply::MemberUpdate(holdfast))
                    if etcd.header == holdfast.header && without_learners(etcd) == without_learners(holdfast)))
        },
    },
    KnownDifference {
        name: "two errors in a lease request",
        reason: "a too large TTL during the alarm NOSPACE or CORRUPT: etcd checks the alarms first",
        is: |difference| {
            let alarms = ["etcdserver: mvcc: database space exceeded", "etcdserver: corrupt cluster"];
            matches!(&difference.step, DiffStep::Request(Request::LeaseGrant(_)))
                && alarms.iter().any(|text| is_rejected_with(&difference.etcd, text))
                && is_rejected_with(&difference.holdfast, "etcdserver: too large lease TTL")
        },
    },
    KnownDifference {
        name: "hash at the compacted revision",
        reason: "etcd 3.5.1 rejects the request; later versions and Holdfast answer it",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::HashKv(_)))
                && is_rejected_with(&difference.etcd, "etcdserver: mvcc: required revision has been compacted")
                && matches!(&difference.holdfast, DiffOutcome::Answer(DiffAnswer::Reply(reply))
                    if matches!(&**reply, Reply::HashKv(hash)
                        if requested_revision(difference) == hash.compact_revision))
        },
    },
    KnownDifference {
        name: "compact revision of a hash",
        reason: "for the compacted revision, etcd 3.7 returns the hash that was computed during compaction, with the \
                 previous compact revision; Holdfast returns the last one",
        is: |difference| match answers(difference) {
            Some((DiffAnswer::Reply(etcd), DiffAnswer::Reply(holdfast))) => match (&**etcd, &**holdfast) {
                (Reply::HashKv(etcd), Reply::HashKv(holdfast)) => {
                    etcd.header == holdfast.header && etcd.compact_revision < holdfast.compact_revision
                }
                _ => false,
            },
            _ => false,
        },
    },
    KnownDifference {
        name: "permissions of the role root",
        reason: "etcd 3.7 always shows full access; earlier versions and Holdfast show the granted permissions",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::RoleGet(role)) if role.role == "root")
                && matches!(answers(difference), Some((DiffAnswer::Reply(_), DiffAnswer::Reply(_))))
        },
    },
    KnownDifference {
        name: "two errors in a transaction",
        reason: "etcd 3.7 returns the error of the first operation; earlier versions and Holdfast check puts before \
                 ranges",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Txn(_)))
                && TXN_REJECTIONS.iter().any(|text| is_rejected_with(&difference.etcd, text))
                && TXN_REJECTIONS.iter().any(|text| is_rejected_with(&difference.holdfast, text))
        },
    },
    KnownDifference {
        name: "nested reads under a corruption alarm",
        reason: "etcd treats every nested transaction as a write, which the alarm rejects; Holdfast treats one that \
                 only reads as a read, and answers it",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Txn(txn)) if reads_only(txn))
                && is_rejected_with(&difference.etcd, "etcdserver: corrupt cluster")
        },
    },
    KnownDifference {
        name: "large nested reads",
        reason: "etcd applies the size limit of writes to every nested transaction; Holdfast not to one that only \
                 reads",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Txn(txn)) if reads_only(txn))
                && is_rejected_with(&difference.etcd, "etcdserver: request is too large")
                && (matches!(difference.holdfast, DiffOutcome::Answer(DiffAnswer::Reply(_)))
                    || TXN_REJECTIONS
                        .iter()
                        .chain(&AUTH_REJECTIONS)
                        .any(|it| is_rejected_with(&difference.holdfast, it)))
        },
    },
    KnownDifference {
        name: "rejected watch",
        reason: "etcd 3.5.1 returns the requested id, and always `permission denied`; later versions and Holdfast \
                 return -1 and the actual reason",
        is: |difference| match (&difference.etcd, &difference.holdfast) {
            (DiffOutcome::WatchReply(Some(etcd)), DiffOutcome::WatchReply(Some(holdfast))) => {
                let cancel_reason = holdfast.cancel_reason.clone();
                let is_reason = AUTH_REJECTIONS.iter().any(|words| cancel_reason.ends_with(words));
                let renamed = WatchResponse { watch_id: -1, cancel_reason, ..(**etcd).clone() };
                is_reason && etcd.cancel_reason.ends_with("etcdserver: permission denied") && renamed == **holdfast
            }
            _ => false,
        },
    },
    KnownDifference {
        name: "authentication status",
        reason: "etcd before 3.7 returns it only to root, 3.7 to all clients; Holdfast also with an invalid token",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::AuthStatus(_)))
                && AUTH_REJECTIONS.iter().any(|text| is_rejected_with(&difference.etcd, text))
        },
    },
    KnownDifference {
        name: "canceling a downgrade",
        reason: "etcd before 3.7 rejects it if there is no downgrade; 3.7 and Holdfast accept it",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Downgrade(_)))
                && is_rejected_with(&difference.etcd, "etcdserver: no inflight downgrade job")
        },
    },
    KnownDifference {
        name: "empty transaction",
        reason: "the answer contains the revision: etcd returns it without a user, Holdfast does not",
        is: |difference| {
            matches!(&difference.step, DiffStep::Request(Request::Txn(txn)) if *txn == TxnRequest::default())
                && is_rejected_with(&difference.holdfast, "etcdserver: user name is empty")
        },
    },
    KnownDifference {
        name: "two errors in a request",
        reason: "an invalid request without a user, or with an invalid token: etcd checks the request first",
        is: |difference| {
            AUTH_REJECTIONS[..2].iter().any(|text| is_rejected_with(&difference.holdfast, text))
                && matches!(&difference.etcd,
                    DiffOutcome::Answer(DiffAnswer::Rejected { code: Code::InvalidArgument, message })
                    if !AUTH_REJECTIONS.contains(&message.as_str()))
        },
    },
];

/// The reference has crashed, so the round ends.
pub const ETCD_ENDED: KnownDifference = KnownDifference {
    name: "crash of etcd",
    reason: "etcd exits, and again at each start, after a transaction that deletes a range up to the last key and then \
             keeps the value or the lease of a deleted key; Holdfast returns `key not found`",
    is: |difference| {
        matches!(&difference.step, DiffStep::Request(Request::Txn(_)))
            && is_rejected_with(&difference.holdfast, "etcdserver: key not found")
    },
};

/// The stores may have diverged, so the round ends.
pub const ETCD_STALE_ROLES: KnownDifference = KnownDifference {
    name: "revoked roles",
    reason: "etcd 3.5.1 may still grant the earlier permissions of a user without roles; later versions and Holdfast \
             do not",
    is: |difference| {
        is_rejected_with(&difference.holdfast, "etcdserver: permission denied")
            && matches!(&difference.etcd, DiffOutcome::Answer(DiffAnswer::Reply(_)))
    },
};

pub fn known(difference: &Difference) -> Option<&'static KnownDifference> {
    KNOWN.iter().find(|known| (known.is)(difference))
}

fn is_rejected_with(outcome: &DiffOutcome, text: &str) -> bool {
    matches!(outcome, DiffOutcome::Answer(DiffAnswer::Rejected { message, .. }) if message == text)
}

fn answers(difference: &Difference) -> Option<(&DiffAnswer, &DiffAnswer)> {
    match (&difference.etcd, &difference.holdfast) {
        (DiffOutcome::Answer(etcd), DiffOutcome::Answer(holdfast)) => Some((etcd, holdfast)),
        _ => None,
    }
}

fn reads_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestRange(_)) => true,
        Some(Op::RequestTxn(nested)) => reads_only(nested),
        _ => false,
    })
}

fn requested_revision(difference: &Difference) -> i64 {
    match &difference.step {
        DiffStep::Request(Request::HashKv(requested)) => requested.revision,
        _ => 0,
    }
}

fn without_learners(reply: &MemberUpdateResponse) -> Vec<Member> {
    reply.members.iter().map(|member| Member { is_learner: false, ..member.clone() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_differences_are_documented() {
        let page = include_str!("../../../docs/reference/compatibility.md");
        for known in KNOWN.iter().chain([&ETCD_ENDED, &ETCD_STALE_ROLES]) {
            assert!(
                page.contains(&format!("| {} |", known.name)),
                "{} is not in docs/reference/compatibility.md",
                known.name
            );
        }
    }
}
