//! Proposal pipeline: queue, batch, leader.
//!
//! ```text
//!   submit --> queue (bounded: commands, bytes) --> batcher --> leader?    log entry (admission/pacer.rs)
//!                                                               otherwise  forward to it
//!   callers <------------------------- outcomes <-- this member's own apply
//! ```
//!
//! The next batch fills while earlier ones wait for their quorum, so batches grow with the load, and a single client
//! never waits. Forwarded commands share entries with the leader's own. On a long link more batches are in flight
//! (`requests/pipeline.rs`), but no more commands than full batches would have.
//!
//! Batches may overtake each other. That breaks no order, because a caller waits for the outcome of one write before
//! it relies on it in the next.
//!
//! Each member finds the outcomes of its commands in its own apply, also if the leader dies before it responds. An
//! entry of a later term proves that a batch was not committed ([`PartOutcome::NotCommitted`]). Then, or if it was
//! never proposed, the batch is proposed again until its deadline. It is never repeated if its outcome is unknown.
//!
//! No command is proposed after its deadline, also not by the leader for another member (`forwarded.rs`).
//!
//! Writes of P0 have a second queue and batcher, with slots of their own. A batch releases its slot early
//! if it only waits for its outcome.
//!
//! Commands share an entry because each entry has a fixed cost: its records, a pass through Raft, and a message to each
//! follower. Each command still has its own outcome, so no code may derive a revision from a log index.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_proto::log::Batch;
use tokio::sync::oneshot;

use super::forwarded::forward;
use super::lease_writes::{LeaseTurn, changed_leases};
use super::queue::{
    Answer, CommandBatch, LINGER_STEP, Lane, PendingProposal, ProposalOrigin, ProposalReceiver, ProposalResult,
    command_count,
};
use crate::apply::{BATCHES_IN_FLIGHT_MIN, PartOutcome};
use crate::member::{Deadline, LEADER_WAIT, RequestError, WriteDeadlines};
use crate::raft::{EncodedBatch, Leadership, WriteError};
use crate::requests::Writes;
use crate::requests::pipeline::Pipeline;

/// Batches in flight to a near leader, unless they are full. Few large ones cost less per command.
const FORWARD_SLOTS: usize = 1;
/// Entries of P0 in flight on the leader, so that a lock does not wait for the commits of other members' locks.
const IN_FLIGHT_URGENT_MAX: usize = 4;
/// See [`linger_after`]. Below 4,000 writes a second, it rarely delays a batch.
const LINGER_PER_COMMAND: Duration = Duration::from_micros(250);
const LINGER_MAX: Duration = Duration::from_millis(8);
/// How long an entry that is not applied keeps its slot on the leader.
const SLOT_HOLD_MAX: Duration = Duration::from_secs(60);

/// The batcher. Runs as long as the node.
pub async fn run(writes: Arc<Writes>, lane: Lane, mut queued: ProposalReceiver) {
    let (limits, mut in_flight) = (writes.member.limits(), FuturesUnordered::new());
    let commands_max = || match lane {
        Lane::Normal => writes.member.applier().batch_limit.get().min(limits.batch_commands_max),
        Lane::Urgent => limits.batch_commands_max,
    };
    let (mut pipeline, mut commands_in_flight) = (Pipeline::new(rt::now()), 0);
    let mut linger_until: Option<Deadline> = None;
    loop {
        // Commands that arrive while no batch may start join the next one.
        let slots_taken = in_flight.len().saturating_sub(writes.queue(lane).in_flight_without_slot());
        let (pause, commands_left) = if slots_taken < slots(&writes, lane, queued.has_overflow()) {
            (Some(Duration::ZERO), usize::MAX)
        } else {
            let left = writes.member.applier().batch_limit.commands_in_flight().saturating_sub(commands_in_flight);
            (pipeline.pause(slots_taken, rt::now()).filter(|_| left > 0), left)
        };
        let commands_max = || commands_max().min(commands_left);
        let pause = pause.map(|pause| pause.max(writes.batch_pause(lane, slots_taken).unwrap_or_default()));
        let has_space = pause == Some(Duration::ZERO);
        linger_until = linger_until.filter(|_| slots_taken > 0);
        tokio::select! {
            biased;
            Some((started_at, commands, is_applied)) = in_flight.next() => {
                if is_applied {
                    pipeline.record_success(started_at, rt::now());
                }
                commands_in_flight -= commands;
            }
            Some(()) = OptionFuture::from(pause.filter(|_| !has_space).map(rt::sleep)) => {}
            () = writes.queue(lane).wait_slot_released(), if !has_space => {}
            batch = queued.next_batch(limits.batch_bytes_max, commands_max, linger_until), if has_space => {
                let Some(units) = batch.map(without_expired) else { return };
                let (started_at, commands) = (rt::now(), command_count(&units));
                let may_linger = lane == Lane::Normal && !queued.has_overflow();
                linger_until = linger_after(commands).filter(|_| may_linger).map(Deadline::after);
                writes.record_batch(lane, commands);
                pipeline.record_start(started_at);
                commands_in_flight += commands;
                let proposal = propose_batch(&writes, lane, units);
                in_flight.push(proposal.map(move |is_applied| (started_at, commands, is_applied)));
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

/// How many batches may be in flight on any link, without a pause between them. `is_full`: the last one was.
fn slots(writes: &Writes, lane: Lane, is_full: bool) -> usize {
    match (writes.member.replica().is_leader(), is_full) {
        (true, _) if lane == Lane::Urgent => IN_FLIGHT_URGENT_MAX,
        (_, true) => writes.member.applier().batch_limit.batches_in_flight(),
        (true, false) => BATCHES_IN_FLIGHT_MIN,
        (false, false) => FORWARD_SLOTS,
    }
}

/// Proposes the units. Retries while they were certainly not committed. Returns whether they were applied.
async fn propose_batch(writes: &Writes, lane: Lane, mut units: Vec<PendingProposal>) -> bool {
    let mut status_watcher = writes.member.replica().watch_status();
    // The leader's own commands are the first part of an entry.
    units.sort_by_key(|unit| !unit.is_local());
    writes.member.metrics().raft.proposal_batch_size.observe(command_count(&units) as f64);
    loop {
        let now = writes.member.replica().leadership();
        units = reject_forwarded(writes, without_expired(units), &now);
        let Some(deadline) = latest_deadline(&units) else { return false };
        let result = if now.is_leader {
            write_as_leader(writes, lane, &units, now.term, deadline).await
        } else if writes.health.has(Condition::Removed) {
            return answer(writes, units, Err(RequestError::Removed));
        } else if writes.member.is_cut_off_from_leader() {
            return answer(writes, units, Err(RequestError::NoLeader));
        } else if let Some(leader) = now.leader {
            forward(writes, lane, leader, &units, now.term, deadline).await
        } else {
            Err(RequestError::NoLeader)
        };
        if matches!(result, Err(RequestError::Removed)) {
            writes.health.suspect_removal();
        }
        if matches!(result, Err(RequestError::DeadlineExceeded)) {
            // One unit was too late for the leader. The others may still be in time.
            continue;
        }
        if !matches!(result, Err(RequestError::NotLeader { .. } | RequestError::NoLeader)) {
            return answer(writes, units, result);
        }
        sometimes!(WriteRepeated);
        // Ends early on a status change. An error means that Raft has stopped.
        let wait = LEADER_WAIT.min(deadline.remaining());
        if let Ok(Err(stopped)) = rt::timeout(wait, writes.member.replica().changed(&mut status_watcher)).await {
            return answer(writes, units, Err(stopped.into()));
        }
        if deadline.is_expired() {
            return answer(writes, units, Err(RequestError::NoLeader));
        }
    }
}

/// A caller that has given up may rely on its write not being proposed any more. It has also returned its
/// permit (`admission/`), so callers that cancel could otherwise fill the log.
fn without_expired(proposals: Vec<PendingProposal>) -> Vec<PendingProposal> {
    let (expired, live): (Vec<_>, Vec<_>) =
        proposals.into_iter().partition(|unit| unit.propose_by.is_expired() || unit.answer.is_closed());
    for unit in expired {
        let _gone = unit.answer.send(Err(RequestError::DeadlineExceeded));
    }
    live
}

fn latest_deadline(proposals: &[PendingProposal]) -> Option<Deadline> {
    proposals.iter().map(|proposal| proposal.deadline).reduce(Deadline::max)
}

pub(super) fn earliest_propose_by(proposals: &[PendingProposal], latest: Deadline) -> Deadline {
    proposals.iter().map(|proposal| proposal.propose_by).fold(latest, Deadline::min)
}

/// Rejects units of other members that this one may not propose. Their senders retry.
fn reject_forwarded(writes: &Writes, proposals: Vec<PendingProposal>, now: &Leadership) -> Vec<PendingProposal> {
    let (accepted, rejected): (Vec<_>, Vec<_>) = proposals.into_iter().partition(|proposal| match proposal.origin {
        ProposalOrigin::Local => true,
        ProposalOrigin::Forwarded { term } => now.is_leader && now.term == term,
    });
    writes.member.metrics().raft.proposals_failed.inc_by(rejected.len() as u64);
    for unit in rejected {
        let _gone = unit.answer.send(Err(RequestError::NotLeader { leader: now.leader }));
    }
    accepted
}

/// Sends each unit its results, or the error. Returns whether they are results.
fn answer(writes: &Writes, proposals: Vec<PendingProposal>, result: Answer) -> bool {
    let is_applied = result.is_ok();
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
                        Err(RequestError::OutcomeUnknown)
                    },
                );
            }
        }
        Err(error) => {
            if error.is_outcome_unknown() {
                sometimes!(WriteUnknown);
            }
            writes.member.metrics().raft.proposals_failed.inc_by(proposals.len() as u64);
            for proposal in proposals {
                send_answer(proposal.answer, Err(copy_error(&error)));
            }
        }
    }
    is_applied
}

fn send_answer(to: oneshot::Sender<Answer>, answer: Answer) {
    // The receiver may be gone.
    let _gone = to.send(answer);
}

fn copy_error(error: &RequestError) -> RequestError {
    match error {
        RequestError::NoLeader => RequestError::NoLeader,
        RequestError::NotLeader { leader } => RequestError::NotLeader { leader: *leader },
        RequestError::Overloaded => RequestError::Overloaded,
        RequestError::Removed => RequestError::Removed,
        RequestError::NoSpace { disks } => RequestError::NoSpace { disks: disks.clone() },
        RequestError::DeadlineExceeded => RequestError::DeadlineExceeded,
        RequestError::Stopped(reason) => RequestError::Stopped(reason.clone()),
        _ => RequestError::OutcomeUnknown,
    }
}

async fn write_as_leader(
    writes: &Writes,
    lane: Lane,
    units: &[PendingProposal],
    term: u64,
    deadline: Deadline,
) -> Answer {
    let own = units.iter().filter(|unit| unit.is_local());
    let own_count = own.map(|unit| unit.commands.count).sum();
    let commands = units.iter().map(|unit| &unit.commands).collect::<Vec<_>>();
    // The entry keeps its slot after its callers have left. Otherwise costly writes with short timeouts would enter the
    // log faster than they are applied.
    let outcome_by = deadline.max(Deadline::after(SLOT_HOLD_MAX));
    let deadlines = WriteDeadlines { propose_by: earliest_propose_by(units, deadline), outcome_by };
    let abandoned = async {
        rt::sleep(deadline.remaining()).await;
        while writes.member.replica().is_leader()
            && writes.member.replica().leadership().term == term
            && can_apply(writes)
        {
            rt::sleep(LEADER_WAIT).await;
        }
    };
    let entry = NewEntry { commands: &commands, own_count, lease_turn: None };
    tokio::select! {
        biased;
        answer = write_entry(writes, lane, entry, term, deadlines) => answer,
        () = abandoned => Err(RequestError::OutcomeUnknown),
    }
}

pub(crate) struct NewEntry<'a> {
    pub commands: &'a [&'a CommandBatch],
    pub own_count: usize,
    /// If the caller has taken it already. It ends once Raft has the entry.
    pub lease_turn: Option<LeaseTurn<'a>>,
}

/// Writes one log entry. `own_count` of its commands, the first ones, are this member's.
pub(crate) async fn write_entry(
    writes: &Writes,
    lane: Lane,
    NewEntry { commands, own_count, lease_turn }: NewEntry<'_>,
    term: u64,
    deadlines: WriteDeadlines,
) -> Answer {
    writes.check_write_stop()?;
    let Some(mut part) = writes.member.applier().pending_parts.register(term) else {
        return Err(RequestError::NotLeader { leader: None });
    };
    let header = part.header(own_count);
    let parts = vec![header];
    let stamped =
        Batch { leader_unix_ms: writes.member.peers().wall_clocks().cluster_unix_ms(), parts, ..Batch::default() };
    let entry = CommandBatch::concat(&stamped, commands.iter().copied());
    let writing = async {
        let started = rt::now();
        let submitted = rt::timeout(deadlines.propose_by.remaining(), submit(writes, entry, term, lease_turn)).await;
        let committed = submitted.map_err(|_elapsed| RequestError::DeadlineExceeded)??;
        let _slot = match committed.await {
            Ok(_index) => {
                writes.member.applier().batch_limit.record_commit(rt::elapsed_since(started));
                None
            }
            // The next leader decides whether the entry is committed.
            Err(WriteError::Unknown) => Some(writes.queue(lane).release_slot()),
            Err(error) => return Err(error.into()),
        };
        answer_of(writes.leader_outcome(&mut part, header).await)
    };
    rt::timeout(deadlines.outcome_by.remaining(), writing).await.unwrap_or(Err(RequestError::OutcomeUnknown))
}

/// Hands an entry to Raft, unless this is dropped while Raft's queue is full. The result resolves to the entry's index.
async fn submit(
    writes: &Writes,
    entry: CommandBatch,
    term: u64,
    lease_turn: Option<LeaseTurn<'_>>,
) -> Result<impl Future<Output = Result<u64, WriteError>> + use<>, WriteError> {
    let leases = if entry.is_keys_only { Vec::new() } else { changed_leases(entry.encoded.clone()) };
    let _lease_turn = match lease_turn {
        None if !leases.is_empty() => Some(writes.lease_writes.wait_for_turn().await),
        turn => turn,
    };
    let is_tracked = !leases.is_empty() && !mutant_active!(RenewalMissesRevocation);
    let write = is_tracked.then(|| writes.lease_writes.begin(term, leases, writes.member.replica().applied().index));
    let committed = writes.member.replica().submit(EncodedBatch(entry.encoded), term).await?;
    let Some(write) = write else { return Ok(committed.left_future()) };
    // In a task, because the entry may be committed after its caller has given up.
    let tracked = rt::spawn(async move { committed.await.inspect(|index| write.record_commit(*index)) });
    Ok(tracked.map(|result| result.unwrap_or(Err(WriteError::Unknown))).right_future())
}

pub(super) fn answer_of(outcome: PartOutcome) -> Answer {
    match outcome {
        PartOutcome::Applied { log_id, outcomes } => {
            Ok(ProposalResult { outcomes, term: log_id.term, index: log_id.index })
        }
        PartOutcome::NotCommitted => {
            sometimes!(WriteNotCommitted);
            Err(RequestError::NotLeader { leader: None })
        }
        PartOutcome::Unknown => Err(RequestError::OutcomeUnknown),
    }
}

/// Whether this member applies entries, and so finds outcomes itself.
pub(super) fn is_applying(writes: &Writes) -> bool {
    !writes.health.has(Condition::LogCorrupt) && !writes.health.has(Condition::SpacePaused)
}

/// Whether apply also waits for neither a repair nor disk space.
fn can_apply(writes: &Writes) -> bool {
    is_applying(writes) && !writes.member.may_apply_block()
}

impl Writes {
    /// Counts a batch that is proposed now, for the spacing of the leader's entries.
    pub fn record_batch(&self, lane: Lane, commands: usize) {
        if !self.member.replica().is_leader() {
            return;
        }
        let (batch_limit, pacer) = (&self.member.applier().batch_limit, &self.pacer);
        let (cost, apply_wait) = (batch_limit.cost(commands), self.member.replica().longest_apply_wait());
        match lane {
            Lane::Normal => pacer.lock().record(cost, apply_wait, rt::now()),
            Lane::Urgent => pacer.lock().record_urgent(cost),
        }
    }

    /// How long the next batch must wait for that spacing.
    pub fn batch_pause(&self, lane: Lane, batches_in_flight: usize) -> Option<Duration> {
        if lane == Lane::Urgent || !self.member.replica().is_leader() {
            return None;
        }
        let (mut pacer, now) = (self.pacer.lock(), rt::now());
        if batches_in_flight == 0 {
            pacer.record_drained(self.member.replica().longest_apply_wait(), now);
        }
        pacer.pause(now)
    }
}
