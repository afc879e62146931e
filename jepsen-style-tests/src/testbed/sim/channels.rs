//! The channels of clients, and wrappers that change their calls.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_client::{Connector, Login};
use holdfast_node::net::{self, Channel, Dialer};
use holdfast_proto::etcdserverpb::AuthenticateRequest;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use http::{HeaderValue, Request};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{ServiceExt as _, service_fn};

/// For the Rust client, whose endpoints are then client URLs.
pub(super) struct UrlConnector;

impl Connector for UrlConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let url = address.to_owned();
        Box::pin(async move { Ok(net::connect(&url, &Dialer::default()).expect("a well-formed address")) })
    }
}

/// A login that all clients of a cluster share.
pub(super) struct Session {
    login: Login,
    token: Mutex<Option<HeaderValue>>,
}

impl Session {
    pub fn new(login: Login) -> Arc<Self> {
        Arc::new(Self { login, token: Mutex::default() })
    }

    /// Adds the token to each call. A call with an invalid token fails, and the next one logs in again.
    pub fn wrap(self: Arc<Self>, channel: Channel) -> Channel {
        Channel::new(service_fn(move |mut request: Request<Body>| {
            let (session, channel) = (Arc::clone(&self), channel.clone());
            async move {
                if let Some(token) = session.token(channel.clone()).await {
                    request.headers_mut().insert("token", token);
                }
                let response = channel.oneshot(request).await?;
                if Status::from_header_map(response.headers()).is_some_and(|it| it.code() == Code::Unauthenticated) {
                    *session.token.lock() = None;
                }
                Ok(response)
            }
        }))
    }

    /// `None` also while authentication is off.
    async fn token(&self, channel: Channel) -> Option<HeaderValue> {
        if self.token.lock().is_none() {
            let request = AuthenticateRequest { name: self.login.user.clone(), password: self.login.password.clone() };
            let response = AuthClient::new(channel).authenticate(request).await.ok()?;
            *self.token.lock() = response.get_ref().token.parse().ok();
        }
        self.token.lock().clone()
    }
}

/// Sends nothing while `check` fails.
pub fn check_calls(
    channel: Channel,
    check: impl Fn() -> Result<(), Status> + Clone + Send + Sync + 'static,
) -> Channel {
    Channel::new(service_fn(move |request: Request<Body>| {
        let (checked, channel) = (check(), channel.clone());
        async move {
            checked?;
            channel.oneshot(request).await
        }
    }))
}

/// `change` gets the path of the call and each part of its response, which has whole messages. An error ends the call.
pub fn change_responses(
    channel: Channel,
    change: impl Fn(&str, Bytes) -> Result<Bytes, Status> + Clone + Send + Sync + 'static,
) -> Channel {
    Channel::new(service_fn(move |request: Request<Body>| {
        let (path, channel, change) = (request.uri().path().to_owned(), channel.clone(), change.clone());
        async move {
            let (head, body) = channel.oneshot(request).await?.into_parts();
            let frames = futures::StreamExt::map(BodyStream::new(body), move |frame| {
                let mut frame = frame?;
                if let Some(data) = frame.data_mut() {
                    *data = change(&path, data.clone())?;
                }
                Ok::<_, Status>(frame)
            });
            Ok(http::Response::from_parts(head, Body::new(StreamBody::new(frames).boxed_unsync())))
        }
    }))
}
