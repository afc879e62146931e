//! Without an archive, the history is all that a restore has.

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::fixture::{ctl, expect};

const QUOTA_BYTES: usize = 64 * 1024 * 1024;
const VALUE_BYTES: usize = 512 * 1024;

#[tokio::test(flavor = "multi_thread")]
async fn history_without_an_archive_stays_while_it_fits_and_status_shows_its_start() {
    let spec = ProcessClusterSpec::holdfast(1).flag("--quota-backend-bytes", QUOTA_BYTES);
    let cluster = ProcessCluster::start(&spec).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let value: Vec<u8> = (0..VALUE_BYTES / 16).flat_map(|_| rand::random::<u128>().to_le_bytes()).collect();
    let overwrite = async |bytes: usize| {
        for _ in 0..bytes / VALUE_BYTES {
            client.put("key", value.clone()).await.unwrap();
        }
    };
    overwrite(QUOTA_BYTES / 8).await;
    expect(&ctl(&cluster, "status"), 10, &["Backup:    none; `restore` can go back to revision 1 or to 20"]);

    overwrite(QUOTA_BYTES / 2).await;
    until(WAIT_TIMEOUT, "compaction", || async {
        client.get("key").revision(2).await.map_or(Ok(()), |_| Err("revision 2 is there".to_owned()))
    })
    .await;
    let newest = client.get("key").await.unwrap().header.unwrap().revision;
    client.get("key").revision(newest - 3).await.unwrap();
    assert!(!ctl(&cluster, "status").out().contains("back to revision 1 "));
}
