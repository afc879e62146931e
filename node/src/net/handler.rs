//! The function that answers the requests of a port.
//!
//! Handlers wrap one another by plain calls. Each nested router or layer would clone and box its services for every
//! request instead.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Answers HTTP requests, including gRPC calls. Cheap to clone.
#[derive(Clone)]
pub struct Handler(Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>);

impl Handler {
    pub fn new(handle: impl Fn(Request<Body>) -> ResponseFuture + Send + Sync + 'static) -> Self {
        Self(Arc::new(handle))
    }

    pub fn handle(&self, request: Request<Body>) -> ResponseFuture {
        (self.0)(request)
    }
}

/// Whether these are the headers of a gRPC call.
pub fn is_grpc(headers: &http::HeaderMap) -> bool {
    headers.get(http::header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

impl From<Routes> for Handler {
    fn from(routes: Routes) -> Self {
        let routes = routes.prepare();
        Self::new(move |request| Box::pin(routes.clone().oneshot(request)))
    }
}

impl From<axum::Router> for Handler {
    fn from(router: axum::Router) -> Self {
        Routes::from(router).into()
    }
}

impl tower_service::Service<Request<Body>> for Handler {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        self.handle(request)
    }
}
