//! A proxy: one listening port in front of one port of a node.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;

use super::connection::{self, Ends, ServeResult};
use super::{End, Port, Shared, dialler};
use crate::testbed::NodeIndex;

/// Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 4096;
/// After a failed accept, for example without free file descriptors, and while the node is down.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Proxy {
    node: NodeIndex,
    port: Port,
    at: SocketAddr,
    target: SocketAddr,
    links: Weak<Shared>,
    permits: Arc<Semaphore>,
    accepted: u64,
    connections: JoinSet<ServeResult>,
}

impl Proxy {
    pub(super) fn new(node: NodeIndex, port: Port, at: SocketAddr, target: SocketAddr, links: Weak<Shared>) -> Self {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { node, port, at, target, links, permits, accepted: 0, connections: JoinSet::new() }
    }

    pub(super) async fn run(mut self, mut news: watch::Receiver<u64>) {
        while let Some(there) = self.is_node_listening().await {
            if !there {
                // The port may be in use for a moment.
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if let Ok(listener) = TcpListener::bind(self.at).await {
                self.serve(listener, &mut news).await;
            }
        }
    }

    /// `None` if the links are gone.
    async fn is_node_listening(&self) -> Option<bool> {
        let is_open = self.links.upgrade()?.is_open(self.node);
        Some(is_open && TcpStream::connect(self.target).await.is_ok())
    }

    /// Closes the listener when the node is down, or its ports are closed.
    async fn serve(&mut self, listener: TcpListener, news: &mut watch::Receiver<u64>) {
        loop {
            tokio::select! {
                biased;
                changed = news.changed() => {
                    let is_open = self.links.upgrade().is_some_and(|links| links.is_open(self.node));
                    if changed.is_err() || !is_open {
                        self.connections.abort_all();
                        return;
                    }
                }
                Some(ended) = self.connections.join_next() => {
                    if matches!(ended, Ok(ServeResult::TargetDown)) {
                        return;
                    }
                }
                (accepted, permit) = accept(&listener, &self.permits) => match (accepted, permit) {
                    (Some((socket, from)), Some(permit)) => self.take(socket, from, permit),
                    _ => tokio::time::sleep(RETRY_INTERVAL).await,
                },
            }
        }
    }

    fn take(&mut self, socket: TcpStream, from: SocketAddr, permit: OwnedSemaphorePermit) {
        let Some(links) = self.links.upgrade() else { return };
        self.accepted += 1;
        let (number, at, node, port, target) = (self.accepted, self.at, End::Node(self.node), self.port, self.target);
        self.connections.spawn(async move {
            let _seat = permit;
            let Some(dialler) = connection_source(port, from, at, &links).await else {
                connection::reset(&socket);
                return ServeResult::Ended;
            };
            let ends = Ends {
                out: links.sender(dialler, node).subscribe(),
                back: links.sender(node, dialler).subscribe(),
                seeds: [links.seed_of(dialler, node, number), links.seed_of(node, dialler, number)],
            };
            drop(links);
            connection::serve(socket, target, ends).await
        });
    }
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> (Option<(TcpStream, SocketAddr)>, Option<OwnedSemaphorePermit>) {
    let permit = Arc::clone(permits).acquire_owned().await.ok();
    (listener.accept().await.ok(), permit)
}

/// `None` if the socket is closed.
async fn connection_source(port: Port, from: SocketAddr, at: SocketAddr, links: &Shared) -> Option<End> {
    match port {
        Port::Client => Some(End::Clients),
        Port::Peer => {
            let pids = links.pids.lock().clone();
            let response = tokio::task::spawn_blocking(move || dialler::find_dialler(from, at, &pids)).await;
            response.ok().flatten()
        }
    }
}
