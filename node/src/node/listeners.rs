//! Binds and serves the ports. They are open before the data is; until then `node/startup/ports.rs` answers.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use holdfast_base::env::{DescriptorBudget, Halt};
use holdfast_base::metrics::ConnectionMetrics;
use holdfast_base::rt;
use holdfast_base::tls::{NodeTls, SelfSignedHosts, ServerTls};
use holdfast_base::types::{Limits, has_tls, unix_socket_path};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::StartError;
use crate::net;
use crate::node::settings::{Keepalive, Settings};

/// With a lower limit of open files, a member works but can serve few clients.
const OPEN_FILES_WARN_BELOW: u64 = 1024;
/// Interval of pings on idle connections of members, which themselves ping more often.
const PEER_PING_INTERVAL: Duration = Duration::from_secs(10);
const PEER_PING_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Listeners {
    pub client: Vec<net::BoundListener>,
    pub peer: Vec<net::BoundListener>,
    pub metrics: Vec<net::BoundListener>,
}

impl Listeners {
    pub async fn bind(settings: &Settings, tls: &NodeTls) -> Result<Self, StartError> {
        let (client, peer) = (tls.client(), tls.peer());
        Ok(Self {
            peer: bind_all(&settings.listen_peer_urls, peer.as_ref()).await?,
            client: bind_all(&settings.listen_client_urls, client.as_ref()).await?,
            metrics: bind_all(&settings.listen_metrics_urls, client.as_ref()).await?,
        })
    }
}

pub struct PortOptions {
    pub client: net::ServerOptions,
    pub peer: net::ServerOptions,
    pub metrics: net::ServerOptions,
}

impl PortOptions {
    /// Divides the file descriptors of this process between the ports, and warns if there are few.
    pub fn new(limits: &Limits, keepalive: Keepalive, metrics: &ConnectionMetrics) -> Self {
        let budget = DescriptorBudget::of_process();
        let wanted = limits.client_connections_max;
        let client_connections_max = wanted.unwrap_or(budget.client_connections).min(budget.client_connections_max);
        if budget.open_files_max < OPEN_FILES_WARN_BELOW || wanted.is_some_and(|wanted| wanted > client_connections_max)
        {
            tracing::warn!(
                open_files_max = budget.open_files_max,
                client_connections_max,
                doc = "docs/runbooks/machine.md#connection-limit",
                "open file limit low"
            );
        } else {
            tracing::info!(open_files_max = budget.open_files_max, client_connections_max, "connection limits");
        }
        let options = |port, connections_max, memory| net::ServerOptions {
            connections: net::Connections::new(connections_max, memory, metrics.of_port(port)),
            streams_max: limits.streams_max,
            ping_interval: keepalive.interval,
            ping_timeout: keepalive.timeout,
            windows: net::Windows::CLIENTS,
            is_peer_port: false,
        };
        let memory = &limits.memory;
        Self {
            client: options("client", client_connections_max, Some(net::PortMemory::of_clients(memory))),
            metrics: options("metrics", budget.metrics_connections, Some(net::PortMemory::of_metrics(memory))),
            peer: net::ServerOptions {
                streams_max: None,
                ping_interval: Some(PEER_PING_INTERVAL),
                ping_timeout: PEER_PING_TIMEOUT,
                windows: net::Windows::MEMBERS,
                is_peer_port: true,
                ..options("peer", budget.peer_connections, None)
            },
        }
    }
}

/// Servers that are being started.
pub struct ServerBuilder {
    halt: Halt,
    stops: Vec<oneshot::Sender<()>>,
    running: Vec<rt::JoinHandle<()>>,
}

pub struct RunningServers {
    stops: Mutex<Vec<oneshot::Sender<()>>>,
    done: Shared<BoxFuture<'static, ()>>,
}

impl RunningServers {
    /// Stops accepting requests. Requests in progress continue.
    pub fn stop_accepting(&self) {
        for stop in std::mem::take(&mut *self.stops.lock()) {
            // Fails if the server has already ended.
            let _ended = stop.send(());
        }
    }

    /// Stops accepting requests, and waits up to `drain` for those in progress. Returns whether all connections have
    /// closed. Others end with the process.
    pub async fn stop(&self, drain: Duration) -> bool {
        self.stop_accepting();
        rt::timeout(drain, self.done.clone()).await.is_ok()
    }
}

impl ServerBuilder {
    /// If a server ends before it is stopped, the node halts.
    pub fn new(halt: &Halt) -> Self {
        Self { halt: halt.clone(), stops: Vec::new(), running: Vec::new() }
    }

    /// Serves the same routes on all `listeners`.
    pub fn add_all(&mut self, listeners: Vec<net::BoundListener>, options: &net::ServerOptions, routes: &net::Handler) {
        for listener in listeners {
            self.add(listener, options.clone(), routes.clone());
        }
    }

    fn add(&mut self, listener: net::BoundListener, options: net::ServerOptions, routes: net::Handler) {
        let (stop, stopped) = oneshot::channel::<()>();
        self.stops.push(stop);
        let halt = self.halt.clone();
        self.running.push(self.halt.supervise_job("listener", async move {
            let was_stopped = AtomicBool::new(false);
            // A message and a dropped sender both mean stop.
            let stop = stopped.map(|_| was_stopped.store(true, Ordering::Relaxed));
            let served = net::serve(listener, routes, options, stop).await;
            match (served, was_stopped.load(Ordering::Relaxed)) {
                (Ok(()), true) => {}
                (Err(error), true) => tracing::warn!(%error, "listener shutdown failed"),
                (Ok(()), false) => halt.trigger("listener stopped unexpectedly"),
                (Err(error), false) => halt.trigger(&format!("listener stopped unexpectedly: {error}")),
            }
        }));
    }

    pub fn finish(self) -> RunningServers {
        let running = self.running;
        let done = async move {
            for server in running {
                // A failed server has already logged its error.
                let _ended = server.await;
            }
        };
        RunningServers { stops: Mutex::new(self.stops), done: done.boxed().shared() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListenAddress<'u> {
    Ip(SocketAddr),
    Unix(&'u Path),
}

/// One listener. Several URLs may name it, such as one with `http` and one with `https`.
#[derive(Debug)]
struct Binding<'u> {
    address: ListenAddress<'u>,
    urls: Vec<&'u str>,
}

impl Binding<'_> {
    /// Whether the machine may lack the address: `localhost` stands for `::1` only where that exists.
    fn is_optional(&self) -> bool {
        matches!(self.address, ListenAddress::Ip(SocketAddr::V6(_)))
            && self.urls.iter().all(|url| url.contains("://localhost:"))
    }

    fn tls(&self, tls: Option<&ServerTls>) -> Result<Option<ServerTls>, StartError> {
        let Some(url) = self.urls.iter().find(|url| has_tls(url)) else { return Ok(None) };
        let tls = tls.cloned().ok_or_else(|| StartError::NoCertificate { url: (*url).to_owned() })?;
        Ok(Some(if self.urls.iter().all(|url| has_tls(url)) { tls } else { tls.optional() }))
    }
}

/// Binds the addresses of `urls`. Those with `https` or `unixs` use `tls`.
pub async fn bind_all(urls: &[String], tls: Option<&ServerTls>) -> Result<Vec<net::BoundListener>, StartError> {
    let mut bindings: Vec<Binding<'_>> = Vec::new();
    for url in urls {
        for address in addresses_of(url).map_err(|source| StartError::Listen { url: url.clone(), source })? {
            match bindings.iter_mut().find(|binding| binding.address == address) {
                Some(binding) => binding.urls.push(url),
                None => bindings.push(Binding { address, urls: vec![url] }),
            }
        }
    }
    let mut listeners = Vec::new();
    for binding in bindings {
        let bound = match binding.address {
            ListenAddress::Ip(address) => net::bind(address, binding.tls(tls)?).await,
            ListenAddress::Unix(path) => net::bind_unix(path, binding.tls(tls)?).await,
        };
        match bound {
            Ok(listener) => listeners.push(listener),
            Err(error) if binding.is_optional() && error.kind() != io::ErrorKind::AddrInUse => {}
            Err(source) => return Err(StartError::Listen { url: binding.urls.join(","), source }),
        }
    }
    Ok(listeners)
}

/// Host names for self-signed certificates: all listen and advertised addresses.
pub fn self_signed_hosts(settings: &Settings) -> SelfSignedHosts {
    SelfSignedHosts {
        client: hosts_of(&[
            &settings.listen_client_urls,
            &settings.listen_metrics_urls,
            &settings.advertise_client_urls,
        ]),
        peer: hosts_of(&[&settings.listen_peer_urls, &settings.advertise_peer_urls]),
    }
}

fn hosts_of(urls: &[&[String]]) -> Vec<String> {
    let mut hosts: Vec<String> = Vec::new();
    for url in urls.iter().flat_map(|urls| urls.iter()) {
        let uri: Option<http::Uri> = url.parse().ok();
        let Some(host) = uri.as_ref().and_then(http::Uri::host) else { continue };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// `localhost` means the loopback addresses of IPv4 and IPv6, whatever the hosts file has: clients may use either.
fn addresses_of(url: &str) -> io::Result<Vec<ListenAddress<'_>>> {
    if let Some(path) = unix_socket_path(url) {
        return Ok(vec![ListenAddress::Unix(Path::new(path))]);
    }
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "expected an IP address or localhost, and a port");
    let authority = url.split_once("://").ok_or_else(invalid)?.1.trim_end_matches('/');
    if let Some(port) = authority.strip_prefix("localhost:") {
        let port: u16 = port.parse().map_err(|_| invalid())?;
        let loopback = [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
        return Ok(loopback.map(ListenAddress::Ip).into());
    }
    let mut address: SocketAddr = authority.parse().map_err(|_| invalid())?;
    if address.ip().is_unspecified() {
        // `[::]` is the same listener.
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    Ok(vec![ListenAddress::Ip(address)])
}
