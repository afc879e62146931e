//! Caches the row of the cluster's role, which every write and linearizable read needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_proto::log::Replication;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct RoleCache {
    /// Lets requests on a primary skip the lock.
    is_secondary: AtomicBool,
    row: Mutex<Arc<Replication>>,
    /// From the start of a member with an archive, until it has tried to find the mark of a forced promotion there. A
    /// region that returns must not take the writes of waiting clients.
    is_in_doubt: AtomicBool,
}

impl RoleCache {
    pub fn new(row: Replication) -> Self {
        Self { is_secondary: (!row.decides()).into(), row: Mutex::new(Arc::new(row)), ..Self::default() }
    }

    pub fn get(&self) -> Arc<Replication> {
        Arc::clone(&self.row.lock())
    }

    /// False during a migration too.
    pub fn is_primary(&self) -> bool {
        !self.is_secondary.load(Ordering::Acquire)
    }

    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Acquire)
    }

    pub fn set_in_doubt(&self, is_in_doubt: bool) {
        self.is_in_doubt.store(is_in_doubt, Ordering::Release);
    }

    pub fn hides_keys(&self) -> bool {
        !self.is_primary() && self.row.lock().hides_keys()
    }

    /// Whether the source of a migration decides, and this cluster serves its clients.
    pub fn forwards(&self) -> bool {
        !self.is_primary() && self.row.lock().forwards()
    }

    /// See [`holdfast_base::types::Condition::Detached`].
    pub fn is_detached(&self) -> bool {
        self.hides_keys() || (!self.is_primary() && self.row.lock().superseded_by().is_some())
    }

    pub(super) fn update(&self, row: Replication) {
        let mut cached = self.row.lock();
        self.is_secondary.store(!row.decides(), Ordering::Release);
        *cached = Arc::new(row);
    }
}
