//! Scenario of a session of idempotent writes that outlives its records.

use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_jepsen::testbed::sim::Trace;
use holdfast_proto::metadata::{IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, IDEMPOTENCY_UNANSWERED};
use madsim::time::sleep;
use tonic::Code;

use super::{COUNTER, put, range, start};
use crate::under_many_seeds;

const TTL: Duration = Duration::from_secs(3);
const PUT_TIMEOUT: Duration = Duration::from_secs(5);

/// A repeated write gets its stored outcome until its session expires. Then every member rejects it, and none executes
/// it again.
async fn expired_session(trace: Trace) {
    let cluster = start(&trace).await;
    let increment = async |node, number: u64| {
        let metadata = [
            (IDEMPOTENCY_KEY, format!("session/{number}")),
            (IDEMPOTENCY_UNANSWERED, number.to_string()),
            (IDEMPOTENCY_TTL, TTL.as_secs().to_string()),
        ];
        put(&cluster, node, COUNTER, &metadata, PUT_TIMEOUT).await
    };
    increment(0, 1).await.expect("a write");
    let revision = increment(1, 2).await.expect("a write").revision;
    assert_eq!(increment(2, 2).await.expect("a stored outcome").revision, revision);

    sleep(2 * TTL).await;
    // Records expire when an entry is applied.
    put(&cluster, 0, "other", &[], PUT_TIMEOUT).await.expect("a write");
    assert!(probe::count(Probe::SessionExpired) > 0);
    for node in 0..3 {
        let status = increment(node, 2).await.err().expect("the outcome is no longer known");
        assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    }
    assert_eq!(range(&cluster, COUNTER, "").await.kvs[0].version, 2);
}

#[test]
fn expired_session_under_many_seeds() {
    under_many_seeds(expired_session);
}
