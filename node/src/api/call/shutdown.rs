//! Ends long calls at shutdown, because the server waits for them, and on a removed member, because it gets no more
//! events.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::Condition;
use tonic::Status;

use super::ApiContext;
use crate::api::{ApiOptions, grpc_status};
use crate::health::Health;

/// Delay before a removed member rejects a stream.
const REMOVED_REJECTION_DELAY: Duration = Duration::from_millis(100);

/// Signals the end of all long calls. Cheap to clone.
#[derive(Clone)]
pub struct TerminationSignal {
    stopping: rt::watch::Receiver<bool>,
    health: Arc<Health>,
}

impl TerminationSignal {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self { stopping: options.stopping.clone(), health: Arc::clone(context.health()) }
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
            () = self.health.wait_for(Condition::Removed) => grpc_status::removed(),
        }
    }
}

/// Delays the rejection of a stream by a removed member, because clients without another endpoint retry at once.
pub async fn delay_if_removed(health: &Health) {
    if health.has(Condition::Removed) {
        rt::sleep(REMOVED_REJECTION_DELAY).await;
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
