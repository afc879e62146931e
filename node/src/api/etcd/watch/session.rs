//! A watch stream that is served from this member's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use holdfast_base::rt;
use holdfast_base::types::{Condition, KeyRange, Priority, Revision};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchRequest, WatchResponse};
use holdfast_proto::peer::WatchPosition;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::auth::{self, Caller, KeyRequest};
use holdfast_store::watch::{Step, StreamOptions, WatchError, WatchId, WatchStream, watched_range};
use prost::Message;
use tokio::sync::Notify;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::WatchService;
use super::requests::{NextRequest, Requests};
use crate::api::call::{ApiContext, RpcMethod, StreamCaller, requires_leader};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::{ClientKind, route};
use crate::member::Deadline;

/// Progress notices are spread over this fraction of the interval.
const JITTER_DIVISOR: u64 = 10;
/// Watchers authorized again before other tasks run: a stream may have 100,000.
const CHECKS_BETWEEN_YIELDS: usize = 100;
/// How far back a new watcher may start while history is switched off. Enough for a client that reconnects.
const RECENT_REVISIONS: i64 = 1000;
/// A stalled member waits this long for a step, after which the stream could move to an upstream.
const STALLED_STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Watchers that have lost their permission, each with its cancellation. `None` if the last step has canceled it.
type Revoked = BTreeMap<i64, Option<WatchResponse>>;

/// So that clients that reconnected together are not notified together.
fn with_jitter(interval: Duration) -> Duration {
    let spread_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX) / JITTER_DIVISOR;
    if spread_ms == 0 { interval } else { interval + Duration::from_millis(rt::random_u64() % spread_ms) }
}

pub(super) struct Session {
    pub context: ApiContext,
    pub requests: Requests,
    rpc: RpcMethod,
    epoch: rt::Instant,
    stream_caller: StreamCaller,
    /// Watchers to authorize again when users, roles or switches change.
    authorized_watches: BTreeMap<i64, AuthorizedWatch>,
    /// Such changes at the last check. `None` if another member made that check.
    checked_auth_changes: Option<u64>,
    /// `None` only while another thread uses them.
    watchers: Option<WatchStream>,
    woken: Arc<Notify>,
    /// Set if the client requires a leader.
    requires_leader: bool,
    client_kind: ClientKind,
}

#[derive(Clone)]
struct AuthorizedWatch {
    keys: KeyRange,
    caller: Caller,
}

/// Why [`Session::next`] returned. In each case [`Session::position`] is exact.
pub(super) enum SessionStep {
    Responses(Vec<WatchResponse>),
    Interrupted,
    /// The events of a watcher are in a damaged part of the state.
    Damaged(Status),
}

impl Session {
    pub fn new(
        service: &WatchService,
        stream_caller: StreamCaller,
        metadata: &MetadataMap,
        requests: Requests,
    ) -> Self {
        let context = &service.context;
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let options = StreamOptions::new(context.member().limits(), with_jitter(service.progress_interval));
        let watchers = context.member().hub().open(options, Arc::new(move || wake.notify_one()));
        watchers.set_client(stream_caller.to_watch_client());
        Self {
            context: context.clone(),
            requests,
            rpc: service.watch.clone(),
            epoch: service.epoch,
            stream_caller,
            authorized_watches: BTreeMap::new(),
            checked_auth_changes: Some(context.member().access_changes()),
            watchers: Some(watchers),
            woken,
            requires_leader: requires_leader(metadata),
            client_kind: ClientKind::of(metadata.as_ref()),
        }
    }

    /// Waits for the next responses, or until `interrupt` resolves. If this future is dropped, the stream must end.
    ///
    /// It is built for every event, so its rare paths are boxed.
    pub async fn next(&mut self, mut interrupt: impl Future + Unpin) -> Result<SessionStep, Status> {
        let responses = loop {
            if futures::poll!(&mut interrupt).is_ready() {
                return Ok(SessionStep::Interrupted);
            }
            if self.context.member().store().is_different() {
                return Ok(SessionStep::Damaged(grpc_status::state_corrupt()));
            }
            // So that watchers can be created and canceled on a busy stream.
            if let Some(request) = self.requests.next().now_or_never() {
                break Box::pin(self.handle(request?)).await?;
            }
            if let Some(revoked) = self.recheck_access().await? {
                break revoked.into_values().flatten().collect();
            }
            let wake_at = match self.step().await {
                Ok(Step::Responses(responses)) => break self.without_revoked(responses).await?,
                Ok(Step::Reading) => continue,
                Ok(Step::Idle { wake_at }) => wake_at,
                Err(status) if self.context.record_damage(&status) => return Ok(SessionStep::Damaged(status)),
                Err(status) => return Err(status),
            };
            let alarm = sleep_or_pending(wake_at.map(|at| at.saturating_sub(rt::elapsed_since(self.epoch))));
            let leader_lost = self.context.health().wait_for(Condition::LeaderLost);
            let request = tokio::select! {
                biased;
                () = leader_lost, if self.requires_leader => return Err(grpc_status::no_leader()),
                request = self.requests.next() => request?,
                () = self.woken.notified() => continue,
                _ = &mut interrupt => return Ok(SessionStep::Interrupted),
                () = alarm => continue,
            };
            break Box::pin(self.handle(request)).await?;
        };
        for canceled in responses.iter().filter(|response| response.canceled) {
            self.authorized_watches.remove(&canceled.watch_id);
        }
        Ok(SessionStep::Responses(responses))
    }

    /// Where another member continues this stream.
    pub fn position(&mut self) -> WatchPosition {
        let mut position = self.watchers().position();
        for watcher in &mut position.watchers {
            let authorized =
                watcher.request.as_ref().and_then(|request| self.authorized_watches.get(&request.watch_id));
            watcher.caller = authorized.and_then(|watch| watch.caller.to_wire());
        }
        position
    }

    /// Drops the watchers, which another member serves now.
    pub fn suspend(&mut self) {
        self.watchers().clear();
        self.authorized_watches.clear();
    }

    /// Continues a stream of another member. Its watchers are authorized again before their next event.
    pub fn resume(&mut self, position: &WatchPosition) {
        let now = rt::elapsed_since(self.epoch);
        self.watchers().resume(position, now);
        let authorized = position.watchers.iter().filter_map(|watcher| {
            let (request, caller) = (watcher.request.as_ref()?, Caller::from_wire(watcher.caller.as_ref()));
            Some((request.watch_id, AuthorizedWatch { keys: watched_range(request), caller }))
        });
        self.authorized_watches = authorized.collect();
        self.checked_auth_changes = None;
    }

    fn watchers(&mut self) -> &mut WatchStream {
        self.watchers.as_mut().expect("the thread for reads has returned them")
    }

    async fn step(&mut self) -> Result<Step, Status> {
        let (reads, now) = (self.context.reads(), || rt::elapsed_since(self.epoch));
        match self.watchers.as_mut().and_then(|watchers| reads.try_step_watchers(watchers, now)) {
            Some(step) => Ok(step?),
            None => Box::pin(self.step_in_pool()).await,
        }
    }

    /// Requests wait meanwhile. Otherwise a stream with frequent ones would always lose its place in the queue.
    async fn step_in_pool(&mut self) -> Result<Step, Status> {
        let (context, now) = (&self.context, || rt::elapsed_since(self.epoch));
        // The watchers cannot move while a thread has them, so the client must resume them.
        let stalled = async {
            rt::sleep(STALLED_STEP_TIMEOUT).await;
            context.health().wait_until_stalled().await;
        };
        let leader_lost = self.context.health().wait_for(Condition::LeaderLost);
        tokio::select! {
            biased;
            step = context.reads().step_watchers(&mut self.watchers, Priority::P1, now) => Ok(step?),
            () = leader_lost, if self.requires_leader => Err(grpc_status::no_leader()),
            () = stalled => Err(grpc_status::lagging()),
        }
    }

    /// A step may wait for a thread, and then take events that were written after a permission was revoked.
    async fn without_revoked(&mut self, responses: Vec<WatchResponse>) -> Result<Vec<WatchResponse>, Status> {
        Ok(match self.recheck_access().await? {
            Some(revoked) => replace_revoked(responses, &revoked),
            None => responses,
        })
    }

    async fn handle(
        &mut self,
        NextRequest { request, was_delayed }: NextRequest,
    ) -> Result<Vec<WatchResponse>, Status> {
        if !was_delayed {
            self.rpc.record_request_bytes(request.encoded_len());
        }
        let deadline = Deadline::after_ms(self.context.member().limits().request_deadline_ms);
        let keys = match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => Some(watched_range(create)),
            Some(RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_)) | None => None,
        };
        let permitted = match &keys {
            Some(keys) => self.stream_caller.authorize(&auth::required_access(KeyRequest::Watch(keys)), deadline).await,
            None => Ok(Caller::Anonymous),
        };
        let permitted =
            permitted.and_then(|caller| Ok((if was_delayed { None } else { self.admit(&request, &caller)? }, caller)));
        let engine = self.context.member().store().engine();
        let now = rt::elapsed_since(self.epoch);
        let caller = match permitted {
            Ok((None, caller)) => caller,
            Ok((Some(delay), _)) => {
                self.requests.delay(request, delay);
                return Ok(Vec::new());
            }
            // Clients resume a stream, but not a canceled watcher.
            Err(status) if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) => return Err(status),
            Err(rejected) => return Ok(vec![self.watchers().reject(&go_status_text(&rejected), &engine).or_status()?]),
        };
        let reply: Result<_, WatchError> = self.watchers().handle(request, &engine, now);
        let reply = reply.or_status()?;
        if let (Some(keys), Some(created)) = (keys, reply.as_ref().filter(|reply| reply.created && !reply.canceled)) {
            self.authorized_watches.insert(created.watch_id, AuthorizedWatch { keys, caller });
        }
        Ok(reply.into_iter().collect())
    }

    /// Applies switches and limits to a new watcher. Returns how long a limit delays it.
    fn admit(&self, request: &WatchRequest, caller: &Caller) -> Result<Option<Duration>, Status> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return Ok(None) };
        let context = &self.context;
        let needs = || auth::required_access(KeyRequest::Watch(&watched_range(create)));
        route::check_keys_are_here(context, self.client_kind, caller, needs)?;
        if let Some(switch) = context.member().switched_off(Feature::WatchHistory)
            && (1..context.member().revision()?.0 - RECENT_REVISIONS).contains(&create.start_revision)
        {
            return Err(context.admission().reject_by_switch(&switch, Priority::P2).into());
        }
        let tenants = context.admission().find_tenants(caller, needs);
        Ok(tenants.map_err(|error| context.admission().count_rejection(error, Priority::P1))?.reserve())
    }

    /// Cancels watchers that lost read permission, or whose keys have moved. Events after the change have not been
    /// sent yet.
    async fn recheck_access(&mut self) -> Result<Option<Revoked>, Status> {
        let changes = Some(self.context.member().access_changes());
        if changes == self.checked_auth_changes {
            return Ok(None);
        }
        Box::pin(self.reauthorize_all(changes)).await
    }

    async fn reauthorize_all(&mut self, changes: Option<u64>) -> Result<Option<Revoked>, Status> {
        // The member that had the stream may know of permissions that this one has not applied.
        let mut may_be_stale = self.checked_auth_changes.is_none();
        let mut revoked = Revoked::new();
        for (number, (id, AuthorizedWatch { keys, caller })) in self.authorized_watches.clone().into_iter().enumerate()
        {
            if number % CHECKS_BETWEEN_YIELDS == CHECKS_BETWEEN_YIELDS - 1 {
                rt::yield_now().await;
            }
            let needs = auth::required_access(KeyRequest::Watch(&keys));
            if may_be_stale && self.context.authenticator().reauthorize(&caller, &needs).is_err() {
                let context = &self.context;
                context.reads().read_barrier(Deadline::after_ms(context.member().limits().request_deadline_ms)).await?;
                may_be_stale = false;
            }
            let rejected = match self.stream_caller.reauthorize(&caller, &needs) {
                Ok(()) if self.client_kind == ClientKind::Migration => continue,
                Ok(()) => match route::reject_by_split(self.context.member(), &keys) {
                    Some(moved) => moved,
                    None => continue,
                },
                Err(status) if grpc_status::is_auth_failure(&status) => status,
                Err(unreadable) => return Err(unreadable),
            };
            let engine = self.context.member().store().engine();
            revoked.insert(id, self.watchers().revoke(WatchId(id), &go_status_text(&rejected), &engine).or_status()?);
        }
        self.checked_auth_changes = changes;
        Ok((!revoked.is_empty()).then_some(revoked))
    }

    /// Completes the response header, keeping its revision.
    pub fn complete_header(&mut self, mut response: WatchResponse) -> WatchResponse {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        response.header = Some(self.context.member().header_at(Revision(revision)));
        let key = response.events.first().and_then(|event| event.kv.as_ref()).map_or(&[][..], |kv| &kv.key);
        self.stream_caller.record_response(key, &response);
        response
    }
}

/// Leaves only one cancellation of each revoked watcher. Those come first, because a progress notice of the stream
/// would cover the dropped events.
fn replace_revoked(responses: Vec<WatchResponse>, revoked: &Revoked) -> Vec<WatchResponse> {
    let (of_revoked, others): (Vec<_>, Vec<_>) =
        responses.into_iter().partition(|it| revoked.contains_key(&it.watch_id));
    let canceled_by_step = of_revoked.into_iter().filter(|response| response.canceled);
    revoked.values().flatten().cloned().chain(canceled_by_step).chain(others).collect()
}

/// Formats a status like grpc-go: clients search etcd's responses for this text.
fn go_status_text(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

async fn sleep_or_pending(after: Option<Duration>) {
    match after {
        Some(after) => rt::sleep(after).await,
        None => futures::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_watcher_gets_no_events_even_if_the_step_has_canceled_it() {
        let events = |watch_id| WatchResponse { watch_id, events: vec![Default::default()], ..Default::default() };
        let canceled = |watch_id| WatchResponse { watch_id, canceled: true, ..Default::default() };
        let revoked = Revoked::from([(2, Some(canceled(2))), (3, None)]);
        let sent = replace_revoked(vec![events(1), events(2), events(3), canceled(3)], &revoked);
        assert_eq!(sent, [canceled(2), canceled(3), events(1)]);
    }
}
