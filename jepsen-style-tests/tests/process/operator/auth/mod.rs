//! In a cluster of three, a token is valid on every member, even after a change of the leader, and only for the
//! permissions of its user. The audit log has the users' names but no secrets.

mod access;
mod jwt;
mod peer_port;
mod review;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, JoinAs, PermittedKeys};
use holdfast_client::{Client, Error, Login, Options};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::{AlarmType, AuthStatusRequest, AuthenticateRequest, PutRequest, RangeRequest};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

pub const ROOTS_PASSWORD: &str = "roots-own-secret";
pub const ANNS_PASSWORD: &str = "anns-own-secret";
pub const ANNS_NEXT_PASSWORD: &str = "anns-other-secret";

fn login(cluster: &ProcessCluster, user: &str, password: &str) -> Client {
    let login = Some(Login { user: user.to_owned(), password: password.to_owned() });
    Client::connect(cluster.endpoints(), Options { login, ..Options::default() }).expect("options")
}

pub async fn channel(cluster: &ProcessCluster, node: usize) -> Channel {
    let endpoint = Endpoint::from_shared(cluster.endpoint(node)).expect("a URL");
    // The library counts late responses to canceled calls, and closes a connection after 1024.
    endpoint.http2_max_local_error_reset_streams(None).connect_lazy()
}

pub async fn token(cluster: &ProcessCluster, node: usize, user: &str, password: &str) -> Result<String, Status> {
    let mut request = Request::new(AuthenticateRequest { name: user.to_owned(), password: password.to_owned() });
    // Without a quorum, a login without a deadline waits up to a minute.
    request.set_timeout(std::time::Duration::from_secs(8));
    Ok(AuthClient::new(channel(cluster, node).await).authenticate(request).await?.into_inner().token)
}

pub async fn token_of_root(cluster: &ProcessCluster, node: usize) -> Result<String, Status> {
    token(cluster, node, "root", ROOTS_PASSWORD).await
}

/// The value of `--user`.
pub fn login_of_root() -> String {
    format!("root:{ROOTS_PASSWORD}")
}

pub fn with_token<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}

pub async fn get(cluster: &ProcessCluster, node: usize, key: &'static str, token: Option<&str>) -> Result<i64, Status> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let answer = KvClient::new(channel(cluster, node).await).range(with_token(request, token)).await?;
    Ok(answer.into_inner().count)
}

async fn put(cluster: &ProcessCluster, node: usize, key: &'static str, token: Option<&str>) -> Result<(), Status> {
    let request = PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() };
    KvClient::new(channel(cluster, node).await).put(with_token(request, token)).await.map(drop)
}

pub fn error_message(result: Result<impl std::fmt::Debug, Status>) -> String {
    result.expect_err("it is rejected").message().to_owned()
}

pub async fn set_up(cluster: &ProcessCluster) -> Client {
    let anonymous = cluster.client();
    anonymous.put("secret", "1").await.expect("put");
    anonymous.user_add("root", Some(ROOTS_PASSWORD)).await.expect("user root");
    anonymous.user_grant_role("root", "root").await.expect("role root");
    anonymous.user_add("ann", Some(ANNS_PASSWORD)).await.expect("user ann");
    anonymous.user_add("cert", None).await.expect("user cert");
    anonymous.role_add("r").await.expect("role r");
    anonymous.role_grant_permission("r", Access::Readwrite, PermittedKeys::prefix("p/")).await.expect("granted");
    anonymous.role_grant_permission("r", Access::Read, PermittedKeys::key("one")).await.expect("granted");
    anonymous.user_grant_role("ann", "r").await.expect("granted");
    anonymous.auth_enable().await.expect("enabled");
    login(cluster, "root", ROOTS_PASSWORD)
}

pub async fn check_everywhere(cluster: &ProcessCluster, token: &str) {
    for node in 0..cluster.len() {
        put(cluster, node, "p/a", Some(token)).await.expect("ann may");
        assert_eq!(get(cluster, node, "p/a", Some(token)).await.expect("ann may"), 1, "node {node}");
        assert_eq!(error_message(get(cluster, node, "secret", Some(token)).await), "etcdserver: permission denied");
        assert_eq!(error_message(put(cluster, node, "secret", Some(token)).await), "etcdserver: permission denied");
        assert_eq!(error_message(get(cluster, node, "p/a", None).await), "etcdserver: user name is empty");
        assert_eq!(error_message(get(cluster, node, "p/a", Some("a.b")).await), "etcdserver: invalid auth token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_token_is_valid_on_every_member_and_secrets_are_not_logged() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--audit-log-path", "stderr")).await;
    let root = set_up(&cluster).await;
    for (user, password) in [("ann", "wrong"), ("stranger", "any"), ("cert", "any"), ("cert", "")] {
        let rejected = error_message(token(&cluster, 0, user, password).await);
        assert_eq!(rejected, "etcdserver: authentication failed, invalid user ID or password", "{user}");
    }
    let status = AuthClient::new(channel(&cluster, 0).await).auth_status(AuthStatusRequest {}).await;
    assert!(status.expect("allowed without login").into_inner().enabled);
    let anns = token(&cluster, 0, "ann", ANNS_PASSWORD).await.expect("her password");
    check_everywhere(&cluster, &anns).await;

    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    cluster.restart(leader).await;
    check_everywhere(&cluster, &anns).await;

    watches(&cluster, &root).await;

    root.user_change_password("ann", ANNS_NEXT_PASSWORD).await.expect("root may");
    for node in 0..cluster.len() {
        is_good_no_more(&cluster, node, &anns).await;
    }
    let late = login(&cluster, "ann", ANNS_PASSWORD).get("p/a").await.expect_err("the old password");
    assert!(late.message().contains("authentication failed"), "{late}");
    let ann = login(&cluster, "ann", ANNS_NEXT_PASSWORD);
    ann.get("p/a").await.expect("the new password");
    root.user_change_password("ann", ANNS_NEXT_PASSWORD).await.expect("root may");
    ann.put("p/a", "2").await.expect("the client fetches another token by itself");

    alarms(&root, &ann).await;
    audit(&cluster, &anns).await;
}

/// Changes of users and roles must not affect ann's writes.
#[tokio::test(flavor = "multi_thread")]
async fn writes_under_way_survive_changes_of_roles() {
    const CHANGES: usize = 50;
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let root = set_up(&cluster).await;
    let anns = token(&cluster, 0, "ann", ANNS_PASSWORD).await.expect("her password");
    let is_over = AtomicBool::new(false);
    let (members, anns, ended) = (&cluster, &anns, &is_over);
    let writers = (0..12).map(|writer| async move {
        let node = writer % members.len();
        let mut client = KvClient::new(channel(members, node).await);
        let mut writes = 0;
        while !ended.load(Ordering::Relaxed) {
            let request = PutRequest { key: "p/a".into(), value: "1".into(), ..PutRequest::default() };
            client.put(with_token(request, Some(anns))).await.expect("ann may, whatever else changes");
            writes += 1;
        }
        writes
    });
    let changes = async {
        for number in 0..CHANGES {
            root.role_add(&format!("other{number}")).await.expect("root may");
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let (writes, ()) = tokio::join!(futures::future::join_all(writers), changes);
    assert!(writes.iter().all(|writes| *writes > 0), "{writes:?}");
}

/// A watch survives a new password, but not a new user with the same name.
#[tokio::test(flavor = "multi_thread")]
async fn watch_ends_if_its_user_is_deleted_and_added_again() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let root = set_up(&cluster).await;
    let mut watch = login(&cluster, "ann", ANNS_PASSWORD).watch("p/").prefix().await.expect("ann may");
    let mut next = async || tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("a response");
    root.user_change_password("ann", ANNS_NEXT_PASSWORD).await.expect("root may");
    root.put("p/b", "1").await.expect("root may");
    next().await.expect("goes on").expect("an event");

    root.user_delete("ann").await.expect("root may");
    root.user_add("ann", Some(ANNS_NEXT_PASSWORD)).await.expect("root may");
    root.user_grant_role("ann", "r").await.expect("root may");
    root.put("p/b", "not for the old ann").await.expect("root may");
    let response = next().await;
    assert!(matches!(response, Some(Err(_))), "the old ann sees {response:?}");
}

/// During a change of the password, a member may report an old auth revision, as etcd does.
pub async fn is_good_no_more(cluster: &ProcessCluster, node: usize, token: &str) {
    until(WAIT_TIMEOUT, "the token's end", || async {
        match error_message(get(cluster, node, "p/a", Some(token)).await).as_str() {
            "etcdserver: invalid auth token" => Ok(()),
            "etcdserver: revision of auth store is old" => Err(format!("node {node} has just heard of it")),
            other => panic!("node {node}: {other}"),
        }
    })
    .await;
}

/// Any user may list alarms, as `etcdctl endpoint health` does; only root may change them.
async fn alarms(root: &Client, ann: &Client) {
    assert!(ann.alarms().await.expect("a user may read").alarms.is_empty());
    let rejected = ann.alarm_raise(0, AlarmType::Nospace).await.expect_err("that is root's");
    assert!(rejected.to_string().contains("permission denied"), "{rejected}");
    root.alarm_raise(0, AlarmType::Nospace).await.expect("root may");
    assert_eq!(ann.alarms().await.expect("a user may read").alarms.len(), 1);
    ann.alarm_disarm(0, AlarmType::Nospace).await.expect_err("that is root's");
    root.alarm_disarm(0, AlarmType::Nospace).await.expect("root may");
}

/// Permission on a key does not include the keys after it. An open watch ends when its permission is revoked.
async fn watches(cluster: &ProcessCluster, root: &Client) {
    let ann = login(cluster, "ann", ANNS_PASSWORD);
    let rejected = ann.watch("one").from_key().await.expect_err("one key is not all behind it");
    assert!(rejected.to_string().contains("permission denied"), "{rejected}");
    let mut watch = ann.watch("p/").prefix().await.expect("ann may");
    root.put("p/b", "1").await.expect("root may");
    watch.next().await.expect("goes on").expect("an event");
    root.role_revoke_permission("r", PermittedKeys::prefix("p/")).await.expect("root may");
    root.put("p/b", "not for ann").await.expect("root may");
    match tokio::time::timeout(Duration::from_secs(10), watch.next()).await.expect("the watch gets a response") {
        Some(Err(Error::WatchCanceled { reason })) => assert!(reason.contains("permission denied"), "{reason}"),
        other => panic!("ann sees {other:?}"),
    }
    root.role_grant_permission("r", Access::Readwrite, PermittedKeys::prefix("p/")).await.expect("root may");
}

async fn audit(cluster: &ProcessCluster, token: &str) {
    until(WAIT_TIMEOUT, "lines of the audit log", || async {
        let lines: String = (0..cluster.len()).map(|node| cluster.log_text(node)).collect();
        let wanted = [
            "etcdserverpb.Auth/UserChangePassword",
            "user \\\"ann\\\"",
            "\"user\":\"root\"",
            "etcdserver: permission denied",
            "etcdserver: invalid auth token",
            "etcdserver: authentication failed, invalid user ID or password",
        ];
        match wanted.iter().find(|words| !lines.contains(**words)) {
            Some(missing) => Err(format!("no member reported {missing}")),
            None => Ok(()),
        }
    })
    .await;
    for node in 0..cluster.len() {
        let lines = cluster.log_text(node);
        for secret in [ROOTS_PASSWORD, ANNS_PASSWORD, ANNS_NEXT_PASSWORD, token, "$2a$", "not for ann"] {
            assert!(!lines.contains(secret), "node {node} logged {secret}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_missed_auth_enable_accepts_no_anonymous_membership_change() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    let leader = cluster.wait_leader(None).await;
    let (follower, client) = ((leader + 1) % 3, cluster.client_of(leader, WAIT_TIMEOUT));
    client.user_add("root", Some(ROOTS_PASSWORD)).await.expect("user root");
    client.user_grant_role("root", "root").await.expect("role root");
    // It gets no more entries, but can still forward calls.
    cluster.links().close_ports(follower);
    client.auth_enable().await.expect("enabled");
    let anonymous = cluster.client_of(follower, WAIT_TIMEOUT);
    let catch_up = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.links().open_ports(follower);
    };
    let (added, ()) = tokio::join!(anonymous.member_add(["http://127.0.0.1:9"], JoinAs::Learner), catch_up);
    let error = added.expect_err("only root may").to_string();
    assert!(error.contains("user name is empty"), "{error}");
    let root = login(&cluster, "root", ROOTS_PASSWORD);
    let list = || async { root.member_list().await.map_err(|error| error.to_string()) };
    assert_eq!(until(WAIT_TIMEOUT, "list of members", list).await.members.len(), 3);
}
