//! Adding members to a running cluster.

use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{JoinMode, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

/// Far below the deadline of any request.
const AT_ONCE: Duration = Duration::from_secs(2);

/// As in etcd, the second member is added before it starts, and is listed as an unstarted voter. Unlike in etcd, the
/// cluster stays available. Once the new member has caught up, both are needed.
#[tokio::test(flavor = "multi_thread")]
async fn one_member_grows_to_two_and_is_answered_at_once() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    for number in 0..50 {
        client.put(format!("key/{number}"), "x").await.expect("a write");
    }
    let second = cluster.add_machine("b");
    let begun = Instant::now();
    let added = client.member_add([cluster.peer_url(second)], JoinAs::Voter).await.expect("the addition is answered");
    assert!(begun.elapsed() < AT_ONCE, "it took {:?}", begun.elapsed());
    let id = added.member.expect("the answer names the member").id;

    let listed = cluster.members().await.into_iter().find(|member| member.id == id).expect("it is listed");
    assert!(listed.name.is_empty() && !listed.is_learner, "a voter that has not started: {listed:?}");
    let warnings = client.topology().await.expect("the topology").warnings;
    let about = warnings.iter().filter(|warning| warning.contains(&format!("{id:x}"))).collect::<Vec<_>>();
    assert!(matches!(about[..], [one] if one.starts_with("member not started")), "{warnings:?}");
    let rejected =
        client.member_add(["http://127.0.0.1:9"], JoinAs::Voter).await.expect_err("a third before the second");
    assert!(rejected.to_string().contains("not enough started members"), "{rejected}");
    let rejected = client.member_promote(id).await.expect_err("it is no learner").to_string();
    assert!(rejected.contains("can only promote a learner"), "{rejected}");
    client.put("meanwhile", "x").await.expect("the cluster goes on with the member it has");

    let all = format!("n1={},n2={}", cluster.peer_url(0), cluster.peer_url(second));
    cluster.set_role(second, JoinMode::Joiner, &all);
    cluster.spawn(second);
    cluster.wait_for_log(0, "member promoted to voter").await;
    cluster.wait_caught_up(second).await;
    assert_eq!(client.get("meanwhile").await.expect("a read").count, 1);

    cluster.kill9(second);
    let alone = cluster.client_of(0, Duration::from_secs(2)).put("alone", "x").await;
    alone.expect_err("one of two voters is no quorum");
    cluster.spawn(second);
    until(WAIT_TIMEOUT, "write by both", || async { client.put("both", "x").await.map_err(|error| error.to_string()) })
        .await;
}
