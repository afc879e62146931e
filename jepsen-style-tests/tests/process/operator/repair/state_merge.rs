//! All members have damaged table files, and their logs are purged.

use futures::{StreamExt as _, stream};
use holdfast_jepsen::corruption::damage_tables;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

const KEYS: usize = 2000;
const WRITES: usize = 4000;

/// Two members that lack the same keys name them and wait. With the third, which lacks others, all become whole.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_states_of_all_members_are_merged() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 20).flag("--snapshot-catchup-entries", 5);
    let mut cluster = ProcessCluster::start(&spec).await;
    let client = &cluster.client();
    let lease = client.lease_grant(3600).await.expect("a lease").id;
    let put = |number: usize| async move {
        let put = client.put(format!("key/{:04}", number % KEYS), format!("value-{number}"));
        put.lease(if number.is_multiple_of(7) { lease } else { 0 }).await.expect("a write");
    };
    stream::iter(0..WRITES).for_each_concurrent(32, put).await;
    client.delete("key/00").prefix().await.expect("a deletion");
    client.compact(KEYS as i64).await.expect("a compaction");
    let written = client.get("key/").prefix().await.expect("a read").kvs;
    let hash = cluster.wait_equal_hashes().await;
    cluster.defragment_all().await;
    (0..3).for_each(|index| cluster.kill9(index));
    for (index, third) in [1, 1, 2].into_iter().enumerate() {
        damage_tables(cluster.data_dir(index), third, &mut StdRng::seed_from_u64(1)).expect("table files");
    }

    (0..2).for_each(|index| cluster.spawn(index));
    cluster.wait_for_log(0, "unreadable on all members that answer").await;
    cluster.spawn(2);
    for index in 0..3 {
        cluster.wait_for_log(index, "state repaired").await;
        cluster.wait_serving_locally(index, WAIT_TIMEOUT).await;
        let found = cluster.client_of(index, WAIT_TIMEOUT).get("key/").prefix().serializable().await;
        assert!(found.expect("a read").kvs == written, "member {index} has other keys");
        super::corruption::expect_repair_counted(&cluster, index);
    }
    assert_eq!(cluster.wait_equal_hashes().await, hash);
    client.lease_keep_alive_once(lease).await.expect("the leader renews leases");
    client.lease_revoke(lease).await.expect("the lease exists");
    let left = client.get("key/").prefix().await.expect("a read").kvs;
    assert!(left.iter().eq(written.iter().filter(|kv| kv.lease == 0)), "the lease had other keys");
}
