//! The client against scripted endpoints: no network, no server, every failure on demand.
//!
//! Each test covers one request: how the endpoints react, how many attempts reach them, and what the caller gets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use holdfast_client::proto::etcdserverpb::{PutResponse, RangeResponse, ResponseHeader, StatusResponse};
use holdfast_client::{Channel, Client, Code, Connector, Error, ExecutionStatus, Options, not_connected};
use prost::Message;
use tonic::Status;

/// Reaction of an endpoint to a request.
#[derive(Clone, Debug)]
enum Reaction {
    Answer,
    Fail(Code, &'static str),
    /// Accepts the request and never answers.
    Hang,
    /// Accepts the request and drops the connection.
    Break,
}

/// Result of connecting to an endpoint.
#[derive(Clone, Copy, Debug)]
enum Reachability {
    Well,
    Rejected,
    /// Connection refused the first time; later attempts get no answer.
    RejectedThenSilent,
}

/// One endpoint: whether it can be reached, and its reactions to the first, second, … request. The last one repeats.
struct Endpoint {
    reach: Reachability,
    acts: Vec<Reaction>,
    request_count: AtomicUsize,
    member: u64,
    leader: u64,
}

struct ScriptedCluster {
    endpoints: BTreeMap<String, Arc<Endpoint>>,
    /// Addresses in the order in which requests reached them.
    log: Arc<Mutex<Vec<String>>>,
}

impl ScriptedCluster {
    fn new() -> Self {
        Self { endpoints: BTreeMap::new(), log: Arc::default() }
    }

    fn with(mut self, address: &str, acts: &[Reaction]) -> Self {
        let member = self.endpoints.len() as u64 + 1;
        let endpoint = Endpoint {
            reach: Reachability::Well,
            acts: acts.to_vec(),
            request_count: AtomicUsize::new(0),
            member,
            leader: 0,
        };
        self.endpoints.insert(address.into(), Arc::new(endpoint));
        self
    }

    fn unreachable(self, address: &str) -> Self {
        self.reached(address, Reachability::Rejected)
    }

    fn reached(mut self, address: &str, reach: Reachability) -> Self {
        let endpoint =
            Endpoint { reach, acts: vec![Reaction::Answer], request_count: AtomicUsize::new(0), member: 9, leader: 0 };
        self.endpoints.insert(address.into(), Arc::new(endpoint));
        self
    }

    /// Makes all members report this leader.
    fn led_by(mut self, leader: u64) -> Self {
        for endpoint in self.endpoints.values_mut() {
            Arc::get_mut(endpoint).expect("not shared yet").leader = leader;
        }
        self
    }

    fn client(self, options: Options) -> (Client, Arc<Mutex<Vec<String>>>) {
        let log = Arc::clone(&self.log);
        let addresses: Vec<String> = self.endpoints.keys().cloned().collect();
        (Client::with_connector(addresses, options, Arc::new(self)).expect("options"), log)
    }
}

impl Connector for ScriptedCluster {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let endpoint = Arc::clone(&self.endpoints[address]);
        let (address, log) = (address.to_owned(), Arc::clone(&self.log));
        Box::pin(async move {
            match endpoint.reach {
                Reachability::Well => {}
                Reachability::RejectedThenSilent if endpoint.request_count.fetch_add(1, Ordering::SeqCst) > 0 => {
                    std::future::pending::<()>().await;
                }
                Reachability::Rejected | Reachability::RejectedThenSilent => {
                    return Err(not_connected("connection refused"));
                }
            }
            Ok(Channel::new(tower::service_fn(move |request: http::Request<tonic::body::Body>| {
                serve(Arc::clone(&endpoint), address.clone(), Arc::clone(&log), request.uri().path().to_owned())
            })))
        })
    }
}

async fn serve(
    endpoint: Arc<Endpoint>,
    address: String,
    log: Arc<Mutex<Vec<String>>>,
    path: String,
) -> Result<http::Response<tonic::body::Body>, Status> {
    let header = Some(ResponseHeader { member_id: endpoint.member, revision: 7, raft_term: 2, ..Default::default() });
    if path.ends_with("/Status") {
        return Ok(ok(&StatusResponse { header, leader: endpoint.leader, raft_term: 2, ..Default::default() }));
    }
    if path.ends_with("/Describe") {
        // Like etcd: writes carry no idempotency keys.
        return Ok(Status::unimplemented("unknown service").into_http());
    }
    log.lock().expect("lock").push(address);
    let act_index = endpoint.request_count.fetch_add(1, Ordering::SeqCst).min(endpoint.acts.len() - 1);
    match &endpoint.acts[act_index] {
        Reaction::Answer if path.ends_with("/Put") => Ok(ok(&PutResponse { header, ..Default::default() })),
        Reaction::Answer => Ok(ok(&RangeResponse { header, ..Default::default() })),
        Reaction::Fail(code, text) => Ok(Status::new(*code, *text).into_http()),
        Reaction::Hang => std::future::pending().await,
        Reaction::Break => Err(Status::unknown("transport error")),
    }
}

/// A unary gRPC response: one framed message.
fn ok(message: &impl Message) -> http::Response<tonic::body::Body> {
    let mut frame = vec![0];
    frame.extend(u32::try_from(message.encoded_len()).expect("small").to_be_bytes());
    frame.extend(message.encode_to_vec());
    http::Response::builder()
        .header("content-type", "application/grpc")
        .header("grpc-status", "0")
        .body(tonic::body::Body::new(http_body_util::Full::new(bytes::Bytes::from(frame))))
        .expect("valid")
}

fn options() -> Options {
    Options {
        request_timeout: Duration::from_millis(800),
        read_attempt_timeout: Duration::from_millis(150),
        ..Options::default()
    }
}

#[test]
fn malformed_endpoint_is_rejected_before_a_connection() {
    let error = Client::connect(["127.0.0.1:99999"], options()).expect_err("no such port");
    assert!(matches!(&error, Error::InvalidArgument(text) if text.contains("port")), "{error}");
}

#[tokio::test]
async fn write_on_broken_connection_is_not_retried() {
    let (client, log) = ScriptedCluster::new().with("a", &[Reaction::Break, Reaction::Answer]).client(options());
    let error = client.put("k", "v").await.expect_err("the outcome is unknown");
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");
    assert_eq!(error.execution_status(), ExecutionStatus::Unknown);
    assert_eq!(*log.lock().expect("lock"), ["a"]);
}

#[tokio::test]
async fn write_without_response_has_unknown_outcome() {
    let (client, log) =
        ScriptedCluster::new().with("a", &[Reaction::Hang]).with("b", &[Reaction::Hang]).client(options());
    let begun = Instant::now();
    let error = client.put("k", "v").await.expect_err("hangs");
    assert_eq!(error.execution_status(), ExecutionStatus::Unknown);
    assert!(begun.elapsed() < Duration::from_secs(2), "the deadline holds");
    assert_eq!(log.lock().expect("lock").len(), 1);
}

#[tokio::test]
async fn write_with_proposal_timeout_has_unknown_outcome() {
    let text = "etcdserver: request timed out, possibly due to previous leader failure";
    let (client, log) = ScriptedCluster::new().with("a", &[Reaction::Fail(Code::Unavailable, text)]).client(options());
    let error = client.put("k", "v").await.expect_err("unavailable");
    assert_eq!((error.execution_status(), error.message().as_str()), (ExecutionStatus::Unknown, text));
    assert_eq!(log.lock().expect("lock").len(), 1);
}

#[tokio::test]
async fn write_fails_over_from_unreachable_endpoint() {
    let (client, log) =
        ScriptedCluster::new().unreachable("a").unreachable("b").with("c", &[Reaction::Answer]).client(options());
    client.put("k", "v").await.expect("c takes it");
    assert_eq!(*log.lock().expect("lock"), ["c"]);
}

#[tokio::test]
async fn write_fails_over_from_leaderless_member() {
    let no_leader = Reaction::Fail(Code::Unavailable, "etcdserver: no leader");
    let (client, log) = ScriptedCluster::new()
        .with("a", std::slice::from_ref(&no_leader))
        .with("b", &[no_leader, Reaction::Answer])
        .client(options());
    client.put("k", "v").await.expect("b has one the second time");
    assert_eq!(log.lock().expect("lock").last().map(String::as_str), Some("b"));
}

#[tokio::test]
async fn write_without_reachable_endpoint_is_not_executed() {
    let (client, log) = ScriptedCluster::new().unreachable("a").unreachable("b").client(options());
    let error = client.put("k", "v").await.expect_err("no endpoint is reachable");
    assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
    assert_eq!(error.execution_status(), ExecutionStatus::NotExecuted);
    assert!(log.lock().expect("lock").is_empty());
}

#[tokio::test]
async fn unavailable_error_keeps_earlier_connect_failure() {
    let (client, _) = ScriptedCluster::new().reached("a", Reachability::RejectedThenSilent).client(options());
    let error = client.put("k", "v").await.expect_err("no endpoint is reachable");
    assert_eq!(error.execution_status(), ExecutionStatus::NotExecuted);
    assert!(error.to_string().contains("connection refused"), "{error}");
}

/// Members without a leader let reads wait.
#[tokio::test]
async fn timeout_reports_the_missing_leader() {
    let long_timeout = Options { request_timeout: Duration::from_secs(2), ..options() };
    let long_timeout = Options { read_attempt_timeout: Duration::from_secs(1), ..long_timeout };
    let cluster = || ScriptedCluster::new().with("a", &[Reaction::Hang]);
    for (cluster, expected) in [
        (cluster(), "request timeout: a; no leader known to a; check the quorum"),
        (cluster().unreachable("b"), "; no leader known to a; no response from b; check the quorum"),
        (cluster().led_by(1), "request timeout: a"),
    ] {
        let error = cluster.client(long_timeout.clone()).0.get("k").await.expect_err("no answer").to_string();
        assert!(error.ends_with(expected), "{error}");
    }
}

#[tokio::test]
async fn rejection_is_not_retried_and_keeps_message() {
    let text = "etcdserver: mvcc: database space exceeded";
    let (client, log) =
        ScriptedCluster::new().with("a", &[Reaction::Fail(Code::ResourceExhausted, text)]).client(options());
    let error = client.put("k", "v").await.expect_err("full");
    assert!(matches!(&error, Error::Rejected { code: Code::ResourceExhausted, message } if message == text));
    assert_eq!(log.lock().expect("lock").len(), 1);
}

#[tokio::test]
async fn read_is_retried_on_another_endpoint() {
    for trouble in [Reaction::Hang, Reaction::Break, Reaction::Fail(Code::Unavailable, "etcdserver: leader changed")] {
        // The first endpoint tried fails once and then works.
        let acts = [trouble.clone(), Reaction::Answer];
        let (client, log) = ScriptedCluster::new().with("a", &acts).with("b", &acts).client(options());
        client.get("k").await.unwrap_or_else(|error| panic!("{trouble:?}: {error}"));
        assert!(log.lock().expect("lock").len() >= 2, "{trouble:?}");
    }
}

/// A hanging leader keeps its connections, so only the missing answer reveals it.
#[tokio::test]
async fn writes_pass_over_a_leader_that_does_not_answer() {
    let long_timeout = Options { request_timeout: Duration::from_secs(5), ..options() };
    let script = ScriptedCluster::new()
        .with("a", &[Reaction::Answer])
        .with("b", &[Reaction::Answer, Reaction::Hang])
        .with("c", &[Reaction::Answer]);
    let (client, log) = script.led_by(2).client(long_timeout);
    while log.lock().expect("lock").last().is_none_or(|last| last != "b") {
        client.put("k", "until it is known who leads").await.expect("answered");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let begun = Instant::now();
    let hanging = client.put("k", "to the leader");
    let elsewhere = async {
        tokio::time::sleep(Duration::from_millis(900)).await;
        client.put("k", "to another").await.expect("another member takes it");
        let took = begun.elapsed();
        // As long as an election may take. Meanwhile, endpoints that report no leader must still be preferred to one
        // that hangs.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        client.put("k", "and again").await.expect("another member takes it");
        took
    };
    let took = tokio::select! {
        outcome = hanging => panic!("it hangs, and ended with {outcome:?}"),
        took = elsewhere => took,
    };
    assert!(took < Duration::from_millis(1500), "it took {took:?}");
    let log = log.lock().expect("lock");
    assert!(log[log.len() - 2..].iter().all(|address| address != "b"), "{log:?}");
}

#[tokio::test]
async fn reads_stay_where_they_are_and_writes_go_to_the_leader() {
    let (client, log) = ScriptedCluster::new()
        .with("a", &[Reaction::Answer])
        .with("b", &[Reaction::Answer])
        .with("c", &[Reaction::Answer])
        .led_by(2)
        .client(options());
    assert_eq!(client.find_leader().await, Some(2));
    assert_eq!(client.leader_endpoint().as_deref(), Some("b"));
    for _ in 0..5 {
        client.get("k").await.expect("read");
    }
    for _ in 0..5 {
        client.put("k", "v").await.expect("write");
    }
    let log = log.lock().expect("lock");
    assert!(log[..5].iter().all(|address| *address == log[0]), "{log:?}");
    assert!(log[5..].iter().all(|address| address == "b"), "{log:?}");
}

#[tokio::test]
async fn invalid_options_are_rejected_with_reason() {
    let pinging = Options { keep_alive_interval: Duration::from_secs(1), ..Options::default() };
    let error = Client::connect(["a"], pinging).expect_err("too often");
    assert!(error.to_string().contains("too short"), "{error}");
    let hasty = Options { request_timeout: Duration::ZERO, ..Options::default() };
    assert!(Client::connect(["a"], hasty).is_err());
    assert!(Client::connect([""; 1], Options::default()).expect_err("none").to_string().contains("endpoint"));
}
