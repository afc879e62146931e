//! Ends long calls at shutdown, because the server waits for them, and on a removed member, because it gets no more
//! events. Ends the streams of applications when their cluster stops being the primary, so that they move with it.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::Condition;
use tonic::{Code, Status};

use super::ApiContext;
use crate::api::{ApiOptions, grpc_status, route};
use crate::health::Health;

/// Delay before a member that gets no more events rejects a stream.
const STREAM_REJECTION_DELAY: Duration = Duration::from_millis(100);

/// Signals the end of all long calls. Cheap to clone.
#[derive(Clone)]
pub struct TerminationSignal {
    stopping: rt::watch::Receiver<bool>,
    context: ApiContext,
    demotion: Demotion,
}

/// Whether a call ends when its cluster stops being the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Demotion {
    Ignored,
    /// The call has begun on a secondary, which may serve it.
    AfterPromotion,
    EndsCall,
}

impl TerminationSignal {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self { stopping: options.stopping.clone(), context: context.clone(), demotion: Demotion::Ignored }
    }

    /// For a call that begins now, and also ends when the cluster stops being the primary.
    pub fn with_demotion(&self) -> Self {
        let is_secondary = self.context.health().has(Condition::Secondary);
        Self { demotion: if is_secondary { Demotion::AfterPromotion } else { Demotion::EndsCall }, ..self.clone() }
    }

    /// Runs `work`, unless calls must end first.
    pub async fn or_stopped<T>(&mut self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        tokio::select! {
            biased;
            stopped = self.shutdown_requested() => Err(stopped),
            result = work => result,
        }
    }

    /// Resolves when calls must end, with the status to return. It makes clients use another member.
    pub async fn shutdown_requested(&mut self) -> Status {
        tokio::select! {
            biased;
            () = wait_until_true(&mut self.stopping) => grpc_status::stopped(),
            () = self.context.health().wait_for(Condition::Removed) => grpc_status::removed(),
            status = demoted(&self.context, &mut self.demotion), if self.demotion != Demotion::Ignored => status,
        }
    }
}

async fn demoted(context: &ApiContext, demotion: &mut Demotion) -> Status {
    if *demotion == Demotion::AfterPromotion {
        context.health().wait_for_end(Condition::Secondary).await;
        *demotion = Demotion::EndsCall;
    }
    context.health().wait_for(Condition::Secondary).await;
    // Also if this member learns of the change late: after another code, the Go client would not resume.
    let status = route::not_primary(&context.member().replication());
    Status::with_metadata(Code::Unavailable, status.message(), status.metadata().clone())
}

/// Delays the rejection of a stream by a member that gets no more events, because clients without another endpoint
/// retry at once.
pub async fn delay_if_detached(health: &Health) {
    if health.has(Condition::Removed) || health.has(Condition::Detached) {
        rt::sleep(STREAM_REJECTION_DELAY).await;
    }
}

/// Resolves when the value is true, or its sender was dropped because the node has stopped.
pub async fn wait_until_true(flag: &mut rt::watch::Receiver<bool>) {
    while !*flag.borrow_and_update() {
        if flag.changed().await.is_err() {
            return;
        }
    }
}
