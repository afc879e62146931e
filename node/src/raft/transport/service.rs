//! The `Raft` service of the peer protocol: Raft messages from other members.
//!
//! Rejects messages for another cluster or member: a node started on another cluster's address must not take part in
//! its elections.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::metrics::PeerMetrics;
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::MemberId;
use holdfast_proto::peer;
use holdfast_proto::peer::raft_server::Raft as RaftApi;
use holdfast_proto::peer::snapshot_request::Step;
use holdfast_store::wal::Wal;
use openraft::raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Request, Response, Status, Streaming};

use super::early_commit::EarlyCommits;
use super::flow::ANSWER_TIMEOUT;
use super::heartbeat;
use super::peers::PeerPool;
use crate::apply::{CommitIndex, CorruptEntries};
use crate::raft::election::suspicion::Suspicion;
use crate::raft::log::entry_gate::{self, EntryGate};
use crate::raft::log::fsync_monitor::FsyncMonitor;
use crate::raft::snapshot::checkpoints::{Checkpoints, Snapshot};
use crate::raft::snapshot::{self, IncomingSnapshot, SnapshotReceiver};
use crate::raft::types::{OpenraftVote, TypeConfig};
use crate::raft::{PeerError, Raft, Replica, convert};

/// The `Raft` service of one node.
pub struct RaftService {
    raft: Raft,
    peers: PeerPool,
    snapshot_receiver: SnapshotReceiver,
    /// The snapshot being received. A newer offer replaces it.
    transfer: Arc<Mutex<Option<IncomingSnapshot>>>,
    checkpoints: Checkpoints,
    log: Arc<Wal>,
    fsync_monitor: FsyncMonitor,
    committed: CommitIndex,
    corrupt_entries: CorruptEntries,
    entry_gate: EntryGate,
    suspicion: Arc<Suspicion>,
    metrics: PeerMetrics,
}

impl RaftService {
    pub fn new(replica: &Replica) -> Self {
        Self {
            raft: replica.raft.clone(),
            peers: replica.peers.clone(),
            snapshot_receiver: replica.snapshot_receiver.clone(),
            transfer: Arc::new(Mutex::new(None)),
            checkpoints: replica.checkpoints.clone(),
            log: Arc::clone(&replica.log),
            fsync_monitor: replica.fsync_monitor.clone(),
            committed: replica.committed.clone(),
            corrupt_entries: replica.corrupt_entries.clone(),
            entry_gate: replica.entry_gate.clone(),
            suspicion: Arc::clone(replica.suspicion()),
            metrics: replica.peer_metrics.clone(),
        }
    }

    fn data_dir_id(&self) -> u64 {
        self.peers.acknowledged().data_dir_id()
    }

    /// Rejects messages for other members, and all messages during shutdown: openraft would log an error for each.
    /// Returns the sender.
    fn admit(&self, envelope: Option<&peer::Envelope>) -> Result<MemberId, Status> {
        self.entry_gate.check_open()?;
        self.peers.check(envelope)
    }

    fn vote(&self) -> OpenraftVote {
        self.raft.server_metrics().borrow_watched().vote
    }

    /// Whether the offered position is durable here, and openraft would ignore the snapshot. A repaired state alone may
    /// be ahead of the log.
    fn covers(&self, own_checkpoint: &Snapshot, offer: &peer::SnapshotOffer) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        offer.last_log.map(convert::log_id_from_wire) <= committed.min(own_checkpoint.meta.last_log_id)
    }

    /// The appends of a stream, with their sizes. Its notices go to `early_commits`.
    fn appends_in(
        &self,
        messages: Streaming<peer::AppendRequest>,
        early_commits: EarlyCommits,
    ) -> impl Stream<Item = Result<(AppendEntriesRequest<TypeConfig>, usize), Status>> + use<> {
        let (peers, metrics) = (self.peers.clone(), self.metrics.clone());
        let decode = move |message: peer::AppendRequest| {
            let (sender, bytes) = (peers.check(message.envelope.as_ref())?, message.encoded_len());
            peers.record_leader_message(sender.0, message.vote.map_or(0, |vote| vote.term));
            metrics.received(&sender.to_string(), bytes as u64);
            let leader_synced = message.leader_synced;
            let request = convert::append_from_wire(message).map_err(invalid_message)?;
            let Some(last) = leader_synced else { return Ok(Some((request, bytes))) };
            early_commits.record_notice(request.vote, last.into());
            Ok(None)
        };
        let messages = messages.take_until(self.entry_gate.clone().closed());
        messages.filter_map(move |message| futures::future::ready(message.and_then(&decode).transpose()))
    }

    fn vote_request(&self, message: peer::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
        self.admit(message.envelope.as_ref())?;
        let mut request = VoteRequest::new(
            convert::vote_from_wire(message.vote).map_err(invalid_message)?,
            message.last_log.map(convert::log_id_from_wire),
        );
        if message.leadership_transfer {
            request.leadership_transfer_from = transferring_leader(&request.vote, self.vote());
        }
        Ok(request)
    }
}

/// This member's vote, if higher than the message's.
fn higher_vote(offered: &OpenraftVote, current: &OpenraftVote) -> Option<peer::Vote> {
    (current > offered).then(|| convert::vote_to_wire(current))
}

/// This member's leader, if it is the one that started the transfer to `candidate`. The target of a transfer campaigns
/// in the next term, and a term has only one leader.
fn transferring_leader(candidate: &OpenraftVote, current: OpenraftVote) -> Option<OpenraftVote> {
    (current.is_committed() && current.leader_id.term + 1 == candidate.leader_id.term).then_some(current)
}

/// The message is invalid.
fn invalid_message(error: io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// This node's Raft has stopped.
pub(crate) fn stopped(error: impl std::fmt::Display) -> Status {
    PeerError::NotRunning.attach_to(Status::unavailable(format!("member stopping: {error}")))
}

fn disk_failed(error: io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::InvalidData => invalid_message(error),
        io::ErrorKind::StorageFull => Status::resource_exhausted(format!("no space for snapshot: {error}")),
        io::ErrorKind::ResourceBusy => Status::unavailable(error.to_string()),
        _ => Status::internal(format!("snapshot write failed: {error}")),
    }
}

fn vote_response(response: &openraft::raft::VoteResponse<TypeConfig>, data_dir_id: u64) -> peer::VoteResponse {
    peer::VoteResponse {
        vote: Some(convert::vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last_log: convert::optional_log_id_to_wire(response.last_log_id.as_ref()),
        data_dir_id,
    }
}

impl RaftApi for RaftService {
    type FetchSnapshotStream = Pin<Box<dyn Stream<Item = Result<peer::SnapshotPart, Status>> + Send>>;
    type AppendStreamStream = Pin<Box<dyn Stream<Item = Result<peer::AppendResponse, Status>> + Send>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        self.entry_gate.check_open()?;
        let (data_dir_id, process_id) = (self.data_dir_id(), self.peers.process_id());
        let early_commits = EarlyCommits::new();
        let (rejection_sender, rejection) = tokio::sync::oneshot::channel();
        let mut rejected = Some(rejection_sender);
        // An invalid message ends the stream with an error, after the responses to earlier ones.
        let messages = self.appends_in(request.into_inner(), early_commits.clone());
        let (entry_gate, suspicion) = (self.entry_gate.clone(), Arc::clone(&self.suspicion));
        let messages = messages.then(move |message| {
            let (entry_gate, suspicion) = (entry_gate.clone(), Arc::clone(&suspicion));
            async move {
                let (request, bytes) = message?;
                suspicion.delay_entries_of(convert::vote(&request.vote)).await;
                entry_gate.admit_append(request.entries.len(), bytes).await?;
                Ok::<AppendEntriesRequest<TypeConfig>, Status>(request)
            }
        });
        let requests = messages.scan((), move |(), message| {
            let request = match message {
                Ok(request) => Some(request),
                Err(status) => {
                    if let Some(rejected) = rejected.take() {
                        // Fails if the stream was dropped.
                        let _dropped = rejected.send(status);
                    }
                    None
                }
            };
            futures::future::ready(request)
        });
        let (corrupt_entries, committed) = (self.corrupt_entries.clone(), self.committed.clone());
        let open_stream = self.suspicion.open_stream();
        let committing = early_commits.clone().run(self.raft.clone());
        let answers = self.raft.stream_append(Box::pin(requests)).then(move |result| {
            let _lives_with_the_stream = &open_stream;
            let (corrupt_entries, apply_wait_us) = (corrupt_entries.clone(), committed.apply_wait().as_micros() as u64);
            let early_commits = early_commits.clone();
            async move {
                let result = result.map_err(stopped)?;
                if let Ok(Some(matched)) = &result {
                    corrupt_entries.wait_whole_through(matched.index).await;
                    early_commits.record_acknowledgement(convert::log_id(matched));
                }
                let response = convert::append_result_to_wire(&result);
                Ok(peer::AppendResponse { data_dir_id, apply_wait_us, process_id, ..response })
            }
        });
        let last = futures::stream::once(rejection).filter_map(|reason| futures::future::ready(reason.ok().map(Err)));
        Ok(Response::new(Box::pin(answers.take_until(committing).chain(last))))
    }

    async fn append(&self, request: Request<peer::AppendRequest>) -> Result<Response<peer::AppendResponse>, Status> {
        let message = request.into_inner();
        let sender = self.admit(message.envelope.as_ref())?;
        self.peers.record_leader_message(sender.0, message.vote.map_or(0, |vote| vote.term));
        let bytes = message.encoded_len();
        self.peers.acknowledged().merge(self.peers.member_id(), &message.acknowledged);
        let request = convert::append_from_wire(message).map_err(invalid_message)?;
        self.entry_gate.admit_append(request.entries.len(), bytes).await?;
        let last_index = request.entries.last().map(|entry| entry.log_id.index);
        let result = heartbeat::answer(&self.raft, &self.log, request).await.map_err(stopped)?;
        // A heartbeat waits for no sync. But a member whose disk hangs must not count toward the leader's quorum.
        if result.is_ok() && self.fsync_monitor.current_wait(rt::now()) >= ANSWER_TIMEOUT {
            return Err(Status::unavailable("disk stalled"));
        }
        if let Some(index) = last_index.filter(|_| result.is_ok()) {
            self.corrupt_entries.wait_whole_through(index).await;
        }
        // The leader takes the position from its request.
        let (data_dir_id, response) = (self.data_dir_id(), convert::append_result_to_wire(&result));
        Ok(Response::new(peer::AppendResponse { data_dir_id, log_id: None, ..response }))
    }

    async fn vote(&self, request: Request<peer::VoteRequest>) -> Result<Response<peer::VoteResponse>, Status> {
        let request = self.vote_request(request.into_inner())?;
        if mutant_active!(VoteGrantedTwice) {
            let granted = openraft::raft::VoteResponse::new(request.vote, request.last_log_id, true);
            return Ok(Response::new(vote_response(&granted, self.data_dir_id())));
        }
        let response = self.raft.vote(request).await.map_err(stopped)?;
        if !response.vote_granted {
            sometimes!(VoteRejected);
        }
        Ok(Response::new(vote_response(&response, self.data_dir_id())))
    }

    async fn pre_vote(&self, request: Request<peer::VoteRequest>) -> Result<Response<peer::VoteResponse>, Status> {
        let request = self.vote_request(request.into_inner())?;
        let response = self.raft.pre_vote(request).await.map_err(stopped)?;
        if !response.vote_granted {
            sometimes!(PreVoteRejected);
        }
        Ok(Response::new(vote_response(&response, self.data_dir_id())))
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Result<Response<peer::TransferLeaderResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.envelope.as_ref())?;
        if !self.corrupt_entries.is_empty() {
            return Err(Status::failed_precondition("raft log corrupt: this member cannot lead"));
        }
        let request = TransferLeaderRequest::new(
            convert::vote_from_wire(message.from_leader).map_err(invalid_message)?,
            message.to_member,
            message.last_log.map(convert::log_id_from_wire),
        );
        let answer = match self.raft.handle_transfer_leader(request).await.map_err(stopped)? {
            Ok(()) => {
                sometimes!(TransferAccepted);
                peer::TransferLeaderResponse { accepted: true, ..Default::default() }
            }
            Err(rejection) => {
                sometimes!(TransferRejected);
                let detail = rejection.to_string();
                let (vote, last_log) = match rejection {
                    TransferLeaderError::VoteChanged { actual, .. } => (Some(convert::vote_to_wire(&actual)), None),
                    TransferLeaderError::LogNotFlushed { actual, .. } => {
                        (message.from_leader, convert::optional_log_id_to_wire(actual.as_ref()))
                    }
                };
                peer::TransferLeaderResponse { accepted: false, detail, vote, last_log }
            }
        };
        Ok(Response::new(answer))
    }

    async fn offer_snapshot(
        &self,
        request: Request<peer::SnapshotOffer>,
    ) -> Result<Response<peer::SnapshotMissing>, Status> {
        let offer = request.into_inner();
        self.admit(offer.envelope.as_ref())?;
        let vote = convert::vote_from_wire(offer.vote).map_err(invalid_message)?;
        // A deposed leader must not replace its successor's snapshot.
        if let Some(higher) = higher_vote(&vote, &self.vote()) {
            sometimes!(StaleSnapshotRejected);
            return Ok(Response::new(peer::SnapshotMissing { vote: Some(higher), ..Default::default() }));
        }
        match (offer.is_for_witness, self.peers.is_witness()) {
            (true, false) => {
                return Err(Status::failed_precondition(
                    "snapshot of a witness: it has no data; start the other data member",
                ));
            }
            (false, true) => {
                return Ok(Response::new(peer::SnapshotMissing { is_witness: true, ..Default::default() }));
            }
            (true, true) | (false, false) => {}
        }
        self.entry_gate.admit_snapshot().await?;
        // Optional: saves sending files that exist here.
        let own_checkpoint = self.raft.get_snapshot().await.ok().flatten();
        // The leader repeats its offer if the answer to an install was lost, and a second copy may not fit on the disk.
        let is_installed = own_checkpoint.as_ref().is_some_and(|own| self.covers(own, &offer));
        // The answer confirms the leader for reads, so the core must have its vote too: the saved one may be outdated.
        if is_installed && vote == self.vote() && heartbeat::has_vote(&self.raft, vote).await {
            tracing::info!(reason = "already installed", "snapshot transfer skipped");
            return Ok(Response::new(peer::SnapshotMissing { vote: offer.vote, ..Default::default() }));
        }
        let own_checkpoint = own_checkpoint.map(|own| own.snapshot);
        let snapshot_receiver = self.snapshot_receiver.clone();
        let accepted = rt::spawn_blocking(move || {
            let transfer = snapshot_receiver.accept_offer(offer, own_checkpoint.as_ref())?;
            let missing = snapshot_receiver.missing_parts(&transfer)?;
            Ok((transfer, missing))
        })
        .await
        .and_then(|begun| begun);
        let no_space = accepted.as_ref().err().filter(|error| error.kind() == io::ErrorKind::StorageFull);
        self.entry_gate.set_snapshot_rejection(no_space);
        if no_space.is_some() {
            entry_gate::delay_rejection().await;
        }
        let (transfer, wanted) = accepted.map_err(disk_failed)?;
        sometimes!(SnapshotOffered);
        self.snapshot_receiver.record_leader_progress();
        let missing_files = wanted.parts.len();
        tracing::info!(transfer_id = transfer.id, missing_files, "snapshot offer received");
        *self.transfer.lock() = Some(transfer);
        Ok(Response::new(wanted))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Result<Response<peer::SnapshotInstalled>, Status> {
        let mut chunks = request.into_inner();
        let transfer =
            self.transfer.lock().clone().ok_or_else(|| Status::failed_precondition("no snapshot offered"))?;
        while let Some(chunk) = chunks.message().await? {
            if chunk.envelope.is_some() {
                self.peers.check(chunk.envelope.as_ref())?;
            }
            self.snapshot_receiver.record_leader_progress();
            let (snapshot_receiver, transfer) = (self.snapshot_receiver.clone(), transfer.clone());
            rt::spawn_blocking(move || snapshot_receiver.write(&transfer, &chunk))
                .await
                .and_then(|done| done)
                .map_err(disk_failed)?;
        }
        // A separate task, so that the snapshot is cleaned up even if the leader times out.
        let (raft, snapshot_receiver, current) =
            (self.raft.clone(), self.snapshot_receiver.clone(), Arc::clone(&self.transfer));
        let installed = rt::spawn(async move {
            let result = install(&raft, &snapshot_receiver, &transfer).await;
            let mut current = current.lock();
            if result.is_ok() && current.as_ref().is_some_and(|current| current.id == transfer.id) {
                *current = None;
            }
            result
        });
        let vote =
            installed.await.map_err(|error| Status::internal(format!("snapshot install panicked: {error}")))??;
        Ok(Response::new(peer::SnapshotInstalled { vote: Some(vote) }))
    }

    async fn fetch_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotRequest>>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let mut requests = request.into_inner();
        let Some(peer::SnapshotRequest { step: Some(Step::Wanted(wanted)) }) = requests.message().await? else {
            return Err(Status::invalid_argument("snapshot request without the wanted entry"));
        };
        let peer_id = self.admit(wanted.envelope.as_ref())?;
        let (receiver, peer_name) = (peer_id.0, self.peers.name_of(peer_id));
        tracing::info!(%peer_id, peer_name, reason = "its state or log is corrupt", "snapshot requested");
        let checkpoints = self.checkpoints.clone();
        let prepared = async move {
            match wanted.is_for_witness {
                true => checkpoints.for_witness(receiver, wanted.index).await,
                false => checkpoints.whole(wanted.index).await,
            }
        };
        let parts = snapshot::serve(self.peers.envelope(receiver), self.vote(), prepared, requests);
        Ok(Response::new(Box::pin(parts)))
    }
}

/// Installs a complete transfer. Returns this member's vote.
async fn install(raft: &Raft, incoming: &SnapshotReceiver, transfer: &IncomingSnapshot) -> Result<peer::Vote, Status> {
    let (finishing, complete) = (incoming.clone(), transfer.clone());
    let files =
        rt::spawn_blocking(move || finishing.finish(&complete)).await.and_then(|done| done).map_err(disk_failed)?;
    let snapshot = openraft::alias::SnapshotOf::<TypeConfig, _> { meta: transfer.meta.clone(), snapshot: files };
    // If Raft has stopped, its state machine may still be installing the files. The next start removes them.
    let installed = raft.install_full_snapshot(transfer.vote, snapshot).await.map_err(stopped)?;
    let (forgetting, done) = (incoming.clone(), transfer.clone());
    if let Err(error) = rt::spawn_blocking(move || forgetting.discard(&done)).await.and_then(|forgotten| forgotten) {
        tracing::warn!(transfer_id = transfer.id, %error, "snapshot removal failed");
    }
    Ok(convert::vote_to_wire(&installed.vote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_overrides_only_the_lease_of_the_previous_term() {
        let (leader, candidate) = (OpenraftVote::new_committed(3, 1), OpenraftVote::new(4, 2));
        assert_eq!(transferring_leader(&candidate, leader), Some(leader));
        for other in [OpenraftVote::new(3, 1), OpenraftVote::new_committed(2, 1), OpenraftVote::new_committed(4, 3)] {
            assert_eq!(transferring_leader(&candidate, other), None);
        }
    }

    #[test]
    fn only_an_outdated_leader_receives_the_higher_vote() {
        let (old, new) = (OpenraftVote::new_committed(3, 1), OpenraftVote::new_committed(4, 2));
        assert_eq!(higher_vote(&old, &new), Some(convert::vote_to_wire(&new)));
        assert_eq!(higher_vote(&new, &new), None);
        assert_eq!(higher_vote(&new, &old), None);
        // The vote for a losing candidate of that term.
        assert_eq!(higher_vote(&new, &OpenraftVote::new(4, 3)), None);
        assert_eq!(higher_vote(&new, &OpenraftVote::new(5, 3)), Some(convert::vote_to_wire(&OpenraftVote::new(5, 3))));
    }
}
