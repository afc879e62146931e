//! The commands that grant and end leases.

use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::types::{LeaseId, LogId};
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse};
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{LeaseCheckpoint, LeaseCheckpointed, LeaseExpire, LeaseExpired};

use super::context::lease_id;
use super::error::CommandError;
use crate::lease::{self, Checkpoint, LeaseChange, StoredLease};
use crate::state::machine::ApplyRun;
use crate::storage::Column;

impl ApplyRun<'_> {
    pub fn grant(&mut self, request: &LeaseGrantRequest) -> Result<LeaseGrantResponse, CommandError> {
        let Some(id) = lease_id(request.id) else {
            return Err(CommandError::rejected(Reason::LeaseNotFound, "lease ID is 0"));
        };
        if lease::granted(&self.overlay, id)?.is_some() {
            return Err(CommandError::rejected(Reason::LeaseExists, format!("lease exists: {id}")));
        }
        self.store_lease(id, request.ttl);
        Ok(LeaseGrantResponse { header: self.header(), id: id.0, ttl: request.ttl, error: String::new() })
    }

    pub fn store_lease(&mut self, id: LeaseId, ttl_s: i64) {
        let (row_key, row) = lease::full_row(StoredLease { id, ttl_s, remaining: None }, &self.author);
        self.overlay.put(Column::Lease, row_key, row);
        self.effects.lease_changes.push(LeaseChange::Granted { id, ttl_s });
    }

    pub fn revoke(&mut self, request: &LeaseRevokeRequest) -> Result<LeaseRevokeResponse, CommandError> {
        let id = LeaseId(request.id);
        self.with_context(|context| {
            context.check_lease(id)?;
            context.end_lease(id)
        })?;
        self.effects.lease_changes.push(LeaseChange::Revoked { id });
        Ok(LeaseRevokeResponse { header: self.header() })
    }

    /// Each lease ends at its own revision. Entries from another term have no effect, because a new leader may have
    /// renewed the leases.
    pub fn expire(&mut self, log_id: LogId, request: &LeaseExpire) -> Result<LeaseExpired, CommandError> {
        let mut expired = LeaseExpired::default();
        if log_id.term != request.leader_term {
            sometimes!(ExpiryOfOldTerm);
            return Ok(expired);
        }
        for id in request.lease_ids.iter().copied().map(LeaseId) {
            if self.is_at_last_revision() || lease::granted(&self.overlay, id)?.is_none() {
                continue;
            }
            sometimes!(LeaseExpired);
            self.with_context(|context| context.end_lease(id))?;
            self.effects.lease_changes.push(LeaseChange::Revoked { id });
            expired.lease_ids.push(id.0);
        }
        Ok(expired)
    }

    pub fn checkpoint(&mut self, request: &LeaseCheckpoint) -> Result<LeaseCheckpointed, CommandError> {
        for lease in &request.leases {
            let checkpoint =
                Checkpoint { id: LeaseId(lease.id), remaining: lease.remaining_ms.map(Duration::from_millis) };
            if let Some((row_key, row)) = lease::checkpointed_row(&self.overlay, checkpoint)? {
                self.overlay.put(Column::Lease, row_key, row);
                self.effects.lease_changes.push(LeaseChange::Checkpointed(checkpoint));
            }
        }
        Ok(LeaseCheckpointed {})
    }
}
