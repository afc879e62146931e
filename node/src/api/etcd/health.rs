//! gRPC health protocol: whether a load balancer should send clients to this member.
//!
//! For all services alike, by the column `can serve` of `types/conditions.rs`. A member that lags or cannot read
//! serves, because it passes calls on.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::rt;
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::health_server::Health;
use holdfast_proto::health::{HealthCheckRequest, HealthCheckResponse};
use tonic::{Request, Response, Status};

use super::reflection;
use crate::api::call::{ApiContext, RequiredRole, RpcMethod, shutdown};
use crate::api::wire::response_stream::streamed;
use crate::api::{ApiOptions, grpc_status};

const SERVICE: &str = "grpc.health.v1.Health";
/// Polling interval of `Watch`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct HealthService {
    context: ApiContext,
    /// Valid service names.
    services: Arc<BTreeSet<String>>,
    stopping: rt::watch::Receiver<bool>,
    check: RpcMethod,
    watch: RpcMethod,
}

impl HealthService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            services: Arc::new(reflection::service_names()),
            stopping: options.stopping.clone(),
            check: context.rpc(Unary, SERVICE, "Check").require_role(RequiredRole::Nothing).served_by_learners(),
            watch: context.rpc(ServerStream, SERVICE, "Watch").require_role(RequiredRole::Nothing).served_by_learners(),
        }
    }

    fn has_service(&self, service: &str) -> bool {
        service.is_empty() || self.services.contains(service)
    }
}

fn serving_status(health: &crate::health::Health) -> ServingStatus {
    if health.conditions().can_serve() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn health_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

impl Health for HealthService {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let answer = |requested: HealthCheckRequest, _call| async move {
            if !self.has_service(&requested.service) {
                return Err(grpc_status::unknown_service());
            }
            Ok(health_response(serving_status(self.context.health())))
        };
        self.check.unary(request, answer).await
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (call_record, _request) = self.watch.open_stream(&request).await?;
        let is_known = self.has_service(&request.get_ref().service);
        let context = self.context.clone();
        let mut stopping = self.stopping.clone();
        let answers = async_stream::stream! {
            let mut raft_status = context.member().replica().watch_status();
            let mut reported = None;
            let failed = loop {
                // As the protocol requires, an unknown service does not end the stream.
                let now = if is_known { serving_status(context.health()) } else { ServingStatus::ServiceUnknown };
                if reported.replace(now) != Some(now) {
                    yield Ok(health_response(now));
                }
                tokio::select! {
                    biased;
                    () = shutdown::wait_until_true(&mut stopping) => break grpc_status::stopped(),
                    changed = context.member().replica().changed(&mut raft_status) => {
                        if changed.is_err() {
                            break grpc_status::stopped();
                        }
                    }
                    () = rt::sleep(POLL_INTERVAL) => {}
                }
            };
            call_record.finish(Some(&failed));
            yield Err(failed);
        };
        Ok(streamed(answers))
    }
}
