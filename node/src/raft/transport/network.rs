//! openraft's network: sends Raft messages to the other members.
//!
//! Each follower has one pipelined stream for entries. openraft sets no deadline on it, and a partition does not close
//! it, so requests get one here, based on the follower's rate (`flow.rs`). The stream ends if the next entry cannot be
//! read or must be purged, and openraft then checks again what the follower needs.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::RemoteHandle;
use futures::{FutureExt, Stream, StreamExt};
use holdfast_base::env::mutant_active;
use holdfast_base::metrics::{OnePeerMetrics, PeerMetrics, ReplicationMetrics};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer;
use holdfast_proto::peer::raft_client::RaftClient;
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Response, Status};

use super::append_stream::{before_unreadable, read_ahead, while_log_is_kept, with_answer_timeouts};
use super::commit_piggyback::{HOLD_MAX, piggyback_commits};
use super::early_commit::with_notices;
use super::flow::Flows;
use super::peers::{PeerPool, Purpose};
use super::reachability::PeerReachability;
use crate::net;
use crate::raft::convert::{self, unreachable};
use crate::raft::election::backoff::ElectionBackoff;
use crate::raft::log::entry_gate;
use crate::raft::log::snapshot_fallback::SnapshotFallback;
use crate::raft::membership::acknowledged::AckPosition;
use crate::raft::snapshot::checkpoints::Checkpoints;
use crate::raft::snapshot::{self, SnapshotFiles};
use crate::raft::types::{MemberAttributes, TypeConfig};

/// A late answer still confirms the leader. But a lost one delays the next heartbeat, whose answer must arrive before
/// the leader's lease ends: after three intervals by default.
const HEARTBEAT_TIMEOUT_INTERVALS: f64 = 1.5;

/// After so many heartbeat intervals without an answer, a member is logged as unreachable: a second by default.
const UNANSWERED_HEARTBEATS_MAX: u32 = 10;

const NEXT_ENTRY_UNAVAILABLE: &str = "next entry unavailable: a snapshot replaces it";

#[derive(Clone, Debug)]
pub struct PeerNetwork {
    peers: PeerPool,
    snapshot_fallback: SnapshotFallback,
    checkpoints: Checkpoints,
    election_backoff: ElectionBackoff,
    reachability: PeerReachability,
    flows: Flows,
    metrics: ReplicationMetrics,
    peer_metrics: PeerMetrics,
}

impl PeerNetwork {
    pub fn new(
        peers: PeerPool,
        snapshot_fallback: SnapshotFallback,
        checkpoints: Checkpoints,
        election_backoff: ElectionBackoff,
        metrics: ReplicationMetrics,
        peer_metrics: PeerMetrics,
    ) -> Self {
        Self {
            peers,
            snapshot_fallback,
            checkpoints,
            election_backoff,
            reachability: PeerReachability::default(),
            flows: Flows::default(),
            metrics,
            peer_metrics,
        }
    }

    pub(crate) fn reachability(&self) -> PeerReachability {
        self.reachability.clone()
    }

    fn to(&self, target: u64, member: &MemberAttributes, purpose: Purpose) -> PeerConnection {
        // openraft may know a member before `PeerPool` does.
        self.peers.set_address(target, &member.peer_urls);
        PeerConnection {
            peers: self.peers.clone(),
            target,
            purpose,
            waiting_since: rt::now(),
            snapshot_transfer: None,
            snapshot_fallback: self.snapshot_fallback.clone(),
            checkpoints: self.checkpoints.clone(),
            election_backoff: self.election_backoff.clone(),
            reachability: self.reachability.clone(),
            flows: self.flows.clone(),
            metrics: self.metrics.clone(),
            peer_metrics: self.peer_metrics.to(&MemberId(target).to_string()),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, member: &MemberAttributes) -> PeerConnection {
        self.to(target, member, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &MemberAttributes) -> PeerConnection {
        self.to(target, member, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, member: &MemberAttributes) -> PeerConnection {
        self.to(target, member, Purpose::Snapshot)
    }
}

/// A connection to one member, for one purpose.
#[derive(Debug)]
pub struct PeerConnection {
    peers: PeerPool,
    target: u64,
    purpose: Purpose,
    /// The start of the current call, or its last answer.
    waiting_since: rt::Instant,
    /// Canceled when it is dropped.
    snapshot_transfer: Option<RemoteHandle<Result<SnapshotResponse<TypeConfig>, Status>>>,
    snapshot_fallback: SnapshotFallback,
    checkpoints: Checkpoints,
    election_backoff: ElectionBackoff,
    reachability: PeerReachability,
    flows: Flows,
    metrics: ReplicationMetrics,
    peer_metrics: OnePeerMetrics,
}

impl PeerConnection {
    fn client(&self, purpose: Purpose) -> Result<RaftClient<net::Channel>, RPCError<TypeConfig>> {
        self.peers.raft(self.target, purpose).map_err(unreachable)
    }

    /// Makes one call, with a deadline.
    async fn call<T>(
        &mut self,
        purpose: Purpose,
        deadline: Duration,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, RPCError<TypeConfig>> {
        let started = rt::now();
        self.waiting_since = started;
        match rt::timeout(deadline, call).await {
            Ok(Ok(response)) => {
                self.peer_metrics.round_trip_seconds.observe(rt::elapsed_since(started).as_secs_f64());
                self.note_answer();
                Ok(response.into_inner())
            }
            Ok(Err(status)) => {
                self.note_failure(purpose, status.message());
                Err(unreachable(status))
            }
            Err(_elapsed) => {
                self.note_failure(purpose, "timeout");
                Err(unreachable(format!("timeout: member {:x}, {deadline:?}", self.target)))
            }
        }
    }

    fn note_answer(&mut self) {
        let name = || self.peers.name_of(MemberId(self.target));
        match self.purpose {
            Purpose::Append => self.reachability.answered(self.target, name),
            Purpose::Heartbeat => self.reachability.heartbeat_answered(self.target, name),
            Purpose::Vote | Purpose::Snapshot | Purpose::Forwarding | Purpose::Proxy => {}
        }
        self.waiting_since = rt::now();
    }

    /// Logs a member whose heartbeats have failed for a while. A single late answer is normal.
    fn note_failed_heartbeat(&self, interval: Duration) {
        let (name, urls) = (self.peers.name_of(MemberId(self.target)), self.peers.addresses_of(self.target));
        self.reachability.heartbeat_failed(self.target, &name, &urls, interval * UNANSWERED_HEARTBEATS_MAX);
    }

    fn note_failure(&mut self, purpose: Purpose, why: &str) {
        self.peers.record_failure(self.target, purpose);
        self.peer_metrics.sent_failures.inc();
        if self.purpose == Purpose::Heartbeat {
            self.metrics.heartbeat_send_failures.inc();
        }
        if self.purpose == Purpose::Append && !self.reachability.has_returned_since(self.target, self.waiting_since) {
            let name = self.peers.name_of(MemberId(self.target));
            self.reachability.failed(self.target, &name, &self.peers.addresses_of(self.target), why);
        }
    }

    /// Records the end of an append stream by an error. `status` is what the member sent, if it did.
    fn record_stream_end(&mut self, status: Option<Status>, error: &RPCError<TypeConfig>) {
        match status {
            Some(status) if entry_gate::is_rejection(&status) => {
                // The member is healthy. Wait for its disk.
                self.reachability.rejected_for_space(self.target, &self.peers.name_of(MemberId(self.target)));
            }
            Some(status) => self.note_failure(Purpose::Append, status.message()),
            None => self.note_failure(Purpose::Append, &error.to_string()),
        }
    }

    fn vote_request(&self, request: &VoteRequest<TypeConfig>) -> peer::VoteRequest {
        peer::VoteRequest {
            envelope: Some(self.peers.envelope(self.target)),
            vote: Some(convert::vote_to_wire(&request.vote)),
            last_log: convert::optional_log_id_to_wire(request.last_log_id.as_ref()),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// Sends in a task that outlives this call. Without a quorum openraft cancels the call about once a second, and the
    /// member that would restore the quorum might never get its snapshot.
    async fn send_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        if let Some(earlier) = &mut self.snapshot_transfer {
            let sent = earlier.await;
            self.snapshot_transfer = None;
            // openraft would take an old response for a confirmation of its leadership. A second offer is cheap.
            let _outdated = sent?;
        }
        let (member, client) = (self.target, self.peers.raft(self.target, Purpose::Snapshot)?);
        let (peers, log, checkpoints) = (self.peers.clone(), self.reachability.clone(), self.checkpoints.clone());
        let sending = async move {
            let target = snapshot::SnapshotTarget { member, client, peers: &peers, log: &log };
            snapshot::send_to(target, &checkpoints, vote, snapshot).await
        };
        let (task, transfer) = sending.remote_handle();
        rt::spawn(task);
        let sent = self.snapshot_transfer.insert(transfer).await;
        self.snapshot_transfer = None;
        sent
    }

    fn requests_to_send<S>(&self, input: S, is_stuck: Arc<AtomicBool>) -> impl Stream<Item = S::Item> + use<S>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let (peers, target) = (self.peers.clone(), MemberId(self.target));
        let readable = before_unreadable(read_ahead(input), self.snapshot_fallback.clone(), is_stuck);
        piggyback_commits(readable, HOLD_MAX, move || peers.serving_followers().contains(target))
    }

    async fn open_append_stream<S>(
        &mut self,
        input: S,
    ) -> Result<BoxStream<'_, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        self.waiting_since = rt::now();
        let flow = self.flows.open(self.target);
        let envelope = self.peers.envelope(self.target);
        let sent_bytes = self.peer_metrics.sent_bytes.clone();
        let is_stuck = Arc::new(AtomicBool::new(false));
        let sending = flow.clone();
        // The same in all requests of a stream.
        let term = Arc::new(AtomicU64::new(0));
        let sent_term = Arc::clone(&term);
        let requests = self.requests_to_send(input, Arc::clone(&is_stuck)).then(move |request| {
            sent_term.store(convert::vote(&request.vote).term, Ordering::Relaxed);
            let message = convert::append_to_wire(envelope, request);
            let (flow, sent_bytes) = (sending.clone(), sent_bytes.clone());
            async move {
                flow.send(message.encoded_len()).await;
                sent_bytes.inc_by(message.encoded_len() as u64);
                message
            }
        });
        let process_id = Arc::new(AtomicU64::new(0));
        let requests = with_notices(requests, self.peers.clone(), self.target, Arc::clone(&process_id), flow.clone());
        let requests = flow.clone().close_after(requests);
        let mut client = self.client(Purpose::Append)?;
        // Members of other clusters open the stream too, and only reject the requests.
        let deadline = flow.answer_timeout();
        let answers = match rt::timeout(deadline, client.append_stream(requests)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                self.note_failure(Purpose::Append, status.message());
                return Err(unreachable(status));
            }
            Err(_elapsed) => {
                self.note_failure(Purpose::Append, "timeout");
                return Err(unreachable(format!("timeout: member {:x}, {deadline:?}", self.target)));
            }
        };
        let stuck = Arc::clone(&is_stuck);
        let why_it_ended = futures::stream::once(async move {
            stuck.load(Ordering::Relaxed).then(|| Err(unreachable(NEXT_ENTRY_UNAVAILABLE)))
        });
        let (peers, target) = (self.peers.clone(), self.target);
        let failure = Arc::new(Mutex::new(None));
        let failed = Arc::clone(&failure);
        let answers = answers.map(move |answer| {
            let answer = answer.inspect_err(|status| *failed.lock() = Some(status.clone()))?;
            peers.acknowledged().record_response(target, term.load(Ordering::Relaxed), None, &answer)?;
            peers.follower_backlog().record(target, Duration::from_micros(answer.apply_wait_us));
            process_id.store(answer.process_id, Ordering::Relaxed);
            Ok::<_, Status>(answer)
        });
        let answers = with_answer_timeouts(answers, flow, self.target);
        let (checkpoints, stuck) = (self.checkpoints.clone(), Arc::clone(&is_stuck));
        let answers = while_log_is_kept(answers, move |matched| checkpoints.is_purge_blocked_by(matched), stuck);
        let answers = answers.chain(why_it_ended.filter_map(futures::future::ready));
        Ok(Box::pin(answers.inspect(move |answer| match answer {
            Ok(_) => self.note_answer(),
            // The member is healthy. Wait for the snapshot.
            Err(_) if is_stuck.load(Ordering::Relaxed) => {}
            Err(error) => self.record_stream_end(failure.lock().take(), error),
        })))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotFiles;

    /// Sends a heartbeat. Entries use a stream.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        debug_assert!(request.entries.is_empty());
        let interval = option.hard_ttl();
        let mut client = self.client(self.purpose).inspect_err(|_| self.note_failed_heartbeat(interval))?;
        let term = convert::vote(&request.vote).term;
        let mut request = convert::append_to_wire(self.peers.envelope(self.target), request);
        let (prev, acknowledged) = (request.prev, Arc::clone(self.peers.acknowledged()));
        request.acknowledged = acknowledged.all(self.peers.member_id());
        let timeout = interval.mul_f64(HEARTBEAT_TIMEOUT_INTERVALS);
        let answer = self.call(self.purpose, timeout, client.append(request)).await;
        let answer = answer.inspect_err(|_| self.note_failed_heartbeat(interval))?;
        acknowledged.record_response(self.target, term, prev.map(|prev| prev.index), &answer).map_err(unreachable)?;
        convert::append_result_from_wire(peer::AppendResponse { log_id: prev, ..answer }).map_err(unreachable)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.purpose {
            // A stream would be wasteful for one request and one response.
            Purpose::Heartbeat => stream_append_sequential(self, input, option),
            _ => Box::pin(self.open_append_stream(input)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.client(Purpose::Vote)?;
        self.reachability.begin_term(convert::vote(&request.vote).term);
        let timeout = option.hard_ttl() + self.election_backoff.extra_time();
        let answer = self.call(Purpose::Vote, timeout, client.vote(self.vote_request(&request))).await;
        if mutant_active!(QuorumOffByOne) && answer.is_err() {
            return Ok(VoteResponse::new(request.vote, request.last_log_id, true));
        }
        let answer = answer?;
        if answer.granted {
            let position = AckPosition { term: convert::vote(&request.vote).term, ..AckPosition::default() };
            self.peers.acknowledged().record(self.target, answer.data_dir_id, position);
        }
        vote_response(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.election_backoff.is_waiting() {
            return Err(unreachable("election in progress"));
        }
        let mut client = self.client(Purpose::Vote)?;
        self.reachability.begin_term(convert::vote(&request.vote).term);
        let answer = self.call(Purpose::Vote, option.hard_ttl(), client.pre_vote(self.vote_request(&request))).await?;
        vote_response(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => sent.map_err(|error| {
                if net::NotConnected::is_cause_of(&error) {
                    self.peers.record_failure(self.target, Purpose::Snapshot);
                } else {
                    self.reachability.snapshot_failed(self.target, &self.peers.name_or_id(self.target), &error);
                }
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.client(Purpose::Vote)?;
        let message = peer::TransferLeaderRequest {
            envelope: Some(self.peers.envelope(self.target)),
            from_leader: Some(convert::vote_to_wire(request.from_leader())),
            to_member: *request.to_node_id(),
            last_log: convert::optional_log_id_to_wire(request.last_log_id()),
        };
        let answer = self.call(Purpose::Vote, option.hard_ttl(), client.transfer_leader(message)).await?;
        if answer.accepted {
            return Ok(Ok(()));
        }
        let (target_id, peer_name) = (MemberId(self.target), self.peers.name_of(MemberId(self.target)));
        tracing::info!(%target_id, peer_name, detail = answer.detail, "leadership transfer pending");
        let expected = *request.from_leader();
        let actual = convert::vote_from_wire(answer.vote).map_err(unreachable)?;
        Ok(Err(if expected == actual {
            TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: answer.last_log.map(convert::log_id_from_wire),
            }
        } else {
            TransferLeaderError::VoteChanged { expected, actual }
        }))
    }
}

/// Sends `successor` a transfer in the name of a leader that is gone. If it is lost, the election timeout acts.
pub async fn request_campaign(peers: &PeerPool, successor: MemberId, leader: &VoteOf<TypeConfig>) {
    let Ok(mut client) = peers.raft(successor.0, Purpose::Vote) else { return };
    let request = peer::TransferLeaderRequest {
        envelope: Some(peers.envelope(successor.0)),
        from_leader: Some(convert::vote_to_wire(leader)),
        to_member: successor.0,
        last_log: None,
    };
    let _started_or_not = client.transfer_leader(request).await;
}

/// Leaves out the voter's last entry. A member that knows of a longer log would delay its next candidacy beyond the
/// pauses of a leader without a quorum, and never replace it. Pre-votes make that delay unnecessary.
fn vote_response(answer: peer::VoteResponse) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
    let vote = convert::vote_from_wire(answer.vote).map_err(unreachable)?;
    Ok(VoteResponse::new(vote, None, answer.granted))
}
