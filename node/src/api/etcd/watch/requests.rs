//! The requests of a watch stream, of which a limit may delay the first.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::WatchRequest;
use tonic::Status;

use crate::member::Deadline;

/// They never end: a client that has closed its side may still receive.
pub(super) struct Requests {
    incoming: BoxStream<'static, Result<WatchRequest, Status>>,
    /// Later requests wait behind it, because clients match the responses to their requests by order.
    delayed: Option<(WatchRequest, Deadline)>,
}

pub(super) struct NextRequest {
    pub request: WatchRequest,
    /// It has passed the limits already.
    pub was_delayed: bool,
}

impl Requests {
    pub fn new(incoming: impl Stream<Item = Result<WatchRequest, Status>> + Send + 'static) -> Self {
        Self { incoming: incoming.fuse().boxed(), delayed: None }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<NextRequest, Status> {
        if let Some((_, until)) = self.delayed.as_ref().filter(|(_, until)| !until.is_expired()) {
            rt::sleep(until.remaining()).await;
        }
        if let Some((request, _)) = self.delayed.take() {
            return Ok(NextRequest { request, was_delayed: true });
        }
        match self.incoming.next().await {
            Some(request) => Ok(NextRequest { request: request?, was_delayed: false }),
            None => std::future::pending().await,
        }
    }

    /// Puts the last request back.
    pub fn delay(&mut self, request: WatchRequest, delay: Duration) {
        self.delayed = Some((request, Deadline::after(delay)));
    }
}
