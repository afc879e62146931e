//! Keeps a call from going round in a loop of agents.
//!
//! A name in `--endpoints` may resolve to the agent itself, or to another one that points back. So an agent marks each
//! call that it makes, and rejects each call that has the mark.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use holdfast_client::{Channel, Connector, not_connected};
use http::{HeaderName, HeaderValue, Request};
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::net::Handler;

const FROM_AGENT: HeaderName = HeaderName::from_static("holdfast-from-agent");

/// Marks all calls on its connections.
pub struct MarkingConnector(pub Arc<dyn Connector>);

impl Connector for MarkingConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        self.0.connect(address).map_ok(|channel| Channel::new(channel.map_request(with_mark))).boxed()
    }
}

fn with_mark(mut request: Request<Body>) -> Request<Body> {
    request.headers_mut().insert(FROM_AGENT, HeaderValue::from_static("1"));
    request
}

/// The rejection shows that the call was not executed, so the calling agent repeats it at another endpoint.
pub fn reject_marked_calls(grpc: Handler) -> Handler {
    Handler::new(move |request| {
        if !request.headers().contains_key(FROM_AGENT) {
            return grpc.handle(request);
        }
        let rejection = not_connected("endpoint is an agent; list only members in --endpoints");
        Box::pin(std::future::ready(Ok(rejection.into_http())))
    })
}
