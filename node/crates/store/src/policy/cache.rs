//! Caches the policy, which every request needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_proto::log::Policy;
use parking_lot::Mutex;

/// This member's current policy, without the usage. Updated after the rows are written, before the result is published.
#[derive(Debug, Default)]
pub struct PolicyCache {
    /// Lets requests skip the lock in clusters without a policy.
    is_set: AtomicBool,
    policy: Mutex<Arc<Policy>>,
    changes: AtomicU64,
}

impl PolicyCache {
    pub fn new(policy: Policy) -> Self {
        let cache = Self::default();
        cache.update(policy);
        cache
    }

    pub fn update(&self, policy: Policy) {
        let is_set = policy != Policy::default();
        *self.policy.lock() = Arc::new(policy);
        self.is_set.store(is_set, Ordering::Release);
        self.changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Grows with each update.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// `None` if there is no limit, and everything is on.
    pub fn get(&self) -> Option<Arc<Policy>> {
        self.is_set.load(Ordering::Acquire).then(|| Arc::clone(&self.policy.lock()))
    }
}
