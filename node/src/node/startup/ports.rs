//! Answers on the client ports before the node is open.
//!
//! Startup can take long (bootstrap quorum, log recovery). Meanwhile probes get "alive, not ready"; other requests wait
//! for a part of their deadline, up to `STARTUP_WAIT_MAX`.

use std::pin::Pin;
use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::response::{IntoResponse, Response as HttpResponse};
use futures::Stream;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::health_server::{Health, HealthServer};
use holdfast_proto::health::{HealthCheckRequest, HealthCheckResponse};
use holdfast_proto::peer::bootstrap_server::{BootstrapServer, SERVICE_NAME};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::router::{SwappableRouter, reject, reject_early_request};
use super::status::StartupStatus;
use crate::api::ClientKind;
use crate::node::bootstrap::service::BootstrapService;
use crate::{admin, net};

/// How long a request may wait for the node to open.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(5);
/// Requests wait for at most 1/n of their deadline, so that clients have time to try another member.
const STARTUP_WAIT_DIVISOR: u32 = 5;

/// The routes of the open node; `None` before.
type OpenRoutes = Option<net::Handler>;

/// Routers of the client and metrics ports, served from the start. Connections made early remain valid.
pub struct StartupPorts {
    clients: SwappableRouter,
    /// The routes of the client port until the node is open.
    early: axum::Router,
    metrics: SwappableRouter,
    opened: rt::watch::Sender<OpenRoutes>,
    status: StartupStatus,
}

impl StartupPorts {
    pub fn new() -> Self {
        let (opened, seen) = rt::watch::channel(None);
        let health = HealthServer::new(StartupHealth { opened: seen.clone() });
        let status = StartupStatus::default();
        let early = axum::Router::new().fallback(wait_until_open).with_state((seen, status.clone()));
        let shown = status.clone();
        let probes = admin::unready_routes(move || shown.message());
        let client = Routes::new(health).prepare().into_axum_router().merge(probes.clone()).fallback_service(early);
        Self {
            clients: SwappableRouter::with(client.clone()),
            early: client,
            metrics: SwappableRouter::with(probes.fallback(reject_early_request)),
            opened,
            status,
        }
    }

    /// The response to requests until the node is open.
    pub fn status(&self) -> &StartupStatus {
        &self.status
    }

    /// Serves Bootstrap on the client port too, or no longer.
    pub fn set_bootstrap(&self, service: Option<BootstrapServer<BootstrapService>>) {
        let (routes, path) = (self.early.clone(), format!("/{SERVICE_NAME}/{{method}}"));
        self.clients.replace(service.into_iter().fold(routes, |routes, service| routes.route_service(&path, service)));
    }

    pub fn client_routes(&self) -> net::Handler {
        self.clients.routes()
    }

    pub fn metrics_routes(&self) -> net::Handler {
        self.metrics.routes()
    }

    /// Switches to the node's routes, also for waiting requests.
    pub fn open(self, client: net::Handler, metrics: axum::Router) {
        self.clients.replace(client.clone());
        self.metrics.replace(metrics);
        // There may be no waiting request.
        let _no_receiver = self.opened.send(Some(client));
    }
}

async fn wait_until_open(
    State((opened, status)): State<(rt::watch::Receiver<OpenRoutes>, StartupStatus)>,
    request: HttpRequest,
) -> HttpResponse {
    net::set_call_under_way(request.extensions());
    match rt::timeout(wait_limit(&request), open(opened)).await {
        Ok(Some(routes)) => routes.handle(request.map(tonic::body::Body::new)).await.into_response(),
        // The node is not open in time, or failed to start.
        Ok(None) | Err(_) => reject(&request, &status, status.rejection()),
    }
}

fn wait_limit(request: &HttpRequest) -> Duration {
    let client_timeout = net::timeout_of(request.headers());
    let wait_max = STARTUP_WAIT_MAX.min(ClientKind::of(request.headers()).hold_max());
    client_timeout.map_or(wait_max, |requested| (requested / STARTUP_WAIT_DIVISOR).min(wait_max))
}

/// Resolves when the node is open, or to `None` if startup failed.
async fn open(mut opened: rt::watch::Receiver<OpenRoutes>) -> OpenRoutes {
    loop {
        let routes = opened.borrow_and_update().clone();
        if routes.is_some() || opened.changed().await.is_err() {
            return routes;
        }
    }
}

struct StartupHealth {
    opened: rt::watch::Receiver<OpenRoutes>,
}

fn not_serving() -> HealthCheckResponse {
    HealthCheckResponse { status: ServingStatus::NotServing.into() }
}

impl Health for StartupHealth {
    async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(not_serving()))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// The stream ends when the node is open. Clients then repeat the call and reach the node.
    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let opened = self.opened.clone();
        let answers = async_stream::stream! {
            yield Ok(not_serving());
            let _now_or_never = open(opened).await;
            yield Err(StartupStatus::default().rejection());
        };
        Ok(Response::new(Box::pin(answers)))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::metrics::ConnectionMetrics;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;

    use super::*;

    async fn serve(
        startup_ports: &StartupPorts,
        connections_max: usize,
    ) -> (std::net::SocketAddr, oneshot::Sender<()>) {
        let options = net::ServerOptions {
            is_peer_port: false,
            connections: net::Connections::new(connections_max, None, ConnectionMetrics::new().of_port("client")),
            streams_max: None,
            ping_interval: None,
            ping_timeout: Duration::from_secs(20),
            windows: net::Windows::CLIENTS,
        };
        let bound = net::bind(([127, 0, 0, 1], 0).into(), None).await.unwrap();
        let address = bound.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let routes = startup_ports.client_routes();
        rt::spawn(async move { net::serve(bound, routes, options, async { _ = stopped.await }).await.unwrap() });
        (address, stop)
    }

    /// The response of a member that never finishes startup, and its delay.
    async fn rejection(path: &str, headers: &[(&'static str, &'static str)]) -> (HttpResponse, Duration) {
        let (_starting, opened) = rt::watch::channel(None);
        let mut request = HttpRequest::new(axum::body::Body::empty());
        *request.uri_mut() = path.parse().unwrap();
        let headers = headers.iter().map(|(name, value)| (http::HeaderName::from_static(name), value.parse().unwrap()));
        request.headers_mut().extend(headers);
        let started = rt::now();
        let response = wait_until_open(State((opened, StartupStatus::default())), request).await;
        (response, rt::elapsed_since(started))
    }

    #[tokio::test]
    async fn early_request_is_rejected_well_before_its_deadline() {
        let grpc = ("content-type", "application/grpc");
        let (response, took) = rejection("/etcdserverpb.KV/Put", &[grpc, ("grpc-timeout", "1S")]).await;
        assert!(took >= Duration::from_millis(190) && took < Duration::from_millis(600), "{took:?}");
        assert_eq!(response.headers()["grpc-status"], "14");
        assert_eq!(response.headers()["grpc-message"], "etcdserver:%20no%20leader");
        // etcd's Go client repeats a write only after this text.
        let go = ("user-agent", "grpc-go/1.26.0");
        let (response, _) = rejection("/etcdserverpb.KV/Put", &[grpc, go, ("grpc-timeout", "100m")]).await;
        assert_eq!(response.headers()["grpc-message"], "there%20is%20no%20connection%20available");

        let (response, _) = rejection("/v3/kv/put", &[("grpc-timeout", "100m")]).await;
        assert_eq!(response.status(), http::StatusCode::SERVICE_UNAVAILABLE);
        let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
        assert!(body.starts_with(br#"{"error":"etcdserver: no leader"#) && body.ends_with(b"\"}"), "{body:?}");
    }

    #[tokio::test]
    async fn waiting_request_keeps_its_connection() {
        let startup_ports = StartupPorts::new();
        let (address, _stop) = serve(&startup_ports, 4).await;
        let mut early = TcpStream::connect(address).await.unwrap();
        early.write_all(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}").await.unwrap();
        // Until the server has received the request.
        rt::sleep(Duration::from_millis(100)).await;
        let mut silent = Vec::new();
        for _ in 0..20 {
            silent.push(TcpStream::connect(address).await.unwrap());
            rt::sleep(Duration::from_millis(5)).await;
        }
        let put = axum::routing::post(async |body: String| body + " was read");
        startup_ports.open(net::Handler::from(axum::Router::new().route("/v3/kv/put", put)), axum::Router::new());
        let mut answer = vec![0; 1024];
        let length = early.read(&mut answer).await.unwrap();
        let answer = String::from_utf8_lossy(&answer[..length]);
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("{} was read"), "{answer}");
    }
}
