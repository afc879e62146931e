//! Turns the state of one cluster into the first state of another.

use holdfast_base::types::{LeaseId, LogId, Revision};
use holdfast_proto::log::Replication;
use holdfast_proto::peer::Membership;

use super::{alarm, meta, replication, revision_jump, times};
use crate::auth::{self, AuthState};
use crate::lease::{self, Checkpoint};
use crate::mvcc::Overlay;
use crate::storage::{Column, Engine, EngineError};

/// Keeps keys, history, leases, users and roles. Replaces the log position and the members, and drops alarms, the
/// secret of tokens, the old leaders' times and the checkpoints of leases. The cluster is a primary of its own.
pub fn begin_cluster(engine: &dyn Engine, (log_id, membership): (LogId, &Membership)) -> Result<(), EngineError> {
    while change(engine, times::clear_some)? {}
    change(engine, |overlay| {
        meta::store_applied(overlay, log_id);
        meta::store_membership(overlay, log_id, membership);
        meta::store_leader_unix_ms(overlay, 0);
        alarm::clear(overlay)?;
        reset_lease_checkpoints(overlay)?;
        revoke_tokens(overlay)?;
        overlay.delete(Column::Meta, replication::ROW);
        overlay.delete(Column::Meta, replication::LOGIN_ROW);
        revision_jump::take(overlay)?;
        Ok(())
    })
}

/// Keeps all that the primary's later entries depend on. `replication` is from [`super::follower_of`].
pub fn begin_secondary(
    engine: &dyn Engine,
    (log_id, membership): (LogId, &Membership),
    replication: &Replication,
) -> Result<(), EngineError> {
    change(engine, |overlay| {
        meta::store_applied(overlay, log_id);
        meta::store_membership(overlay, log_id, membership);
        replication::store(overlay, replication);
        alarm::clear(overlay)
    })
}

/// Gives all leases their full TTL. Returns those that had less.
pub(super) fn reset_lease_checkpoints(overlay: &mut Overlay<'_>) -> Result<Vec<LeaseId>, EngineError> {
    let mut leases = lease::stored_leases(overlay)?;
    leases.retain(|stored| stored.remaining.is_some());
    for stored in &leases {
        if let Some((key, row)) = lease::checkpointed_row(overlay, Checkpoint { id: stored.id, remaining: None })? {
            overlay.put(Column::Lease, key, row);
        }
    }
    Ok(leases.into_iter().map(|stored| stored.id).collect())
}

/// Removes the secret of tokens, because a lost history may have given them to other users of the same name. The next
/// login sets a new one.
pub(super) fn revoke_tokens(overlay: &mut Overlay<'_>) -> Result<AuthState, EngineError> {
    let state = AuthState { token_secret: bytes::Bytes::new(), ..AuthState::load(overlay)? };
    let (key, row) = auth::state_row(&state);
    overlay.put(Column::Auth, key, row);
    Ok(state)
}

/// Records from where in an archive the state was restored. The bases of the new cluster show it.
pub fn set_parent_timeline(engine: &dyn Engine, timeline: &str, revision: Revision) -> Result<(), EngineError> {
    change(engine, |overlay| {
        meta::store_parent_timeline(overlay, timeline, revision);
        Ok(())
    })
}

fn change<T>(
    engine: &dyn Engine,
    write: impl FnOnce(&mut Overlay<'_>) -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    let view = engine.view();
    let mut overlay = Overlay::new(&*view);
    let result = write(&mut overlay)?;
    let batch = overlay.into_batch();
    drop(view);
    engine.write(batch).map(|()| result)
}
