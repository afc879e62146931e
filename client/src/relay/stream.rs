//! One stream to one member, and the pace at which a broken stream is opened again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use holdfast_proto::BytesCodec;
use holdfast_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use holdfast_proto::metadata::REQUIRE_LEADER;
use http::uri::PathAndQuery;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Status, Streaming};

use super::Caller;
use super::codec;
use crate::client_core::ClientCore;
use crate::connection::endpoints::{Claim, Connection, Endpoint, Target};
use crate::connection::silence::{self, Wait};
use crate::keys::watch::position::{self, Step};
use crate::retry::{self, Backoff};
use crate::rt;

/// Longest backoff between two attempts to open a stream.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// What a stream does, which decides where it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Changes nothing.
    Read,
    /// Reports changes, so it must end when its member has no leader.
    Subscription,
    /// May change something. It goes to the leader, and waits for that member's answer.
    Write,
}

/// What the reader of a stream waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// A message is due now. The stream fails as soon as its member is silent.
    Answer,
    /// A message may come at any time. The stream fails if its member is silent.
    Event,
    /// No other member can continue the stream, so it waits for a silent one.
    End,
}

/// The responses of one member. Dropping it cancels the call there.
pub struct Upstream {
    core: Arc<ClientCore>,
    slot: Arc<Endpoint>,
    connection: Connection,
    responses: Streaming<Bytes>,
    metadata: MetadataMap,
}

impl Caller {
    /// Makes one attempt to open a stream.
    ///
    /// # Errors
    /// The failure of this attempt. It needs [`for_caller`](super::for_caller) before the caller gets it.
    pub async fn open(
        &self,
        path: &PathAndQuery,
        kind: StreamKind,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Upstream, Status> {
        let core = &self.client.core;
        core.learn_roles(self.client.request_deadline()).await;
        let target = if kind == StreamKind::Write { Target::Leader } else { self.near_target(Target::Any).await };
        let slot = core.endpoints.pick(&target);
        let connected = core.quick_connection(&slot, self.client.request_deadline()).await;
        let connection = connected.map_err(|failure| core.check_for_switch(&slot, failure))?;

        let mut request = tonic::Request::new(requests);
        self.client.settings.insert_into(request.metadata_mut());
        if let Some(deadline) = self.deadline {
            request.set_timeout(rt::time_until(deadline));
        }
        if kind == StreamKind::Subscription {
            request.metadata_mut().insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
        }
        let opening = async {
            let mut grpc = codec::ready(connection.channel.clone(), &core.options).await?;
            grpc.streaming(request, path.clone(), BytesCodec).await
        };
        let expect = if kind == StreamKind::Write { Expect::End } else { Expect::Answer };
        let opened = wait_at(core, &slot, expect, opening).await;
        let response = opened.map_err(|failure| record_failure(core, &slot, &connection, failure))?;
        let metadata = codec::end_to_end(response.metadata());
        Ok(Upstream { core: Arc::clone(core), slot, connection, responses: response.into_inner(), metadata })
    }

    /// The state of a stream that has not failed yet.
    #[must_use]
    pub fn resumption(&self) -> Resumption {
        let timeout = self.client.core.options.request_timeout;
        Resumption { backoff: Backoff::new(BACKOFF_MAX), failing_since: None, timeout }
    }
}

impl Upstream {
    /// The metadata of the response.
    #[must_use]
    pub fn metadata(&self) -> &MetadataMap {
        &self.metadata
    }

    /// Whether the member's progress of a whole watch stream is known not to overtake events, as it can in old etcd.
    #[must_use]
    pub fn has_ordered_progress(&self) -> bool {
        matches!(self.slot.claim(), Claim::Primary { .. })
    }

    /// The next message, or `None` at the regular end. Cancel-safe.
    ///
    /// # Errors
    /// As for [`Caller::open`].
    pub async fn next(&mut self, expect: Expect) -> Result<Option<Bytes>, Status> {
        // Also while no answer is late: a member that is cut off answers at once, with old data.
        let _waiter = (expect == Expect::Answer).then(|| self.core.keep_pinging(&self.slot));
        let received = wait_at(&self.core, &self.slot, expect, self.responses.message()).await;
        received.map_err(|failure| self.record_failure(failure))
    }

    /// Records the header of a message, which shows that the member works, and may name a new leader.
    pub fn record_header(&self, header: Option<&ResponseHeader>) {
        self.core.update_topology(&self.slot, header);
    }

    /// Records a failure that a message has reported, so that the next stream may go elsewhere.
    #[must_use]
    pub fn record_failure(&self, failure: Status) -> Status {
        record_failure(&self.core, &self.slot, &self.connection, failure)
    }
}

async fn wait_at<T>(
    core: &Arc<ClientCore>,
    slot: &Arc<Endpoint>,
    expect: Expect,
    next: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match expect {
        Expect::Answer => core.unless_left(slot, Wait::Answer, next).await,
        Expect::Event => core.unless_left(slot, Wait::Event, next).await,
        Expect::End => next.await,
    }
}

fn record_failure(core: &Arc<ClientCore>, slot: &Endpoint, connection: &Connection, failure: Status) -> Status {
    core.record_failure(slot, connection, &failure);
    core.check_for_switch(slot, failure)
}

/// The failure, if a member has canceled a watch that another member or a later attempt could continue.
#[must_use]
pub fn passing_cancellation(canceled: &WatchResponse) -> Option<Status> {
    match position::canceled(canceled) {
        Step::Reopen(reason) => Some(Status::unavailable(reason)),
        Step::Created | Step::Deliver(_) | Step::Wait | Step::End(_) => None,
    }
}

/// The failures of a stream since its last success.
pub struct Resumption {
    backoff: Backoff,
    failing_since: Option<rt::Instant>,
    timeout: Duration,
}

impl Resumption {
    /// Records that the stream works.
    pub fn reset(&mut self) {
        self.backoff.reset();
        self.failing_since = None;
    }

    /// Whether the stream has failed for the client's `request_timeout`.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= self.timeout)
    }

    /// Waits until the next attempt may begin.
    pub async fn back_off(&mut self, failure: &Status) {
        let is_first = self.failing_since.is_none();
        self.failing_since.get_or_insert_with(rt::Instant::now);
        if !(is_first && silence::is_left(failure)) {
            rt::sleep(self.backoff.step().max(retry::retry_after(failure))).await;
        }
    }
}
