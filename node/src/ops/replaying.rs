//! A restarted member serves no data until it has applied its log again.
//!
//! After a crash, the state is that of its last flush, which may be hours old. Reads would go back in time, new watches
//! would get old events, and revoked permissions would be valid again.
//!
//! Damage, a full disk or a lost commit index can end the replay early. So changes of users and permissions are also
//! flushed about a second after their apply, or once there is space for that.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::auth::AuthState;
use holdfast_store::state::CountScope;
use holdfast_store::storage::{Column, Store};
use parking_lot::Mutex;

use super::{Deadline, Ops};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// For this long after the start, requests wait: most replays are shorter, and many clients repeat no write.
const HOLD_TIME: Duration = Duration::from_secs(5);
/// The wait of later requests. A late leader may commit the last entries at any time.
const HOLD_TIME_MIN: Duration = Duration::from_millis(500);
/// For this long after the start, background work waits for the replay.
const YIELD_TIME_MAX: Duration = Duration::from_secs(60);
/// Each flush writes new files, so a script that adds many users shares them.
const AUTH_FLUSH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct LogReplay {
    /// The end of the log at the start.
    last: LogId,
    started_at: rt::Instant,
    has_ended: AtomicBool,
}

impl LogReplay {
    pub fn new(last: Option<LogId>) -> Self {
        Self { last: last.unwrap_or_default(), started_at: rt::now(), has_ended: false.into() }
    }
}

impl Ops {
    /// Whether the state may lack entries that it had before this member's start, and will soon have them.
    pub fn is_replaying(&self) -> bool {
        let replay = &self.inner.log_replay;
        if replay.has_ended.load(Ordering::Acquire) {
            return false;
        }
        if self.replica().applied() >= replay.last {
            replay.has_ended.store(true, Ordering::Release);
            return false;
        }
        // The stored commit index may be too low. A leader corrects it, but the survivor of a lost quorum gets none.
        let awaits_leader = rt::elapsed_since(replay.started_at) < self.timing().election_max() * 2;
        let status = self.status();
        // Operators need a member whose apply has stopped, to free space or to save its data.
        (awaits_leader || status.applied_index < status.committed_index) && !self.is_apply_blocked()
    }

    /// Delays a request until the replay ends, by `hold_max` at most. One that `may_be_proxied` waits only until there
    /// is an upstream.
    pub async fn hold_while_replaying(&self, may_be_proxied: bool, hold_max: Duration) {
        if !self.is_replaying() {
            return;
        }
        let left = HOLD_TIME.saturating_sub(rt::elapsed_since(self.inner.log_replay.started_at));
        let end = Deadline::after(left.max(HOLD_TIME_MIN).min(hold_max));
        while self.is_replaying() && !end.is_expired() && !(may_be_proxied && self.has_upstream()) {
            // Boxed, because the future of every call contains this one.
            Box::pin(rt::sleep(POLL_INTERVAL)).await;
        }
    }

    /// Resolves when the replay has ended, or when damage or a full disk has stopped it.
    pub async fn wait_for_replay(&self) {
        if self.is_replaying() {
            let (applied_index, last_index) = (self.replica().applied().index, self.inner.log_replay.last.index);
            tracing::info!(applied_index, last_index, "waiting for log replay");
        }
        self.replay_ended().await;
    }

    /// Delays background work that would slow the replay, until a minute after the start at most.
    pub async fn yield_to_replay(&self) {
        let left = YIELD_TIME_MAX.saturating_sub(rt::elapsed_since(self.inner.log_replay.started_at));
        let _still_replaying = rt::timeout(left, self.replay_ended()).await;
    }

    async fn replay_ended(&self) {
        while self.is_replaying() {
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the files in which the replay looks up each key. After a reboot, each lookup would wait for the disk.
    pub async fn read_ahead_for_replay(self) {
        if self.is_replaying() {
            let store = Arc::clone(self.store());
            let _only_slower = rt::spawn_blocking(move || store.engine().read_ahead(Column::Current)).await;
        }
    }

    /// Starts the first count of the keys. `state_lock` is locked during every change of the state.
    pub async fn count_initial_keys(self, state_lock: Arc<Mutex<()>>) {
        let count = |scope| self.key_counts().count_initial_state(scope, &self.store().engine(), &state_lock);
        count(CountScope::Leases);
        self.yield_to_replay().await;
        count(CountScope::Total);
    }

    /// Whether apply may wait for a repair or for disk space.
    pub(super) fn is_apply_blocked(&self) -> bool {
        let is_damaged = !self.inner.corrupt_entries.is_empty() || self.store().damage().is_some();
        is_damaged || self.inner.apply_needs_space.load(Ordering::Relaxed)
    }
}

/// Flushes the state after changes of users, roles or the auth status. Runs as long as the node.
pub async fn run_auth_flush(ops: Ops) {
    let (mut flushed_changes, mut is_reported) = (0, false);
    loop {
        rt::sleep(AUTH_FLUSH_INTERVAL).await;
        let (changes, store) = (ops.auth_cache().changes(), Arc::clone(ops.store()));
        if changes == flushed_changes {
            continue;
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
    }
}

/// Returns a state that is durable now.
fn flush_auth(store: &Store) -> io::Result<AuthState> {
    let auth = AuthState::load(store.engine().view().as_ref()).map_err(io::Error::other)?;
    store.flush_if_space().map_err(io::Error::other)?;
    Ok(auth)
}
