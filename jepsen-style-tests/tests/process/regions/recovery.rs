//! Secondaries and `holdfastctl recover`.

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, holdfastctl_bin, until};

use super::fixture::pair;
use crate::archive::fixture::{expect, run_words};
use crate::archive::recovery::wait_for_voters;

#[tokio::test(flavor = "multi_thread")]
async fn secondary_follows_its_recovered_primary_and_is_recovered_from_it() {
    let (east, mut west) = pair(2).await;
    let kept = east.put("kept", "value").await;
    east.put("mistake", "value").await;
    west.wait_equal(&east).await;
    expect(&west.ctl(&format!("recover --to revision {kept} --yes")), 1, &["a secondary of"]);
    expect(&east.ctl(&format!("recover --to revision {kept} --yes")), 0, &["It serves"]);
    expect(&east.ctl("--command-timeout=60s put later value"), 0, &[]);
    west.wait_ctl("get later --raw --consistency=s", 0, "value").await;
    wait_for_voters(&west.cluster, "", 2).await;
    west.wait_ctl("get mistake --raw --consistency=s", 7, "").await;

    west.cluster.kill9(0);
    west.cluster.spawn_empty(0);
    // Until the survivor notices the loss, it answers that the first recovery is done.
    until(WAIT_TIMEOUT, "the loss of the quorum", || async {
        if west.cluster.status(1).await?.leader == 0 { Ok(()) } else { Err("it has a leader".to_owned()) }
    })
    .await;
    expect(&west.ctl("recover --yes"), 0, &["the archive of the primary", "It serves"]);
    expect(&east.ctl("--command-timeout=60s put last value"), 0, &[]);
    west.wait_ctl("get last --raw --consistency=s", 0, "value").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_without_the_archive_names_the_secondary() {
    let (mut east, _west) = pair(2).await;
    east.wait_ctl("replication status", 0, "west").await;
    let survivor = east.cluster.endpoint(0);
    expect(&run_words(&holdfastctl_bin(), &format!("--endpoints={survivor} replication status")), 0, &["west"]);
    east.cluster.kill9(1);
    east.hide_archive();
    expect(&east.ctl("recover --dry-run"), 0, &["the archive may have more", "if the secondary west", "promote it"]);
}
