//! Upgrade: ends a rolling upgrade, for `holdfastctl upgrade finish`.

use std::sync::Arc;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_proto::v1::upgrade_server::Upgrade as UpgradeApi;
use holdfast_proto::v1::{FinishUpgradeRequest, FinishUpgradeResponse};
use holdfast_store::auth::BuiltinRole;
use tonic::{Request, Response, Status};

use crate::api::ApiOptions;
use crate::api::call::{ApiContext, CallContext, RpcMethod};
use crate::control::Membership;

pub struct UpgradeService {
    context: ApiContext,
    membership: Arc<Membership>,
    finish: RpcMethod,
}

impl UpgradeService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            membership: Arc::clone(&options.components.membership),
            finish: context.rpc(Unary, "holdfast.v1.Upgrade", "Finish").for_role(BuiltinRole::Operator),
        }
    }

    async fn answer_finish(&self, call: CallContext) -> Result<FinishUpgradeResponse, Status> {
        // A member that started a moment ago counts with its new version.
        self.context.read_barrier(&call).await?;
        let command = self.membership.finish_upgrade()?;
        let raised = self.context.propose(command, &call, |outcome| match outcome {
            Outcome::RaiseFeatureLevel(raised) => Some(raised),
            _ => None,
        });
        let raised = raised.await?;
        if raised.level > raised.level_before {
            tracing::info!(
                event = "upgrade",
                before = raised.level_before,
                after = raised.level,
                "feature level raised"
            );
        }
        Ok(FinishUpgradeResponse {
            header: Some(self.context.member().header()?),
            feature_level_before: raised.level_before,
            feature_level: raised.level,
        })
    }
}

impl UpgradeApi for UpgradeService {
    async fn finish(&self, request: Request<FinishUpgradeRequest>) -> Result<Response<FinishUpgradeResponse>, Status> {
        self.finish.unary(request, |FinishUpgradeRequest {}, call| self.answer_finish(call)).await
    }
}
