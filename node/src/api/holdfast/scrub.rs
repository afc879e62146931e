//! Scrub: compares the data of all members, for `holdfastctl scrub`.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::types::KeyRange;
use holdfast_proto::v1::scrub_server::Scrub;
use holdfast_proto::v1::scrub_update::Update;
use holdfast_proto::v1::{LastScrubRequest, LastScrubResponse, RunScrubRequest, ScrubUpdate};
use holdfast_store::auth::BuiltinRole;
use tonic::{Request, Response, Status};

use crate::api::ApiOptions;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RpcMethod, Subject};
use crate::api::wire::response_stream::streamed;
use crate::repair::{Pace, ScrubPass, Scrubber};

const SERVICE: &str = "holdfast.v1.Scrub";

pub struct ScrubService {
    context: ApiContext,
    scrubber: Arc<Scrubber>,
    stopping: TerminationSignal,
    run: RpcMethod,
    last: RpcMethod,
}

impl ScrubService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            scrubber: Arc::clone(&options.components.scrubber),
            stopping: TerminationSignal::new(context, options),
            run: context.rpc(ServerStream, SERVICE, "Run").for_role(BuiltinRole::Operator),
            last: context.rpc(Unary, SERVICE, "Last").for_role(BuiltinRole::Monitor),
        }
    }

    async fn answer_last(&self) -> Result<LastScrubResponse, Status> {
        let member = self.context.member();
        Ok(LastScrubResponse { header: Some(member.header()?), ..self.scrubber.newest_scrub().await })
    }
}

/// One message for each range, then the result. Ends when the client is gone.
fn updates(
    context: ApiContext,
    scrubber: Arc<Scrubber>,
    call: CallContext,
    request: RunScrubRequest,
) -> impl Stream<Item = Result<ScrubUpdate, Status>> + Send {
    async_stream::try_stream! {
        let _permit = scrubber.scrub_permit()?;
        // The scrub covers all writes acknowledged before it. A damaged member may not apply them, and scrubs its own.
        if context.member().damage().is_none() {
            context.read_barrier(&call).await?;
        }
        let pace = if request.paced { Pace::Background } else { Pace::Full };
        let mut pass = ScrubPass::new(Arc::clone(&scrubber), &KeyRange::of_prefix(request.prefix.clone()), pace);
        while let Some(range) = pass.next().await? {
            yield ScrubUpdate { update: Some(Update::Range(range)) };
        }
        let result = pass.finish();
        // Only a pass at full speed decides about repairs, because the ranges of a paced one may be hours old.
        if request.prefix.is_empty() && (!request.paced || result.differences.is_empty()) {
            scrubber.conclude_scrub(result.clone()).await;
        } else if !result.differences.is_empty() {
            scrubber.request_full_scrub();
        }
        yield ScrubUpdate { update: Some(Update::Result(result)) };
    }
}

impl Scrub for ScrubService {
    type RunStream = Pin<Box<dyn Stream<Item = Result<ScrubUpdate, Status>> + Send>>;

    async fn run(&self, request: Request<RunScrubRequest>) -> Result<Response<Self::RunStream>, Status> {
        let (call_record, request, call) =
            self.run.open_response_stream(LearnerPolicy::Rejected, Subject::None, request).await?;
        let (context, rpc, mut stopping) = (self.context.clone(), self.run.clone(), self.stopping.clone());
        let scrubber = Arc::clone(&self.scrubber);
        let stream = async_stream::stream! {
            let mut updates = std::pin::pin!(updates(context, scrubber, call, request));
            loop {
                let next = tokio::select! {
                    biased;
                    stopped = stopping.shutdown_requested() => Some(Err(stopped)),
                    next = futures::StreamExt::next(&mut updates) => next,
                };
                let Some(next) = next else { break };
                match next {
                    Ok(update) => {
                        rpc.record_response(&update);
                        yield Ok(update);
                    }
                    Err(status) => {
                        call_record.finish(Some(&status));
                        yield Err(status);
                        return;
                    }
                }
            }
            call_record.finish(None);
        };
        Ok(streamed(stream))
    }

    async fn last(&self, request: Request<LastScrubRequest>) -> Result<Response<LastScrubResponse>, Status> {
        self.last.unary(request, |LastScrubRequest {}, _call| self.answer_last()).await
    }
}
