//! Caches the auth state, which every request needs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::rows::AuthState;

/// This member's current [`AuthState`]. Updated after the rows are written, before the result is published.
#[derive(Debug, Default)]
pub struct AuthCache {
    is_enabled: AtomicBool,
    changes: AtomicU64,
}

impl AuthCache {
    pub fn new(state: &AuthState) -> Self {
        Self { is_enabled: state.is_enabled.into(), changes: AtomicU64::new(0) }
    }

    pub fn update(&self, state: &AuthState) {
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
