//! Idempotency keys: what the client sends, and how each failure ends.

use holdfast_proto::metadata::*;
use tonic::{Code, Status};

use super::cluster::{Cluster, Fault, Link, NAMES, WithoutLeader, overloaded};
use super::{ms, secs, timed};
use crate::{BreakerState, Client, Error, ExecutionStatus, Get, Guard, Put, retry, rt};

/// A cluster, and a client whose session it knows.
async fn established() -> (Cluster, Client) {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.put("first", "v").await.expect("healthy");
    rt::sleep(ms(50)).await;
    cluster.state().executions.clear();
    cluster.take_arrivals();
    (cluster, client)
}

/// The number and the lowest unanswered number of each request since the last call.
fn take_numbers(cluster: &Cluster) -> Vec<(u64, u64)> {
    let number = |text: Option<String>| text.and_then(|text| text.rsplit('/').next()?.parse().ok()).expect("a key");
    let arrivals = cluster.take_arrivals();
    arrivals.iter().map(|it| (number(it.header(IDEMPOTENCY_KEY)), number(it.header(IDEMPOTENCY_UNANSWERED)))).collect()
}

fn lease_not_found() -> Fault {
    Fault::Fail(Status::not_found("etcdserver: requested lease not found"))
}

#[tokio::test(start_paused = true)]
async fn every_keyed_method_is_repeated_with_its_number() {
    let (cluster, client) = established().await;
    let guarded = client.guarded(Guard::key("lock", 1));
    let lose = || cluster.inject([Fault::LoseResponse]);
    macro_rules! survive_loss {
        ($($write:expr),*) => { $(lose(); $write.await.expect(stringify!($write));)* };
    }
    survive_loss!(client.put("k", "v"), client.delete("k"), client.txn().then(Put::new("k", "v")));
    survive_loss!(guarded.put("k", "v"), guarded.delete("k"), guarded.txn().then(Put::new("k", "v")));
    survive_loss!(client.lease_grant(10), client.lease_revoke(7));
    assert_eq!(cluster.executions(), 8);
    assert_eq!(take_numbers(&cluster), (2..10).flat_map(|number| [(number, number); 2]).collect::<Vec<_>>());

    client.txn().then(Get::new("k")).await.expect("a read");
    lose();
    assert!(matches!(client.compact(1).await, Err(Error::OutcomeUnknown { .. })));
    assert_eq!(cluster.take_headers(IDEMPOTENCY_KEY), [None, None]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_stays_one_until_a_write_has_succeeded() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.inject([lease_not_found()]);
    assert!(matches!(client.put("k", "1").await, Err(Error::Rejected { .. })));
    client.put("k", "2").await.expect("creates the session");
    client.put("k", "3").await.expect("known session");
    assert_eq!(take_numbers(&cluster), [(1, 1), (2, 1), (3, 3)]);
}

#[tokio::test(start_paused = true)]
async fn canceled_write_gives_up_its_number() {
    let (cluster, client) = established().await;
    cluster.inject([Fault::Hang]);
    // P2 is not hedged.
    let mut hanging = client.with_priority(crate::Priority::P2).put("k", "hangs").into_future();
    assert!(rt::timeout(ms(100), &mut hanging).await.is_err());
    client.put("k", "meanwhile").await.expect("healthy");
    drop(hanging);
    client.put("k", "afterwards").await.expect("healthy");
    assert_eq!(take_numbers(&cluster), [(2, 2), (3, 2), (4, 4)]);
}

#[tokio::test(start_paused = true)]
async fn idle_session_is_replaced_and_rejections_do_not_renew_it() {
    let (cluster, client) = established().await;
    rt::sleep(secs(290)).await;
    client.put("k", "renews").await.expect("healthy");
    rt::sleep(secs(290)).await;
    cluster.inject([lease_not_found()]);
    client.put("k", "does not renew").await.expect_err("rejected");
    rt::sleep(secs(20)).await;
    client.put("k", "new session").await.expect("healthy");
    assert_eq!(take_numbers(&cluster), [(2, 2), (3, 3), (1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn write_is_not_repeated_after_the_server_may_have_forgotten_it() {
    let cluster = Cluster::new();
    let client = cluster.client().with_timeout(secs(3600));
    cluster.state().random_fault = Some((1.0, Fault::LoseResponse));
    for (client, limit) in [(client.clone(), secs(600)), (client.with_idempotency_key("job", secs(30)), secs(20))] {
        let (result, took) = timed(client.put("k", "v")).await;
        assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
        assert!(took <= limit && took > limit - secs(1), "{took:?}");
    }
    assert_eq!(cluster.executions(), 2);
}

#[tokio::test(start_paused = true)]
async fn forgotten_session_is_replaced_if_nothing_was_executed() {
    let (cluster, client) = established().await;
    cluster.forget_sessions();
    cluster.inject([overloaded(0)]);
    client.put("k", "v").await.expect("in a new session");
    assert_eq!(take_numbers(&cluster), [(2, 2), (3, 3), (1, 1)]);
    assert_eq!(cluster.executions(), 1);
}

#[tokio::test(start_paused = true)]
async fn every_failure_after_a_possible_execution_is_an_unknown_outcome() {
    let failures = [
        lease_not_found(),
        overloaded(0),
        overloaded(5000),
        Fault::Hang,
        Fault::Fail(Status::unavailable("etcdserver: no leader")),
        Fault::Fail(Status::failed_precondition("holdfast: outcome no longer known")),
        Fault::Fail(Status::failed_precondition("holdfast: idempotency keys need feature level 3")),
        Fault::Fail(Status::failed_precondition("holdfast: switched off: writes")),
    ];
    for failure in failures {
        let (cluster, client) = established().await;
        cluster.inject([Fault::LoseResponse]);
        cluster.state().random_fault = Some((1.0, failure.clone()));
        let (result, took) = timed(client.put("k", "v")).await;
        assert!(matches!(result, Err(Error::OutcomeUnknown { .. })) && took <= secs(5), "{failure:?}: {result:?}");
        assert!(take_numbers(&cluster).iter().all(|numbers| *numbers == (2, 2)), "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn final_rejections_are_not_repeated() {
    for status in [
        retry::not_sent(Code::FailedPrecondition, "holdfast: switched off: tenant"),
        retry::not_sent(Code::ResourceExhausted, "holdfast: storage limit reached: keys"),
    ] {
        let (cluster, client) = established().await;
        cluster.inject([Fault::Fail(status.clone())]);
        let result = client.put("k", "v").await;
        assert!(matches!(result, Err(Error::Rejected { message, .. }) if message == status.message()));
        assert_eq!(cluster.take_arrivals().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn frozen_member_does_not_use_up_the_deadline() {
    let (cluster, client) = established().await;
    cluster.set_link(0, Link::Silent);
    let (result, took) = timed(client.with_timeout(secs(1)).put("k", "v")).await;
    assert!(result.is_ok() && took < ms(500), "{result:?} after {took:?}");
}

#[tokio::test(start_paused = true)]
async fn request_that_needs_most_of_its_timeout_succeeds() {
    let (cluster, client) = established().await;
    cluster.state().service_time = ms(4500);
    client.put("k", "v").await.expect("the first attempt goes on");
    assert_eq!(cluster.executions(), 1);
    client.get("k").prefix().await.expect("the first attempt goes on");
}

#[tokio::test(start_paused = true)]
async fn write_goes_on_without_a_key_if_the_records_are_full() {
    let (cluster, client) = established().await;
    let full = || cluster.inject([Fault::Fail(Status::resource_exhausted("holdfast: too many idempotency records"))]);
    full();
    client.put("k", "v").await.expect("without a key");
    assert_eq!(cluster.take_headers(IDEMPOTENCY_KEY).iter().map(Option::is_some).collect::<Vec<_>>(), [true, false]);
    full();
    assert!(matches!(client.with_idempotency_key("k", secs(60)).put("k", "v").await, Err(Error::Rejected { .. })));
}

#[tokio::test(start_paused = true)]
async fn write_is_not_repeated_after_etcd_has_taken_over_the_addresses() {
    let (cluster, client) = established().await;
    cluster.set_level(None);
    cluster.inject([Fault::LoseResponse]);
    assert!(matches!(client.put("k", "v").await, Err(Error::OutcomeUnknown { .. })));
    assert_eq!(cluster.executions(), 1);
}

#[tokio::test(start_paused = true)]
async fn caller_key_does_not_wait_on_a_member_without_a_leader() {
    let (cluster, client) = established().await;
    cluster.state().leader = None;
    cluster.state().without_leader = WithoutLeader::Wait;
    let result = client.with_idempotency_key("k", secs(60)).put("k", "v").await;
    assert!(
        matches!(&result, Err(Error::Unavailable { message, .. }) if message.contains("earlier call")),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn faults_of_one_request_open_no_breaker() {
    let (cluster, client) = established().await;
    cluster.inject([Fault::Fail(Status::out_of_range("Error, decoded message length too large: found 9 bytes"))]);
    client.get("k").prefix().await.expect_err("too large");
    assert_eq!(cluster.take_arrivals().len(), 1);
    client.with_timeout(ms(1)).get("k").await.expect_err("too short");
    assert!(client.stats().endpoints.iter().all(|endpoint| endpoint.breaker == BreakerState::Closed));
}

#[tokio::test(start_paused = true)]
async fn header_only_replay_fails_only_if_the_caller_needs_more() {
    let (cluster, client) = established().await;
    cluster.state().kept = REPLAYED_HEADER;
    let lose = || cluster.inject([Fault::LoseResponse]);
    lose();
    client.put("k", "v").await.expect("the header is all");
    lose();
    client.txn().then(Put::new("k", "v")).otherwise(Get::new("k")).await.expect("the read was not executed");
    lose();
    let error = client.delete("k").prev_kv().await.expect_err("no previous values");
    assert!(matches!(error, Error::ResponseLost { revision: 5, succeeded: true }), "{error:?}");
    lose();
    let txn = client.guarded(Guard::key("lock", 1)).txn().then(Put::new("k", "v")).then(Get::new("k"));
    assert_eq!(txn.await.expect_err("no result of the read").execution_status(), ExecutionStatus::Executed);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_one_probe_that_a_dead_member_does_not_delay() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let first = client.core.endpoints.addresses_by_preference(None).remove(0);
    let unused = NAMES.iter().position(|name| *name != first).expect("three");
    cluster.set_link(unused, Link::Silent);
    let writes = (0..20).map(|number| client.put("k", format!("{number}")).into_future());
    let (_, took) = timed(futures::future::join_all(writes)).await;
    assert!(took < ms(30), "{took:?}");
    assert_eq!(take_numbers(&cluster).len(), 20);
    rt::sleep(secs(100)).await;
    client.put("k", "later").await.expect("healthy");
    assert_eq!(cluster.state().describes, 2);
}

#[tokio::test(start_paused = true)]
async fn rejected_probe_does_not_fail_the_write() {
    let cluster = Cluster::new();
    cluster.state().describe_fault = Some(Fault::Fail(Status::permission_denied("by a gateway")));
    let (result, took) = timed(cluster.client().put("k", "v")).await;
    assert!(result.is_ok() && took < ms(40), "{result:?} after {took:?}");
    assert_eq!(cluster.take_headers(IDEMPOTENCY_KEY), [None]);
}

#[tokio::test(start_paused = true)]
async fn first_write_during_a_pause_has_a_key() {
    let cluster = Cluster::new();
    cluster.state().describe_fault = Some(Fault::Hang);
    cluster.inject([Fault::LoseResponse]);
    let resume = async {
        rt::sleep(secs(2)).await;
        cluster.state().describe_fault = None;
    };
    let (result, ()) = futures::join!(cluster.client().with_timeout(secs(20)).put("k", "v").into_future(), resume);
    result.expect("it is repeated");
    assert_eq!(cluster.executions(), 1);
}

#[tokio::test(start_paused = true)]
async fn client_follows_the_feature_level_down_and_up() {
    let (cluster, client) = established().await;
    cluster.set_level(Some(2));
    for _ in 0..2 {
        client.put("k", "v").await.expect("without a key");
    }
    let has_keys = || cluster.take_headers(IDEMPOTENCY_KEY).iter().map(Option::is_some).collect::<Vec<_>>();
    assert_eq!(has_keys(), [true, false, false]);

    rt::sleep(ms(100)).await;
    cluster.set_level(Some(3));
    for _ in 0..2 {
        rt::sleep(secs(30)).await;
        client.put("k", "v").await.expect("healthy");
    }
    assert_eq!(has_keys(), [true, true]);
}

/// The feature level does not show a migration, so only a rejection does.
#[tokio::test(start_paused = true)]
async fn writes_during_a_migration_are_rarely_rejected_and_get_keys_after_it() {
    let (cluster, client) = established().await;
    cluster.state().is_migrating = true;
    let burst = futures::future::try_join_all((0..200).map(|_| client.put("k", "v").into_future()));
    let (result, took) = timed(burst).await;
    assert!(result.is_ok() && took < ms(100), "{took:?}: {result:?}");
    cluster.take_arrivals();
    for _ in 0..100 {
        client.put("k", "v").await.expect("without a key");
        rt::sleep(ms(20)).await;
    }
    let rejected = cluster.take_headers(IDEMPOTENCY_KEY).iter().flatten().count();
    assert!((1..=3).contains(&rejected) && cluster.executions() == 300, "{rejected}");

    cluster.state().is_migrating = false;
    rt::sleep(secs(1)).await;
    client.put("k", "v").await.expect("with a key");
    assert_eq!(take_numbers(&cluster), [(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn caller_key_gives_the_first_response_to_another_client() {
    let cluster = Cluster::new();
    let keyed = || cluster.client().with_idempotency_key("order-7", ms(90_500));
    let (first, second) = (keyed().put("k", "v").await.expect("first"), keyed().put("k", "v").await.expect("second"));
    assert_eq!(first.header.map(|header| header.revision), second.header.map(|header| header.revision));
    assert_eq!(cluster.executions(), 1);
    let sent = &cluster.take_arrivals()[0];
    let headers = [IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, IDEMPOTENCY_UNANSWERED].map(|name| sent.header(name));
    assert_eq!(headers, [Some("order-7".into()), Some("91".into()), None]);
    let reused = keyed().put("k", "other").await;
    assert!(matches!(reused, Err(Error::Rejected { code: Code::InvalidArgument, .. })), "{reused:?}");
}

#[tokio::test(start_paused = true)]
async fn caller_key_is_never_sent_where_it_would_be_ignored() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let long = "k".repeat(257);
    for (key, ttl) in
        [("", secs(1)), ("a b", secs(1)), ("é", secs(1)), (&long, secs(1)), ("k", secs(0)), ("k", secs(86_401))]
    {
        let result = client.with_idempotency_key(key, ttl).put("k", "v").await;
        assert!(matches!(result, Err(Error::InvalidArgument(_))), "{key}, {ttl:?}");
    }
    let keyed = client.with_idempotency_key("k", secs(60));
    assert!(matches!(keyed.compact(1).await, Err(Error::InvalidArgument(_))));

    cluster.set_level(None);
    assert!(matches!(keyed.put("k", "v").await, Err(Error::Rejected { code: Code::FailedPrecondition, .. })));
    assert!(!client.supports_idempotency_keys().await.expect("etcd responds"));
    assert!(cluster.take_arrivals().is_empty());
}

#[tokio::test(start_paused = true)]
async fn caller_key_is_not_dropped_when_the_level_falls() {
    let (cluster, client) = established().await;
    cluster.set_level(Some(2));
    let result = client.with_idempotency_key("k", secs(60)).put("k", "v").await;
    assert!(matches!(result, Err(Error::Rejected { code: Code::FailedPrecondition, .. })), "{result:?}");
    assert_eq!(cluster.executions(), 0);
}

#[tokio::test(start_paused = true)]
async fn support_needs_one_member_at_the_level() {
    let cluster = Cluster::new();
    (0..3).for_each(|member| cluster.set_link(member, Link::Down));
    let client = cluster.client();
    assert!(matches!(client.supports_idempotency_keys().await, Err(Error::Unavailable { .. })));

    (0..3).for_each(|member| cluster.set_link(member, Link::Up));
    cluster.state().members[0].level = Some(2);
    cluster.state().members[1].level = None;
    cluster.state().members[2].latency = ms(300);
    assert!(client.supports_idempotency_keys().await.expect("members respond"));
}

#[test]
fn retry_after_a_probe_that_was_sent_needs_the_budget() {
    let failures = [Status::deadline_exceeded("timeout"), crate::connection::connect::not_connected("refused")];
    let statuses = failures.each_ref().map(retry::after_failed_probe);
    assert_eq!(statuses.each_ref().map(retry::is_unsent), [false, true]);
    assert!(statuses.iter().all(|status| retry::classify(status) == retry::FailureKind::NotExecuted));
}
