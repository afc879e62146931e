//! Scenarios of the agent. Their applications use plain gRPC stubs, which repeat no call and reopen no stream.

pub mod calls;
mod clusters;
pub mod leases;
mod outages;
pub mod watches;

use std::time::Duration;

use holdfast_jepsen::testbed::sim::{SimAgent, SimCluster, Trace};
use holdfast_node::net::Channel;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{sleep, timeout};
use tonic::body::Body;
use tonic::{Response, Status};
use tower::ServiceExt as _;

use super::basic::wait_calm;
use super::client::as_client;
use super::overload::start;

/// Enough for two elections, and shorter than an outage.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts three members and an agent, and runs `test` on the clients' machine.
async fn run(trace: Trace, test: impl AsyncFnOnce(&SimCluster, &SimAgent) + Send + 'static) {
    let cluster = start(&trace).await;
    let agent = SimAgent::start(0, cluster.client_urls(), trace);
    wait_calm(&cluster).await;
    as_client(cluster, async move |cluster| {
        test(cluster, &agent).await;
        agent.kill();
    })
    .await;
}

/// The response of a call that must succeed within [`CALL_TIMEOUT`].
async fn expect_answer<T>(what: &str, call: impl Future<Output = Result<Response<T>, Status>>) -> T {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => panic!("{what} failed: {status:?}"),
        Err(_) => panic!("{what} has no answer after {CALL_TIMEOUT:?}"),
    }
}

/// Adds this metadata to each call.
fn with_metadata(channel: Channel, name: &'static str, value: &str) -> Channel {
    let value: http::HeaderValue = value.parse().expect("plain text");
    Channel::new(channel.map_request(move |mut request: http::Request<Body>| {
        request.headers_mut().insert(name, value.clone());
        request
    }))
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), ..PutRequest::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

async fn pause_randomly(ms_max: u64) {
    sleep(Duration::from_millis(thread_rng().gen_range(0..ms_max))).await;
}
