//! Proposal pipeline: queue, batch, leader.
//!
//! ```text
//!   submit --> queue (bounded: commands, bytes) --> batcher --> leader?    log entry (`admission/pacer.rs`)
//!                                                               otherwise  forward to it (IN_FLIGHT_FORWARDS_MAX)
//!   callers <------------------------- outcomes <-- this member's own apply
//! ```
//!
//! The next batch fills while earlier ones wait for their quorum, so batches grow with the load, and a single client
//! never waits. Forwarded commands share entries with the leader's own.
//!
//! Each member finds the outcomes of its commands in its own apply, also if the leader dies before it responds. An
//! entry of a later term proves that a batch was not committed ([`PartOutcome::NotCommitted`]). Then, or if it was
//! never proposed, the batch is proposed again until its deadline. It is never repeated if its outcome is unknown.
//!
//! No command is proposed after its deadline, also not by the leader for another member (`forwarded.rs`).
//!
//! Writes of P0 have a second queue and batcher, with slots of their own. A batch releases its slot early
//! if it only waits for its outcome.

use std::pin::pin;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::log::Batch;
use holdfast_proto::metadata::{DETAIL, NOT_PROPOSED};
use holdfast_proto::peer;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use super::leader_call::LEADER_WAIT;
use super::lease_writes::{LeaseTurn, changed_leases};
use super::proposal_queue::{
    Answer, CommandBatch, LINGER_STEP, Lane, PendingProposal, ProposalOrigin, ProposalReceiver, ProposalResult,
    command_count,
};
use super::{Deadline, Ops, OpsError, WriteDeadlines};
use crate::apply::BATCHES_IN_FLIGHT_MIN;
use crate::apply::{PartOutcome, PendingPart};
use crate::net;
use crate::raft::{EncodedBatch, GateMode, Leadership, REMOVED, WriteError};

/// Batches in flight to the leader, unless they are full. Few large ones cost less per command.
const IN_FLIGHT_FORWARDS_MAX: usize = 1;
/// Entries of P0 in flight on the leader, so that a lock does not wait for the commits of other members' locks.
const IN_FLIGHT_URGENT_MAX: usize = 4;
/// See [`linger_after`]. Below 4,000 writes a second, it rarely delays a batch.
const LINGER_PER_COMMAND: Duration = Duration::from_micros(250);
const LINGER_MAX: Duration = Duration::from_millis(8);
/// Maximum wait of a committed write for the local state. A leader may take more than a second to send entries again
/// after other members were paused.
const CATCH_UP_MAX: Duration = Duration::from_millis(5000);
/// How long an entry that is not applied keeps its slot on the leader.
const SLOT_HOLD_MAX: Duration = Duration::from_secs(60);

/// The batcher. Runs as long as the node.
pub async fn run(ops: Ops, lane: Lane, mut queued: ProposalReceiver) {
    let (limits, mut in_flight) = (ops.limits(), FuturesUnordered::new());
    let commands_max = || match lane {
        Lane::Normal => ops.inner.admission.batch_limit.get().min(limits.batch_commands_max),
        Lane::Urgent => limits.batch_commands_max,
    };
    let mut linger_until: Option<Deadline> = None;
    loop {
        // Commands that arrive while all slots are taken join the next batch.
        let slots_taken = in_flight.len().saturating_sub(ops.queue(lane).in_flight_without_slot());
        let has_slot = slots_taken < slots(&ops, lane, queued.has_overflow());
        let pause = ops.batch_pause(lane, slots_taken).filter(|_| has_slot);
        let has_space = has_slot && pause.is_none();
        linger_until = linger_until.filter(|_| slots_taken > 0);
        tokio::select! {
            biased;
            Some(()) = in_flight.next() => {}
            Some(()) = OptionFuture::from(pause.map(rt::sleep)) => {}
            () = ops.queue(lane).wait_slot_released(), if !has_space => {}
            batch = queued.next_batch(limits.batch_bytes_max, commands_max, linger_until), if has_space => {
                let Some(units) = batch.map(without_expired) else { return };
                let may_linger = lane == Lane::Normal && !queued.has_overflow();
                linger_until = linger_after(command_count(&units)).filter(|_| may_linger).map(Deadline::after);
                ops.record_batch(lane, command_count(&units));
                in_flight.push(propose_batch(&ops, lane, units));
            }
        }
    }
}

/// How long the next batch waits for more commands while this one is in flight, as in Nagle's algorithm (RFC 896). An
/// entry costs as much processor time as twenty puts, so a busy member must not follow a large one with a small one.
fn linger_after(commands: usize) -> Option<Duration> {
    let linger = LINGER_PER_COMMAND.saturating_mul(commands as u32).min(LINGER_MAX);
    (linger >= LINGER_STEP).then_some(linger)
}

/// How many batches may be in flight. `is_full`: the last one was.
fn slots(ops: &Ops, lane: Lane, is_full: bool) -> usize {
    match (ops.replica().is_leader(), is_full) {
        (true, _) if lane == Lane::Urgent => IN_FLIGHT_URGENT_MAX,
        (_, true) => ops.inner.admission.batch_limit.batches_in_flight(),
        (true, false) => BATCHES_IN_FLIGHT_MIN,
        (false, false) => IN_FLIGHT_FORWARDS_MAX,
    }
}

/// Proposes the units. Retries while they were certainly not committed.
async fn propose_batch(ops: &Ops, lane: Lane, mut units: Vec<PendingProposal>) {
    let mut status_watcher = ops.replica().watch_status();
    // The leader's own commands are the first part of an entry.
    units.sort_by_key(|unit| !unit.is_local());
    ops.inner.metrics.proposal_batch_size.observe(command_count(&units) as f64);
    loop {
        let now = ops.replica().leadership();
        units = reject_forwarded(ops, without_expired(units), &now);
        let Some(deadline) = latest_deadline(&units) else { return };
        let result = if now.is_leader {
            write_as_leader(ops, lane, &units, now.term, deadline).await
        } else if ops.is_removed() {
            return answer(ops, units, Err(OpsError::Removed));
        } else if ops.is_cut_off_from_leader() {
            return answer(ops, units, Err(OpsError::NoLeader));
        } else if let Some(leader) = now.leader {
            forward(ops, lane, leader, &units, now.term, deadline).await
        } else {
            Err(OpsError::NoLeader)
        };
        if matches!(result, Err(OpsError::DeadlineExceeded)) {
            // One unit was too late for the leader. The others may still be in time.
            continue;
        }
        if !matches!(result, Err(OpsError::NotLeader { .. } | OpsError::NoLeader)) {
            return answer(ops, units, result);
        }
        sometimes!(WriteRepeated);
        // Ends early on a status change. An error means that Raft has stopped.
        let wait = LEADER_WAIT.min(deadline.remaining());
        if let Ok(Err(stopped)) = rt::timeout(wait, ops.replica().changed(&mut status_watcher)).await {
            return answer(ops, units, Err(stopped.into()));
        }
        if deadline.is_expired() {
            return answer(ops, units, Err(OpsError::NoLeader));
        }
    }
}

/// A caller that has given up may rely on its write not being proposed any more. It has also returned its
/// permit (`admission/`), so callers that cancel could otherwise fill the log.
fn without_expired(proposals: Vec<PendingProposal>) -> Vec<PendingProposal> {
    let (expired, live): (Vec<_>, Vec<_>) =
        proposals.into_iter().partition(|unit| unit.propose_by.is_expired() || unit.answer.is_closed());
    for unit in expired {
        let _gone = unit.answer.send(Err(OpsError::DeadlineExceeded));
    }
    live
}

fn latest_deadline(proposals: &[PendingProposal]) -> Option<Deadline> {
    proposals.iter().map(|proposal| proposal.deadline).reduce(Deadline::max)
}

fn earliest_propose_by(proposals: &[PendingProposal], latest: Deadline) -> Deadline {
    proposals.iter().map(|proposal| proposal.propose_by).fold(latest, Deadline::min)
}

/// Rejects units of other members that this one may not propose. Their senders retry.
fn reject_forwarded(ops: &Ops, proposals: Vec<PendingProposal>, now: &Leadership) -> Vec<PendingProposal> {
    let (accepted, rejected): (Vec<_>, Vec<_>) = proposals.into_iter().partition(|proposal| match proposal.origin {
        ProposalOrigin::Local => true,
        ProposalOrigin::Forwarded { term } => now.is_leader && now.term == term,
    });
    ops.inner.metrics.proposals_failed.inc_by(rejected.len() as u64);
    for unit in rejected {
        let _gone = unit.answer.send(Err(OpsError::NotLeader { leader: now.leader }));
    }
    accepted
}

/// Sends each unit its results, or the error.
fn answer(ops: &Ops, proposals: Vec<PendingProposal>, result: Answer) {
    match result {
        Ok(ProposalResult { outcomes, term, index }) => {
            let mut outcomes = outcomes.into_iter();
            let mut units = proposals;
            if mutant_active!(AnswersSwapped) {
                units.reverse();
            }
            for PendingProposal { commands, answer, .. } in units {
                let part: Vec<_> = outcomes.by_ref().take(commands.count).collect();
                let is_whole = part.len() == commands.count;
                send_answer(
                    answer,
                    if is_whole {
                        Ok(ProposalResult { outcomes: part, term, index })
                    } else {
                        Err(OpsError::OutcomeUnknown)
                    },
                );
            }
        }
        Err(error) => {
            if error.is_outcome_unknown() {
                sometimes!(WriteUnknown);
            }
            ops.inner.metrics.proposals_failed.inc_by(proposals.len() as u64);
            for proposal in proposals {
                send_answer(proposal.answer, Err(copy_error(&error)));
            }
        }
    }
}

fn send_answer(to: oneshot::Sender<Answer>, answer: Answer) {
    // The receiver may be gone.
    let _gone = to.send(answer);
}

fn copy_error(error: &OpsError) -> OpsError {
    match error {
        OpsError::NoLeader => OpsError::NoLeader,
        OpsError::NotLeader { leader } => OpsError::NotLeader { leader: *leader },
        OpsError::Overloaded => OpsError::Overloaded,
        OpsError::Removed => OpsError::Removed,
        OpsError::NoSpace { disks } => OpsError::NoSpace { disks: disks.clone() },
        OpsError::DeadlineExceeded => OpsError::DeadlineExceeded,
        OpsError::Stopped(reason) => OpsError::Stopped(reason.clone()),
        _ => OpsError::OutcomeUnknown,
    }
}

async fn write_as_leader(ops: &Ops, lane: Lane, units: &[PendingProposal], term: u64, deadline: Deadline) -> Answer {
    let own = units.iter().filter(|unit| unit.is_local());
    let own_count = own.map(|unit| unit.commands.count).sum();
    let commands = units.iter().map(|unit| &unit.commands).collect::<Vec<_>>();
    // The entry keeps its slot after its callers have left. Otherwise costly writes with short timeouts would enter the
    // log faster than they are applied.
    let outcome_by = deadline.max(Deadline::after(SLOT_HOLD_MAX));
    let deadlines = WriteDeadlines { propose_by: earliest_propose_by(units, deadline), outcome_by };
    let abandoned = async {
        rt::sleep(deadline.remaining()).await;
        while ops.replica().is_leader() && ops.replica().leadership().term == term && can_apply(ops) {
            rt::sleep(LEADER_WAIT).await;
        }
    };
    let entry = NewEntry { commands: &commands, own_count, lease_turn: None };
    tokio::select! {
        biased;
        answer = write_entry(ops, lane, entry, term, deadlines) => answer,
        () = abandoned => Err(OpsError::OutcomeUnknown),
    }
}

pub(super) struct NewEntry<'a> {
    pub commands: &'a [&'a CommandBatch],
    pub own_count: usize,
    /// If the caller has taken it already. It ends once Raft has the entry.
    pub lease_turn: Option<LeaseTurn<'a>>,
}

/// Writes one log entry. `own_count` of its commands, the first ones, are this member's.
pub(super) async fn write_entry(
    ops: &Ops,
    lane: Lane,
    NewEntry { commands, own_count, lease_turn }: NewEntry<'_>,
    term: u64,
    deadlines: WriteDeadlines,
) -> Answer {
    ops.check_write_stop()?;
    let Some(mut part) = ops.inner.pending_parts.register(term) else {
        return Err(OpsError::NotLeader { leader: None });
    };
    let header = part.header(own_count);
    let parts = vec![header];
    let stamped = Batch { leader_unix_ms: ops.peers().wall_clocks().cluster_unix_ms(), parts, ..Batch::default() };
    let entry = CommandBatch::concat(&stamped, commands.iter().copied());
    let writing = async {
        let started = rt::now();
        let submitted = rt::timeout(deadlines.propose_by.remaining(), submit(ops, entry, term, lease_turn)).await;
        let committed = submitted.map_err(|_elapsed| OpsError::DeadlineExceeded)??;
        let _slot = match committed.await {
            Ok(_index) => {
                ops.inner.admission.batch_limit.record_commit(rt::elapsed_since(started));
                None
            }
            // The next leader decides whether the entry is committed.
            Err(WriteError::Unknown) => Some(ops.queue(lane).release_slot()),
            Err(error) => return Err(error.into()),
        };
        answer_of(ops.leader_outcome(&mut part, header).await)
    };
    rt::timeout(deadlines.outcome_by.remaining(), writing).await.unwrap_or(Err(OpsError::OutcomeUnknown))
}

/// Hands an entry to Raft, unless this is dropped while Raft's queue is full. The result resolves to the entry's index.
async fn submit(
    ops: &Ops,
    entry: CommandBatch,
    term: u64,
    lease_turn: Option<LeaseTurn<'_>>,
) -> Result<impl Future<Output = Result<u64, WriteError>> + use<>, WriteError> {
    let leases = if entry.is_keys_only { Vec::new() } else { changed_leases(entry.encoded.clone()) };
    let _lease_turn = match lease_turn {
        None if !leases.is_empty() => Some(ops.inner.lease_writes.wait_for_turn().await),
        turn => turn,
    };
    let is_tracked = !leases.is_empty() && !mutant_active!(RenewalMissesRevocation);
    let write = is_tracked.then(|| ops.inner.lease_writes.begin(term, leases, ops.replica().applied().index));
    let committed = ops.replica().submit(EncodedBatch(entry.encoded), term).await?;
    let Some(write) = write else { return Ok(committed.left_future()) };
    // In a task, because the entry may be committed after its caller has given up.
    let tracked = rt::spawn(async move { committed.await.inspect(|index| write.record_commit(*index)) });
    Ok(tracked.map(|result| result.unwrap_or(Err(WriteError::Unknown))).right_future())
}

fn answer_of(outcome: PartOutcome) -> Answer {
    match outcome {
        PartOutcome::Applied { log_id, outcomes } => {
            Ok(ProposalResult { outcomes, term: log_id.term, index: log_id.index })
        }
        PartOutcome::NotCommitted => {
            sometimes!(WriteNotCommitted);
            Err(OpsError::NotLeader { leader: None })
        }
        PartOutcome::Unknown => Err(OpsError::OutcomeUnknown),
    }
}

fn forwarded_request(
    ops: &Ops,
    part: &PendingPart,
    units: &[PendingProposal],
    term: u64,
    deadline: Deadline,
) -> peer::ProposeRequest {
    let header = Batch { parts: vec![part.header(command_count(units))], ..Batch::default() };
    let commands = CommandBatch::concat(&header, units.iter().map(|unit| &unit.commands));
    peer::ProposeRequest {
        term,
        propose_by_ms: ops.clocks().to_leader_ms(term, earliest_propose_by(units, deadline)),
        ..commands.into_wire()
    }
}

/// Sends the units to the leader. Their outcomes come from this member's own apply: as with etcd, clients can read
/// their writes through the same member.
async fn forward(
    ops: &Ops,
    lane: Lane,
    leader: MemberId,
    units: &[PendingProposal],
    term: u64,
    deadline: Deadline,
) -> Answer {
    sometimes!(WriteForwarded);
    let Some(mut part) = ops.inner.pending_parts.register(term) else {
        return Err(OpsError::NotLeader { leader: None });
    };
    let request = peer::ProposeRequest {
        envelope: Some(ops.peers().envelope(leader.0)),
        is_urgent: lane == Lane::Urgent,
        ..forwarded_request(ops, &part, units, term, deadline)
    };
    let (mut client, sent_at) = (ops.client_of(leader)?, rt::now());
    let call = rt::timeout(deadline.remaining(), client.propose(with_timeout(request, deadline)));
    let mut call = pin!(ops.unless_replaced(leader, call.boxed()));
    let called = tokio::select! {
        biased;
        outcome = part.outcome() => match outcome {
            PartOutcome::Unknown => call.await,
            outcome => return answer_of(outcome),
        },
        called = &mut call => called,
    };
    if mutant_active!(ForwardedWriteRetried) && !matches!(called, Some(Ok(Ok(_)))) {
        return Err(OpsError::NotLeader { leader: None });
    }
    // An unreachable zone closes no connections, and the new leader needs the slot.
    let _slot = ops.queue(lane).release_slot();
    let (answer, wait) = match called {
        Some(Ok(Ok(response))) => {
            let response = response.into_inner();
            ops.clocks().record_leader(term, response.leader_clock_ms);
            let round_trip = rt::elapsed_since(sent_at).saturating_sub(Duration::from_micros(response.held_us));
            ops.inner.admission.batch_limit.record_forward(Duration::from_micros(response.commit_time_us), round_trip);
            if response.is_late {
                return Err(OpsError::DeadlineExceeded);
            }
            let (term, index) = (response.raft_term, response.index);
            // Gives up before the deadline, because the write is committed and must not be reported as unknown.
            let is_unknown = response.outcomes.iter().all(|outcome| outcome.result.is_none());
            let wait = if is_unknown { deadline.remaining() } else { CATCH_UP_MAX.min(deadline.remaining() / 2) };
            let wait = if is_applying(ops) { wait } else { Duration::ZERO };
            (Ok(ProposalResult { outcomes: response.outcomes, term, index }), wait)
        }
        Some(Ok(Err(status))) => {
            ops.note_failure(leader, &status);
            let error = forward_error(&status);
            if !error.is_outcome_unknown() {
                return Err(error);
            }
            let still_leads = || ops.replica().leadership().term == term && ops.replica().live_leader().is_some();
            let leader_timeout = ops.timing().election_max() * 2;
            return answer_of(part.outcome_after_failure(leader_timeout, still_leads, deadline.remaining()).await);
        }
        Some(Err(_elapsed)) => return Err(OpsError::OutcomeUnknown),
        // The first entry of the new leader ends the wait.
        None => {
            sometimes!(SlotReleased);
            (Err(OpsError::OutcomeUnknown), deadline.remaining())
        }
    };
    known_answer(rt::timeout(wait.min(deadline.remaining()), part.outcome()).await.ok(), answer)
}

/// The leader's answer, unless this member found the outcome itself.
fn known_answer(outcome: Option<PartOutcome>, leaders: Answer) -> Answer {
    match outcome {
        // A snapshot with the write may have replaced the state.
        None | Some(PartOutcome::Unknown) => leaders,
        Some(outcome) => answer_of(outcome),
    }
}

/// Whether this member applies entries, and so finds outcomes itself.
fn is_applying(ops: &Ops) -> bool {
    ops.inner.corrupt_entries.is_empty() && ops.replica().entry_gate().mode() != GateMode::Paused
}

/// Whether apply also waits for neither a repair nor disk space.
fn can_apply(ops: &Ops) -> bool {
    is_applying(ops) && !ops.is_apply_blocked()
}

/// Sets the `grpc-timeout` header.
pub fn with_timeout<T>(message: T, deadline: Deadline) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(deadline.remaining());
    request
}

/// The value of [`NOT_PROPOSED`] for a full disk.
pub const NO_SPACE: &str = "no-space";

/// The outcome is unknown, unless the leader reports otherwise or was not reached.
fn forward_error(status: &Status) -> OpsError {
    if let Some(reason) = status.metadata().get(NOT_PROPOSED) {
        return match status.code() {
            _ if reason == NO_SPACE => {
                let disks = status.metadata().get(DETAIL).and_then(|disks| disks.to_str().ok());
                OpsError::NoSpace { disks: disks.unwrap_or_default().to_owned() }
            }
            _ if status.message() == REMOVED => OpsError::Removed,
            Code::ResourceExhausted => OpsError::Overloaded,
            _ => OpsError::NotLeader { leader: None },
        };
    }
    if net::NotConnected::is_cause_of(status) || never_sent(status) {
        OpsError::NoLeader
    } else {
        OpsError::OutcomeUnknown
    }
}

/// The HTTP/2 library's error for a request that was never sent.
fn never_sent(status: &Status) -> bool {
    status.message() == "operation was canceled" && std::error::Error::source(status).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_answer_counts_if_a_snapshot_hides_the_outcome() {
        let answer = || Ok(ProposalResult { outcomes: Vec::new(), term: 3, index: 7 });
        for outcome in [None, Some(PartOutcome::Unknown)] {
            assert!(matches!(known_answer(outcome, answer()), Ok(ProposalResult { term: 3, index: 7, .. })));
        }
        let outcome = Some(PartOutcome::NotCommitted);
        assert!(matches!(known_answer(outcome, Err(OpsError::OutcomeUnknown)), Err(OpsError::NotLeader { .. })));
    }
}
