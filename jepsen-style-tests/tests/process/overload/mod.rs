//! Idempotency keys, limits, switches and the client's retries, with real processes.
//!
//! HOLDFAST_INCREMENTS sets the increments of the counter; the published result uses 100,000.

mod deletions;
mod faults;
mod floods;
mod keys;
#[cfg(target_os = "linux")]
mod memory;
mod policy;

use holdfast_client::Error;
use holdfast_jepsen::testbed::process::{ProcessCluster, http_get, metric_value};
use tonic::transport::{Channel, Endpoint};

/// To the first member, without the retries of our client.
fn channel(cluster: &ProcessCluster) -> Channel {
    Endpoint::from_shared(cluster.endpoint(0)).expect("an endpoint").connect_lazy()
}

#[track_caller]
fn expect_error<T>(result: Result<T, Error>, text: &str) {
    let error = result.map(drop).expect_err(text).to_string();
    assert!(error.contains(text), "{text:?} is not in {error:?}");
}

/// The value of a series of one member.
fn metric(cluster: &ProcessCluster, node: usize, series: &str) -> f64 {
    let (_, text) = tokio::task::block_in_place(|| http_get(&cluster.endpoint(node), "/metrics"));
    metric_value(&text, series).unwrap_or_else(|| panic!("no {series} in\n{text}"))
}
