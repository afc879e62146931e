//! Scenario of an archive that loses an object.

use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_jepsen::testbed::sim::archive::{settings, status};
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_node::archive::ObjectStore as _;
use holdfast_proto::v1::RestoreTarget;

use super::{caught_up, started};
use crate::scenarios::changes::wait_within;
use crate::under_many_seeds;

/// Members check every 30 s that the newest base exists.
const DETECTION_TIME_MAX: Duration = Duration::from_secs(40);

/// The only base is deleted from the store. The cluster must notice that long before its next base is due, and upload
/// one from which all writes can be restored.
async fn deleted_base(trace: Trace) {
    let (cluster, mut history) = started(&trace, settings()).await;
    let timeline = status(&cluster, 0).await.expect("a status").timeline;
    for base in caught_up(&cluster).await.bases() {
        cluster.object_store().delete(&format!("{timeline}/{base}")).await.expect("a deletion");
    }
    let is_found = |_: &SimCluster| probe::count(Probe::ArchiveDamageFound) > 0;
    wait_within(DETECTION_TIME_MAX, &cluster, "a report of the damage", is_found).await;
    history.write(&cluster, 1).await;
    history.check(&caught_up(&cluster).await, RestoreTarget::LATEST, history.newest()).await;
    cluster.end().await;
}

#[test]
fn deleted_base_under_many_seeds() {
    under_many_seeds(deleted_base);
}
