//! The totals of the calls that the service levels count, for the console and for incident reports.

use prometheus::IntCounter;
use prometheus::core::Metric as _;

use super::{GrpcMetrics, MethodMetrics, RpcKind};

const METHODS: [&str; 4] = ["Range", "Put", "DeleteRange", "Txn"];
const RESOURCE_EXHAUSTED: usize = 8;
/// DeadlineExceeded, Internal, Unavailable and DataLoss: the codes that are not the client's fault.
pub const SERVER_ERROR_CODES: [usize; 4] = [4, 13, 14, 15];

/// Reads the same counters as a scrape.
pub struct TrafficMeter {
    methods: Vec<MethodMetrics>,
    switched_off: IntCounter,
}

/// Since the start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrafficTotals {
    pub requests: u64,
    pub errors: u64,
    pub rejected: u64,
    /// Upper bounds in seconds, with the requests that took at most that long.
    buckets: Vec<(f64, u64)>,
}

impl TrafficMeter {
    pub fn new(grpc: &GrpcMetrics) -> Self {
        let methods = METHODS.map(|method| grpc.method(RpcKind::Unary, "etcdserverpb.KV", method)).to_vec();
        Self { methods, switched_off: grpc.switched_off.clone() }
    }

    pub fn totals(&self) -> TrafficTotals {
        let mut totals = TrafficTotals { rejected: self.switched_off.get(), ..TrafficTotals::default() };
        for method in &self.methods {
            let metric = method.seconds.metric();
            let histogram = metric.get_histogram();
            totals.requests += histogram.get_sample_count();
            totals.errors += SERVER_ERROR_CODES.iter().map(|code| method.handled[*code].get()).sum::<u64>();
            totals.rejected += method.handled[RESOURCE_EXHAUSTED].get();
            totals.buckets.resize(histogram.get_bucket().len(), (0.0, 0));
            for (sum, bucket) in totals.buckets.iter_mut().zip(histogram.get_bucket()) {
                *sum = (bucket.upper_bound(), sum.1 + bucket.cumulative_count());
            }
        }
        totals
    }
}

impl TrafficTotals {
    /// Of the requests after `earlier`, in seconds. Interpolated within a bucket, as by Prometheus.
    pub fn p99_since(&self, earlier: &Self) -> f64 {
        let rank = (self.requests - earlier.requests) as f64 * 0.99;
        let mut lower = (0.0, 0.0);
        for ((bound, count), (_, before)) in self.buckets.iter().zip(&earlier.buckets) {
            let count = (count - before) as f64;
            if count >= rank {
                return lower.0 + (bound - lower.0) * (rank - lower.1) / (count - lower.1).max(1.0);
            }
            lower = (*bound, count);
        }
        lower.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Metrics, NodeLabels};

    #[test]
    fn only_new_requests_and_server_errors_count() {
        let grpc = Metrics::new(&NodeLabels::default()).grpc;
        let (meter, put) = (TrafficMeter::new(&grpc), grpc.method(RpcKind::Unary, "etcdserverpb.KV", "Put"));
        put.finish(0, 5.0);
        let earlier = meter.totals();
        assert_eq!(earlier.p99_since(&earlier), 0.0);
        [0, 3, 8, 14].into_iter().for_each(|code| put.finish(code, 0.003));
        let now = meter.totals();
        assert_eq!((now.requests, now.errors, now.rejected), (5, 1, 1));
        assert!((0.0016..=0.0032).contains(&now.p99_since(&earlier)));
    }
}
