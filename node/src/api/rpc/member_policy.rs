//! Which calls a member serves, by its role and its state.

use std::time::Duration;

use tonic::Status;

use super::{LearnerPolicy, MethodClass, RequiredRole, RpcMethod};
use crate::api::{grpc_status, operations};
use crate::rt::{self, InjectedFault};

const WITNESS: &str = "holdfast: this member is a witness and has no data; use the endpoint of another";
const JOINING: &str = "holdfast: this member is joining and has no data yet; use the endpoint of another";
const CUT_OFF: &str = "holdfast: this member is cut off for a game day; use the endpoint of another";
const CUT_OFF_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl RpcMethod {
    /// Ends a read or write when a game day cuts this member off, as a broken connection would.
    pub(super) async fn wait_until_cut_off(&self) -> Status {
        if !self.context.inner.allows_gameday || self.class == MethodClass::Essential {
            return std::future::pending().await;
        }
        while rt::injected_fault() != Some(InjectedFault::Isolation) {
            Box::pin(rt::sleep(CUT_OFF_POLL_INTERVAL)).await;
        }
        grpc_status::outcome_unknown()
    }

    pub(super) async fn check_member_policy(&self, learner_policy: LearnerPolicy) -> Result<(), Status> {
        let ops = self.context.ops();
        // Status, Topology and Health.
        let is_monitoring = self.required_role == RequiredRole::Nothing && self.learner_policy == LearnerPolicy::Served;
        let is_for_operators = || is_monitoring || self.service == operations::SERVICE || self.method == "Authenticate";
        let needs_state = !is_monitoring || self.method == "Topology";
        if needs_state {
            ops.hold_while_joining().await;
        }
        if !is_monitoring {
            // Another member may have passed a read or write on, and can try its next upstream.
            ops.hold_while_replaying(self.class != MethodClass::Essential).await;
        }
        let rejection = if ops.is_removed() && !is_monitoring {
            grpc_status::removed()
        } else if ops.is_witness() && !is_for_operators() {
            Status::unavailable(WITNESS)
        } else if needs_state && ops.is_joining() && !ops.is_removed() {
            Status::unavailable(JOINING)
        } else if !is_monitoring && ops.is_replaying() {
            grpc_status::replaying()
        } else if rt::injected_fault() == Some(InjectedFault::Isolation) && !is_for_operators() {
            Status::unavailable(CUT_OFF)
        } else if learner_policy == LearnerPolicy::Rejected && self.context.inner.leader_monitor.is_learner() {
            return Err(grpc_status::rejected_by_learner());
        } else {
            return Ok(());
        };
        Err(grpc_status::as_not_proposed(rejection))
    }
}
