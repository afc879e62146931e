//! Tokens: replaces the keys of simple tokens, for `holdfastctl auth rotate`.

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_proto::v1::tokens_server::Tokens;
use holdfast_proto::v1::{RotateTokensRequest, RotateTokensResponse};
use holdfast_store::state::command;
use tonic::{Request, Response, Status};

use crate::api::call::authenticator::Authenticator;
use crate::api::call::{ApiContext, CallContext, RpcMethod};
use crate::api::grpc_status;

const KEYS_ARE_FILES: &str = "holdfast: the keys of JSON web tokens are files; restart the members with new ones";

pub struct TokensService {
    context: ApiContext,
    rotate: RpcMethod,
}

impl TokensService {
    pub fn new(context: &ApiContext) -> Self {
        Self { context: context.clone(), rotate: context.rpc(Unary, "holdfast.v1.Tokens", "Rotate") }
    }

    async fn answer_rotate(&self, call: CallContext) -> Result<RotateTokensResponse, Status> {
        let member = self.context.member();
        self.context.read_barrier(&call).await?;
        if !member.auth_cache().is_enabled() {
            return Err(grpc_status::auth_not_enabled());
        }
        if !self.context.authenticator().has_simple_tokens() {
            return Err(Status::failed_precondition(KEYS_ARE_FILES));
        }
        let rotate = command::auth_change(Change::RotateTokenSecret(Authenticator::generate_secret().into()));
        self.context.propose(rotate, &call, |outcome| matches!(outcome, Outcome::AuthChange(_)).then_some(())).await?;
        Ok(RotateTokensResponse { header: Some(member.header()?) })
    }
}

impl Tokens for TokensService {
    async fn rotate(&self, request: Request<RotateTokensRequest>) -> Result<Response<RotateTokensResponse>, Status> {
        self.rotate.unary(request, |RotateTokensRequest {}, call| self.answer_rotate(call)).await
    }
}
