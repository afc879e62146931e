//! Spans, trace context and metrics with the SDK's in-memory exporters. A binary of its own: the providers are global.
#![cfg(feature = "opentelemetry")]

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use holdfast_client::{Channel, Client, Connector, Options, Priority};
use opentelemetry::context::FutureExt;
use opentelemetry::trace::{SpanKind, TraceContextExt, Tracer};
use opentelemetry::{Context, KeyValue, global};
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, MetricData};
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider};
use tonic::Status;

/// A member that is overloaded once, and then rejects. Records the `traceparent` of each request.
#[derive(Clone, Default)]
struct Member(Arc<Mutex<Vec<String>>>);

impl Connector for Member {
    fn connect(&self, _: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let parents = Arc::clone(&self.0);
        let serve = move |request: http::Request<tonic::body::Body>| {
            let mut parents = parents.lock().expect("lock");
            parents.push(request.headers()["traceparent"].to_str().expect("ASCII").to_owned());
            let status = match parents.len() {
                1 => Status::resource_exhausted("etcdserver: too many requests"),
                _ => Status::permission_denied("etcdserver: permission denied"),
            };
            std::future::ready(Ok(status.into_http()))
        };
        Box::pin(std::future::ready(Ok(Channel::new(tower::service_fn(serve)))))
    }
}

#[tokio::test]
async fn request_has_a_span_a_trace_context_and_metrics() {
    let (spans, metrics) = (InMemorySpanExporter::default(), InMemoryMetricExporter::default());
    let meters = SdkMeterProvider::builder().with_periodic_exporter(metrics.clone()).build();
    global::set_meter_provider(meters.clone());
    global::set_tracer_provider(SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build());

    let member = Member::default();
    let client = Client::with_connector(["a"], Options::default(), Arc::new(member.clone())).expect("valid options");
    let parent = Context::current_with_span(global::tracer("test").start("parent"));
    let read = client.with_priority(Priority::P2).get("k").into_future();
    read.with_context(parent.clone()).await.expect_err("rejected");

    let span = &spans.get_finished_spans().expect("spans")[0];
    assert_eq!((&*span.name, &span.span_kind, span.events.len()), ("Range", &SpanKind::Client, 2));
    assert_eq!(span.parent_span_id, parent.span().span_context().span_id());
    assert!(span.attributes.contains(&KeyValue::new("holdfast.priority", "p2")));
    assert!(span.attributes.contains(&KeyValue::new("holdfast.outcome", "not_executed")));
    let sent = format!("00-{}-{}-01", span.span_context.trace_id(), span.span_context.span_id());
    assert_eq!(*member.0.lock().expect("lock"), [sent.clone(), sent]);

    meters.force_flush().expect("flushed");
    let exported = metrics.get_finished_metrics().expect("metrics");
    let mut totals = Vec::new();
    for metric in exported[0].scope_metrics().flat_map(|scope| scope.metrics()) {
        let total: u64 = match metric.data() {
            AggregatedMetrics::U64(MetricData::Sum(sum)) => sum.data_points().map(|point| point.value()).sum(),
            AggregatedMetrics::F64(MetricData::Histogram(all)) => all.data_points().map(|point| point.count()).sum(),
            other => panic!("unexpected {other:?}"),
        };
        totals.push((metric.name().trim_start_matches("holdfast.client."), total));
    }
    totals.sort_unstable();
    assert_eq!(totals, [("attempts", 2), ("request.duration", 1), ("requests", 1), ("retries", 1)]);
}
