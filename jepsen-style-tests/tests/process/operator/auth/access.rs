//! What a client without permission, or a reader of the archive, must not achieve.

use std::path::Path;

use futures::channel::mpsc;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use holdfast_admin::prelude::*;
use holdfast_base::types::FeatureLevel;
use holdfast_jepsen::testbed::process::{
    End, ProcessCluster, ProcessClusterSpec, Rule, WAIT_TIMEOUT, http_get, metric_value, until,
};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    AlarmType, AuthRoleAddRequest, AuthUserAddRequest, AuthenticateRequest, LeaseKeepAliveRequest, MemberAddRequest,
    RangeRequest, WatchCreateRequest, WatchRequest,
};
use holdfast_proto::v3electionpb::CampaignRequest;
use holdfast_proto::v3electionpb::election_client::ElectionClient;
use holdfast_store::auth::{SIMPLE_SECRET_BYTES, SimpleToken, TokenKey};
use holdfast_store::storage::{Batch, Column, Store, feature_level_row};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;

use super::{
    ANNS_PASSWORD, ROOTS_PASSWORD, channel, error_message, get, login_of_root, set_up, token, token_of_root, with_token,
};

const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

fn spec(members: usize) -> ProcessClusterSpec {
    ProcessClusterSpec::holdfast(members).flag("--bcrypt-cost", 4)
}

fn wrong_login(name: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.to_owned(), password: "wrong".to_owned() }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_renewal_of_an_open_stream_is_authorized() {
    let cluster = ProcessCluster::start(&spec(1)).await;
    let root = set_up(&cluster).await;
    let (hers, other) =
        (root.lease_grant(600).await.expect("a lease").id, root.lease_grant(600).await.expect("a lease").id);
    root.put("p/lock", "").lease(hers).await.expect("a put");
    root.put("lock", "").lease(other).await.expect("a put");
    let anns = token(&cluster, 0, "ann", ANNS_PASSWORD).await.expect("her password");
    let mut leases = LeaseClient::new(channel(&cluster, 0).await);

    let both = futures::stream::iter([hers, other].map(|id| LeaseKeepAliveRequest { id }));
    let mut answers = leases.lease_keep_alive(with_token(both, Some(&anns))).await.expect("a stream").into_inner();
    assert_eq!(answers.message().await.expect("she may").map(|answer| answer.id), Some(hers));
    assert_eq!(error_message(answers.message().await), "etcdserver: permission denied");

    let (renewals, sent) = mpsc::unbounded();
    let mut answers = leases.lease_keep_alive(with_token(sent, Some(&anns))).await.expect("a stream").into_inner();
    renewals.unbounded_send(LeaseKeepAliveRequest { id: hers }).expect("an open stream");
    answers.message().await.expect("she may");
    root.user_delete("ann").await.expect("root may");
    renewals.unbounded_send(LeaseKeepAliveRequest { id: hers }).expect("an open stream");
    assert_eq!(error_message(answers.message().await), INVALID_TOKEN);
}

fn read_files(dir: &Path, files: &mut Vec<Vec<u8>>) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        match std::fs::read(&path) {
            Ok(bytes) if dir.ends_with("log") => files.push(bytes),
            _ => read_files(&path, files),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_gives_no_token_and_rotation_revokes_all() {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let url = format!("file://{}", archive.path().display());
    let cluster = ProcessCluster::start(&spec(3).flag("--archive-url", url)).await;
    until(WAIT_TIMEOUT, "first base", || async {
        let status = cluster.client().backup_status().await.map_err(|error| error.to_string())?;
        if status.is_restorable { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    let root = set_up(&cluster).await;
    let genuine = token_of_root(&cluster, 0).await.expect("its password");
    let (claims, secret) = until(WAIT_TIMEOUT, "replicated secret in the archive", || async {
        let mut files = Vec::new();
        read_files(archive.path(), &mut files);
        let mut candidates = files.iter().flat_map(|file| file.windows(SIMPLE_SECRET_BYTES));
        let found = candidates.find_map(|secret| Some((SimpleToken::verify(&genuine, secret)?, secret.to_vec())));
        found.ok_or_else(|| format!("not in {} files", files.len()))
    })
    .await;
    let unsigned = SimpleToken { issued_unix_ms: claims.issued_unix_ms + 1, ..claims }.to_text(&secret);
    let with_own_key = TokenKey::derive(&secret, &secret).sign(&unsigned);
    let with_other_signature = format!("{unsigned}.{}", genuine.rsplit_once('.').expect("parts").1);
    for node in 0..cluster.len() {
        get(&cluster, node, "secret", Some(&genuine)).await.expect("root may");
        for forged in [&unsigned, &with_own_key, &with_other_signature] {
            assert_eq!(error_message(get(&cluster, node, "secret", Some(forged)).await), INVALID_TOKEN);
        }
    }

    let lease = root.lease_grant(3).await.expect("a lease").id;
    let mut kept = root.lease_keep_alive(lease).await.expect("a renewal");
    for _ in 0..2 {
        kept.renewed().await.expect("a renewal on an open stream");
    }
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "later".into(), ..Default::default() });
    let requests =
        futures::stream::iter([WatchRequest { request_union: Some(create) }]).chain(futures::stream::pending());
    let stolen = WatchClient::new(channel(&cluster, 0).await).watch(with_token(requests, Some(&genuine))).await;
    let mut stolen = stolen.expect("a stream").into_inner();
    assert!(stolen.message().await.expect("a response").is_some_and(|response| response.created && !response.canceled));
    let mut honest = root.watch("later").await.expect("a watch");
    root.auth_rotate().await.expect("root may");
    root.put("later", "secret").await.expect("root may");
    assert_eq!(stolen.message().await.expect_err("the stream ends").code(), Code::Unavailable);
    honest.next().await.expect("goes on").expect("the client logs in again, and gets the event");
    kept.renewed().await.expect("the client logs in again");
    let new = token_of_root(&cluster, 0).await.expect("its password");
    for node in 0..cluster.len() {
        get(&cluster, node, "secret", Some(&new)).await.expect("root may");
        assert_eq!(error_message(get(&cluster, node, "secret", Some(&genuine)).await), INVALID_TOKEN);
        assert_eq!(error_message(get(&cluster, node, "secret", None).await), "etcdserver: user name is empty");
    }
}

fn audit_lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

async fn wait_for_line(text: impl Fn() -> String, about: &str) -> Value {
    until(WAIT_TIMEOUT, "audit line", || async {
        let line = audit_lines(&text()).into_iter().find(|line| line["about"] == about);
        line.ok_or_else(|| format!("none about {about}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_logins_displace_no_administrative_action_from_the_audit_log() {
    const FILE_BYTES_MAX: usize = 64 * 1024;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let spec = spec(1).flag("--audit-log-path", folder.path().join("audit").display());
    let cluster = ProcessCluster::start(&spec.flag("--audit-log-max-bytes", FILE_BYTES_MAX)).await;
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap_or_default();
    set_up(&cluster).await;
    let auth = AuthClient::new(channel(&cluster, 0).await);
    let flood = async |name: String, logins: usize, last: &str| {
        for name in std::iter::repeat_n(name.as_str(), logins).chain([last]) {
            auth.clone().authenticate(wrong_login(name)).await.expect_err("no such user");
        }
        wait_for_line(|| read("audit"), &format!("user {last:?}")).await;
    };
    flood("\0".repeat(2_000_000), 12, "after few").await;
    assert!(read("audit").contains("AuthEnable") && read("audit").contains("(2000000 bytes)"));
    flood("\0".repeat(10_000), 3 * FILE_BYTES_MAX / 1000, "after many").await;
    assert!(!(read("audit") + &read("audit.1")).contains("AuthEnable"));
    assert!(read("audit.admin").contains("AuthEnable") && !read("audit.admin").contains("Authenticate"));
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_line_names_the_member_that_passed_the_call_on() {
    let cluster = ProcessCluster::start(&spec(3).flag("--audit-log-path", "stderr").proxied_peers(1)).await;
    let root = set_up(&cluster).await;
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    let follower_id = cluster.status(follower).await.expect("a status").header.expect("a header").member_id;
    // It falls behind, and passes its calls on.
    for other in (0..3).filter(|other| *other != follower) {
        cluster.links().set_both(End::Node(other), End::Node(follower), Rule::throttled(500_000));
    }
    let line = until(WAIT_TIMEOUT, "audit line of a call that was passed on", || async {
        for _ in 0..10 {
            root.put("large", vec![b'x'; 200_000]).await.map_err(|error| error.to_string())?;
        }
        let roots = token_of_root(&cluster, follower).await.map_err(|status| status.to_string())?;
        let add = with_token(AuthRoleAddRequest { name: "new".to_owned() }, Some(&roots));
        let added = AuthClient::new(channel(&cluster, follower).await).role_add(add).await;
        let mut lines = (0..3).flat_map(|node| audit_lines(&cluster.log_text(node)));
        lines.find(|line| line["user"] == "root" && line["via_member"].is_string()).ok_or(format!("{added:?}"))
    })
    .await;
    assert_eq!(u64::from_str_radix(line["via_member"].as_str().expect("a member"), 16), Ok(follower_id));
}

#[tokio::test(flavor = "multi_thread")]
async fn call_whose_caller_leaves_has_an_audit_line() {
    let slow_hash = ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", 20).flag("--audit-log-path", "stderr");
    let cluster = ProcessCluster::start(&slow_hash).await;
    let started = until(WAIT_TIMEOUT, "start of the call", || async {
        let metrics = http_get(&cluster.endpoint(0), "/metrics").1;
        let is_started = |line: &str| line.contains("started") && line.contains("\"UserAdd\"") && line.ends_with(" 1");
        if metrics.lines().any(is_started) { Ok(()) } else { Err("not counted".to_owned()) }
    });
    let mut auth = AuthClient::new(channel(&cluster, 0).await);
    let add = AuthUserAddRequest { name: "ann".to_owned(), password: "any".to_owned(), ..Default::default() };
    tokio::select! {
        added = auth.user_add(add) => panic!("{added:?}"),
        () = started => {}
    }
    assert_eq!(wait_for_line(|| cluster.log_text(0), "user \"ann\"").await["outcome"], "unknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_passwords_from_one_address_do_not_lock_root_out_at_another() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", 8)).await;
    set_up(&cluster).await;
    let auth = AuthClient::new(channel(&cluster, 0).await);
    let guess = async |_| auth.clone().authenticate(wrong_login("root")).await.expect_err("a wrong password").code();
    let mut guesses: FuturesUnordered<_> = (0..1500).map(guess).collect();
    while guesses.next().await.expect("the queue fills up") != Code::ResourceExhausted {}

    // Otherwise these would find the queue full.
    let large = AuthenticateRequest { password: "x".repeat(2_000_000), ..wrong_login("root") };
    let rejected = auth.clone().send_compressed(Gzip).authenticate(large).await.expect_err("too large to be queued");
    assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected}");

    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 255, 0, 2], 0).into()).expect("a loopback address");
    let address = cluster.endpoint(0).trim_start_matches("http://").parse().expect("an address");
    let mut stream = socket.connect(address).await.expect("a connection");
    let body = format!(r#"{{"name":"root","password":"{}"}}"#, login_of_root().trim_start_matches("root:"));
    let head = format!("POST /v3/auth/authenticate HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all((head + &body).as_bytes()).await.expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.contains("\"token\""), "{answer}");
    let metrics = http_get(&cluster.endpoint(0), "/metrics").1;
    let is_guess = |line: &&str| line.contains("\"Authenticate\"") && line.contains("\"InvalidArgument\"");
    let checked: f64 =
        metrics.lines().find(is_guess).and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a count");
    assert!(checked < 900.0, "root has waited for {checked} guesses");
}

#[tokio::test(flavor = "multi_thread")]
async fn compression_evades_no_limit() {
    let cluster = ProcessCluster::start(&spec(1)).await;
    waiting_calls_count_with_their_decompressed_size(&cluster).await;
    member_request_with_a_million_urls_is_not_decoded(&cluster).await;
}

async fn waiting_calls_count_with_their_decompressed_size(cluster: &ProcessCluster) {
    const VALUE_BYTES: usize = 1_000_000;
    let election = ElectionClient::new(channel(cluster, 0).await).send_compressed(Gzip);
    let campaign = async |_| {
        let lease = cluster.client().lease_grant(600).await.expect("a lease").id;
        let request = CampaignRequest { name: "e".into(), lease, value: vec![0; VALUE_BYTES].into() };
        election.clone().campaign(request).await
    };
    let counted = until(WAIT_TIMEOUT, "memory of the two that wait", || async {
        let metrics = http_get(&cluster.endpoint(0), "/metrics").1;
        let bytes = metric_value(&metrics, "holdfast_memory_used_bytes{share=\"calls\"}").expect("a gauge");
        if bytes >= 2.0 * VALUE_BYTES as f64 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    tokio::select! {
        ended = join_all((0..3).map(campaign)) => panic!("{ended:?}"),
        () = counted => {}
    }
}

async fn member_request_with_a_million_urls_is_not_decoded(cluster: &ProcessCluster) {
    let request = MemberAddRequest { peer_ur_ls: vec![String::new(); 1_000_000], is_learner: true };
    let rejected = ClusterClient::new(channel(cluster, 0).await).send_compressed(Gzip).member_add(request).await;
    assert_eq!(rejected.expect_err("too large").code(), Code::ResourceExhausted);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_compressed_request_of_an_unknown_caller_waits_for_nothing() {
    let mut cluster = ProcessCluster::start(&spec(2)).await;
    set_up(&cluster).await;
    token_of_root(&cluster, 0).await.expect("the member has applied `auth enable`");
    cluster.kill9(1);
    // For its log index, the member would wait for a leader.
    let claims =
        SimpleToken { user: "root".into(), credential_revision: 1, issued_unix_ms: 1, index: 1 << 60, nonce: 1 };
    let get = RangeRequest { key: vec![0; 1_000_000].into(), ..RangeRequest::default() };
    let mut kv = KvClient::new(channel(&cluster, 0).await).send_compressed(Gzip);
    assert_eq!(error_message(kv.range(with_token(get, Some(&claims.to_text(b"guess")))).await), INVALID_TOKEN);
}

/// Below the minimum level, tokens had no signature, so a backup was enough to forge one.
#[tokio::test(flavor = "multi_thread")]
async fn old_cluster_rejects_unsigned_tokens_and_shows_its_open_peer_port_only_to_monitors() {
    let mut cluster = ProcessCluster::start(&spec(1)).await;
    let client = cluster.client();
    client.user_add("root", Some(ROOTS_PASSWORD)).await.expect("added");
    client.user_add("ann", Some("secret")).await.expect("added");
    client.user_grant_role("root", "root").await.expect("granted");
    client.auth_enable().await.expect("enabled");
    cluster.terminate(0).await;
    set_feature_level(cluster.data_dir(0), FeatureLevel(4));
    cluster.spawn(0);
    cluster.wait_for_log(0, "minimum feature level reached").await;
    cluster.wait_caught_up(0).await;

    let signed = token_of_root(&cluster, 0).await.expect("its password");
    get(&cluster, 0, "key", Some(&signed)).await.expect("root may");
    let (unsigned, _signature) = signed.rsplit_once('.').expect("a signature");
    let rejection = get(&cluster, 0, "key", Some(unsigned)).await.expect_err("it has no signature");
    assert_eq!(rejection.message(), INVALID_TOKEN);

    let root = format!("--user=root:{ROOTS_PASSWORD}");
    let status = crate::operator::ctl(&cluster, &[&root, "status"], 10).await;
    assert!(status.contains("peer port open"), "{status}");
    let status = crate::operator::ctl(&cluster, &["--user=ann:secret", "status"], 10).await;
    assert!(!status.contains("peer port open"), "{status}");
    let finished = crate::operator::ctl(&cluster, &[&root, "upgrade", "finish"], 0).await;
    assert!(finished.contains("raised from 5"), "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_cluster_with_an_alarm_serves_no_keys_until_it_is_disarmed() {
    let mut cluster = ProcessCluster::start(&spec(1)).await;
    let member = cluster.client().member_list().await.expect("a list").members[0].id;
    cluster.client().alarm_raise(member, AlarmType::Corrupt).await.expect("raised");
    cluster.terminate(0).await;
    set_feature_level(cluster.data_dir(0), FeatureLevel(4));
    cluster.spawn(0);
    cluster.wait_for_log(0, "minimum feature level rejected").await;

    let rejection = get(&cluster, 0, "key", None).await.expect_err("the level is too low");
    assert!(rejection.message().contains("below feature level 5"), "{rejection}");
    crate::operator::ctl(&cluster, &["member", "list"], 0).await;
    crate::operator::ctl(&cluster, &["alarm", "disarm"], 0).await;
    cluster.wait_for_log(0, "minimum feature level reached").await;
    get(&cluster, 0, "key", None).await.expect("it serves");
}

/// Makes a stopped member that of a cluster which has not finished its upgrade.
fn set_feature_level(data_dir: &std::path::Path, level: FeatureLevel) {
    let io = holdfast_node::node::io::Io::real();
    let store = Store::open(io.engines, io.disk, data_dir, FeatureLevel::SUPPORTED).expect("a state");
    let (mut batch, (key, row)) = (Batch::default(), feature_level_row(level, ""));
    batch.put(Column::Meta, key, row);
    store.engine().write(batch).and_then(|()| store.engine().flush()).expect("written");
}
