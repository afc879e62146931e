//! Leases that do not expire because of a migration, although their deadline has passed. Otherwise a lock could have
//! one holder in each cluster.
//!
//! - In the new cluster, a client may still renew a moved lease at the source. Until the lease is renewed here, it
//!   expires only when the migration releases it (`replication/migration/cutover.rs`).
//! - In the source of a prefix, a client may still wait for a lock, whose holder renews its lease in the new cluster.
//!   The fence keeps such a lease. As in a fenced etcd, it cannot be renewed after its deadline.
//!
//! Only the leader knows this, in memory. A new leader holds all moved leases again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::types::LeaseId;
use holdfast_proto::log::Policy;
use holdfast_proto::v1::MigrationPhase;
use holdfast_store::lease::LeaseTable;
use holdfast_store::{policy, state};

use crate::member::{Member, RequestError};

/// How often a held lease is due again.
pub(super) const HOLD_INTERVAL: Duration = Duration::from_millis(900);

#[derive(Debug, Default)]
pub(super) struct HeldLeases {
    held: BTreeSet<LeaseId>,
    /// Those that would have expired.
    overdue: BTreeSet<LeaseId>,
    /// Those that would have expired without the fence of a prefix.
    fenced: BTreeSet<LeaseId>,
}

impl HeldLeases {
    pub fn load(member: &Member) -> Result<Self, RequestError> {
        if member.replication().migration_phase() != MigrationPhase::Moved || mutant_active!(HeldLeaseExpires) {
            return Ok(Self::default());
        }
        let moved = state::migration_login(&*member.store().engine().view())?.moved_leases;
        Ok(Self { held: moved.into_iter().map(LeaseId).collect(), ..Self::default() })
    }

    /// For a lease whose deadline has passed.
    pub fn hold(&mut self, member: &Member, id: LeaseId) -> bool {
        self.overdue.extend(self.held.get(&id));
        // After an error, apply decides.
        let has_fence = |policy: Arc<Policy>| {
            policy::fence_of_lease(&*member.store().engine().view(), &policy, id).is_ok_and(|fence| fence.is_some())
        };
        let is_fenced = member.policy().filter(|it| policy::fences(it).next().is_some()).is_some_and(has_fence);
        if is_fenced {
            self.fenced.insert(id)
        } else {
            self.fenced.remove(&id)
        };
        is_fenced || self.held.contains(&id)
    }

    pub fn is_fenced(&self, id: LeaseId) -> bool {
        self.fenced.contains(&id)
    }

    pub fn release(&mut self, id: LeaseId) {
        self.held.remove(&id);
        self.overdue.remove(&id);
    }

    pub fn forget_outdated(&mut self, member: &Member, table: &LeaseTable) {
        if !self.held.is_empty() && member.replication().migration_phase() != MigrationPhase::Moved {
            (self.held, self.overdue) = Default::default();
        }
        // Its ID may be granted again.
        self.fenced.retain(|id| table.remaining(*id, member.uptime()).is_some_and(|left| left <= HOLD_INTERVAL));
    }

    pub fn overdue(&self) -> Vec<LeaseId> {
        self.overdue.iter().copied().collect()
    }
}
