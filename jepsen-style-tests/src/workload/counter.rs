//! A counter, and a key that each addition puts with a new TTL in the same transaction.
//!
//! All additions are 1, so a sum is the position of its addition in the history. Each response is checked as it comes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};
use holdfast_proto::v1::GuardedTxnRequest;
use holdfast_proto::v1::guarded_kv_client::GuardedKvClient;
use parking_lot::Mutex;

use super::{CallResult, Client, Workload, WorkloadContext, await_response};
use crate::history::OperationCounts;
use crate::report::Violation;

/// Longer than a run, so that a lease ends only when its key is put again.
const TTL_S: i64 = 86_400;
const FINAL_ATTEMPTS: usize = 20;

#[derive(Default)]
pub struct Counter {
    tally: Arc<Mutex<Tally>>,
}

#[derive(Default)]
struct Tally {
    /// Additions that have begun, without those that certainly did not happen.
    possible: i64,
    /// Of the acknowledged ones.
    sums: BTreeSet<i64>,
    counts: OperationCounts,
}

impl Workload for Counter {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let (mut client, tally) = (Client::new(context, number), Arc::clone(&self.tally));
            Box::pin(async move {
                while !client.context().is_over() {
                    add(&mut client, &tally).await;
                    client.context().pause_randomly().await;
                }
            }) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let (mut client, tally) = (Client::new(context, context.clients), Arc::clone(&self.tally));
        Box::pin(async move {
            for _ in 0..FINAL_ATTEMPTS {
                match is_replaced_lease_gone(&mut client, &tally).await {
                    Some(true) => return,
                    Some(false) => {
                        return client.context().report_bad_response("a lease has outlived its key's next put");
                    }
                    None => client.context().pause_randomly().await,
                }
            }
            // A cluster that has never added, such as one before its cut-over, lacks the feature.
            if tally.lock().counts.ok > 0 {
                client.context().report_bad_response("the healed cluster accepts no addition");
            }
        })
    }

    fn check(&self) -> Vec<Violation> {
        Vec::new()
    }

    fn operation_counts(&self) -> OperationCounts {
        self.tally.lock().counts
    }
}

/// Makes both puts itself, because a migration turns the lease of an earlier put into an ordinary one. `None` if a call
/// has failed.
async fn is_replaced_lease_gone(client: &mut Client, tally: &Mutex<Tally>) -> Option<bool> {
    let id = add(client, tally).await?;
    add(client, tally).await?;
    let mut leases = LeaseClient::new(client.random_channel());
    Some(await_response(leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })).await.ok()?.ttl < 0)
}

/// Returns the new lease, if the transaction was acknowledged.
async fn add(client: &mut Client, tally: &Mutex<Tally>) -> Option<i64> {
    let puts = [
        PutRequest { key: "counter/sum".into(), add: Some(1), ..PutRequest::default() },
        PutRequest { key: "counter/expiring".into(), ttl: TTL_S, ..PutRequest::default() },
    ];
    let success = puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).to_vec();
    let request = GuardedTxnRequest { guard: None, txn: Some(TxnRequest { success, ..TxnRequest::default() }) };
    let highest_before = {
        let mut tally = tally.lock();
        tally.possible += 1;
        tally.sums.last().copied().unwrap_or(0)
    };
    let mut kv = GuardedKvClient::new(client.random_channel());
    match await_response(kv.extended_txn(request)).await {
        CallResult::Ok(response) => {
            if let Err(what) = tally.lock().record(&response, highest_before) {
                client.context().report_bad_response(&what);
            }
            return response.puts().last().map(|put| put.lease);
        }
        CallResult::Failed(_) => {
            let mut tally = tally.lock();
            tally.possible -= 1;
            tally.counts.failed += 1;
        }
        CallResult::Unknown(_) | CallResult::Unexpected(_) => tally.lock().counts.unknown += 1,
    }
    None
}

impl Tally {
    fn record(&mut self, response: &TxnResponse, highest_before: i64) -> Result<(), String> {
        self.counts.ok += 1;
        let sum = response.first_put().sum();
        if sum <= highest_before || !self.sums.insert(sum) {
            return Err(format!("an addition is lost: the sum {sum} was returned after {highest_before}, or twice"));
        }
        if sum > self.possible {
            return Err(format!("an addition was executed twice: the sum is {sum} after {} of them", self.possible));
        }
        Ok(())
    }
}
