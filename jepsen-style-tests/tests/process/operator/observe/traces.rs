//! Traces reach an OpenTelemetry collector, below the span of the client.

use std::sync::Arc;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request.into_inner().resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        self.0.lock().extend(scopes.flat_map(|scope| scope.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sampled_write_is_traced_until_it_is_applied() {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a loopback port");
    let (url, collector) = (format!("http://{}", incoming.local_addr().expect("an address")), Collector::default());
    tokio::spawn(Server::builder().serve_with_incoming(TraceServiceServer::new(collector.clone()), incoming));
    let spec = ProcessClusterSpec::holdfast(3).flag("--traces-endpoint", url).flag("--traces-per-million", 0);
    let cluster = ProcessCluster::start(&spec).await;

    for (node, is_sampled) in [(0, 0), (0, 1), (1, 1), (2, 1)] {
        let mut request = Request::new(PutRequest { key: "secret".into(), ..PutRequest::default() });
        let parent = format!("00-{}-{}-0{is_sampled}", format!("{is_sampled}{}", node + 1).repeat(16), "ab".repeat(8));
        request.metadata_mut().insert("traceparent", parent.parse().expect("plain text"));
        let channel = Channel::from_shared(cluster.endpoint(node)).expect("a URL").connect_lazy();
        KvClient::new(channel).put(request).await.expect("a write");
    }
    for trace in [0x11, 0x12, 0x13] {
        until(WAIT_TIMEOUT, "the spans of a write", || async {
            let mut spans = collector.0.lock().clone();
            spans.retain(|span| span.trace_id == [trace; 16]);
            let child = |parent: &[u8], name| spans.iter().find(|it| it.parent_span_id == parent && it.name == name);
            let call = child(&[0xab; 8], "etcdserverpb.KV/Put");
            let is_whole =
                call.is_some_and(|call| ["replicate", "apply"].iter().all(|it| child(&call.span_id, *it).is_some()));
            if is_whole { Ok(()) } else { Err(format!("{spans:?}")) }
        })
        .await;
    }
    let spans = collector.0.lock();
    assert!(spans.iter().all(|span| span.trace_id[0] > 0x10), "a request that is not sampled was traced");
    assert!(!format!("{spans:?}").contains("secret"), "a span names a key");
}
