//! Proposes commands, and returns their outcomes.
//!
//! ```text
//!   its turn (admission/) -> queue.rs -> batcher.rs -> the log, or the leader (forwarded.rs) -> this member's apply
//! ```
//!
//! A write that may have been executed is never proposed again.

use std::sync::Arc;

use futures::future::OptionFuture;
use holdfast_base::rt;
use holdfast_base::types::{Priority, RangeEnd, RequestClass};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Command, Outcome, outcome};
use holdfast_store::auth;
use parking_lot::Mutex;
use prost::Message as _;

use self::queue::{Lane, ProposalOrigin, ProposalQueue};
use super::admission::{NotAdmitted, Pacer, WriteSize};
use crate::apply::Markers;
use crate::health::Health;
use crate::member::{Deadline, Member, RequestError, WriteDeadlines};
use crate::requests::{Admission, CommandBatch, Reads};

pub(super) mod batcher;
mod forwarded;
pub(super) mod gc_holds;
pub(super) mod lease_writes;
mod outcome_lookup;
pub(super) mod queue;
mod space;

pub struct Writes {
    member: Arc<Member>,
    health: Arc<Health>,
    admission: Arc<Admission>,
    reads: Arc<Reads>,
    proposals: ProposalQueue,
    /// For writes of P0, so that they do not wait until a batch of others is applied.
    urgent_proposals: ProposalQueue,
    pacer: Mutex<Pacer>,
    gc_holds: gc_holds::GcHolds,
    pub(super) lease_writes: lease_writes::LeaseWrites,
    /// Why this leader rejects all writes.
    write_stop: Mutex<Option<String>>,
}

impl Writes {
    /// Also returns the batchers of normal and of urgent writes.
    pub fn new(
        member: Arc<Member>,
        health: Arc<Health>,
        admission: Arc<Admission>,
        reads: Arc<Reads>,
    ) -> (Arc<Self>, [impl Future<Output = ()>; 2]) {
        let (proposals, normal) = ProposalQueue::new(member.limits());
        let (urgent_proposals, urgent) = ProposalQueue::new(member.limits());
        let (pacer, gc_holds, lease_writes, write_stop) = Default::default();
        let writes = Arc::new(Self {
            member,
            health,
            admission,
            reads,
            proposals,
            urgent_proposals,
            pacer,
            gc_holds,
            lease_writes,
            write_stop,
        });
        let run = |(lane, queued)| batcher::run(Arc::clone(&writes), lane, queued);
        let batchers = [(Lane::Normal, normal), (Lane::Urgent, urgent)].map(run);
        (writes, batchers)
    }

    /// Proposes a command, through the leader if necessary.
    pub async fn propose(&self, command: Command, deadline: Deadline) -> Result<Outcome, RequestError> {
        self.propose_in(Lane::Normal, Box::new(command), 0, deadline.into(), None).await
    }

    /// Proposes a client's command when it is its turn, and without a class at once. For `hidden_bytes`, see
    /// [`super::CommandBatch::hidden_bytes`].
    pub async fn propose_in_turn(
        &self,
        command: Box<Command>,
        hidden_bytes: u64,
        class: Option<RequestClass>,
        deadlines: WriteDeadlines,
        trace: Option<&rt::Trace>,
    ) -> Result<Outcome, RequestError> {
        let admit = |class| {
            let has_ranges = class == RequestClass::Data(Priority::P0) && has_ranges(&command);
            self.admission.gate.admit(
                class,
                WriteSize { bytes: command.encoded_len(), has_ranges },
                deadlines.propose_by.instant(),
            )
        };
        let admitted = rt::Trace::in_span(trace, "wait for turn", OptionFuture::from(class.map(admit))).await;
        let permit = match admitted.transpose() {
            Ok(permit) => permit,
            // Writes pile up because they cannot be committed.
            Err(_) if self.member.replica().live_leader().is_none() => return Err(RequestError::NoLeader),
            Err(NotAdmitted(priority)) => return Err(self.admission.reject_by_overload(priority)),
        };
        // Applications compact too, and without authentication any client may.
        let ungated = if matches!(command.request, Some(Request::Compact(_))) { Priority::P1 } else { Priority::P0 };
        let priority = permit.as_ref().map_or(ungated, |permit| permit.priority());
        let lane = if priority == Priority::P0 { Lane::Urgent } else { Lane::Normal };
        self.propose_in(lane, command, hidden_bytes, deadlines, trace)
            .await
            .map_err(|error| self.admission.count_rejection(error, priority))
    }

    async fn propose_in(
        &self,
        lane: Lane,
        command: Box<Command>,
        hidden_bytes: u64,
        deadlines: WriteDeadlines,
        trace: Option<&rt::Trace>,
    ) -> Result<Outcome, RequestError> {
        self.check_write_stop()?;
        if let Some(rejection) = self.rejection_for_space(&command, deadlines.propose_by).await? {
            return Ok(Outcome { result: Some(outcome::Result::Rejection(rejection)), ..Outcome::default() });
        }
        let traced = trace.map(|trace| (trace, rt::now()));
        let commands = CommandBatch { hidden_bytes, ..CommandBatch::of(vec![*command]) };
        let batch = self.queue(lane).submit(commands, deadlines, ProposalOrigin::Local).await;
        if let Some((trace, proposed_at)) = traced {
            let apply = batch.as_ref().ok().and_then(|batch| self.member.applier().steps.of_entry(batch.index));
            trace.add_span("replicate", proposed_at..apply.as_ref().map_or_else(rt::now, |apply| apply.start));
            apply.into_iter().for_each(|apply| trace.add_span("apply", apply));
        }
        batch?.outcomes.into_iter().next().ok_or(RequestError::OutcomeUnknown)
    }

    /// Returns the log index of the marker.
    pub async fn propose_marker(&self, deadline: Deadline) -> Result<u64, RequestError> {
        let marker = CommandBatch {
            encoded: Markers::batch().encode_to_vec().into(),
            count: 0,
            is_keys_only: true,
            hidden_bytes: 0,
        };
        let proposed = self.proposals.submit(marker, deadline, ProposalOrigin::Local);
        Ok(proposed.await?.index)
    }

    pub fn proposals_waiting(&self) -> usize {
        self.proposals.waiting() + self.urgent_proposals.waiting() + self.admission.gate.waiting()
    }

    fn queue(&self, lane: Lane) -> &ProposalQueue {
        match lane {
            Lane::Normal => &self.proposals,
            Lane::Urgent => &self.urgent_proposals,
        }
    }
}

fn has_ranges(command: &Command) -> bool {
    let mut needs =
        command.request.iter().flat_map(|request| auth::required_access_of_command(request, command.guard.as_ref()));
    needs.any(|need| need.keys().is_some_and(|keys| keys.end != RangeEnd::Single))
}
