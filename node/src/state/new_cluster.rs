//! Turns the state of one cluster into the first state of another.

use holdfast_proto::peer::Membership;

use super::{alarm, meta, revision_jump, times};
use crate::auth::{self, AuthState};
use crate::mvcc::Overlay;
use crate::storage::{Column, Engine, EngineError};
use crate::types::LogId;

/// Keeps keys, history, leases, users and roles. Replaces the log position and the members, and drops alarms, the
/// secret of tokens and the old leaders' times.
pub fn begin_cluster(engine: &dyn Engine, (log_id, membership): (LogId, &Membership)) -> Result<(), EngineError> {
    while change(engine, times::clear_some)? {}
    change(engine, |overlay| {
        meta::store_applied(overlay, log_id);
        meta::store_membership(overlay, log_id, membership);
        meta::store_leader_unix_ms(overlay, 0);
        alarm::clear(overlay)?;
        let old = AuthState::load(overlay)?;
        let (key, row) = auth::state_row(&AuthState { token_secret: bytes::Bytes::new(), ..old });
        overlay.put(Column::Auth, key, row);
        revision_jump::take(overlay)?;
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
