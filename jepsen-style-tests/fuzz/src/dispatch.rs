//! Calls with any metadata and body, to a member in this process: direct dispatch, the gRPC library and the services.
//!
//! No call may halt the member, or keep it from acknowledging the next put. The member keeps its state between inputs,
//! so a finding may need more than the last one.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::{FaultyDisk, Halt};
use holdfast_node::config::{CompatMode, Sources, resolve};
use holdfast_node::node::Node;
use holdfast_node::node::io::Io;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::metadata::{IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, IDEMPOTENCY_UNANSWERED, MAX_STALENESS_MS, PRIORITY};
use holdfast_store::storage::MemoryEngineFactory;
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use prost_reflect::MethodDescriptor;
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::input::Input;
use crate::message::{POOL, generate};

/// What any user may call. Other services can stop writes on purpose.
const SERVICES: [&str; 6] = ["KV", "GuardedKv", "Lease", "Watch", "Lock", "Election"];
const METADATA: [&str; 11] = [
    IDEMPOTENCY_KEY,
    IDEMPOTENCY_TTL,
    IDEMPOTENCY_UNANSWERED,
    MAX_STALENESS_MS,
    PRIORITY,
    "grpc-encoding",
    "grpc-timeout",
    "holdfast-guard-key",
    "holdfast-guard-name",
    "holdfast-guard-token",
    "token",
];
const VALUES: [&str; 8] = ["a", "s/1", "s/2", "1", "2", "p0", "gzip", "1m"];
/// The member has no peers, so the URL that it advertises to them is never used.
const FLAGS: [(&str, &str); 4] = [
    ("data-dir", "/data"),
    ("listen-client-urls", "http://127.0.0.1:0"),
    ("listen-peer-urls", "http://127.0.0.2:0"),
    ("initial-advertise-peer-urls", "http://127.0.0.2:1"),
];
const CALLS_MAX: usize = 8;
/// Streams and waits for a lock are abandoned after this time.
const CALL_TIME: Duration = Duration::from_millis(20);
/// Then the member starts empty again, because its state only grows.
const INPUTS_PER_MEMBER: usize = 2000;

struct Server {
    runtime: Runtime,
    channel: Channel,
    inputs: usize,
    _node: Node,
}

pub fn check(input: &mut Input<'_>) {
    static SERVER: Mutex<Option<Server>> = Mutex::new(None);
    let mut server = SERVER.lock();
    server.take_if(|server| server.inputs == INPUTS_PER_MEMBER);
    let server = server.get_or_insert_with(Server::start);
    server.inputs += 1;
    server.runtime.block_on(async {
        for _ in 0..CALLS_MAX {
            let Some(request) = (!input.is_empty()).then(|| request(input)).flatten() else { break };
            let call = async { server.channel.clone().oneshot(request).await.ok()?.into_body().collect().await.ok() };
            let _any_answer = tokio::time::timeout(CALL_TIME, call).await;
        }
        let put = PutRequest { key: "alive".into(), ..PutRequest::default() };
        KvClient::new(server.channel.clone()).put(put).await.expect("the member still writes");
    });
}

fn request(input: &mut Input<'_>) -> Option<http::Request<tonic::body::Body>> {
    static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
        let services = POOL.services().filter(|service| SERVICES.contains(&service.name()));
        services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
    });
    let method = input.choose(&METHODS);
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut request = http::Request::post(path).header("content-type", "application/grpc").header("te", "trailers");
    for _ in 0..input.below(4) {
        let name = input.choose(&METADATA);
        request = match input.below(4) {
            0 => request.header(name, input.number()),
            1 => request.header(name, input.bytes()),
            _ => request.header(name, input.choose(&VALUES)),
        };
    }
    let mut body = Vec::new();
    for _ in 0..=if method.is_client_streaming() { input.below(4) } else { 0 } {
        let message = generate(input, &method.input());
        body.push(0);
        body.extend((message.len() as u32).to_be_bytes());
        body.extend(message);
    }
    if input.byte() > 240 {
        input.damage(&mut body);
    }
    request.body(tonic::body::Body::new(Full::new(Bytes::from(body)))).ok()
}

impl Server {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let disk = Arc::new(FaultyDisk::new(1));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let io = Io { disk, engines, halt: Halt::new(|reason| panic!("halted: {reason}")), ..Io::real() };
        let flags = FLAGS.map(|(name, value)| (name, value.to_owned()));
        let sources = Sources::gather(CompatMode::Holdfast, &flags, &BTreeMap::new(), None).expect("valid flags");
        let mut settings = resolve(&sources, |_| false).expect("valid flags").settings;
        // The disk is in memory, and a segment is preallocated.
        (settings.log.slots, settings.log.data_bytes) = (1024, 1024 * 1024);
        let (node, channel) = runtime.block_on(async {
            let node = Node::start(settings, io).await.expect("the member starts");
            node.ready().await;
            let endpoint = Channel::from_shared(format!("http://{}", node.client_addresses()[0])).expect("a URL");
            (node, endpoint.http2_max_local_error_reset_streams(None).connect_lazy())
        });
        Self { runtime, channel, inputs: 0, _node: node }
    }
}
