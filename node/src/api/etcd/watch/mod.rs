//! Watch: the asynchronous part, on top of [`holdfast_store::watch`].
//!
//! ```text
//!   client <--> ClientStream <--> Session <--> WatchStream, hub, state
//!                    ^
//!                    '-- while this member is degraded --> Relay <--> Session of an upstream
//! ```
//!
//! Responses are built only when the client reads, and the watchers' queues are bounded.

mod memory;
mod relay;
mod requests;
mod session;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, TryStreamExt as _};
use holdfast_base::env::sometimes;
use holdfast_base::memory::Reservation;
use holdfast_base::metrics::RpcKind::BidiStream;
use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::watch_server::Watch;
use holdfast_proto::etcdserverpb::{WatchRequest, WatchResponse};
use holdfast_proto::reason::Reason;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Request, Response, Status, Streaming};

use self::memory::{WatcherMemory, response_bytes};
use self::relay::{Relay, Relayed};
use self::requests::Requests;
use self::session::{Session, SessionStep};
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, RequiredRole, RpcMethod, requires_leader};
use crate::api::proxy::{Proxy, ProxyClient};
use crate::api::wire::response_stream::streamed;
use crate::api::wire::transport;
use crate::api::{ApiOptions, grpc_status, route};
use crate::health::Health;
use crate::net;

/// Minimum time between two attempts to move a stream to an upstream.
const MOVE_INTERVAL: Duration = Duration::from_millis(500);

pub struct WatchService {
    context: ApiContext,
    proxy: Arc<Proxy>,
    watch: RpcMethod,
    progress_interval: Duration,
    /// Start of the progress clock.
    epoch: rt::Instant,
    stopping: TerminationSignal,
}

impl WatchService {
    pub fn new(context: &ApiContext, proxy: &Arc<Proxy>, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            proxy: Arc::clone(proxy),
            watch: context.rpc(BidiStream, "etcdserverpb.Watch", "Watch").require_role(RequiredRole::Nothing),
            progress_interval: options.watch_progress_interval,
            epoch: rt::now(),
            stopping: TerminationSignal::new(context, options),
        }
    }
}

impl Watch for WatchService {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let (call_record, stream_caller) = self.watch.open_stream(&request).await?;
        let (metadata, extensions, requests) = request.into_parts();
        let watcher_memory = Arc::new(Mutex::new(WatcherMemory::new(net::call_memory(&extensions))));
        let requests = requests.inspect_ok({
            let memory = Arc::clone(&watcher_memory);
            move |request| memory.lock().record_request(request)
        });
        let requests = Requests::new(requests.map_err(transport::with_grpc_go_text));
        let requires_leader = requires_leader(&metadata);
        let mut stream = ClientStream {
            session: Session::new(self, stream_caller, &metadata, requests),
            client: self.proxy.client(metadata.as_ref(), &extensions),
            relay: None,
            relay_memory: net::call_memory(&extensions),
            should_move: upstream_after(self.context.health(), std::future::ready(())),
        };
        let (mut stopping, waiting_memory) = (self.stopping.with_demotion(), net::call_memory(&extensions));
        let context = self.context.clone();
        Ok(streamed(async_stream::stream! {
            // Outside the loop, because they would subscribe again for every event.
            let mut stopped = std::pin::pin!(stopping.shutdown_requested());
            let mut detached = std::pin::pin!(context.health().wait_for(Condition::Detached));
            let failed = loop {
                // A stream that always has events would never end by itself, and the shutdown would wait for it.
                let next = tokio::select! {
                    biased;
                    status = &mut stopped => Err(status),
                    () = &mut detached => Err(route::detached(context.member())),
                    next = stream.next() => next,
                };
                match next {
                    Ok(responses) => {
                        // The first is encoded at once. The others wait here if the client does not read.
                        waiting_memory.raise_to(responses.iter().skip(1).map(response_bytes).sum());
                        for response in responses {
                            watcher_memory.lock().record_response(&response);
                            yield Ok(stream.session.complete_header(response));
                        }
                        waiting_memory.set(0);
                    }
                    Err(status) => break status,
                }
            };
            // A client that disconnects is not an error.
            let is_hung_up = failed.code() == tonic::Code::Cancelled;
            call_record.finish((!is_hung_up).then_some(&failed));
            yield Err(as_resumable(failed, requires_leader));
        }))
    }
}

/// Replaces passing errors after which etcd's Go client would end its watches for good.
fn as_resumable(status: Status, requires_leader: bool) -> Status {
    if grpc_status::is_overloaded(&status) {
        grpc_status::lagging()
    } else if !requires_leader && Reason::NoLeader.is_whole_text(status.message()) {
        grpc_status::leaderless()
    } else {
        status
    }
}

/// Resolves after `delay`, when this member has an upstream.
fn upstream_after(health: &Arc<Health>, delay: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    let health = health.clone();
    delay.then(|()| async move { health.wait_for_upstream().await }).boxed()
}

/// The stream of a client of this member, whichever member has its watchers.
struct ClientStream {
    session: Session,
    client: Option<ProxyClient>,
    /// Set while an upstream has the watchers.
    relay: Option<Relay>,
    /// The gRPC library keeps a buffer for the largest relayed response.
    relay_memory: Reservation,
    should_move: BoxFuture<'static, ()>,
}

impl ClientStream {
    async fn next(&mut self) -> Result<Vec<WatchResponse>, Status> {
        loop {
            if let Some(relay) = &mut self.relay {
                match Box::pin(relay.next(&mut self.session.requests)).await? {
                    Relayed::Response(response) => {
                        self.relay_memory.raise_to(response.encoded_len());
                        let revision = response.header.as_ref().map_or(0, |header| header.revision);
                        self.session.context.reads().record_proxied_revision(Revision(revision));
                        return Ok(vec![response]);
                    }
                    Relayed::Position(position) => self.session.resume(&position),
                }
                sometimes!(WatchReturned);
                self.relay = None;
                self.relay_memory.set(0);
            }
            let damage = match self.session.next(&mut self.should_move).await? {
                SessionStep::Responses(responses) => return Ok(responses),
                SessionStep::Interrupted => None,
                SessionStep::Damaged(status) => Some(status),
            };
            self.relay = Box::pin(self.move_to_upstream()).await;
            self.should_move = upstream_after(self.session.context.health(), rt::sleep(MOVE_INTERVAL));
            // A stream that cannot move must not stay silent.
            let stalled = self.session.context.health().wait_until_stalled().now_or_never();
            if let (Some(status), None) = (damage.or(stalled.map(|()| grpc_status::lagging())), &self.relay) {
                return Err(status);
            }
        }
    }

    async fn move_to_upstream(&mut self) -> Option<Relay> {
        let (client, context) = (self.client.as_ref()?, self.session.context.clone());
        for upstream in context.health().upstreams().await {
            if let Some(relay) = Relay::open(context.health(), client, upstream, self.session.position()).await {
                sometimes!(WatchProxied);
                self.session.suspend();
                return Some(relay);
            }
        }
        None
    }
}
