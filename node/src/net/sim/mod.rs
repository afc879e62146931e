//! gRPC over madsim's network, with one simulated connection per call.
//!
//! As with HTTP/2, calls do not block one another, dropping a response body resets the call, and partitions close
//! nothing, so callers need deadlines.

pub(super) mod link_faults;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_base::memory::Reservation;
use holdfast_base::metrics::PortMetrics;
use holdfast_base::rt;
use holdfast_base::tls::ServerTls;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt, StreamBody};
use madsim::net::{Endpoint, Receiver, Sender};
use rand::RngExt;
use tonic::Status;
use tonic::body::Body;

use self::link_faults::LinkFaults;
use super::{Channel, Handler, ServerOptions, Traffic};
use crate::net::Dialer;

/// How long a duplicate call waits for its response.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(5);

/// In the extensions of a request: the client reads the head of the response, and then nothing. Other calls have
/// no flow control.
#[derive(Clone, Copy)]
pub struct ClosedWindow;

/// A message on a simulated connection.
enum Frame {
    RequestHead { path: PathAndQuery, headers: http::HeaderMap, link_kind: LinkKind, is_window_closed: bool },
    ResponseHead(http::HeaderMap),
    Data(Bytes),
    Trailers(http::HeaderMap),
    End,
}

/// Whether a call is subject to link faults, which exist only between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkKind {
    Reliable,
    Faulty { caller: madsim::task::NodeId },
}

/// A frame, and when it arrives in simulation time.
struct DelayedFrame {
    frame: Frame,
    due: Duration,
}

fn unavailable(error: io::Error) -> Status {
    Status::unavailable(error.to_string())
}

/// Sends a frame, subject to link faults. After a final loss, the connection stays open but silent.
async fn send(sender: &Sender, frame: Frame, faults: Option<LinkFaults>) -> io::Result<()> {
    let due = match faults.map(|faults| faults.delay()) {
        None => Duration::ZERO,
        Some(Some(late)) => link_faults::simulation_time() + late,
        Some(None) => {
            futures::future::pending::<()>().await;
            Duration::MAX
        }
    };
    sender.send(Box::new(DelayedFrame { frame, due })).await
}

async fn receive(receiver: &mut Receiver) -> Result<Frame, Status> {
    let payload = receiver.recv().await.map_err(unavailable)?;
    let delayed = payload.downcast::<DelayedFrame>().map_err(|_| Status::internal("not one of our frames"))?;
    let early = delayed.due.saturating_sub(link_faults::simulation_time());
    if !early.is_zero() {
        madsim::time::sleep(early).await;
    }
    Ok(delayed.frame)
}

/// Sends a body frame by frame.
async fn send_body(mut body: Body, sender: Arc<Sender>, faults: Option<LinkFaults>) {
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return };
        let frame = match frame.into_data() {
            Ok(data) => Frame::Data(data),
            Err(frame) => Frame::Trailers(frame.into_trailers().unwrap_or_default()),
        };
        if send(&sender, frame, faults).await.is_err() {
            return;
        }
    }
    // Fails if the peer has disconnected.
    let _gone = send(&sender, Frame::End, faults).await;
}

/// Dropping the body drops `keep`, which resets the call.
fn receive_body<K: Send + 'static>(mut receiver: Receiver, keep: K) -> Body {
    let frames = async_stream::stream! {
        let _keep = keep;
        loop {
            match receive(&mut receiver).await {
                Ok(Frame::Data(data)) => yield Ok(http_body::Frame::data(data)),
                Ok(Frame::Trailers(trailers)) => yield Ok(http_body::Frame::trailers(trailers)),
                Ok(Frame::End) => break,
                Ok(Frame::RequestHead { .. } | Frame::ResponseHead(_)) => {
                    yield Err(Status::internal("a head inside a body"));
                    break;
                }
                Err(status) => {
                    yield Err(status);
                    break;
                }
            }
        }
    };
    Body::new(StreamBody::new(frames))
}

#[derive(Clone)]
struct Link {
    address: SocketAddr,
}

impl Link {
    async fn call(self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let faults = link_faults::for_request();
        let Some(rough) = faults else { return self.call_once(request, faults).await };
        rt::sleep(rough.reorder_delay()).await;
        let Some(late) = rough.duplicate_delay(request.uri().path()) else {
            return self.call_once(request, faults).await;
        };
        let (parts, body) = request.into_parts();
        let bytes = body.collect().await?.to_bytes();
        let request = || http::Request::from_parts(parts.clone(), Body::new(http_body_util::Full::new(bytes.clone())));
        let (copy, link) = (request(), self.clone());
        rt::spawn(async move {
            rt::sleep(late).await;
            // The caller gets the other copy's response.
            let _unheard = rt::timeout(DUPLICATE_TIMEOUT, link.call_once(copy, faults)).await;
        });
        self.call_once(request(), faults).await
    }

    async fn call_once(
        self,
        request: http::Request<Body>,
        faults: Option<LinkFaults>,
    ) -> Result<http::Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        let endpoint = Endpoint::connect(self.address).await.map_err(unavailable)?;
        let (sender, mut receiver) = match endpoint.connect1(self.address).await {
            Ok(connection) => connection,
            Err(error) => {
                // madsim rejects connections during a partition. Real packets may also vanish, so do both.
                if rt::rng().random_bool(0.5) {
                    futures::future::pending::<()>().await;
                }
                return Err(unavailable(error));
            }
        };
        let sender = Arc::new(sender);
        let path = parts.uri.path_and_query().cloned().ok_or_else(|| Status::internal("a request without a path"))?;
        let link_kind =
            if faults.is_some() { LinkKind::Faulty { caller: madsim::plugin::node() } } else { LinkKind::Reliable };
        let is_window_closed = parts.extensions.get::<ClosedWindow>().is_some();
        let head = Frame::RequestHead { path, headers: parts.headers, link_kind, is_window_closed };
        send(&sender, head, faults).await.map_err(unavailable)?;
        let upload = madsim::task::spawn(send_body(body, Arc::clone(&sender), faults)).cancel_on_drop();
        let Frame::ResponseHead(headers) = receive(&mut receiver).await? else {
            return Err(Status::internal("a response without a head"));
        };
        let mut response = http::Response::new(receive_body(receiver, (sender, upload, endpoint)));
        *response.headers_mut() = headers;
        Ok(response)
    }
}

impl tower_service::Service<http::Request<Body>> for Link {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().call(request))
    }
}

/// Without TLS, which does not affect a cluster's behaviour.
pub fn connect(url: &str, _dialer: &Dialer) -> Result<Channel, Status> {
    let authority = url.split("://").nth(1).unwrap_or(url);
    let address = authority
        .parse()
        .map_err(|error| Status::invalid_argument(format!("{url}: not a simulated address: {error}")))?;
    Ok(Channel::new(Link { address }))
}

/// Traffic never shares a connection.
pub fn connect_for(_traffic: Traffic, url: &str, dialer: &Dialer) -> Result<Channel, Status> {
    connect(url, dialer)
}

pub async fn get_page(url: &str, _dialer: &Dialer) -> Result<String, String> {
    Err(format!("{url}: simulated links carry only gRPC"))
}

/// Simulated members have addresses, not names.
#[derive(Clone, Debug, Default)]
pub struct Resolver;

impl Resolver {
    pub fn known(&self) -> BTreeMap<String, Vec<IpAddr>> {
        BTreeMap::new()
    }

    pub fn add_known(&self, _known: BTreeMap<String, Vec<IpAddr>>) {}
}

/// No limit, with one connection per call.
#[derive(Clone, Debug)]
pub struct Connections;

impl Connections {
    pub fn new(_connections_max: usize, _memory: Option<super::PortMemory>, _metrics: PortMetrics) -> Self {
        Self
    }
}

/// Without a connection limit, no connection is closed for others.
pub fn set_call_under_way(_extensions: &http::Extensions) {}

/// The memory of calls has no limit either.
pub fn call_memory(_extensions: &http::Extensions) -> Reservation {
    Reservation::default()
}

pub fn count_until_sent(_extensions: &http::Extensions, data: Bytes) -> Result<Bytes, Status> {
    Ok(data)
}

pub fn spawn_for_call(_extensions: &http::Extensions, task: BoxFuture<'static, ()>) {
    rt::spawn(task);
}

pub struct BoundListener {
    endpoint: Endpoint,
}

impl BoundListener {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }
}

/// Binds the port at `address`.
pub async fn bind(address: SocketAddr, _tls: Option<ServerTls>) -> io::Result<BoundListener> {
    Ok(BoundListener { endpoint: Endpoint::bind(address).await? })
}

/// The simulated network has no Unix sockets.
pub async fn bind_unix(_path: &std::path::Path, _tls: Option<ServerTls>) -> io::Result<BoundListener> {
    Err(io::ErrorKind::Unsupported.into())
}

async fn answer(handler: Handler, sender: Sender, mut receiver: Receiver) {
    let Ok(Frame::RequestHead { path, headers, link_kind, is_window_closed }) = receive(&mut receiver).await else {
        return;
    };
    let faults = if let LinkKind::Faulty { caller } = link_kind { link_faults::for_response(caller) } else { None };
    let mut request = http::Request::new(receive_body(receiver, ()));
    *request.method_mut() = http::Method::POST;
    *request.headers_mut() = headers;
    *request.uri_mut() = http::Uri::from(path);
    let sender = Arc::new(sender);
    let hung_up = Arc::clone(&sender);
    let work = async move {
        let Ok(response) = handler.handle(request).await;
        let (parts, body) = response.into_parts();
        if send(&sender, Frame::ResponseHead(parts.headers), faults).await.is_err() {
            return;
        }
        if !is_window_closed {
            send_body(body, Arc::clone(&sender), faults).await;
        }
        // Keep the stream open until the peer has read it.
        sender.closed().await;
    };
    futures::select_biased! {
        () = hung_up.closed().fuse() => {}
        () = Box::pin(work).fuse() => {}
    }
}

/// Serves until `stop` resolves.
pub async fn serve(
    bound: BoundListener,
    handler: Handler,
    _options: ServerOptions,
    stop: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let accept = async {
        loop {
            let (sender, receiver, _peer) = bound.endpoint.accept1().await?;
            rt::spawn(answer(handler.clone(), sender, receiver));
        }
    };
    futures::select_biased! {
        () = stop.fuse() => Ok(()),
        result = Box::pin(accept).fuse() => result,
    }
}
