//! Calls with one request and one response.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::BytesCodec;
use holdfast_proto::etcdserverpb::{ResponseHeader, TxnRequest};
use holdfast_proto::metadata::REQUIRE_LEADER;
use holdfast_proto::reason::Cause;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Response, Status};
use tower::ServiceExt as _;

use super::codec;
use super::{Caller, status};
use crate::call::{HasHeader, Route};
use crate::client::RequestSettings;
use crate::connection::endpoints::Target;
use crate::retry::RequestKind;
use crate::{Channel, Priority, Reason, rt};

/// A call ends a twentieth of its time before the caller's deadline, up to this long, so that the caller gets the
/// reason and not only its own timeout.
const ANSWER_MARGIN_MAX: Duration = Duration::from_millis(50);
/// Failures that a call keeps. Its error is one of the last.
const FAILURES_MAX: usize = 4;
/// The packages whose responses begin with a header.
const PATHS_WITH_HEADER: [&str; 4] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb.", "/holdfast.v1.GuardedKv/"];
/// The key of field 1, if that is a message.
const HEADER_KEY: u8 = 0x0a;

/// A call that may be repeated at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// Its response is small, so a late one means a slow member.
    Point,
    /// May take long.
    Range,
    /// Needs no quorum.
    Serializable,
    /// Renews a lease.
    Renewal,
}

/// The response of a member.
#[derive(Debug)]
pub struct Answer {
    /// Without that of HTTP and gRPC themselves.
    pub metadata: MetadataMap,
    /// Encoded.
    pub message: Bytes,
    /// The header in the message, for the methods of etcd.
    pub header: Option<ResponseHeader>,
}

impl HasHeader for Answer {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

struct Failed {
    /// For the caller.
    status: Status,
    /// Of the last attempts.
    failures: Vec<Status>,
}

/// Whether no branch of the transaction writes.
#[must_use]
pub fn is_read_only(txn: &TxnRequest) -> bool {
    crate::keys::txn::request_kind(txn) == RequestKind::Read
}

impl Caller {
    /// # Errors
    /// The rejection by a member, or the last failure at the deadline.
    pub async fn read(&self, path: &PathAndQuery, kind: ReadKind, request: Bytes) -> Result<Answer, Status> {
        let target = match kind {
            ReadKind::Point | ReadKind::Range => self.near_target(Target::Any).await,
            // At the leader a caller reads its own writes, as it would with one member. A zone gives that up.
            ReadKind::Serializable => self.near_target(Target::Leader).await,
            ReadKind::Renewal => Target::Leader,
        };
        let is_point_read = matches!(kind, ReadKind::Point | ReadKind::Renewal);
        let route = Route { target, is_point_read, is_serializable: kind == ReadKind::Serializable, ..Route::read() };
        let mut settings = self.client.settings.clone();
        if kind == ReadKind::Renewal {
            settings.priority = Some(Priority::P0);
            // Otherwise a member that is cut off would hold the renewal.
            require_leader(&mut settings);
        }
        self.send(path, route, settings, request).await.map_err(|failed| failed.status)
    }

    /// Sends a write of a method that takes an idempotency key. It is repeated after an unknown outcome only under a
    /// key that the cluster honours: the caller's, or a new one.
    ///
    /// # Errors
    /// As for [`read`](Self::read), or an [unknown outcome](super::outcome_unknown).
    pub async fn write(&self, path: &PathAndQuery, request: Bytes) -> Result<Answer, Status> {
        let route = Route { accepts_key: true, request_bytes: request.len(), ..Route::write() };
        self.send(path, route, self.client.settings.clone(), request).await.map_err(|failed| failed.status)
    }

    /// Sends a write whose second execution changes nothing, and is rejected with `if_repeated`. Returns `None` if that
    /// rejection follows an attempt without an answer. With `work_time`, a member may take that long.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    pub async fn write_idempotent(
        &self,
        path: &PathAndQuery,
        request: Bytes,
        if_repeated: Reason,
        work_time: Option<Duration>,
    ) -> Result<Option<Answer>, Status> {
        let route = Route { is_idempotent: true, ..Route::write() };
        let route = if work_time.is_some() { route.expensive(work_time) } else { route };
        let settings = RequestSettings { key: None, ..self.client.settings.clone() };
        let Failed { status, failures } = match self.send(path, route, settings, request).await {
            Ok(answer) => return Ok(Some(answer)),
            Err(failed) => failed,
        };
        let is_repeated = failures.iter().any(|failure| Reason::of(failure) == Some(if_repeated));
        if is_repeated && status::is_outcome_unknown(&status) { Ok(None) } else { Err(status) }
    }

    async fn send(
        &self,
        path: &PathAndQuery,
        mut route: Route,
        mut settings: RequestSettings,
        request: Bytes,
    ) -> Result<Answer, Failed> {
        settings.deadline = self.deadline.map(|end| end - (rt::time_until(end) / 20).min(ANSWER_MARGIN_MAX));
        route.fails_early |= self.requires_leader();
        if route.request_kind == RequestKind::Write && self.relay.lacks_quorum.load(Ordering::Relaxed) {
            // A member would hold the write until its deadline, and the caller would get an unknown outcome.
            require_leader(&mut settings);
        }
        let needs_quorum = !route.is_serializable;
        self.record_token_use();
        // The response of a write cannot be requested again.
        let limit = (route.request_kind == RequestKind::Read).then_some(&self.relay.response_limit);
        let client = self.client.with_settings(settings);
        let failures = Mutex::new(Vec::new());
        let (options, kept) = (&client.core.options, &failures);
        let attempt = move |mut channel: Channel, request: tonic::Request<Bytes>| async move {
            if let Some(limit) = limit.cloned() {
                channel =
                    Channel::new(channel.map_response(move |response: http::Response<Body>| response.map(&*limit)));
            }
            let mut grpc = codec::ready(channel, options).await?;
            let result = grpc.unary(request, path.clone(), BytesCodec).await;
            result.map(|response| to_answer(path, response)).inspect_err(|failure| {
                let mut failures = kept.lock();
                if failures.len() == FAILURES_MAX {
                    failures.remove(0);
                }
                failures.push(failure.clone());
            })
        };
        let result = client.unary(route, request, attempt).await;
        match &result {
            Ok(_) if needs_quorum => self.relay.lacks_quorum.store(false, Ordering::Relaxed),
            Err(error) if Cause::Error(Reason::NoLeader).is_in(&error.message()) => {
                self.relay.lacks_quorum.store(true, Ordering::Relaxed);
            }
            Ok(_) | Err(_) => {}
        }
        let failures = failures.into_inner();
        let answer = result.map_err(|error| Failed { status: status::from_error(&error, &failures), failures })?;
        if let Some(header) = &answer.header {
            self.relay.floor.lock().record(header, rt::Instant::now());
        }
        Ok(answer)
    }
}

/// A member without a leader then rejects the call at once.
fn require_leader(settings: &mut RequestSettings) {
    let metadata = Arc::make_mut(settings.metadata.get_or_insert_default());
    metadata.insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
}

fn to_answer(path: &PathAndQuery, response: Response<Bytes>) -> Response<Answer> {
    let metadata = codec::end_to_end(response.metadata());
    response.map(|bytes| {
        let has_header = PATHS_WITH_HEADER.iter().any(|prefix| path.path().starts_with(prefix));
        let header = bytes.strip_prefix(&[HEADER_KEY]).filter(|_| has_header);
        let header = header.and_then(|header| ResponseHeader::decode_length_delimited(header).ok());
        Answer { metadata, message: bytes, header }
    })
}
