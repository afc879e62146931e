//! Whether the agent reaches a quorum.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use holdfast_admin::prelude::*;
use holdfast_client::Client;
use parking_lot::Mutex;

type Read = BoxFuture<'static, Result<(), String>>;

/// Probes need no login, so those that overlap share one read. Cheap to clone.
#[derive(Clone)]
pub struct QuorumCheck {
    client: Client,
    last_read: Arc<Mutex<Option<WeakShared<Read>>>>,
}

impl QuorumCheck {
    pub fn new(client: Client) -> Self {
        Self { client, last_read: Arc::default() }
    }

    /// The error is the reason, for the probe's response.
    pub fn run(&self) -> Shared<Read> {
        let mut last_read = self.last_read.lock();
        if let Some(running) = last_read.as_ref().and_then(WeakShared::upgrade).filter(|read| read.peek().is_none()) {
            return running;
        }
        let client = self.client.clone();
        // The only linearizable read that needs no login.
        let read = async move { client.auth_status().await.map(drop).map_err(|error| error.to_string()) };
        let read = read.boxed().shared();
        *last_read = read.downgrade();
        read
    }
}
