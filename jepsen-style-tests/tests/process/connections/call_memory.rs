//! The memory that open streams and watchers keep on a member.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use holdfast_base::rt;
use holdfast_client::proto::etcdserverpb::watch_client::WatchClient;
use holdfast_client::proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_client::proto::etcdserverpb::watch_request::RequestUnion::{CancelRequest, CreateRequest};
use holdfast_client::proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_node::net::{self, Dialer};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Status, Streaming};

use super::metric;

const MIB: usize = 1024 * 1024;
const COUNTED: &str = r#"holdfast_memory_used_bytes{share="calls"}"#;
const CLOSED: &str = r#"holdfast_connections_closed_total{port="client",reason="call_memory"}"#;
const RESIDENT: &str = "process_resident_memory_bytes";

struct Member(ProcessCluster);

impl Member {
    /// With 16 MiB for calls.
    async fn start() -> Self {
        Self(ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-memory-bytes", "128MiB")).await)
    }

    fn connect(&self) -> WatchClient<net::Channel> {
        WatchClient::new(net::connect(&self.0.endpoint(0), &Dialer::default()).unwrap())
    }

    /// Sends the head of a long request over HTTP/1.1, and the start of its body.
    fn begin_post(&self, path: &str, content_type: &str, body: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.0.endpoint(0).trim_start_matches("http://")).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let headers = format!("Host: x\r\nContent-Type: {content_type}\r\nContent-Length: {}", 8 * MIB);
        write!(stream, "POST {path} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        stream.write_all(body).unwrap();
        stream
    }

    fn metric(&self, series: &str) -> usize {
        tokio::task::block_in_place(|| metric(&self.0.endpoint(0), series)).unwrap() as usize
    }

    async fn wait_for(&self, series: &str, is_expected: impl Fn(usize) -> bool) {
        until(WAIT_TIMEOUT, series, || async {
            let value = self.metric(series);
            if is_expected(value) { Ok(()) } else { Err(format!("it is {value}")) }
        })
        .await;
    }
}

fn create(key: impl Into<bytes::Bytes>) -> RequestUnion {
    CreateRequest(WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() })
}

fn cancel(watch_id: i64) -> RequestUnion {
    CancelRequest(WatchCancelRequest { watch_id })
}

fn watch_request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

/// Opens a stream, and reads the reply to each request.
async fn open(
    client: &mut WatchClient<net::Channel>,
    requests: Vec<RequestUnion>,
) -> Result<Streaming<WatchResponse>, Status> {
    let count = requests.len();
    let requests = stream::iter(requests).map(watch_request);
    let mut responses = client.watch(requests.chain(stream::pending())).await?.into_inner();
    for _ in 0..count {
        let reply = responses.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        assert_ne!(reply.created, reply.canceled, "{reply:?}");
    }
    Ok(responses)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_leaks_is_disconnected_and_others_continue() {
    let member = Member::start().await;
    let mut other = open(&mut member.connect(), vec![create("k")]).await.unwrap();
    // Each needs 20 MiB or more: streams, watchers, their keys, and the buffers of requests.
    let leaks = [
        (1000, vec![create("k")]),
        (20, vec![create("k"); 1000]),
        (1, vec![create(vec![b'k'; MIB / 8]); 100]),
        (20, vec![create(vec![b'k'; MIB]), cancel(0)]),
    ];
    for (closed, (streams, requests)) in (1..).zip(leaks) {
        let (mut client, mut leaked) = (member.connect(), Vec::new());
        while leaked.len() < streams
            && let Ok(stream) = open(&mut client, requests.clone()).await
        {
            leaked.push(stream);
        }
        member.wait_for(CLOSED, |count| count == closed).await;
        if let Some(first) = leaked.first_mut() {
            let ended = tokio::time::timeout(WAIT_TIMEOUT, first.message()).await.expect("its connection is closed");
            assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
        }
        drop((client, leaked));
        member.wait_for(COUNTED, |bytes| bytes < MIB).await;
    }
    member.0.wait_for_log(0, "memory full, client disconnected").await;
    member.0.client().put("k", "v").await.unwrap();
    assert_eq!(other.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn canceled_watchers_and_finished_calls_do_not_count() {
    let member = Member::start().await;
    let requests = (0..40).flat_map(|id| [create(vec![b'k'; MIB]), cancel(id)]);
    let _open = open(&mut member.connect(), requests.collect()).await.unwrap();
    let client = member.0.client();
    for _ in 0..20 {
        client.put("k", vec![0; MIB]).await.unwrap();
    }
    assert_eq!(member.metric(CLOSED), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_on_json_streams_count() {
    let member = Member::start().await;
    let open = |_| {
        let mut stream = member.begin_post("/v3/watch", "application/json", br#"{"create_request":{"key":"YQ=="}}"#);
        stream.read_exact(&mut [0]).unwrap();
        let _may_be_closed = stream.write_all(&vec![b'['; 4 * MIB]);
        stream
    };
    let _streams: Vec<_> = tokio::task::block_in_place(|| (0..5).map(open).collect());
    member.wait_for(CLOSED, |count| count > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_free_the_memory_of_a_large_event() {
    const STREAMS: usize = 200;
    // With memory for all responses at once.
    let member =
        Member(ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-memory-bytes", "8GiB")).await);
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(open(&mut member.connect(), vec![create("k")]).await.unwrap());
    }
    let before = member.metric(RESIDENT);
    member.0.client().put("k", vec![1; MIB]).await.unwrap();
    for stream in &mut streams {
        assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
    }
    member.wait_for(RESIDENT, |bytes| bytes < before + STREAMS * MIB / 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decompression_is_estimated_only_for_streams() {
    let member = Member::start().await;
    let compressed = [&[1, 0, 2, 0, 0][..], &vec![0; MIB / 8]].concat();
    let _unary = super::begin_grpc_put(&member.0.endpoint(0), compressed.clone().into()).await;
    member.wait_for(COUNTED, |bytes| bytes > compressed.len()).await;
    assert!(member.metric(COUNTED) < MIB / 2);

    let mut client = member.connect().send_compressed(Gzip).accept_compressed(Gzip);
    let _open = open(&mut client, vec![create(vec![b'k'; MIB]), cancel(0)]).await.unwrap();
    assert!(member.metric(COUNTED) > MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_count_while_they_wait_for_their_client() {
    const WATCHERS: usize = 400;
    let member = Member::start().await;
    let mut stream = open(&mut member.connect(), vec![create("k"); WATCHERS]).await.unwrap();
    let threshold = member.metric(COUNTED) + MIB / 2;
    member.0.client().put("k", vec![1; MIB / 8]).await.unwrap();
    member.wait_for(COUNTED, |bytes| bytes > threshold).await;
    for _ in 0..WATCHERS {
        assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
    }
    member.wait_for(COUNTED, |bytes| bytes < threshold).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_at_its_deadline_and_frees_its_watchers() {
    let member = Member::start().await;
    let watch = async |key_bytes, timeout: &str| {
        let mut request = Request::new(stream::iter([watch_request(create(vec![b'k'; key_bytes]))]));
        request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
        let mut responses = member.connect().watch(request).await.unwrap().into_inner();
        assert!(responses.message().await.unwrap().unwrap().created);
        responses
    };
    let started = rt::now();
    let (mut longest, mut short) = (watch(1, "99999999H").await, watch(MIB, "5S").await);
    let ended = tokio::time::timeout(WAIT_TIMEOUT, short.message()).await.expect("the server ends it");
    assert_eq!(ended.unwrap_err().code(), Code::DeadlineExceeded);
    assert!(rt::elapsed_since(started) >= Duration::from_secs(5));
    member.wait_for(COUNTED, |bytes| bytes < MIB).await;
    member.0.client().put("k", "v").await.unwrap();
    assert_eq!(longest.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_and_responses_of_json_streams_count() {
    let member = Member::start().await;
    let mut request = Request::new(stream::pending());
    request.metadata_mut().insert("padding", "a".repeat(MIB / 8).parse().unwrap());
    let _open = member.connect().watch(request).await.unwrap();
    assert!((MIB / 8..MIB / 2).contains(&member.metric(COUNTED)));

    // With a revision, because the put may come before the watcher.
    let create = br#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    let mut json = member.begin_post("/v3/watch", "application/json", create);
    member.0.client().put("a", vec![1; MIB]).await.unwrap();
    tokio::task::block_in_place(|| json.read_exact(&mut vec![0; MIB])).unwrap();
    assert!(member.metric(COUNTED) > MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_request_that_does_not_end_is_not_kept_decompressed() {
    let member = Member::start().await;
    // Field 1 with a text of 2,000,000 bytes, in 2 kB.
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    gzip.write_all(&[&[0x0a, 0x80, 0x89, 0x7a][..], &vec![b'a'; 2_000_000]].concat()).unwrap();
    let message = gzip.finish().unwrap();
    let frame = [&[1][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let with_second = [&frame[..], &[0; 5]].concat();
    let (before, mut open) = (member.metric(RESIDENT), Vec::new());
    for (path, body) in [("grpc.health.v1.Health/Check", frame), ("etcdserverpb.Auth/Authenticate", with_second)] {
        for _ in 0..100 {
            open.push(super::begin_grpc(format!("{}/{path}", member.0.endpoint(0)), body.clone().into()).await);
        }
    }
    assert!(member.metric(RESIDENT) < before + 100 * MIB, "400 MiB would be decompressed");
}
