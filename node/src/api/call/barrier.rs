//! Waits until this member's state is new enough for a call. Reads of keys and leases also need a route (`route/`).

use holdfast_base::rt;
use holdfast_store::auth::{Caller, RequiredAccess};
use tonic::Status;

use super::{ApiContext, CallContext, RequiredRole};

impl ApiContext {
    /// Waits briefly until a local read is not older than earlier responses through the client's member.
    pub async fn serializable_barrier(&self, call: &CallContext) {
        self.reads().wait_for_served_revision(call.served_revision, call.deadline).await;
    }

    /// Waits until a local read is linearizable.
    pub async fn read_barrier(&self, call: &CallContext) -> Result<(), Status> {
        let barrier = self.unless_leaderless(call.client_kind, self.reads().read_barrier(call.deadline));
        rt::Trace::in_span(call.trace.as_ref(), "read index", barrier).await?.map_err(|error| {
            self.raft_metrics().read_indexes_failed.inc();
            Status::from(self.admission().count_rejection(error, call.class.priority()))
        })?;
        if !self.member().auth_cache().is_enabled() {
            return Ok(());
        }
        // The entries that were missing may have enabled authentication, or revoked the role.
        let lacks_user = call.required_role == RequiredRole::User && call.caller == Caller::Anonymous;
        let Some(need) = call.required_role.administration().or(lacks_user.then_some(RequiredAccess::User)) else {
            return Ok(());
        };
        self.authenticator().authorize_locally(&call.caller, &[need])
    }
}
