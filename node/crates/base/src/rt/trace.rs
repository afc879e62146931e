//! OpenTelemetry spans of one request. `cli/traces.rs` installs the exporter, the sampler and the W3C propagator.
//!
//! The stages of a request are added when they have ended, so a request that is not sampled carries no context.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use opentelemetry::global::{self, BoxedTracer};
use opentelemetry::propagation::Extractor;
use opentelemetry::trace::{Span as _, SpanKind, Status, TraceContextExt as _, Tracer as _};
use opentelemetry::{Context, KeyValue};

use super::Instant;

/// Starts traces. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tracer(Arc<BoxedTracer>);

/// A request that is sampled. Its span ends with the last clone, unless [`Trace::end`] is called.
#[derive(Clone)]
pub struct Trace(Arc<Sampled>);

struct Sampled {
    tracer: Tracer,
    context: Context,
    /// The same moment on both clocks.
    origin: (Instant, SystemTime),
}

struct Headers<'a>(&'a http::HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

impl Tracer {
    pub fn global() -> Self {
        Self(Arc::new(global::tracer("holdfast")))
    }

    /// The span of a gRPC call, as a child of the client's. `None` if it is not sampled.
    #[expect(clippy::disallowed_methods, reason = "spans need a finer wall clock than milliseconds")]
    pub fn begin(&self, service: &'static str, method: &'static str, headers: &http::HeaderMap) -> Option<Trace> {
        let parent = global::get_text_map_propagator(|propagator| propagator.extract(&Headers(headers)));
        let mut span = self.0.span_builder(method).with_kind(SpanKind::Server).start_with_context(&*self.0, &parent);
        if !span.is_recording() {
            return None;
        }
        let name = format!("{service}/{method}");
        span.update_name(name.clone());
        span.set_attributes([KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", name)]);
        let origin = (super::now(), SystemTime::now());
        Some(Trace(Arc::new(Sampled { tracer: self.clone(), context: parent.with_span(span), origin })))
    }
}

impl Trace {
    /// Runs `work` as a stage of the request, if that is sampled.
    pub fn in_span<F: Future>(trace: Option<&Self>, name: &'static str, work: F) -> impl Future<Output = F::Output> {
        let started = trace.map(|trace| (trace, super::now()));
        futures::FutureExt::inspect(work, move |_| {
            if let Some((trace, started)) = started {
                trace.add_span(name, started..super::now());
            }
        })
    }

    pub fn add_span(&self, name: &'static str, time: Range<Instant>) {
        let Sampled { tracer: Tracer(tracer), context, origin: (instant, wall) } = &*self.0;
        let to_wall = |time: Instant| *wall + (time.max(*instant) - *instant);
        let span = tracer.span_builder(name).with_start_time(to_wall(time.start));
        span.start_with_context(&**tracer, context).end_with_timestamp(to_wall(time.end));
    }

    /// `code` is the name of the gRPC status. Its text is not recorded, because it may name a key.
    pub fn end(&self, code: &'static str, is_server_error: bool) {
        let span = self.0.context.span();
        span.set_attribute(KeyValue::new("rpc.response.status_code", code));
        if is_server_error {
            span.set_status(Status::error(code));
        }
        span.end();
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Trace").field(&self.0.context.span().span_context().trace_id()).finish()
    }
}
