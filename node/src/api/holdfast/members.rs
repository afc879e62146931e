//! Members: takes a member out of the cluster for good, for `holdfastctl member decommission`.

use std::sync::Arc;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::v1::members_server::Members;
use holdfast_proto::v1::{DecommissionRequest, DecommissionResponse};
use holdfast_store::auth::BuiltinRole;
use tonic::{Request, Response, Status};

use crate::api::call::{ApiContext, CallContext, RpcMethod};
use crate::api::{ApiOptions, grpc_status};
use crate::control::Membership;
use crate::raft::MemberChange;

pub struct MembersService {
    context: ApiContext,
    membership: Arc<Membership>,
    decommission: RpcMethod,
}

impl MembersService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            membership: Arc::clone(&options.components.membership),
            decommission: context.rpc(Unary, "holdfast.v1.Members", "Decommission").for_role(BuiltinRole::Operator),
        }
    }

    async fn answer_decommission(&self, name: String, call: CallContext) -> Result<DecommissionResponse, Status> {
        // Checks the caller with the current users and roles, which apply does not do for a membership change.
        self.context.read_barrier(&call).await.map_err(grpc_status::as_not_proposed)?;
        self.membership.change_members(MemberChange::Decommission(name), call.deadline).await?;
        Ok(DecommissionResponse { header: Some(self.context.member().header()?) })
    }
}

impl Members for MembersService {
    async fn decommission(
        &self,
        request: Request<DecommissionRequest>,
    ) -> Result<Response<DecommissionResponse>, Status> {
        let about = format!("member {}", request.get_ref().name);
        let answer = |request: DecommissionRequest, call| self.answer_decommission(request.name, call);
        self.decommission.unary_about(about, request, answer).await
    }
}
