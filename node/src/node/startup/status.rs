//! What a starting member waits for, as clients and probes see it.

use std::sync::Arc;

use parking_lot::RwLock;

use crate::raft::STARTING;

/// Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct StartupStatus {
    step: Arc<RwLock<String>>,
}

impl Default for StartupStatus {
    fn default() -> Self {
        Self { step: Arc::new(RwLock::new(STARTING.to_owned())) }
    }
}

impl StartupStatus {
    pub fn set(&self, step: String) {
        *self.step.write() = step;
    }

    /// The member no longer waits.
    pub fn clear(&self) {
        self.set(STARTING.to_owned());
    }

    /// Begins like etcd's error, so that clients repeat the request on another member.
    pub fn message(&self) -> String {
        format!("etcdserver: no leader: {}", self.step.read())
    }
}
