//! Scenario of a member that starts on an older copy of its disk; see `raft/membership/acknowledged.rs`.

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};

use crate::scenarios::basic::{Acked, put_many, put_without, read};
use crate::scenarios::changes::wait_for;
use crate::under_many_seeds;

/// The member has forgotten writes that only it and the leader had. It must stop, because it could elect the third
/// member, which lacks them.
async fn stale_disk(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace);
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    let stale = (leader + 1) % 3;
    let lagging = (leader + 2) % 3;
    cluster.kill(lagging);
    let old_copy = cluster.disk(stale).copy(rt::random_u64());
    put_without(&cluster, lagging, 5..10, &mut acked).await;

    cluster.kill(stale);
    // The copy has the locks of the process that ran when it was made.
    old_copy.kill();
    cluster.replace_disk(stale, old_copy);
    cluster.restart(stale);
    wait_for(&cluster, "a halt", |cluster| cluster.is_stopped(stale)).await;
    let reason = cluster.take_halted(stale).expect("a reason");
    assert!(reason.contains("stale data directory"), "{reason}");
    assert!(probe::count(Probe::StaleDiskDetected) > 0, "the leader has not noticed");

    cluster.restart(lagging);
    put_without(&cluster, stale, 10..15, &mut acked).await;
    for (key, value) in acked {
        assert_eq!(read(&cluster, lagging, key).await, Some(Some(value)));
    }
}

#[test]
fn stale_disk_under_many_seeds() {
    under_many_seeds(stale_disk);
}
