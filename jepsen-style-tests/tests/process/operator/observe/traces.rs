//! Traces reach an OpenTelemetry collector, below the span of the client.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, until};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span};
use parking_lot::Mutex;
use tonic::codec::CompressionEncoding;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ResourceSpans>>>);

impl Collector {
    /// Returns its URL.
    fn serve(&self) -> String {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a loopback port");
        let url = format!("http://{}", incoming.local_addr().expect("an address"));
        let service = TraceServiceServer::new(self.clone()).accept_compressed(CompressionEncoding::Gzip);
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
        url
    }

    fn spans(&self) -> Vec<Span> {
        let resources = self.0.lock().clone().into_iter();
        resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans).collect()
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().extend(request.into_inner().resource_spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sampled_write_is_traced_until_it_is_applied() {
    let collector = Collector::default();
    let spec =
        ProcessClusterSpec::holdfast(3).flag("--traces-endpoint", collector.serve()).flag("--traces-per-million", 0);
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
            let mut spans = collector.spans();
            spans.retain(|span| span.trace_id == [trace; 16]);
            let child = |parent: &[u8], name| spans.iter().find(|it| it.parent_span_id == parent && it.name == name);
            let call = child(&[0xab; 8], "etcdserverpb.KV/Put");
            let is_whole =
                call.is_some_and(|call| ["replicate", "apply"].iter().all(|it| child(&call.span_id, *it).is_some()));
            if is_whole { Ok(()) } else { Err(format!("{spans:?}")) }
        })
        .await;
    }
    let spans = collector.spans();
    assert!(spans.iter().all(|span| span.trace_id[0] > 0x10), "a request that is not sampled was traced");
    assert!(!format!("{spans:?}").contains("secret"), "a span names a key");
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_variables_set_up_traces() {
    let (collector, folder) = (Collector::default(), tempfile::tempdir().expect("a folder"));
    let variables = [
        &format!("OTEL_EXPORTER_OTLP_ENDPOINT={}", collector.serve()),
        "OTEL_EXPORTER_OTLP_COMPRESSION=gzip",
        "OTEL_TRACES_SAMPLER=always_on",
        "OTEL_SERVICE_NAME=locks",
        "OTEL_RESOURCE_ATTRIBUTES=service.instance.id=pod-7",
        "OTEL_BSP_SCHEDULE_DELAY=50",
    ];
    let program = folder.path().join("holdfast");
    let script = format!("#!/bin/sh\nexec env {} '{}' \"$@\"\n", variables.join(" "), holdfast_bin().display());
    std::fs::write(&program, script).expect("a script");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).expect("permissions");
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).program(program)).await;
    cluster.client().with_timeout(WAIT_TIMEOUT).put("key", "value").await.expect("a write");
    let resource = until(WAIT_TIMEOUT, "a span", || async {
        collector.0.lock().first().and_then(|spans| spans.resource.clone()).ok_or_else(|| "none".to_owned())
    })
    .await;
    for (key, expected) in
        [("service.name", "locks"), ("service.instance.id", "pod-7"), ("cloud.availability_zone", "a")]
    {
        let found = resource.attributes.iter().find(|it| it.key == key).and_then(|it| it.value.clone()?.value);
        assert_eq!(found, Some(Value::StringValue(expected.to_owned())), "{key}");
    }
}
