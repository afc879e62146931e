//! One Rust client with its defaults, shared by all tasks. Its writes have idempotency keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt as _;
use holdfast_client::{Client, Session, Update};
use parking_lot::Mutex;

use super::grpc::LEASE_TTL;
use super::{Failure, unsupported};
use crate::bench::features::site::{Site, USER};
use crate::bench::features::table::{Read, Step};

pub struct RustClient {
    client: Client,
    /// Of each task that has needed one.
    sessions: Mutex<BTreeMap<usize, Arc<Session>>>,
}

impl RustClient {
    pub fn open(site: &Site) -> Result<Self, Failure> {
        Ok(Self { client: Client::connect(&site.urls, site.security.options(USER))?, sessions: Mutex::default() })
    }

    /// Returns the number of keys that were read.
    pub async fn execute(&self, task: usize, step: Step) -> Result<usize, Failure> {
        let client = &self.client;
        Ok(match step {
            Step::Read(Read { key, is_prefix: false, .. }) => client.get(key).await?.kvs.len(),
            Step::Read(Read { key, limit, .. }) => client.get(key).prefix().limit(limit).await?.kvs.len(),
            Step::Put(key, value) => client.put(key, value).await.map(|_| 0)?,
            Step::Lease => client.lease_revoke(client.lease_grant(LEASE_TTL).await?.id).await.map(|_| 0)?,
            Step::Lock(name) => self.session_of(task).await?.lock(name).await?.unlock().await.map(|()| 0)?,
            Step::Watch(key) => {
                let mut watch = client.watch(key.clone()).await?;
                client.put(key, "").await?;
                match watch.try_next().await? {
                    Some(Update::Events { events, .. }) => events.len(),
                    _ => 0,
                }
            }
            _ => return unsupported(),
        })
    }

    async fn session_of(&self, task: usize) -> Result<Arc<Session>, Failure> {
        if let Some(session) = self.sessions.lock().get(&task) {
            return Ok(Arc::clone(session));
        }
        let session = Arc::new(self.client.session(LEASE_TTL).await?);
        self.sessions.lock().insert(task, Arc::clone(&session));
        Ok(session)
    }
}
