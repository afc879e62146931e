//! Lock: one holder per name, other callers wait in a queue.
//!
//! etcd's response has no field for the fencing token, the create revision of the key. It is sent as metadata,
//! `holdfast-fencing-token`.

use std::sync::{Arc, OnceLock};

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::metadata::FENCING_TOKEN;
use holdfast_proto::v3lockpb::lock_server::Lock;
use holdfast_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{AcquireRequest, LockRecipe, deadline_of};
use crate::api::call::{ApiContext, RequiredRole, RpcMethod};

const SERVICE: &str = "v3lockpb.Lock";

pub struct LockService {
    context: ApiContext,
    recipes: Arc<LockRecipe>,
    lock: RpcMethod,
    unlock: RpcMethod,
}

impl LockService {
    pub fn new(context: &ApiContext, recipes: Arc<LockRecipe>) -> Self {
        let (lock, unlock) = (
            context.rpc(Unary, SERVICE, "Lock").require_role(RequiredRole::User),
            context.rpc(Unary, SERVICE, "Unlock").require_role(RequiredRole::User),
        );
        Self { context: context.clone(), recipes, lock, unlock }
    }
}

impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let until = deadline_of(request.metadata());
        let token = OnceLock::new();
        let work = async |LockRequest { name, lease }, call| {
            let held = self.recipes.acquire(AcquireRequest { name, lease, value: None, deadline: until }, call).await?;
            // Cannot fail: this closure runs once.
            let _first = token.set(held.created);
            let header = Some(self.context.member().header_at(held.acquired_revision));
            Ok(LockResponse { header, key: held.key })
        };
        let mut response = self.lock.unary_about(Some(request.get_ref().name.clone()), request, work).await?;
        if let Some(token) = token.get() {
            response.metadata_mut().insert(FENCING_TOKEN, MetadataValue::from(token.0));
        }
        Ok(response)
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let work =
            async |UnlockRequest { key }, call| Ok(UnlockResponse { header: self.recipes.delete(key, call).await? });
        self.unlock.unary_about(Some(request.get_ref().key.clone()), request, work).await
    }
}
