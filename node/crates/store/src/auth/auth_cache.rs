//! Caches the auth state, which every request needs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::check::Caller;
use super::rows::AuthState;

/// Deleted users that are known by name.
const DELETED_USERS_MAX: usize = 1024;

/// This member's current [`AuthState`]. Updated after the rows are written, before the result is published.
#[derive(Debug, Default)]
pub struct AuthCache {
    is_enabled: AtomicBool,
    changes: AtomicU64,
    deletions: Mutex<UserDeletions>,
    /// The last token secret that was not empty.
    token_secret: Mutex<Bytes>,
    rotations: AtomicU64,
}

/// The rows do not show whether a user has a new password, or was deleted and added again.
#[derive(Debug, Default)]
struct UserDeletions {
    /// The auth revision after the last deletion of each user.
    by_name: BTreeMap<String, u64>,
    /// Any user may have been deleted up to this auth revision.
    unknown_until: u64,
}

impl UserDeletions {
    fn until(state: &AuthState) -> Self {
        Self { by_name: BTreeMap::new(), unknown_until: state.revision }
    }
}

impl AuthCache {
    pub fn new(state: &AuthState) -> Self {
        // Another member may hand over a stream that is older than this process.
        let deletions = Mutex::new(UserDeletions::until(state));
        let token_secret = Mutex::new(state.token_secret.clone());
        Self { is_enabled: state.is_enabled.into(), deletions, token_secret, ..Self::default() }
    }

    /// For applied entries, which have deleted these users.
    pub fn update(&self, state: &AuthState, deleted_users: &[String]) {
        let mut deletions = self.deletions.lock();
        deletions.by_name.extend(deleted_users.iter().map(|name| (name.clone(), state.revision)));
        let is_full = deletions.by_name.len() > DELETED_USERS_MAX;
        drop(deletions);
        if is_full { self.replace(state) } else { self.publish(state) }
    }

    /// For a state from a snapshot or a repair, which may have skipped deletions.
    pub fn replace(&self, state: &AuthState) {
        *self.deletions.lock() = UserDeletions::until(state);
        self.publish(state);
    }

    /// The caller of an open stream or a waiting call, for a further check. It stays valid after a change of its
    /// password, unless its user may have been deleted meanwhile.
    pub fn caller_of_open_call(&self, caller: &Caller) -> Caller {
        let Caller::User(identity) = caller else { return caller.clone() };
        let deletions = self.deletions.lock();
        let deleted_at = deletions.by_name.get(&*identity.user).copied().unwrap_or(deletions.unknown_until);
        if identity.auth_revision < deleted_at { caller.clone() } else { caller.at_any_revision() }
    }

    /// Grows whenever a new token secret revokes all tokens.
    pub fn rotations(&self) -> u64 {
        self.rotations.load(Ordering::Acquire)
    }

    fn publish(&self, state: &AuthState) {
        if !state.token_secret.is_empty() {
            let old = std::mem::replace(&mut *self.token_secret.lock(), state.token_secret.clone());
            self.rotations.fetch_add(u64::from(!old.is_empty() && old != state.token_secret), Ordering::AcqRel);
        }
        self.is_enabled.store(state.is_enabled, Ordering::Release);
        self.changes.fetch_add(1, Ordering::AcqRel);
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    /// 0 at the start. Grows whenever users, roles or the auth status change.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::UserIdentity;

    fn at(revision: u64) -> AuthState {
        AuthState { revision, ..AuthState::default() }
    }

    fn survives_new_credentials(cache: &AuthCache, user: &str, auth_revision: u64) -> bool {
        let caller = Caller::User(UserIdentity { user: user.into(), auth_revision });
        cache.caller_of_open_call(&caller) == caller.at_any_revision()
    }

    #[test]
    fn deletion_affects_only_earlier_calls_of_that_user() {
        let cache = AuthCache::new(&at(5));
        cache.update(&at(6), &["ann".to_owned()]);
        assert!(!survives_new_credentials(&cache, "ann", 5));
        assert!(survives_new_credentials(&cache, "ann", 6) && survives_new_credentials(&cache, "bob", 5));
    }

    #[test]
    fn unknown_deletions_affect_all_earlier_calls() {
        let (replaced, full) = (AuthCache::new(&at(5)), AuthCache::new(&at(5)));
        replaced.replace(&at(9));
        full.update(&at(9), &(0..=DELETED_USERS_MAX).map(|number| number.to_string()).collect::<Vec<_>>());
        for cache in [AuthCache::new(&at(9)), replaced, full] {
            assert!(!survives_new_credentials(&cache, "ann", 8) && survives_new_credentials(&cache, "ann", 9));
            assert!(cache.deletions.lock().by_name.is_empty());
        }
    }
}
