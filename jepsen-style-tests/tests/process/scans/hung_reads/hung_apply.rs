//! Apply stops at one entry: in the replay after a crash, or on all members, as at a large deletion.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::RangeRequest;
use holdfast_client::{Priority, Update};
use holdfast_jepsen::testbed::process::{expect_status, until};

use super::{HungDisk, LIMIT, replace_other};
use crate::scans::raw_client;

impl HungDisk {
    /// All rows of all members are in new files.
    async fn start_flushed() -> Self {
        let mut disk = Self::start_working().await;
        disk.cluster.wait_equal_hashes().await;
        for endpoint in disk.cluster.endpoints() {
            disk.connect().defragment(&endpoint).await.unwrap();
        }
        disk
    }

    fn hang_only_apply(&self) {
        let prepared = self.marker.with_extension("new");
        fs::write(&prepared, "").unwrap();
        fs::set_permissions(&prepared, fs::Permissions::from_mode(0o701)).unwrap();
        fs::rename(prepared, &self.marker).unwrap();
    }

    /// Reads from member 0 until its value or error has the `expected` text. It must never be the flushed value.
    async fn wait_for_answer(&self, expected: &str) {
        until(LIMIT, expected, || async {
            let get = RangeRequest { key: "other".into(), serializable: true, ..RangeRequest::default() };
            let answer = match raw_client(&self.cluster).range(get).await {
                Ok(response) => response.into_inner().kvs[0].value.escape_ascii().to_string(),
                Err(status) => status.message().to_owned(),
            };
            assert_ne!(answer, "old");
            if answer.contains(expected) { Ok(()) } else { Err(answer) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_member_serves_no_data_from_before_authentication_was_enabled() {
    let mut disk = HungDisk::start_flushed().await;
    disk.enable_auth().await;
    until(LIMIT, "flush", || async {
        let is_flush = |line: &str| line.contains("users and roles flushed") && line.contains("enabled");
        if disk.cluster.log_text(0).lines().any(is_flush) { Ok(()) } else { Err(String::new()) }
    })
    .await;
    // Without the commit index and a leader, there is no replay.
    (0..3).for_each(|member| disk.cluster.kill9(member));
    fs::remove_file(disk.cluster.data_dir(0).join("wal/committed")).unwrap();
    disk.cluster.spawn(0);
    disk.wait_for_answer("user name is empty").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_member_without_peers_serves_no_data_during_its_replay() {
    let mut disk = HungDisk::start_flushed().await;
    replace_other(disk.connect()).await;
    disk.cluster.wait_equal_hashes().await;
    // Member 0 acknowledges the second write only after it has stored the commit index of the entries above.
    disk.cluster.kill9(if disk.leader == 1 { 2 } else { 1 });
    for _ in 0..2 {
        disk.connect().put("0", "").await.unwrap();
    }
    [0, if disk.leader == 1 { 1 } else { 2 }].into_iter().for_each(|member| disk.cluster.kill9(member));

    disk.hang_only_apply();
    disk.cluster.spawn(0);
    disk.wait_for_answer("this member is replaying its log").await;
    fs::remove_file(&disk.marker).unwrap();
    disk.wait_for_answer("new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_go_back_after_a_power_cut_has_lost_the_commit_index() {
    let mut disk = HungDisk::start_flushed().await;
    replace_other(disk.connect()).await;
    disk.cluster.wait_equal_hashes().await;
    disk.cluster.kill9(0);
    fs::remove_file(disk.cluster.data_dir(0).join("wal/committed")).unwrap();
    disk.cluster.wait_leader(Some(0)).await;

    disk.hang_only_apply();
    disk.cluster.spawn(0);
    disk.wait_for_answer("new").await;
    assert!(disk.hung_reads() > 0, "the replay has not ended");

    let client = disk.cluster.client_of(0, LIMIT);
    let mut watch = client.watch("0").await.unwrap();
    let lease = client.lease_grant(60).await.unwrap().id;
    client.lease_keep_alive(lease).await.unwrap();
    client.put("0", "new").await.unwrap();
    let item = tokio::time::timeout(LIMIT, watch.next()).await.unwrap();
    assert!(matches!(item, Some(Ok(Update::Events { .. }))), "{item:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stall_of_all_members_is_reported_and_a_thawed_one_gets_no_duties() {
    let mut disk = HungDisk::start_flushed().await;
    let endpoint = [format!("--endpoints={}", disk.cluster.endpoint(disk.leader))];
    let frozen = (disk.leader + 1) % 3;
    disk.cluster.pause(frozen);
    disk.hang_only_apply();
    let write = tokio::spawn(replace_other(disk.connect()));
    expect_status(&endpoint, 11, &["STALLED: 2 of 3 voters up", "Writes:    NO"]).await;

    let logged_before = disk.cluster.log_text(disk.leader).len();
    disk.cluster.resume(frozen);
    expect_status(&endpoint, 11, &["STALLED: 3 of 3 voters up"]).await;
    let logged = disk.cluster.log_text(disk.leader).split_off(logged_before);
    assert!(!logged.contains("proxying client requests") && !logged.contains("apply stalled"), "{logged}");

    write.abort();
    fs::remove_file(&disk.marker).unwrap();
    disk.cluster.wait_for_log(disk.leader, "apply request took too long").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_does_not_end_a_new_lease_with_the_same_id() {
    const TTL: Duration = Duration::from_secs(4);
    let disk = HungDisk::start_flushed().await;
    let client = disk.connect().with_priority(Priority::P0);
    let id = client.lease_grant(TTL.as_secs() as i64).await.unwrap().id;
    disk.hang_only_apply();
    let index = async || disk.cluster.status(disk.leader).await.unwrap().raft_index;
    let first = index().await;
    let committed =
        |entries| {
            until(LIMIT, "commit", move || async move {
                (index().await >= first + entries).then_some(()).ok_or(String::new())
            })
        };
    let (_, revoked, granted, ()) = tokio::join!(
        replace_other(disk.connect()),
        committed(1).then(|()| client.lease_revoke(id)),
        committed(2).then(|()| client.lease_grant_with_id(id, 600)),
        committed(3).then(|()| tokio::time::sleep(TTL + TTL / 8)).map(|()| {
            assert!(disk.hung_reads() >= 3, "apply did not hang");
            fs::remove_file(&disk.marker).unwrap();
        }),
    );
    revoked.and(granted).unwrap();
    assert_eq!(client.lease_keep_alive_once(id).await.unwrap().ttl, 600);
}
