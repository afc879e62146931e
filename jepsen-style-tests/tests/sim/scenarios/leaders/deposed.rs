//! Scenario of a leader that does not know of its successor.

use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_jepsen::testbed::sim::Trace;
use madsim::net::NetSim;
use madsim::time::sleep;

use super::{ELECTIONS_TIME, start};
use crate::scenarios::basic::{Acked, check_everything, put_many, put_without};
use crate::scenarios::changes::wait_for;
use crate::under_many_seeds;

/// A leader that receives nothing has been replaced, and starts a transfer. The target must reject it, and go on
/// following the new leader.
async fn transfer_by_deposed_leader(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, deposed, _) = start(&trace, &mut acked).await;
    cluster.isolate(deposed);
    put_without(&cluster, deposed, 5..10, &mut acked).await;
    let target = 3 - deposed - cluster.wait_leader(Some(deposed)).await;
    let server = cluster.server(target).expect("it runs").components().clone();
    let before = server.member.replica().leadership();

    NetSim::current().unclog_link(cluster.machine_id(deposed), cluster.machine_id(target));
    let target_id = server.member.member_id();
    let started = cluster.on_node(deposed, Duration::from_secs(1), |node| async move {
        node.member().replica().transfer_to(target_id, "test").await.is_ok()
    });
    assert_eq!(started.await, Some(true));
    wait_for(&cluster, "a rejection", |_| probe::count(Probe::TransferRejected) > 0).await;
    sleep(ELECTIONS_TIME).await;
    assert_eq!(server.member.replica().leadership(), before);
    cluster.reconnect(deposed);
    put_many(&cluster, 10..15, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn transfer_by_deposed_leader_under_many_seeds() {
    under_many_seeds(transfer_by_deposed_leader);
}
