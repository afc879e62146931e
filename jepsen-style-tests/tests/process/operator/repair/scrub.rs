//! A member with data that is valid, but wrong: no checksum shows it, only the comparison with the other members.

use std::net::TcpListener;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_base::env::RealDisk;
use holdfast_base::types::value_checksum;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run, until,
};
use holdfast_store::storage::{Batch, Column, Engine, EngineFactory, RocksEngineFactory, Scan, Store};

const LIMIT: Duration = Duration::from_secs(30);
pub const EQUAL: i32 = 0;
pub const DIFFERENT: i32 = 10;
/// A member that is down is not compared.
const INCOMPLETE: i32 = 11;

fn scrub(cluster: &ProcessCluster, flags: &[&str]) -> CommandOutput {
    let mut args = vec![format!("--endpoints={}", cluster.endpoints().join(",")), "scrub".to_owned()];
    args.extend(flags.iter().map(|flag| (*flag).to_owned()));
    tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", LIMIT))
}

pub fn open_state(data_dir: &Path) -> Arc<dyn Engine> {
    let state = Store::current_dir(&RealDisk, data_dir).expect("a state");
    RocksEngineFactory::default().open(&state).expect("the member has stopped")
}

/// Replaces a value in the state of a stopped member by one of the same length, with the right checksums.
/// `storage/column.rs` has the formats.
pub fn replace_value(data_dir: &Path, old: &str, new: &str) {
    assert_eq!(old.len(), new.len());
    let engine = open_state(data_dir);
    let mut found = None;
    let all = Scan { from: &[], to: None, backwards: false };
    let scanned = engine.view().scan(Column::History, all, &mut |rev, row| {
        if !row.ends_with(old.as_bytes()) {
            return ControlFlow::Continue(());
        }
        found = Some((rev.to_vec(), row.to_vec()));
        ControlFlow::Break(())
    });
    scanned.expect("a whole state");
    let (rev, mut event) = found.expect("the value is in the state");
    let value_at = event.len() - old.len();
    event[value_at..].copy_from_slice(new.as_bytes());
    let key_bytes = u32::from_le_bytes(event[45..49].try_into().expect("four bytes")) as usize;
    let key = event[value_at - key_bytes..value_at].to_vec();
    let checksum = value_checksum(&key, new.as_bytes()).to_le_bytes();
    event[41..45].copy_from_slice(&checksum);
    let version_key = [&key[..], &[0, 1], &rev].concat();
    let version =
        engine.view().get(Column::Versions, &version_key).expect("a whole state").expect("each event has one");
    let mut version = version.to_vec();
    version[25..29].copy_from_slice(&checksum);
    let mut batch = Batch::default();
    batch.put(Column::History, rev, event);
    batch.put(Column::Versions, version_key, version);
    engine.write(batch).and_then(|()| engine.flush()).expect("a write");
}

pub async fn expect_code(cluster: &ProcessCluster, flags: &[&str], code: i32) -> CommandOutput {
    until(WAIT_TIMEOUT, &format!("scrub {flags:?} with exit code {code}"), || async {
        let ran = scrub(cluster, flags);
        if ran.code == Some(code) { Ok(ran) } else { Err(ran.combined_output()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_but_valid_value_is_found_by_comparison_and_repaired() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let client = cluster.client();
    for number in 0..50 {
        client.put(format!("key/{number:02}"), format!("value-{number:02}")).await.expect("a write");
    }
    expect_code(&cluster, &["--now"], EQUAL).await;
    cluster.terminate(1).await;
    expect_code(&cluster, &["--now"], INCOMPLETE).await;
    replace_value(cluster.data_dir(1), "value-17", "value-71");
    cluster.restart(1).await;
    cluster.wait_serving_locally(1, WAIT_TIMEOUT).await;
    let read = || async {
        let found =
            cluster.client_of(1, LIMIT).get("key/17").serializable().await.map_err(|error| error.to_string())?;
        Ok::<_, String>(String::from_utf8_lossy(&found.kvs[0].value).into_owned())
    };
    assert_eq!(read().await.as_deref(), Ok("value-71"), "no checksum shows it");

    // A part of the keys shows the difference; the repair needs a comparison of all.
    let name = cluster.name(1);
    expect_code(&cluster, &["--now", "--prefix=key/2"], EQUAL).await;
    let ran = expect_code(&cluster, &["--now", "--prefix=key/1"], DIFFERENT).await;
    assert!(ran.out().contains(&format!("{name} DIFFERENT")), "{}", ran.combined_output());
    cluster.wait_for_log(1, "state repaired").await;
    expect_code(&cluster, &["--now"], EQUAL).await;
    assert_eq!(read().await.as_deref(), Ok("value-17"));
    expect_code(&cluster, &[], EQUAL).await;
}

/// Leases are granted and revoked all the time, so members are equal only at the same log index.
#[tokio::test(flavor = "multi_thread")]
async fn lost_lease_and_role_are_found_by_comparison_and_repaired() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let client = cluster.client();
    client.lease_grant_with_id(7, 600).await.expect("a lease");
    let role = ["--endpoints", &cluster.endpoints().join(","), "role", "add", "reader"].map(str::to_owned);
    assert_eq!(tokio::task::block_in_place(|| run(&holdfastctl_bin(), &role, "", LIMIT)).code, Some(0));
    let churn = tokio::spawn(async move {
        loop {
            if let Ok(lease) = client.lease_grant(600).await {
                let _may_fail = client.lease_revoke(lease.id).await;
            }
        }
    });
    for _ in 0..5 {
        let ran = scrub(&cluster, &["--now"]);
        assert_ne!(ran.code, Some(DIFFERENT), "{}", ran.combined_output());
    }
    for (node, column, key) in [(1, Column::Lease, &7_u64.to_be_bytes()[..]), (2, Column::Auth, b"role/reader")] {
        expect_code(&cluster, &["--now"], EQUAL).await;
        cluster.terminate(node).await;
        let engine = open_state(cluster.data_dir(node));
        assert!(engine.view().get(column, key).expect("a whole state").is_some(), "{column:?}");
        let mut batch = Batch::default();
        batch.delete(column, key.to_vec());
        engine.write(batch).and_then(|()| engine.flush()).expect("a write");
        drop(engine);
        cluster.restart(node).await;
        let output = expect_code(&cluster, &["--now"], DIFFERENT).await.combined_output();
        let different = format!("{} DIFFERENT", cluster.name(node));
        assert!(output.lines().any(|line| line.contains("(leases") && line.contains(&different)), "{output}");
        cluster.wait_for_log(node, "state repaired").await;
    }
    expect_code(&cluster, &["--now"], EQUAL).await;
    churn.abort();
}

/// Behind a tunnel, an advertised URL may lead to another cluster, which must not get the operator's password.
#[tokio::test(flavor = "multi_thread")]
async fn last_scrub_is_collected_without_the_advertised_urls() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.terminate(1).await;
    expect_code(&cluster, &["--now"], INCOMPLETE).await;
    let stranger = TcpListener::bind("127.0.0.1:0").expect("a port");
    stranger.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", stranger.local_addr().expect("an address"));
    cluster.add_flag(1, &format!("--advertise-client-urls={url}"));
    cluster.restart(1).await;
    let wait_for_output = async |cluster: &ProcessCluster, command: &[&str], text: &str| {
        let endpoint = format!("--endpoints={}", cluster.endpoint(1));
        let args: Vec<_> = command.iter().map(|word| (*word).to_owned()).chain([endpoint]).collect();
        until(WAIT_TIMEOUT, text, || async {
            let ran = tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", LIMIT));
            if ran.combined_output().contains(text) { Ok(ran) } else { Err(ran.combined_output()) }
        })
        .await
    };
    wait_for_output(&cluster, &["member", "list"], &url).await;
    wait_for_output(&cluster, &["scrub"], "`scrub --now` compares").await;
    assert!(stranger.accept().is_err(), "connected to an advertised URL");
    let last = cluster.client().last_scrub().await.expect("an answer").result;
    assert!(last.is_some_and(|last| last.commit_index > 0));

    cluster.pause(2);
    let ran = wait_for_output(&cluster, &["scrub"], &format!("no result from {}, which", cluster.name(2))).await;
    assert_eq!(ran.code, Some(INCOMPLETE), "the result from before its start: {}", ran.combined_output());
}
