//! Turns the state of one cluster into the first state of another.

use holdfast_base::types::{ClusterId, FeatureLevel, LeaseId, LogId, Revision};
use holdfast_proto::log::Replication;
use holdfast_proto::log::migration_change::Users;
use holdfast_proto::peer::{BackupOrigin, ClusterReplacement, Membership, RecoveryRecord};

use super::{alarm, meta, replication, revision_jump, times};
use crate::auth::{self, AuthState};
use crate::lease::{self, Checkpoint};
use crate::mvcc::Overlay;
use crate::storage::{Column, Engine, EngineError, View, feature_level, feature_level_row};

/// What a primary begins with, beside the keys.
#[derive(Clone, Debug, Default)]
pub struct NewPrimary {
    pub log_id: LogId,
    pub membership: Membership,
    /// A state with a higher level keeps that.
    pub feature_level: FeatureLevel,
    /// Empty for a copy.
    pub replaced_history_ids: Vec<u64>,
    /// `None` keeps the users and roles of the state.
    pub users: Option<Users>,
}

/// The cluster that this state is from, as a backup records it.
pub fn origin(view: &dyn View) -> Result<BackupOrigin, EngineError> {
    let members = meta::membership(view)?.map(|(_, membership)| membership.members).unwrap_or_default();
    let role = replication::load(view)?;
    let other_role = match (role.superseded_by(), role.primary()) {
        (Some(by), _) => format!("superseded by {}", by.primary.clone().unwrap_or_default()),
        (None, Some(primary)) if !role.is_primary() => format!("a secondary of {primary}"),
        _ if role.is_migrating() => "in a migration, before its cut-over".to_owned(),
        _ => String::new(),
    };
    Ok(BackupOrigin {
        history_id: members.iter().map(|member| member.history_id).max().unwrap_or(0),
        index: meta::applied(view)?.unwrap_or_default().index,
        peer_urls: members.into_iter().flat_map(|member| member.peer_urls).collect(),
        other_role,
        replaced_history_ids: meta::replaced_history_ids(view)?,
    })
}

/// What the cluster with this state announces to the members of those that it has replaced, if there are any.
pub fn replacement(view: &dyn View, id: ClusterId, name: &str) -> Result<Option<ClusterReplacement>, EngineError> {
    let (replaced_history_ids, recovery) = (meta::replaced_history_ids(view)?, meta::recovery(view)?);
    let RecoveryRecord { unix_ms: recovered_unix_ms, replaced_cluster_id, .. } = recovery.unwrap_or_default();
    Ok((!replaced_history_ids.is_empty()).then(|| ClusterReplacement {
        cluster_id: id.0,
        cluster_name: name.to_owned(),
        replaced_history_ids,
        recovered_unix_ms,
        replaced_cluster_id,
    }))
}

/// All users and roles, and whether authentication is on.
pub fn all_users(view: &dyn View) -> Result<Users, EngineError> {
    let AuthState { is_enabled, revision, .. } = AuthState::load(view)?;
    let users = auth::users(view)?.into_iter().map(|user| user.fields).collect();
    Ok(Users { is_enabled, auth_revision: revision, users, roles: auth::roles(view)?, ..Users::default() })
}

/// Keeps keys, history and leases. Replaces the log position and the members, and drops alarms, the secret of tokens,
/// the old leaders' times and the checkpoints of leases. The cluster is a primary of its own.
pub fn begin_cluster(engine: &dyn Engine, primary: &NewPrimary) -> Result<(), EngineError> {
    let NewPrimary { log_id, ref membership, .. } = *primary;
    while change(engine, times::clear_some)? {}
    change(engine, |overlay| {
        if feature_level(overlay)? < primary.feature_level {
            let (key, row) = feature_level_row(primary.feature_level, env!("CARGO_PKG_VERSION"));
            overlay.put(Column::Meta, key, row);
        }
        if let Some(users) = &primary.users {
            let mut state = AuthState::load(overlay)?;
            super::auth::replace(overlay, &mut state, users)?;
        }
        meta::store_replaced_history_ids(overlay, &primary.replaced_history_ids);
        meta::store_recovery(overlay, None);
        meta::store_applied(overlay, log_id);
        meta::store_membership(overlay, log_id, membership);
        meta::store_leader_unix_ms(overlay, 0);
        alarm::clear(overlay)?;
        reset_lease_checkpoints(overlay)?;
        revoke_tokens(overlay)?;
        overlay.delete(Column::Meta, replication::ROW);
        overlay.delete(Column::Meta, replication::LOGIN_ROW);
        replication::drop_delayed_users(overlay)?;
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
        meta::store_recovery(overlay, None);
        replication::store(overlay, replication);
        alarm::clear(overlay)
    })
}

/// Records in a first state that it is that of a recovery, and all histories whose members are to join it.
pub fn set_recovery(engine: &dyn Engine, record: &RecoveryRecord, replaced: &[u64]) -> Result<(), EngineError> {
    change(engine, |overlay| {
        meta::store_replaced_history_ids(overlay, replaced);
        meta::store_recovery(overlay, Some(record));
        Ok(())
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
