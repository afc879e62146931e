//! Work that belongs to the replay of the log after a start.
//!
//! Damage, a full disk or a lost commit index can end a replay early. So changes of users and permissions are also
//! flushed about a second after their apply, or once there is space for that.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_store::auth::AuthState;
use holdfast_store::state::CountScope;
use holdfast_store::storage::{Column, Store};

use crate::health::Health;
use crate::member::Member;

/// Each flush writes new files, so a script that adds many users shares them.
const AUTH_FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// Flushes the state after changes of users, roles or the auth status. Runs as long as the node.
pub async fn run_auth_flush(member: Arc<Member>) {
    let (mut flushed_changes, mut is_reported) = (0, false);
    rt::every(AUTH_FLUSH_INTERVAL, async move || {
        let (changes, store) = (member.auth_cache().changes(), Arc::clone(member.store()));
        if changes == flushed_changes {
            return;
        }
        match rt::spawn_blocking(move || flush_auth(&store)).await.and_then(|flushed| flushed) {
            Ok(AuthState { is_enabled, revision: auth_revision, .. }) => {
                let auth = if is_enabled { "enabled" } else { "disabled" };
                (flushed_changes, is_reported) = (changes, false);
                tracing::info!(auth, auth_revision, "users and roles flushed");
            }
            Err(_) if is_reported => {}
            Err(error) => {
                is_reported = true;
                let doc = "docs/runbooks/member-lagging.md";
                tracing::warn!(%error, doc, "users and roles not flushed, retrying");
            }
        }
    })
    .await;
}

/// Returns a state that is durable now.
fn flush_auth(store: &Store) -> io::Result<AuthState> {
    let auth = AuthState::load(store.engine().view().as_ref()).map_err(io::Error::other)?;
    store.flush_if_space().map_err(io::Error::other)?;
    Ok(auth)
}

/// Reads the files in which the replay looks up each key. After a reboot, each lookup would wait for the disk.
pub async fn read_ahead_for_replay(member: Arc<Member>, health: Arc<Health>) {
    if health.has(Condition::Replaying) {
        let store = Arc::clone(member.store());
        let _only_slower = rt::spawn_blocking(move || store.engine().read_ahead(Column::Current)).await;
    }
}

/// Starts the first count of the keys.
pub async fn count_initial_keys(member: Arc<Member>, health: Arc<Health>) {
    let count =
        |scope| member.key_counts().count_initial_state(scope, &member.store().engine(), &member.applier().state_lock);
    count(CountScope::Leases);
    health.yield_to_replay().await;
    count(CountScope::Ranges);
}
