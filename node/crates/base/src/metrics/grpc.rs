//! Client requests: counts, status codes and durations.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry, exponential_buckets,
};

use super::register;

const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The name of a status code in Go's gRPC library, which etcd's dashboards use.
pub fn status_name(code: i32) -> &'static str {
    usize::try_from(code).ok().and_then(|code| CODES.get(code)).copied().unwrap_or("Unknown")
}

/// The kind of a method, with the names used by etcd's dashboards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcKind {
    Unary,
    ServerStream,
    BidiStream,
}

impl RpcKind {
    fn name(self) -> &'static str {
        match self {
            RpcKind::Unary => "unary",
            RpcKind::ServerStream => "server_stream",
            RpcKind::BidiStream => "bidi_stream",
        }
    }
}

#[derive(Clone, Debug)]
pub struct GrpcMetrics {
    started: IntCounterVec,
    handled: IntCounterVec,
    seconds: HistogramVec,
    messages_received: IntCounterVec,
    messages_sent: IntCounterVec,
    /// Bytes of messages to and from clients, without framing.
    pub sent_bytes: IntCounter,
    pub received_bytes: IntCounter,
    /// Requests that could not be decoded: they reached no service, or ended a stream.
    pub unreadable: IntCounter,
    /// Calls and watch streams that another member took for this one.
    pub proxied: IntCounter,
    pub audit_lines_lost: IntCounter,
    /// Calls that a switch has rejected, for the traffic samples. Not exported: `holdfast_requests_rejected_total` is.
    pub switched_off: IntCounter,
}

/// Handles of one method, looked up once instead of for each request.
#[derive(Clone, Debug)]
pub struct MethodMetrics {
    started: IntCounter,
    /// By status code.
    pub(super) handled: Vec<IntCounter>,
    pub(super) seconds: Histogram,
    /// Messages of requests and responses: one each for a unary call, any number for a stream.
    pub messages_received: IntCounter,
    pub messages_sent: IntCounter,
}

const METHOD_LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
const HANDLED_LABELS: [&str; 4] = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];

impl GrpcMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        let messages =
            |name: &str, help: &str| register(registry, IntCounterVec::new(Opts::new(name, help), &METHOD_LABELS));
        let handled = Opts::new("grpc_server_handled_total", "Completed requests, by status code.");
        let buckets = exponential_buckets(0.0001, 2.0, 17);
        let seconds = buckets.and_then(|buckets| {
            let help = "Duration of requests.";
            HistogramVec::new(HistogramOpts::new("grpc_server_handling_seconds", help).buckets(buckets), &METHOD_LABELS)
        });
        Self {
            started: register(
                registry,
                IntCounterVec::new(Opts::new("grpc_server_started_total", "Started requests."), &METHOD_LABELS),
            ),
            handled: register(registry, IntCounterVec::new(handled, &HANDLED_LABELS)),
            messages_received: messages(
                "grpc_server_msg_received_total",
                "Messages received, including those on streams.",
            ),
            messages_sent: messages("grpc_server_msg_sent_total", "Messages sent, including those on streams."),
            seconds: register(registry, seconds),
            unreadable: counter(
                "holdfast_grpc_unreadable_requests_total",
                "Requests with invalid gRPC framing, compression, encoding or size.",
            ),
            proxied: counter("holdfast_grpc_proxied_total", "Calls and watch streams passed to another member."),
            audit_lines_lost: counter(
                "holdfast_audit_lines_lost_total",
                "Lines of the audit log that could not be written.",
            ),
            switched_off: IntCounter::new("switched_off", "Not exported.").expect("a valid name"),
            sent_bytes: counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages sent to clients."),
            received_bytes: counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes of messages received from clients.",
            ),
        }
    }

    pub fn method(&self, kind: RpcKind, service: &str, method: &str) -> MethodMetrics {
        let labels = [kind.name(), service, method];
        let of_code = |code: &&str| self.handled.with_label_values(&[kind.name(), service, method, *code]);
        MethodMetrics {
            started: self.started.with_label_values(&labels),
            handled: CODES.iter().map(of_code).collect(),
            seconds: self.seconds.with_label_values(&labels),
            messages_received: self.messages_received.with_label_values(&labels),
            messages_sent: self.messages_sent.with_label_values(&labels),
        }
    }
}

impl MethodMetrics {
    pub fn start(&self) {
        self.started.inc();
    }

    /// `code` is the numeric gRPC status code.
    pub fn finish(&self, code: i32, seconds: f64) {
        let by_code = usize::try_from(code).ok().and_then(|code| self.handled.get(code));
        // An unknown code counts as Unknown, which is 2.
        by_code.unwrap_or(&self.handled[2]).inc();
        self.seconds.observe(seconds);
    }
}
