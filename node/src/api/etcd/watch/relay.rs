//! Both ends of a watch stream that has moved to an upstream.
//!
//! ```text
//!   degraded member                         upstream
//!   position ------------------------------> resumes the watchers
//!   requests ------------------------------>
//!            <------------------------------ responses
//!   end of requests (recovered) ----------->
//!   resumes  <------------------------------ position
//! ```
//!
//! If the upstream fails, the position is lost. Then the stream ends with `Unavailable`, and the client resumes its
//! watches as after the loss of any member.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::etcdserverpb::WatchRequest;
use holdfast_proto::peer::proxied_watch_request::Step as Sent;

use crate::health::Health;
pub(super) use holdfast_proto::peer::proxied_watch_response::Step as Relayed;
use holdfast_proto::peer::{ProxiedWatchRequest, ProxiedWatchResponse, WatchPosition, proxy_client, proxy_server};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::WatchService;
use super::requests::Requests;
use super::session::{Session, SessionStep};
use crate::api::grpc_status;
use crate::api::proxy::ProxyClient;
use crate::api::wire::response_stream::streamed;

/// How long an upstream may be silent while a stream moves there or back.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The degraded member's end.
pub(super) struct Relay {
    /// `None` once the stream was called back.
    requests: Option<mpsc::Sender<Sent>>,
    responses: Streaming<ProxiedWatchResponse>,
    should_return: BoxFuture<'static, ()>,
}

impl Relay {
    /// `None` if the upstream did not take the stream.
    pub async fn open(
        health: &Arc<Health>,
        client: &ProxyClient,
        upstream: MemberId,
        position: WatchPosition,
    ) -> Option<Self> {
        let (requests, queued) = mpsc::channel(1);
        requests.try_send(Sent::Position(position)).ok()?;
        let queued = ReceiverStream::new(queued).map(|step| ProxiedWatchRequest { step: Some(step) });
        // As for clients, a response has a whole revision of any size.
        let mut proxy = proxy_client::ProxyClient::new(client.channel(upstream)).max_decoding_message_size(usize::MAX);
        let responses = rt::timeout(MOVE_TIMEOUT, proxy.watch(queued)).await.ok()?.ok()?.into_inner();
        let health = health.clone();
        let should_return = async move { health.wait_until_no_upstream(upstream).await }.boxed();
        Some(Self { requests: Some(requests), responses, should_return })
    }

    /// Passes the client's requests on until there is a response.
    pub async fn next(&mut self, from_client: &mut Requests) -> Result<Relayed, Status> {
        let message = loop {
            let Some(to_upstream) = &self.requests else {
                break rt::timeout(MOVE_TIMEOUT, self.responses.message()).await.unwrap_or(Ok(None));
            };
            tokio::select! {
                biased;
                () = &mut self.should_return => self.requests = None,
                Err(status) = forward(from_client, to_upstream) => return Err(status),
                message = self.responses.message() => break message,
            }
        };
        message?.and_then(|message| message.step).ok_or_else(grpc_status::upstream_lost)
    }
}

/// Takes a request only when it can be sent, so that dropping this future loses none.
async fn forward(from_client: &mut Requests, to_upstream: &mpsc::Sender<Sent>) -> Result<(), Status> {
    while let Ok(permit) = to_upstream.reserve().await {
        permit.send(Sent::Request(from_client.next().await?.request));
    }
    Ok(())
}

/// The upstream's end.
impl proxy_server::Proxy for WatchService {
    type WatchStream = BoxStream<'static, Result<ProxiedWatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<ProxiedWatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (call_record, stream_caller) = self.watch.open_stream(&request).await?;
        let (metadata, _, mut messages) = request.into_parts();
        let Some(Sent::Position(position)) = messages.message().await?.and_then(|message| message.step) else {
            return Err(Status::invalid_argument("holdfast: proxied watch without a position"));
        };
        let (end, mut ended) = oneshot::channel();
        let mut session = Session::new(self, stream_caller, &metadata, Requests::new(client_requests(messages, end)));
        session.resume(&position);
        let mut stopping = self.stopping.clone();
        let steps = async_stream::stream! {
            let last = loop {
                match stopping.or_stopped(session.next(&mut ended)).await {
                    Ok(SessionStep::Responses(responses)) => {
                        for response in responses {
                            yield Ok(Relayed::Response(response));
                        }
                    }
                    Ok(SessionStep::Interrupted) => break Ok(Relayed::Position(session.position())),
                    Ok(SessionStep::Damaged(status)) | Err(status) => break Err(status),
                }
            };
            call_record.finish(last.as_ref().err());
            yield last;
        };
        Ok(streamed(steps.map(|step| step.map(|step| ProxiedWatchResponse { step: Some(step) }))))
    }
}

/// Drops `end` when the session polls for a request after the last one. It has answered all of them by then.
fn client_requests(
    mut messages: Streaming<ProxiedWatchRequest>,
    end: oneshot::Sender<()>,
) -> impl futures::Stream<Item = Result<WatchRequest, Status>> {
    async_stream::try_stream! {
        while let Some(message) = messages.message().await? {
            if let Some(Sent::Request(request)) = message.step {
                yield request;
            }
        }
        drop(end);
    }
}
