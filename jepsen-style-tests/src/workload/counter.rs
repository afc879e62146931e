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
            // Both in the last cluster, because a migration turns the lease of a put into an ordinary one.
            let (Some(id), Some(_)) = (add(&mut client, &tally).await, add(&mut client, &tally).await) else { return };
            let mut leases = LeaseClient::new(client.random_channel());
            let left = await_response(leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })).await;
            if left.ok().is_some_and(|lease| lease.ttl >= 0) {
                client
                    .context()
                    .report_bad_response(&format!("lease {id:x} has outlived the put that replaced its key"));
            }
        })
    }

    fn check(&self) -> Vec<Violation> {
        Vec::new()
    }

    fn operation_counts(&self) -> OperationCounts {
        OperationCounts::default()
    }
}

/// Returns the new lease, if the transaction was acknowledged.
async fn add(client: &mut Client, tally: &Mutex<Tally>) -> Option<i64> {
    let puts = [
        PutRequest { key: "counter/sum".into(), add: Some(1), ..PutRequest::default() },
        PutRequest { key: "counter/expiring".into(), ttl: TTL_S, prev_kv: true, ..PutRequest::default() },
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
        CallResult::Failed(_) => tally.lock().possible -= 1,
        CallResult::Unknown(_) | CallResult::Unexpected(_) => {}
    }
    None
}

impl Tally {
    fn record(&mut self, response: &TxnResponse, highest_before: i64) -> Result<(), String> {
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
