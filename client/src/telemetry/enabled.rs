//! Reports to the application's global OpenTelemetry providers. Keys and values are not recorded.

use std::time::Duration;

use opentelemetry::global::{self, BoxedSpan};
use opentelemetry::metrics::{Counter, Histogram};
use opentelemetry::trace::{self, Span, SpanKind, Tracer};
use opentelemetry::{Context, KeyValue};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::stats::Count;
use crate::{Error, ExecutionStatus, Priority};

const SCOPE: &str = "holdfast-client";
const DURATION_BOUNDS_S: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

pub(crate) struct Instruments {
    /// In the order of [`Count`].
    counters: [Counter<u64>; Count::KINDS],
    duration: Histogram<f64>,
}

impl Default for Instruments {
    fn default() -> Self {
        let meter = global::meter(SCOPE);
        let counters = [
            ("holdfast.client.requests", "Requests of callers"),
            ("holdfast.client.attempts", "First attempts, retries and hedges"),
            ("holdfast.client.retries", "Repetitions of an attempt that may have reached a server"),
            ("holdfast.client.hedges", "Second copies of late requests"),
            ("holdfast.client.retries_denied", "Requests that failed because the retry budget was used up"),
            ("holdfast.client.replays", "Writes answered with the stored outcome of an earlier attempt"),
        ];
        let duration = meter
            .f64_histogram("holdfast.client.request.duration")
            .with_description("Duration of requests, over all attempts")
            .with_unit("s")
            .with_boundaries(DURATION_BOUNDS_S.to_vec())
            .build();
        let counters = counters.map(|(name, text)| meter.u64_counter(name).with_description(text).build());
        Self { counters, duration }
    }
}

impl Instruments {
    pub(crate) fn add(&self, count: Count) {
        self.counters[count as usize].add(1, &[]);
    }
}

/// The span of one request with all its attempts. It also ends if the caller cancels the request.
pub(crate) struct RequestSpan {
    span: BoxedSpan,
    attributes: [KeyValue; 2],
}

impl RequestSpan {
    /// Begins a child of the current context, named after the request's type: `Put` for `etcdserverpb::PutRequest`.
    pub(crate) fn begin(request_type: &'static str, priority: Option<Priority>) -> Self {
        let operation = request_type.rsplit("::").next().unwrap_or(request_type).trim_end_matches("Request");
        let attributes = [
            KeyValue::new("db.operation.name", operation),
            KeyValue::new("holdfast.priority", priority.map_or("default", Priority::name)),
        ];
        let tracer = global::tracer(SCOPE);
        let span = tracer
            .span_builder(operation)
            .with_kind(SpanKind::Client)
            .with_attributes(attributes.iter().cloned().chain([KeyValue::new("db.system.name", "holdfast")]))
            .start_with_context(&tracer, &Context::current());
        Self { span, attributes }
    }

    /// Adds the W3C trace context. The propagator for it is part of the SDK, on which a library must not depend.
    pub(crate) fn insert_into(&self, metadata: &mut MetadataMap) {
        let context = self.span.span_context();
        if !context.is_valid() {
            return;
        }
        let parent = format!("00-{}-{}-{:02x}", context.trace_id(), context.span_id(), u8::from(context.is_sampled()));
        for (name, text) in [("traceparent", parent), ("tracestate", context.trace_state().header())] {
            if let (false, Ok(value)) = (text.is_empty(), text.parse()) {
                metadata.insert(name, value);
            }
        }
    }

    /// Records the code only: a server's text may name a key.
    pub(crate) fn record_failure(&mut self, address: &str, status: &Status) {
        let attributes = vec![
            KeyValue::new("server.address", address.to_owned()),
            KeyValue::new("rpc.grpc.status_code", status.code() as i64),
        ];
        self.span.add_event("attempt failed", attributes);
    }

    pub(crate) fn end(self, instruments: &Instruments, elapsed: Duration, error: Option<&Error>) {
        let Self { mut span, attributes: [operation, priority] } = self;
        let outcome = match error.map(Error::execution_status) {
            None | Some(ExecutionStatus::Executed) => "executed",
            Some(ExecutionStatus::NotExecuted) => "not_executed",
            Some(ExecutionStatus::Unknown) => "unknown",
        };
        if error.is_some() {
            span.set_status(trace::Status::error(outcome));
        }
        let outcome = KeyValue::new("holdfast.outcome", outcome);
        span.set_attribute(outcome.clone());
        span.end();
        instruments.duration.record(elapsed.as_secs_f64(), &[operation, priority, outcome]);
    }
}
