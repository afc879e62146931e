//! Scenario of a power loss that leaves a part of a log entry on the disk.

use holdfast_base::env::CrashPolicy;
use holdfast_base::env::probe::{self, Probe};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};

use super::try_large_put;
use crate::scenarios::basic::{Acked, check_everything, put_many};
use crate::scenarios::changes::wait_for;
use crate::under_many_seeds;

/// About every third power loss tears the entry.
const POWER_LOSSES_MAX: usize = 90;

/// The members lose power in turn, each while it writes an entry of several sectors, until one finds a torn entry. It
/// must discard that entry, and neither report corruption nor lose an acknowledged write.
async fn torn_log_end(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let is_torn = || probe::count(Probe::TornTailDiscarded) > 0;
    for round in (0..POWER_LOSSES_MAX).take_while(|_| !is_torn()) {
        let node = round % 3;
        let disk = cluster.disk(node);
        disk.power_off_after(0);
        try_large_put(&cluster, (node + 1) % 3, round, &mut acked).await;
        wait_for(&cluster, "a power loss", |_| !disk.has_power()).await;
        cluster.crash(node, CrashPolicy::KeepSubset);
        cluster.restart(node);
        put_many(&cluster, 5 + round..6 + round, &mut acked).await;
        cluster.converge().await;
    }
    assert!(is_torn(), "no power loss tore an entry");
    check_everything(&cluster, &trace, &acked).await;
    assert_eq!(probe::count(Probe::CorruptEntryFound), 0, "a power loss left a corrupt entry");
}

#[test]
fn torn_log_end_under_many_seeds() {
    under_many_seeds(torn_log_end);
}
