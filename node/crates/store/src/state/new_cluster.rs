//! Turns the state of one cluster into the first state of another.

use holdfast_base::types::{LogId, Revision};
use holdfast_proto::peer::Membership;

use super::{alarm, meta, revision_jump, times};
use crate::auth::{self, AuthState};
use crate::lease;
use crate::mvcc::Overlay;
use crate::storage::{Column, Engine, EngineError};

/// Keeps keys, history, leases, users and roles. Replaces the log position and the members, and drops alarms, the
/// secret of tokens, the old leaders' times and the checkpoints of leases.
pub fn begin_cluster(engine: &dyn Engine, (log_id, membership): (LogId, &Membership)) -> Result<(), EngineError> {
    while change(engine, times::clear_some)? {}
    change(engine, |overlay| {
        meta::store_applied(overlay, log_id);
        meta::store_membership(overlay, log_id, membership);
        meta::store_leader_unix_ms(overlay, 0);
        alarm::clear(overlay)?;
        for stored in lease::stored_leases(overlay)?.into_iter().filter(|stored| stored.remaining.is_some()) {
            let (key, row) = lease::lease_row(stored.id, stored.ttl_s);
            overlay.put(Column::Lease, key, row);
        }
        let old = AuthState::load(overlay)?;
        let (key, row) = auth::state_row(&AuthState { token_secret: bytes::Bytes::new(), ..old });
        overlay.put(Column::Auth, key, row);
        revision_jump::take(overlay)?;
        Ok(())
    })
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
