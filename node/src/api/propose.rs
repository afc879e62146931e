//! Proposes commands and converts their results to responses.

use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::log::Command;
use holdfast_proto::log::outcome::Result as Outcome;
use tonic::Status;

use super::grpc_status;
use super::rpc::{CallContext, RpcContext};
use crate::types::Revision;

impl RpcContext {
    /// Proposes a command and extracts the matching response.
    pub async fn propose<A>(
        &self,
        mut command: Command,
        call: &CallContext,
        answer_of: fn(Outcome) -> Option<A>,
    ) -> Result<A, Status> {
        if call.request_bytes > self.ops().limits().request_bytes_max {
            return Err(grpc_status::request_too_large());
        }
        command.caller = call.caller.to_wire();
        let outcome = self.ops().propose(command, call.deadline).await.map_err(|error| {
            self.raft_metrics().proposals_failed.inc();
            Status::from(error)
        })?;
        match outcome.result {
            Some(Outcome::Rejection(rejection)) => Err(grpc_status::from_rejection(&rejection)),
            Some(result) => answer_of(result).ok_or_else(grpc_status::unexpected_outcome),
            // Executed, but the response is too large. Clients would repeat a write that was rejected.
            None => Err(grpc_status::outcome_unknown()),
        }
    }

    /// Fills in the header of a response, keeping its revision.
    pub fn complete_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.ops().header_at(Revision(revision)));
    }

    /// Records the damage of the state that an error shows. Returns whether there is some.
    pub fn record_damage(&self, status: &Status) -> bool {
        grpc_status::damage(status).inspect(|detail| self.ops().store().record_damage(detail)).is_some()
    }

    /// Waits until a local read is linearizable.
    pub async fn read_barrier(&self, call: &CallContext) -> Result<(), Status> {
        self.ops().read_barrier(call.deadline).await.map_err(|error| {
            self.raft_metrics().read_indexes_failed.inc();
            Status::from(error)
        })
    }
}

/// For a panic in a blocking task.
pub fn task_panicked(error: std::io::Error) -> Status {
    Status::internal(format!("holdfast: {error}"))
}
