//! Calls with one request and a stream of responses, and every method that the agent does not know.
//!
//! Responses are read from the member only when the application reads, so a slow one needs no buffer here.

use bytes::Bytes;
use futures::future::ready;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_client::relay::{self, Expect, ReadKind, Resumption, StreamKind, Upstream};
use holdfast_client::retry::{FailureKind, classify};
use holdfast_proto::etcdserverpb::RangeStreamResponse;
use holdfast_proto::reason::{Origin, Reason};
use holdfast_proto::v3electionpb::LeaderResponse;
use tonic::{Extensions, Response, Status, Streaming};

use crate::methods::{RANGE, Stream};
use crate::range_position::RangePosition;
use crate::service::{AgentCall, request_failure};
use crate::{Messages, decode, encode, unary};

/// What was delivered, and so how another member continues.
enum Position {
    Range {
        position: RangePosition,
        skipped: i64,
    },
    /// With the revision of the last proclamation.
    Observe(i64),
    Health,
    Read,
    Once,
}

struct ResumedStream {
    call: AgentCall,
    request: Bytes,
    position: Position,
    resumption: Resumption,
    has_delivered: bool,
    is_complete: bool,
}

pub(crate) async fn serve(call: &AgentCall, method: Stream, request: Bytes) -> Result<Response<Messages>, Status> {
    let position = match method {
        Stream::Range => Position::Range { position: RangePosition::new(decode(request.clone())?), skipped: 0 },
        Stream::Observe => Position::Observe(0),
        Stream::Health => Position::Health,
        Stream::Read => Position::Read,
        Stream::Once => Position::Once,
    };
    let memory = call.agent.limits.reserve_memory(request.len());
    let resumption = call.caller.resumption();
    let mut stream =
        ResumedStream { call: call.clone(), request, position, resumption, has_delivered: false, is_complete: false };
    let mut upstream = tokio::select! {
        biased;
        opened = stream.open() => opened?,
        ended = call.ended() => {
            return Err(if method == Stream::Once { relay::outcome_unknown(ended.message()) } else { ended });
        }
    };
    let metadata = upstream.metadata().clone();
    let messages = async_stream::try_stream! {
        let _memory = memory;
        while let Some(message) = stream.next(&mut upstream).await? {
            yield message;
        }
    };
    Ok(Response::from_parts(metadata, messages.boxed(), Extensions::new()))
}

/// Each request is a call of its own, because none depends on an earlier one.
pub(crate) fn serve_reflection(call: &AgentCall, requests: Streaming<Bytes>) -> Messages {
    let call = call.clone();
    let answer = move |request| {
        let call = call.clone();
        async move { Ok(call.caller.read(&call.path, ReadKind::Serializable, request).await?.message) }
    };
    requests.map_err(request_failure).and_then(answer).boxed()
}

impl ResumedStream {
    async fn open(&mut self) -> Result<Upstream, Status> {
        loop {
            let (kind, request) = match &mut self.position {
                Position::Range { position, skipped } => {
                    if let Some(read) = position.pinning_read() {
                        let answer = self.call.caller.read(&RANGE, unary::range_kind(&read), encode(&read)).await?;
                        position.pin(answer.header.unwrap_or_default().revision);
                    }
                    *skipped = position.delivered();
                    (StreamKind::Read, encode(&position.remainder()))
                }
                Position::Observe(_) => (StreamKind::Subscription, self.request.clone()),
                Position::Health | Position::Read => (StreamKind::Read, self.request.clone()),
                Position::Once => (StreamKind::Write, self.request.clone()),
            };
            match self.call.caller.open(&self.call.path, kind, stream::once(ready(request))).await {
                Ok(upstream) => {
                    // It may never have a message.
                    if kind == StreamKind::Subscription {
                        self.resumption.reset();
                    }
                    return Ok(upstream);
                }
                Err(failure) => self.prepare_retry(&failure).await?,
            }
        }
    }

    async fn next(&mut self, upstream: &mut Upstream) -> Result<Option<Bytes>, Status> {
        while !self.is_complete {
            let expect = match self.position {
                Position::Range { .. } => Expect::Answer,
                Position::Observe(_) | Position::Health => Expect::Event,
                Position::Read if !self.has_delivered => Expect::Answer,
                Position::Read | Position::Once => Expect::End,
            };
            match upstream.next(expect).await {
                Ok(Some(message)) => {
                    self.resumption.reset();
                    self.has_delivered = true;
                    if let Some(message) = self.deliver(message)? {
                        return Ok(Some(message));
                    }
                }
                Ok(None) => break,
                Err(failure) => {
                    self.prepare_retry(&failure).await?;
                    *upstream = self.open().await?;
                }
            }
        }
        Ok(None)
    }

    /// `None` for a message that the application has already.
    fn deliver(&mut self, message: Bytes) -> Result<Option<Bytes>, Status> {
        match &mut self.position {
            Position::Range { position, skipped } => {
                let mut response: RangeStreamResponse = decode(message.clone())?;
                let chunk = response.range_response.get_or_insert_default();
                position.deliver(chunk, *skipped);
                self.is_complete = chunk.header.is_some();
                Ok(Some(if self.is_complete { encode(&response) } else { message }))
            }
            Position::Observe(last) => {
                let revision = decode::<LeaderResponse>(message.clone())?.kv.map_or(0, |kv| kv.mod_revision);
                Ok((std::mem::replace(last, revision) != revision).then_some(message))
            }
            Position::Health | Position::Read | Position::Once => Ok(Some(message)),
        }
    }

    /// Whether a member has answered a method that etcd's clients do not call, so that none of them can repeat it.
    fn is_answer_to_own_client(&self, failure: &Status) -> bool {
        self.call.path.path().starts_with("/holdfast.v1.") && Origin::of(failure.message()) != Origin::Other
    }

    /// Waits for the next attempt, or fails with the status for the application.
    async fn prepare_retry(&mut self, failure: &Status) -> Result<(), Status> {
        let is_passing = relay::is_passing(failure);
        let can_retry = match &self.position {
            Position::Range { position, .. } if position.is_pinned() => match Reason::of(failure) {
                // The application has not chosen this revision.
                Some(Reason::FutureRevision) => true,
                Some(Reason::Compacted) => position.delivered() == 0,
                _ => is_passing,
            },
            Position::Range { .. } | Position::Observe(_) | Position::Health => is_passing,
            Position::Read => is_passing && !self.has_delivered,
            Position::Once => match classify(failure) {
                FailureKind::MaybeExecuted if !self.is_answer_to_own_client(failure) => {
                    return Err(relay::outcome_unknown(failure.message()));
                }
                kind => kind == FailureKind::NotExecuted && !self.has_delivered,
            },
        };
        let outlasts_outage = matches!(self.position, Position::Observe(_)) && !self.call.caller.requires_leader();
        if !can_retry || (self.resumption.is_overdue() && !outlasts_outage) {
            return Err(relay::for_caller(failure));
        }
        self.call.agent.limits.count_resumption(failure);
        self.resumption.back_off(failure).await;
        Ok(())
    }
}
